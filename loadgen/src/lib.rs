//! An open-loop load generator for message brokers that checks what it measures.
//!
//! A [`Plan`] defines what to send and where, [`run`] executes it on pinned executors, and an [`Outcome`] holds the
//! result. [`cli`] builds the user interface on these three: the command line, files, progress, reports, plots and
//! SLAs.

pub mod access;
mod check;
pub mod cli;
pub mod driver;
mod gaps;
pub mod leaders;
pub mod outcome;
mod payload;
pub mod plan;
mod random;
mod recorder;
pub mod run;
mod schedule;

pub use outcome::Outcome;
pub use plan::Plan;
