//! The settings that only the facade `queen-kafka` has, those of the broker that runs it as a child, and the checks
//! that involve several of them.

use queen_facade::{QueenConfig, QueenConfigError};

use super::{Contradiction, Program, SettingError, Settings, storage::Secret};

/// Where the facade finds its Queen unless it is told.
const DEFAULT_URL: &str = "http://localhost:6632";

/// The shortest time between SIGTERM and SIGKILL for a child.
pub(super) const SHUTDOWN_GRACE_MIN_MS: u64 = 100;

/// The variables that Queen's clients read too. White space around their values does not count.
pub(super) const CLIENT_VARIABLES: [&str; 2] = ["QUEEN_URL", "QUEEN_TOKEN"];

/// How the facade reaches Queen, what it may hold, and how a broker runs it.
#[derive(Clone, Debug, Default)]
pub struct Facade {
    /// `QUEEN_URL`, if it is set, without a slash at its end.
    pub url: Option<String>,
    /// `QUEEN_TOKEN`
    pub token: Option<Secret>,
    /// `QUEEN_KAFKA_DEDUPLICATE`
    pub deduplicates: bool,
    /// `QUEEN_KAFKA_TXN_MAX_BYTES`
    pub transaction_bytes: u64,
    /// `QUEEN_KAFKA_TXN_MAX_RECORDS`
    pub transaction_records: u64,
    /// `QUEEN_KAFKA_TXN_MAX_STAGED_BYTES`
    pub staged_bytes: u64,
    /// `QUEEN_KAFKA_BIN`
    pub bin: Option<String>,
    /// `QUEEN_KAFKA_SHUTDOWN_GRACE_MS`, raised to its floor.
    pub shutdown_grace_ms: u64,
    /// Whether this process is the child of a broker.
    pub is_child: bool,
}

impl Facade {
    /// The URL that the facade calls.
    #[must_use]
    pub fn effective_url(&self) -> &str {
        self.url.as_deref().unwrap_or(DEFAULT_URL)
    }
}

/// The URL of a Queen, without a slash at its end. Whether the machine has certificates to trust is checked at boot.
pub(super) fn queen_url(text: &str) -> Option<String> {
    let is_wrong = matches!(QueenConfig::new(text, None, false), Err(QueenConfigError::Url(_)));
    (!is_wrong).then(|| text.trim_end_matches('/').to_owned())
}

/// Whether a text can stand in the header `Authorization` as a token.
pub(super) fn is_token(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// A variable as the facade takes it: those of the broker are unset.
pub(super) fn value(name: &str, lookup: impl Fn(&str) -> Option<String>) -> Option<String> {
    let value = lookup(name).filter(|_| Program::Facade.reads(name))?;
    Some(if name == "QUEEN_LOG_JSON" { (value.trim() == "true").to_string() } else { value })
}

/// The contradictions in the settings of a facade, whether this process is one or starts one.
pub(super) fn contradictions(settings: &Settings) -> Vec<Contradiction> {
    let (facade, mut found) = (&settings.facade, Vec::new());
    let mut refuse = |name, value: String, expected: String, other| {
        found.push(Contradiction { error: SettingError { name, value, expected }, others: vec![other] });
    };
    if facade.transaction_bytes > facade.staged_bytes {
        let other = "QUEEN_KAFKA_TXN_MAX_STAGED_BYTES";
        let expected = format!("at most {other} ({})", facade.staged_bytes);
        refuse("QUEEN_KAFKA_TXN_MAX_BYTES", facade.transaction_bytes.to_string(), expected, other);
    }
    if settings.kafka.node_id.is_some() && facade.token.is_none() {
        let expected = "set where QUEEN_KAFKA_NODE_ID is: the facades of a cluster keep their registry in Queen with it, \
                        so all of them need a token of the same tenant";
        refuse("QUEEN_TOKEN", String::new(), expected.to_owned(), "QUEEN_KAFKA_NODE_ID");
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_queen_is_a_broker_with_default_settings() {
        let settings = Settings::default();
        assert_eq!(settings.facade.effective_url(), format!("http://localhost:{}", settings.listen.port));
    }
}
