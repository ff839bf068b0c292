//! The part of the Prometheus page about deliveries, and about what consumers have yet to consume.

use std::fmt::{Display, Formatter, Result, Write};

use queen_contracts::observation::{Backlog, Backlogs, StoreObservation, TimeHistogram};

use super::exposition::Page;
use crate::shard::{metrics::Observation, node::Node};

/// The value of a label, escaped.
pub(super) struct Label<'a>(pub(super) &'a str);

impl Display for Label<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        self.0.chars().try_for_each(|char| match char {
            '"' | '\\' => write!(f, "\\{char}"),
            '\n' => f.write_str("\\n"),
            _ => f.write_char(char),
        })
    }
}

/// How long messages wait until they are delivered.
pub(super) fn delivery_times(page: &mut Page, shards: &[Observation], store: &StoreObservation) {
    let name = "queen_delivery_seconds";
    page.family(
        name,
        "histogram",
        "Time from a push to the first delivery of the message to each consumer group, or to each Kafka consumer. \
         Redeliveries and replays are not counted. Nor are durable messages that are older than the group, except for \
         the first group of a queue with the option sla. Without that option, every message older than a group's last seek counts as a replay.",
    );
    let mut ephemeral = TimeHistogram::default();
    shards.iter().for_each(|shard| ephemeral.add(&shard.delivered));
    for (kind, times) in [("durable", &store.delivered), ("ephemeral", &ephemeral)] {
        page.histogram(name, &[("kind", &kind)], times);
    }
}

/// What the groups of durable queues have yet to consume. The groups that have no names here are summed up, with empty
/// labels.
pub(super) fn backlogs(page: &mut Page, node: &Node, backlogs: &Backlogs) {
    let has_tenants = node.config.tenancy_header;
    let mut family = |name: &str, help: &str, value: fn(&Backlog) -> Option<f64>| {
        page.family(name, "gauge", help);
        for of in &backlogs.groups {
            let Some(value) = value(&of.backlog) else { continue };
            let (queue, group, tenant) = (Label(&of.queue), Label(&of.group), of.tenant.to_string());
            let labels: [(&str, &dyn Display); 3] = [("queue", &queue), ("group", &group), ("tenant", &tenant)];
            page.sample(name, &labels[..if has_tenants { 3 } else { 2 }], value);
        }
        if let Some(value) = backlogs.rest.as_ref().and_then(value) {
            page.sample(name, &[("queue", &""), ("group", &"")], value);
        }
    };
    family(
        "queen_durable_oldest_message_age_seconds",
        "Age of the oldest message that the consumer group has not consumed; 0 if there is none. Counted at intervals, \
         over all brokers.",
        |backlog| Some(backlog.oldest_age_us as f64 / 1e6),
    );
    family(
        "queen_durable_pending_messages",
        "Messages that the consumer group has not consumed. Counted at intervals, over all brokers.",
        |backlog| Some(backlog.pending as f64),
    );
    family(
        "queen_durable_dead_letters",
        "Dead letters of the consumer group. Counted at intervals, over all brokers.",
        |backlog| Some(backlog.dead as f64),
    );
    family(
        "queen_durable_leased_messages",
        "With leases per message: messages that the group's consumers hold. Counted at intervals, over all brokers. \
         Absent while none is leased, delayed or due.",
        |backlog| if_unfinished(backlog, backlog.unfinished.leased),
    );
    family(
        "queen_durable_delayed_messages",
        "With leases per message: messages that wait for the end of a delay. Counted at intervals, over all brokers.",
        |backlog| if_unfinished(backlog, backlog.unfinished.delayed),
    );
    family(
        "queen_durable_due_messages",
        "With leases per message: messages that wait for a consumer to take them again. Counted at intervals, over \
         all brokers.",
        |backlog| if_unfinished(backlog, backlog.unfinished.due),
    );
    family(
        "queen_durable_full_partitions",
        "Partitions that deliver only retries to the group, because 2,000 messages are leased or due. Without the store \
         feature job-control, delayed ones count too. Counted at intervals, over all brokers.",
        |backlog| if_unfinished(backlog, backlog.unfinished.full_cursors),
    );
    family(
        "queen_durable_group_paused",
        "1 while the consumer group is paused on the queue, and absent otherwise. Counted at intervals, over all brokers.",
        |backlog| backlog.is_paused.then_some(1.0),
    );
}

/// Groups with partition leases would otherwise more than double their series, with zeros.
fn if_unfinished(backlog: &Backlog, count: u64) -> Option<f64> {
    (backlog.unfinished.messages() > 0).then_some(count as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped() {
        assert_eq!(Label("a\"b\\c\nd é").to_string(), r#"a\"b\\c\nd é"#);
    }
}
