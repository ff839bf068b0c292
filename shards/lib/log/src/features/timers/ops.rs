//! Decides what the operations on timers in a client's transaction do, from the rows that they meet.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::{QueueId, Uuid},
    request::{Ack, Acked},
    row::DeadLetter,
    store::Load,
    timer::{
        PendingTimers, TimerChange, TimerLoad, TimerName, TimerOp, TimerOps, TimerResult, TimerRow, TimerWrite,
        TimersFound, id_of_message,
    },
    transaction::Rollback,
};

use super::Timers;
use crate::{
    OpKey, Resolution,
    features::Core,
    meter::{HashMap, HashSet},
};

/// What a transaction does with timers.
#[derive(Debug, Default)]
pub(crate) struct TimerPlan {
    pub(crate) writes: Vec<TimerWrite>,
    /// For each operation. Those of schedules lack what [`complete`](Self::complete) adds.
    pub(crate) results: Vec<TimerResult>,
    /// The dead letter that a timer becomes.
    pub(crate) letter: Option<DeadLetter>,
}

impl TimerPlan {
    /// The results of a request that was committed before: its schedules show what is pending now.
    pub(crate) fn repeated(ops: &[TimerOp], held: &TimersFound) -> Self {
        let rows = by_name(held);
        let result = |op: &TimerOp| match (op, rows.get(op.name())) {
            (TimerOp::Schedule { .. }, Some(row)) => scheduled(false, row.message_id(), row.deliver_us),
            (TimerOp::Schedule { .. }, None) => TimerResult::ScheduledBefore,
            (TimerOp::Cancel(_), _) => TimerResult::Absent,
        };
        Self { results: ops.iter().map(result).collect(), ..Self::default() }
    }

    /// Adds the ids and times to the results of schedules, which were committed at `now_us` with these numbers.
    pub(crate) fn complete(results: &mut [TimerResult], ops: &[TimerOp], now_us: i64, numbers: &[u64]) {
        let mut numbers = numbers.iter();
        for (op, result) in ops.iter().zip(results) {
            if let (TimerOp::Schedule { delay_us, .. }, TimerResult::Scheduled { message_id, deliver_us, .. }) =
                (op, result)
            {
                *deliver_us = now_us + delay_us;
                *message_id = id_of_message(*numbers.next().expect("each schedule has a number"), *deliver_us);
            }
        }
    }

    /// Marks the timers that bring a message back to the partition in which their transaction acks it. Elsewhere its id is
    /// still a duplicate. An ack that changes nothing and has no live lease does not count: its request may be a repeated one.
    pub(crate) fn follow_acks<'a>(&mut self, core: &Core, acks: impl Iterator<Item = (&'a Ack, &'a Acked)>) {
        let acks = acks.filter(|(ack, acked)| ack.lease.is_some() || acked.result.is_ok_and(|done| !done.noop));
        // Where names are hashed, the timer's partition is not known yet.
        let place = |(ack, _): (&'a Ack, _)| {
            let partition = core.cache.partition_by_id(ack.partition?)?;
            let queue = &core.cache.queue_of(partition).row;
            let name = (!queue.options.topic.hashes_names).then(|| &*core.cache[partition].name);
            Some((&*queue.name, name, ack.transaction_id.as_deref()?))
        };
        let acked: HashSet<_> = acks.filter_map(place).collect();
        for TimerWrite { name, change, .. } in &mut self.writes {
            if let TimerChange::Schedule { message, follows_ack, .. } = change {
                let is_acked = |partition| acked.contains(&(&*name.queue, partition, &*message.transaction_id));
                *follows_ack |= is_acked(Some(&*message.partition)) || is_acked(None);
            }
        }
    }
}

/// Where its message goes is [added](crate::core::Core::add_timer_routing) with the answer.
fn scheduled(has_replaced: bool, message_id: Uuid, deliver_us: i64) -> TimerResult {
    TimerResult::Scheduled { has_replaced, message_id, deliver_us, is_hidden: false }
}

fn by_name(held: &TimersFound) -> HashMap<&TimerName, &TimerRow> {
    held.rows.iter().map(|row| (&row.name, row)).collect()
}

/// Refuses operations that take the tenant's timers beyond a limit. They may stay beyond one that was lowered.
fn check_limit(timers: &TimerOps, held: &TimersFound) -> Result<(), Rollback> {
    let (Some(limit), Some(before)) = (timers.limit, held.pending) else { return Ok(()) };
    let mut wanted = before;
    for op in &timers.ops {
        if let TimerOp::Schedule { message, .. } = op {
            wanted = PendingTimers { count: wanted.count + 1, bytes: wanted.bytes + message.bytes() };
        }
    }
    for row in &held.rows {
        wanted = PendingTimers { count: wanted.count.saturating_sub(1), bytes: wanted.bytes.saturating_sub(row.bytes) };
    }
    if wanted.count > limit.count.max(before.count) || wanted.bytes > limit.bytes.max(before.bytes) {
        return Err(Rollback::TimerLimit { wanted, limit });
    }
    Ok(())
}

impl Timers {
    /// Counts the operations of a client's transaction that was committed.
    pub(crate) fn count_ops(&mut self, writes: &[TimerWrite]) {
        let scheduled = writes.iter().filter(|write| write.is_schedule()).count();
        self.figures.scheduled += scheduled as u64;
        self.figures.cancelled += (writes.len() - scheduled) as u64;
    }
}

/// Reads the timers that a transaction names.
pub(crate) fn read_timers(core: &mut Core, key: OpKey, tenant: TenantId, ops: &[TimerOp]) {
    let names = ops.iter().map(|op| op.name().clone()).collect();
    core.read_own(key, Load::Timers(TimerLoad::Named(tenant, names)));
}

/// Finds a queue if it encrypts its payloads. After a rejection the store is asked, because another broker may have
/// deleted the cached one.
fn resolve_encrypted(
    core: &mut Core,
    key: OpKey,
    tenant: TenantId,
    name: &Arc<str>,
    was_rejected: bool,
) -> Resolution<QueueId> {
    let found = match core.resolve_queue(key, tenant, name, false) {
        Resolution::Found(queue) if was_rejected && core.encrypts(&core.cache[queue].row) => {
            core.confirm_queue(key, tenant, name)
        }
        found => found,
    };
    match found {
        Resolution::Found(queue) if core.encrypts(&core.cache[queue].row) => {
            Resolution::Found(core.cache[queue].row.id)
        }
        // A timer can only be encrypted for a queue that exists.
        Resolution::Absent if core.requires_encryption => {
            core.create_queue(key, tenant, name, queen_model::options::QueueOptions::implicit());
            Resolution::Pending
        }
        Resolution::Found(_) | Resolution::Absent => Resolution::Absent,
        Resolution::Pending => Resolution::Pending,
    }
}

/// Decides the operations. Returns `None` while rows are being read. `held` has the timers once they are.
pub(crate) fn decide_timer_ops(
    core: &mut Core,
    key: OpKey,
    tenant: TenantId,
    timers: &TimerOps,
    held: Option<&TimersFound>,
    was_rejected: bool,
) -> Result<Option<TimerPlan>, Rollback> {
    // For each queue that gets a timer, its id if its payloads are encrypted.
    let mut encrypted: HashMap<&Arc<str>, _> = HashMap::default();
    let mut is_ready = true;
    for op in &timers.ops {
        let TimerOp::Schedule { name, .. } = op else { continue };
        encrypted.entry(&name.queue).or_insert_with(|| {
            match resolve_encrypted(core, key, tenant, &name.queue, was_rejected) {
                Resolution::Found(queue) => Some(queue),
                Resolution::Absent => None,
                Resolution::Pending => {
                    is_ready = false;
                    None
                }
            }
        });
    }
    let Some(held) = held else {
        read_timers(core, key, tenant, &timers.ops);
        return Ok(None);
    };
    if !is_ready {
        return Ok(None);
    }
    check_limit(timers, held)?;
    let (rows, mut plan) = (by_name(held), TimerPlan::default());
    for op in &timers.ops {
        let row = rows.get(op.name());
        let (change, result) = match (op, row) {
            (TimerOp::Schedule { name, delay_us, message }, _) => (
                TimerChange::Schedule {
                    delay_us: *delay_us,
                    message: message.clone(),
                    bytes: message.bytes(),
                    broker: super::broker_number(&core.config),
                    encrypted_in: encrypted[&name.queue],
                    follows_ack: row
                        .is_some_and(|row| row.follows_ack && row.message.transaction_id == message.transaction_id),
                },
                scheduled(row.is_some(), Uuid::default(), 0),
            ),
            (TimerOp::Cancel(_), Some(row)) => {
                let transaction_id = Arc::clone(&row.message.transaction_id);
                (TimerChange::Remove, TimerResult::Cancelled { transaction_id })
            }
            (TimerOp::Cancel(_), None) => {
                plan.results.push(TimerResult::Absent);
                continue;
            }
        };
        let expect = row.map(|row| row.number);
        plan.writes.push(TimerWrite { tenant, name: op.name().clone(), expect, change });
        plan.results.push(result);
    }
    Ok(Some(plan))
}
