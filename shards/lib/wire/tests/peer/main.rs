//! Tests of the peer link: its frames, its two ends against each other, and the listener against frames that a test
//! writes itself.

mod connection;
mod frames;
mod limits;
mod random;
mod samples;
mod support;
