//! The operator's commands: they call a broker over HTTP, and print for people or programs.

pub mod output;
