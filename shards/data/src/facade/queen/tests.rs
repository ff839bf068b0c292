//! The client against a server that the test scripts.
