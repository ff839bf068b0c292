//! Tests of the HTTP decoder from its caller's side: what it accepts and refuses, that it does not matter how the bytes
//! are split into reads, and a comparison with hyper.

mod connection;
mod generator;
mod oracle;
mod rules;
mod splits;
