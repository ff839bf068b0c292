//! Decides which findings of a run are faults, and which ones its protocol allows after a failure.

use std::sync::Arc;

use super::{
    control::{Control, Failure},
    flow::Flow,
};
use crate::{Plan, driver::Source, outcome::Findings, payload, plan::DriverKind};

/// The maximum number of messages in a pop that searches a queue, and of partitions that they come from.
const SEARCH_BATCH: usize = 1_000;

/// Returns the faults, and what is tolerated. The queues must still exist.
pub(super) fn findings(plan: &Plan, flows: &[Arc<Flow>], has_failed_over: bool) -> (Findings, Findings) {
    let (mut faults, mut tolerated) = (Findings::default(), Findings::default());
    for flow in flows {
        let (mut found, mut allowed) = (flow.ledger.findings(), flow.ledger.repeated_by_retries());
        if !flow.has_lost_the_rest(plan) {
            found.lost = 0;
        }
        allowed.lost = match plan.driver {
            _ if found.lost == 0 => 0,
            // Its consumers fetch again what they have missed.
            DriverKind::Kafka => 0,
            // A pop without a lease delivers at most once. But the broker must still have the message.
            DriverKind::Durable | DriverKind::JetStream if flow.unanswered_pops() > 0 => {
                missing_but_stored(plan, flow).unwrap_or(0).min(flow.unanswered_pops()).min(found.lost)
            }
            // Messages in memory end with their broker.
            driver if has_failed_over && !driver.is_on_disk() => found.lost,
            _ => 0,
        };
        found.lost -= allowed.lost;
        if has_failed_over && plan.driver == DriverKind::JetStream {
            // A consumer's new leader may deliver again.
            allowed.duplicated += std::mem::take(&mut found.duplicated);
        }
        faults += found;
        tolerated += allowed;
    }
    (faults, tolerated)
}

/// Reads a flow's queues with a new consumer group, and counts the messages there that are missing in the ledger.
fn missing_but_stored(plan: &Plan, flow: &Flow) -> Result<u64, Failure> {
    let (mut control, mut count) = (Control::open_any(plan)?, 0);
    for queue in &flow.queues {
        let partitions_max = flow.partitions.min(SEARCH_BATCH);
        let source = Source { queue, partitions: flow.partitions, partitions_max, group: Some(plan.groups) };
        control.ask(|driver, out| driver.create_group(source, out))?;
        let mut has_more = true;
        while std::mem::take(&mut has_more) {
            let on_message = |message: &[u8]| {
                has_more = true;
                if let Some(header) = payload::parse(message).ok().filter(|header| header.run == flow.run) {
                    count += flow.ledger.take_missing(header.producer as usize, header.key as usize, header.sequence);
                }
            };
            control.ask_for_messages(|driver, out| driver.pop(source, SEARCH_BATCH, 0, out), on_message)?;
        }
    }
    Ok(count)
}
