//! The part of the reports about Kafka's transactions, and about the features of the store, which they need.

use queen_contracts::{Feature, Features, observation::TransactionCounts};
use queen_wire::json::write::{Value, member};

use super::exposition::Page;
use crate::http::handler::Edge;

/// What the reports show.
pub(super) struct TransactionReport {
    /// `None` until the store was read.
    features: Option<Features>,
    counts: TransactionCounts,
}

impl Edge {
    pub(super) async fn transaction_report(&self) -> TransactionReport {
        let counts = self.store.count_transactions().await;
        TransactionReport { features: self.grants.features(), counts }
    }
}

impl TransactionReport {
    /// Appends `features` to `/status`.
    pub(super) fn append_features(&self, body: &mut Vec<u8>) {
        member(body, "features").object(|body| {
            for feature in Feature::ALL {
                member(body, feature.name()).or_null(self.features.map(|on| on.contains(feature)), Value::boolean);
            }
        });
    }

    /// Appends the counts to `kafka` in `/status`.
    pub(super) fn append_counts(&self, body: &mut Vec<u8>) {
        let TransactionCounts { open, committed, aborted, .. } = self.counts;
        member(body, "openTransactions").number(open.count);
        member(body, "oldestTransactionMs").number(open.oldest_age_us / 1000);
        member(body, "committedTransactions").number(committed);
        member(body, "abortedTransactions").number(aborted);
    }

    pub(super) fn write_families(&self, page: &mut Page) {
        let TransactionCounts { open, committed, aborted, timed_out } = self.counts;
        let help = "Kafka transactions that have not ended, over all brokers.";
        page.single("queen_kafka_open_transactions", help, open.count);
        let help =
            "Age of the oldest open Kafka transaction; 0 if there is none. Readers of committed records wait for it.";
        page.single("queen_kafka_oldest_transaction_age_seconds", help, open.oldest_age_us as f64 / 1e6);
        let name = "queen_kafka_transactions_total";
        page.family(name, "counter", "Kafka transactions that this broker has ended, by result.");
        page.sample(name, &[("result", &"committed")], committed);
        page.sample(name, &[("result", &"aborted")], aborted);
        let help = "Kafka transactions that were aborted because they timed out.";
        page.single("queen_kafka_transaction_timeouts_total", help, timed_out);
        let name = "queen_store_feature_enabled";
        page.family(name, "gauge", "Whether a feature of the store is on. Absent until the store was read.");
        let Some(on) = self.features else { return };
        for feature in Feature::ALL {
            page.sample(name, &[("feature", &feature.name())], u8::from(on.contains(feature)));
        }
    }
}
