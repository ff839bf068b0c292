//! Tells the log when the database goes away, why, and when it is back. The same for its standby.

use queen_model::health::Health;

/// The most reasons that are logged during one outage.
const REASONS_MAX: usize = 8;

/// The reasons that have been logged since the database last worked. The first is often just a closed connection, and a
/// later one says what keeps the database away.
#[derive(Debug, Default)]
pub(super) struct HealthLog {
    reasons: Vec<Box<str>>,
    is_replicated: Option<bool>,
}

impl HealthLog {
    pub(super) fn note(&mut self, before: &Health, now: &Health) {
        match (before, now) {
            (Health::Connected | Health::Full { .. }, Health::Disconnected(why)) => {
                tracing::error!("lost connection to the database: {why}");
            }
            (Health::Disconnected(before), Health::Disconnected(why)) if self.is_news(before, why) => {
                tracing::warn!("the database is still unavailable: {why}");
            }
            (Health::Disconnected(_), Health::Connected) => tracing::info!("the database is available again"),
            (Health::Full { .. }, Health::Connected) => tracing::info!("there is room for durable pushes again"),
            _ => {}
        }
        if !matches!(now, Health::Disconnected(_)) {
            self.reasons.clear();
        }
    }

    /// Returns whether that has changed.
    pub(super) fn note_replicated(&mut self, is_replicated: bool) -> bool {
        match (self.is_replicated.replace(is_replicated), is_replicated) {
            (Some(true), true) | (Some(false), false) => return false,
            (_, true) => tracing::info!("commits are replicated to a synchronous standby"),
            (None, false) => tracing::info!("commits wait for no synchronous standby"),
            (Some(true), false) => tracing::error!(
                "commits are no longer replicated: PostgreSQL waits for no synchronous standby, so a failover can lose them"
            ),
        }
        true
    }

    fn is_news(&mut self, before: &str, reason: &str) -> bool {
        if self.reasons.is_empty() {
            self.reasons.push(before.into());
        }
        let is_news = self.reasons.len() < REASONS_MAX && self.reasons.iter().all(|logged| **logged != *reason);
        self.reasons.extend(is_news.then(|| reason.into()));
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_in_an_outage_and_only_a_few_are() {
        let mut log = HealthLog::default();
        assert!(log.is_news("closed", "read-only"));
        assert!(!log.is_news("read-only", "closed") && !log.is_news("closed", "read-only"));
        assert_eq!((0..100).filter(|number| log.is_news("closed", &number.to_string())).count(), REASONS_MAX - 2);
        log.note(&Health::Disconnected("99".into()), &Health::Connected);
        assert!(log.is_news("closed", "read-only"));
    }
}
