//! Puts load on the durable queues of a broker, injects faults into the broker or its store, and checks afterwards that
//! no guarantee was violated.
//!
//! | module | subject |
//! |---|---|
//! | `arguments` | the command line |
//! | `faults` | the faults and their times, which follow from a seed |
//! | `upgrade` | rolling upgrades to another build, and back |
//! | `features`, `kafka` | the last step of an upgrade, and a producer with transactions |
//! | `bodies` | bodies outside their rows, and their feature |
//! | `standby`, `pair` | switchovers and failovers of PostgreSQL |
//! | `load`, `produce`, `consume`, `transact` | the clients, and what they record |
//! | `ephemeral` | load on ephemeral queues, and its checks |
//! | `counters` | load on keys, and its checks |
//! | `history`, `judge` | what the clients recorded, and the checks for violations |
//! | `audit` | the final content of the log |
//! | `wire`, `http` | the client of the broker's API |
//! | `broker`, `cluster`, `postgres`, `process`, `clock` | the processes that a run starts, and their clocks |
//!
//! Exits with 0 if there were no violations, with 1 if there were, and with 2 if the run failed.

mod arguments;
mod audit;
mod bodies;
mod broker;
mod clock;
mod cluster;
mod consume;
mod counters;
mod ephemeral;
#[cfg(test)]
mod fake;
mod faults;
mod features;
mod history;
mod http;
mod judge;
mod kafka;
mod load;
mod pair;
mod postgres;
mod process;
mod produce;
mod standby;
mod transact;
mod upgrade;
mod wire;

use std::process::ExitCode;

use clap::Parser;

/// The reason why a run failed, as a sentence.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RunError(String);

fn main() -> ExitCode {
    let arguments = arguments::Arguments::parse();
    match faults::run(&arguments) {
        Ok(verdict) => {
            print!("{verdict}");
            if verdict.holds() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("durability: {error}");
            ExitCode::from(2)
        }
    }
}
