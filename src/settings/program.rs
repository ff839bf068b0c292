//! The two programs, and which of them reads a variable.

use std::fmt;

/// What a process runs as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `queen`
    Broker,
    /// `queen-kafka`, which serves Kafka's clients in front of a broker.
    Facade,
}

/// The variables with Kafka's prefix that only the broker reads.
const BROKER_ONLY: &[&str] = &["QUEEN_KAFKA_EMBEDDED", "QUEEN_KAFKA_BIN", "QUEEN_KAFKA_SHUTDOWN_GRACE_MS"];

/// The variables that only the facade acts on. A broker checks them for its child.
const FACADE_ONLY: &[&str] = &[
    "QUEEN_URL",
    "QUEEN_TOKEN",
    "QUEEN_KAFKA_FORWARD_SNI_HOST",
    "QUEEN_KAFKA_DEDUPLICATE",
    "QUEEN_KAFKA_TXN_MAX_BYTES",
    "QUEEN_KAFKA_TXN_MAX_RECORDS",
    "QUEEN_KAFKA_TXN_MAX_STAGED_BYTES",
];

/// The variables without Kafka's prefix that both read.
const COMMON: &[&str] = &[
    "QUEEN_HTTP_MAX_UNSENT_BYTES",
    "QUEEN_DATA_CPUS",
    "QUEEN_SPIN_US",
    "QUEEN_IO",
    "QUEEN_COUNT_IOWAIT",
    "QUEEN_SHUTDOWN_GRACE_MS",
    "LOG_LEVEL",
    "RUST_LOG",
    "QUEEN_LOG_JSON",
];

impl Program {
    /// Whether it acts on the setting with this name.
    #[must_use]
    pub fn reads(self, name: &str) -> bool {
        let name = super::setting_of(name);
        match self {
            Self::Broker => !FACADE_ONLY.contains(&name),
            Self::Facade if name.starts_with(super::kafka::PREFIX) => !BROKER_ONLY.contains(&name),
            Self::Facade => FACADE_ONLY.contains(&name) || COMMON.contains(&name),
        }
    }

    /// The programs that read a setting, for people.
    pub(super) fn readers(name: &str) -> &'static str {
        match (Self::Broker.reads(name), Self::Facade.reads(name)) {
            (true, true) => "both",
            (true, false) => "queen",
            (false, _) => "queen-kafka",
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Broker => "queen",
            Self::Facade => "queen-kafka",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::table::TABLE, *};

    #[test]
    fn every_name_is_a_setting() {
        for name in [BROKER_ONLY, FACADE_ONLY, COMMON].concat() {
            assert!(TABLE.iter().any(|row| row.name == name), "{name}");
        }
    }

    #[test]
    fn the_only_secret_that_the_facade_reads_is_its_token() {
        let secrets: Vec<_> = super::super::secret_names().filter(|name| Program::Facade.reads(name)).collect();
        assert_eq!(secrets, ["QUEEN_TOKEN"]);
    }
}
