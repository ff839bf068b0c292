//! Decides which findings of a run are faults, and which ones its protocol allows after a failure.

use std::{
    collections::BTreeMap,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use super::{
    control::{Control, Failure},
    flow::Flow,
    shared::Shared,
};
use crate::{
    Plan,
    driver::Source,
    outcome::Findings,
    payload,
    plan::{DriverKind, Scenario},
};

/// The maximum number of messages in a pop that searches a queue, and of partitions that they come from.
const SEARCH_BATCH: usize = 1_000;

/// How often such a search is tried, and the pause before each further attempt.
const SEARCH_ATTEMPTS: usize = 5;
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// How long a run waits for messages in a spool while none arrives.
pub(super) const SPOOL_TIMEOUT: Duration = Duration::from_secs(60);

/// The code with which the broker has refused pops, if it has served none. Then it cannot be said to have lost anything.
pub(super) fn refusal_of_all_pops<'a>(shared: &'a Shared, flows: &[Arc<Flow>]) -> Option<&'a str> {
    shared.refusal_without_delivery().filter(|_| !flows.iter().any(|flow| flow.was_empty_since(1)))
}

/// Waits for spooled messages that no consumer has waited for, since they would create their queues again.
pub(super) fn wait_for_spools(plan: &Plan, flows: &[Arc<Flow>]) {
    for flow in flows.iter().filter(|flow| flow.ledger.still_buffered() > 0) {
        // A requester that has timed out no longer pops its inbox. If this fails, its reply stays buffered.
        let _ = search(plan, flow, &flow.inboxes_to_remove(plan), &mut 0);
    }
    // The search takes no leases.
    let plan = &Plan { scenario: Scenario::DurablePop, ..plan.clone() };
    for flow in flows.iter().filter(|flow| !flow.is_consumed_to_the_end()) {
        let mut last_found = Instant::now();
        while flow.ledger.still_buffered() > 0 && last_found.elapsed() < SPOOL_TIMEOUT {
            let mut found = 0;
            // The database may still be away.
            let _ = search(plan, flow, &flow.queues, &mut found);
            if found > 0 {
                last_found = Instant::now();
            } else {
                thread::sleep(SEARCH_PAUSE);
            }
        }
    }
}

/// Returns the faults, and what is tolerated. The queues must still exist. A search in them that fails is added to
/// `errors`.
pub(super) fn findings(
    plan: &Plan,
    flows: &[Arc<Flow>],
    has_failed_over: bool,
    has_spooled: bool,
    errors: &mut BTreeMap<String, u64>,
) -> (Findings, Findings) {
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
                missing_but_stored(plan, flow, errors).min(flow.unanswered_pops()).min(found.lost)
            }
            // Messages in memory end with their broker.
            driver if !driver.is_on_disk() => found.lost.min(flow.missing_after_failover()),
            _ => 0,
        };
        found.lost = (found.lost - allowed.lost).saturating_sub(flow.ledger.still_buffered());
        if has_failed_over && plan.driver == DriverKind::JetStream {
            // A consumer's new leader may deliver again.
            allowed.duplicated += std::mem::take(&mut found.duplicated);
        }
        if has_failed_over && has_spooled {
            // A push at the next broker overtakes those in the spool of the last one.
            allowed.reordered += std::mem::take(&mut found.reordered);
        }
        faults += found;
        tolerated += allowed;
    }
    (faults, tolerated)
}

fn missing_but_stored(plan: &Plan, flow: &Flow, errors: &mut BTreeMap<String, u64>) -> u64 {
    let mut count = 0;
    for attempt in 1..=SEARCH_ATTEMPTS {
        match search(plan, flow, &flow.queues, &mut count) {
            Ok(()) => break,
            Err(_) if attempt < SEARCH_ATTEMPTS => thread::sleep(SEARCH_PAUSE),
            Err(failure) => {
                let code = if let Failure::Refused(code, _) = &failure { code } else { "no answer" };
                errors.insert(format!("cannot check whether the lost messages are still stored ({code})"), 1);
            }
        }
    }
    count
}

/// Reads queues of a flow with a new consumer group, and counts the messages there that are missing in the ledger.
fn search(plan: &Plan, flow: &Flow, queues: &[String], count: &mut u64) -> Result<(), Failure> {
    let mut control = Control::open_any(plan)?;
    for queue in queues {
        let partitions_max = flow.partitions.min(SEARCH_BATCH);
        let source = Source { queue, partitions: flow.partitions, partitions_max, group: Some(plan.groups) };
        control.ask(|driver, out| driver.create_group(source, out))?;
        let mut has_more = true;
        while std::mem::take(&mut has_more) {
            let on_message = |message: &[u8]| {
                has_more = true;
                if let Some(header) = payload::parse(message).ok().filter(|header| header.run == flow.run) {
                    *count += flow.ledger.take_missing(header.producer as usize, header.key as usize, header.sequence);
                }
            };
            control.ask_for_messages(|driver, out| driver.pop(source, SEARCH_BATCH, 0, out), on_message)?;
        }
    }
    Ok(())
}
