//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

/// Injects faults into a broker under load and checks the guarantees of its durable queues
#[derive(Debug, Parser)]
#[command(name = "durability", disable_help_subcommand = true, max_term_width = 120)]
pub struct Arguments {
    /// The kind of fault.
    #[command(subcommand)]
    pub mode: Mode,
}

/// The kind of fault.
#[derive(Debug, Subcommand)]
pub enum Mode {
    /// Kills the broker (SIGKILL) at random times and restarts it on the same store
    Kill {
        /// The broker.
        #[command(flatten)]
        common: Common,
        /// Where the broker stores its queues
        #[arg(long, value_enum)]
        store: Store,
        /// How many times the broker is killed
        #[arg(long, default_value_t = 10)]
        rounds: u32,
    },
    /// Terminates the broker's PostgreSQL backends one by one (pg_terminate_backend), preferably during a commit
    Terminate {
        /// The broker.
        #[command(flatten)]
        common: Common,
        /// How many backends are terminated
        #[arg(long, default_value_t = 50)]
        cuts: u32,
    },
    /// Runs two brokers on one PostgreSQL with one partition and four consumers each, without faults
    TwoBrokers {
        /// The broker.
        #[command(flatten)]
        common: Common,
        /// How long the load lasts
        #[arg(long, default_value_t = 20)]
        seconds: u32,
        /// Difference between the brokers' clocks in seconds (needs the Debian package faketime)
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        clocks_apart: u32,
    },
    /// Runs three brokers on a PostgreSQL primary with a synchronous standby, and swaps the two again and again
    Standby {
        /// The broker.
        #[command(flatten)]
        common: Common,
        /// How many switchovers there are, and how many failovers
        #[arg(long, default_value_t = 10)]
        rounds: u32,
    },
    /// Upgrades the brokers one after the other to another build and downgrades them again, on the same store: a
    /// cluster of three on one PostgreSQL, or a single broker on SQLite. One more round turns bodiesApart on and off in
    /// between. After a last upgrade, turns all features on
    Upgrade {
        /// The newer broker.
        #[command(flatten)]
        common: Common,
        /// The program of the older broker
        #[arg(long, value_name = "PATH")]
        older: PathBuf,
        /// Where the brokers store their queues
        #[arg(long, value_enum, default_value = "postgres")]
        store: Store,
        /// How many times all brokers are upgraded and downgraded. A round takes about a minute with PostgreSQL
        #[arg(long, default_value_t = 4)]
        rounds: u32,
    },
}

/// Arguments that every mode has.
#[derive(Args, Debug)]
pub struct Common {
    /// The program of the broker
    #[arg(long, value_name = "PATH")]
    pub broker: PathBuf,
    /// Repeats the faults and times of an earlier run [default: a random seed, which is printed]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Keeps the scratch directory with the broker's log and data and PostgreSQL's log
    #[arg(long)]
    pub keep: bool,
}

/// Where a broker stores its queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Store {
    /// An SQLite file.
    Sqlite,
    /// A private PostgreSQL cluster, which is deleted at the end.
    Postgres,
}

impl Mode {
    /// The arguments that every mode has.
    pub fn common(&self) -> &Common {
        match self {
            Self::Kill { common, .. }
            | Self::Terminate { common, .. }
            | Self::TwoBrokers { common, .. }
            | Self::Standby { common, .. }
            | Self::Upgrade { common, .. } => common,
        }
    }

    /// Whether the run is on a single PostgreSQL server.
    pub fn has_one_postgres(&self) -> bool {
        match self {
            Self::Kill { store, .. } | Self::Upgrade { store, .. } => *store == Store::Postgres,
            Self::Terminate { .. } | Self::TwoBrokers { .. } => true,
            Self::Standby { .. } => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_valid() {
        Arguments::command().debug_assert();
    }
}
