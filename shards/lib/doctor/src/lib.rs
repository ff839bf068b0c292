//! Reads a host's settings, and says which of them cost latency.
