//! The parts of the [bundles'](super::bundles) statement that check and write timers.
//!
//! Whoever changes a queue's timers holds the [lock](super::locks) of its counter, from before the commit's time is read.
//! So no timer of the queue is still on its way while one fires, and none can appear later that was due before it.

use queen_model::timer::{TimerChange, TimerMessage, TimerWrite, counter_of, target_of};

use super::columns::Columns;
use crate::queries::values::Id;

/// The writes, each with the row that it meets. Parameters: 49-67.
macro_rules! find_timers {
    () => {
        concat!(
            ", timers AS MATERIALIZED (
    SELECT w.*, clock.now_us, t.at, t.number AS held, t.target AS held_target, t.partition_name AS held_partition,
        t.due_us, t.created_us, t.bytes AS held_bytes
    FROM clock CROSS JOIN unnest($49, $50, $51, $52, $53, $54, $55, $56, $57, $58, $59, $60, $61, $62, $63, $64, $65,
            $66, $67)
        WITH ORDINALITY AS w(bundle, tenant, queue, key, counter, expect, change, for_us, attempts, error, broker, bytes,
            target, partition_name, sub, transaction_id, payload, encrypted_in, follows_ack, place)
    LEFT JOIN LATERAL ",
            $crate::queries::timers::timer_by_name!("w.tenant", "w.queue", "w.key"),
            " t ON true
)"
        )
    };
}

/// The writes that do not fit. The search for earlier timers goes backwards, so that only one index serves it and both of its
/// ends are bounded.
macro_rules! timer_misfits {
    () => {
        concat!(
            "
    UNION ALL
    SELECT w.bundle, 5, w.place FROM timers w WHERE w.held IS DISTINCT FROM w.expect OR w.change = 'removeInOrder'
        AND EXISTS (SELECT FROM (SELECT * FROM queen.timer e WHERE e.target >= w.held_target AND e.attempts = 0
                AND (e.target, e.due_us, e.number) < (w.held_target, w.due_us, w.held)
                ORDER BY e.target DESC, e.due_us DESC, e.number DESC OFFSET 0) e
            WHERE e.tenant = w.tenant AND e.queue = w.queue AND e.partition_name = w.held_partition
                AND (w.bundle, e.number) NOT IN (SELECT bundle, held FROM timers WHERE held IS NOT NULL)
            OFFSET 0)
        OR w.encrypted_in IS NOT NULL AND (SELECT id FROM ",
            $crate::queries::lookup::queue_by_id!("w.encrypted_in"),
            " q) IS NULL"
        )
    };
}

/// Writes the timers of the bundles that fit. `scheduled` has the new numbers, which rise in the order of the writes. They
/// are due as [`first_due_us`](queen_model::timer::first_due_us) says.
macro_rules! write_timers {
    () => {
        ", fitting AS MATERIALIZED (
    SELECT * FROM timers WHERE bundle NOT IN (SELECT bundle FROM rejected)
), scheduled AS (
    INSERT INTO queen.timer (target, due_us, broker, written_us, deliver_us, created_us, attempts, bytes, tenant, queue,
        key, partition_name, sub, transaction_id, payload, follows_ack)
    SELECT target, ((now_us + greatest(for_us, 0)) / 1000 + 1) * 1000, broker, now_us, now_us + for_us,
        coalesce(created_us, now_us), 0, bytes, tenant, queue, key, partition_name, sub, transaction_id, payload, follows_ack
    FROM fitting WHERE change = 'schedule' ORDER BY place
    RETURNING number
), postponed AS (
    UPDATE queen.timer t SET due_us = w.now_us + w.for_us, broker = 0, written_us = w.now_us, attempts = w.attempts,
        last_error = w.error
    FROM fitting w WHERE t.ctid = w.at AND w.change = 'postpone'
), ended AS (
    DELETE FROM queen.timer WHERE ctid = ANY(ARRAY(SELECT at FROM fitting WHERE change <> 'postpone' AND at IS NOT NULL))
), counted AS (
    INSERT INTO queen.timer_count AS c (tenant, counter, pending, bytes)
    SELECT tenant, counter, count(bytes) - count(held), coalesce(sum(bytes), 0) - coalesce(sum(held_bytes), 0)
    FROM fitting WHERE change <> 'postpone' GROUP BY tenant, counter
    ON CONFLICT (tenant, counter) DO UPDATE SET pending = c.pending + excluded.pending, bytes = c.bytes + excluded.bytes
)"
    };
}

pub(crate) use find_timers;
pub(crate) use timer_misfits;
pub(crate) use write_timers;

/// Adds the nineteen columns of writes, each of which comes with the place of its bundle.
pub(crate) fn add<'a>(columns: &mut Columns<'a>, writes: &'a [(i64, &'a TimerWrite)]) {
    columns.add(writes, |(bundle, _)| *bundle);
    let writes = || writes.iter().map(|(_, write)| *write);
    columns.add(writes(), |write| Id::from(write.tenant));
    columns.add(writes(), |write| &*write.name.queue);
    columns.add(writes(), |write| &*write.name.key);
    columns.add(writes(), |write| counter_of(&write.name.queue));
    columns.add(writes(), |write| write.expect.map(u64::cast_signed));
    columns.add(writes(), |write| match write.change {
        TimerChange::Schedule { .. } => "schedule",
        TimerChange::Postpone { .. } => "postpone",
        TimerChange::Remove => "remove",
        TimerChange::RemoveInOrder => "removeInOrder",
    });
    columns.add(writes(), |write| match write.change {
        TimerChange::Schedule { delay_us: for_us, .. } | TimerChange::Postpone { for_us, .. } => Some(for_us),
        TimerChange::Remove | TimerChange::RemoveInOrder => None,
    });
    columns.add(writes(), |write| postponed(write).map(|(attempts, _)| i64::from(attempts)));
    columns.add(writes(), |write| postponed(write).map(|(_, error)| error.as_bytes()));
    columns.add(writes(), |write| scheduled(write).map(|(_, broker, _)| broker));
    columns.add(writes(), |write| scheduled(write).map(|(.., bytes)| bytes.cast_signed()));
    let message = |write: &'a TimerWrite| scheduled(write).map(|(message, ..)| message);
    columns.add(writes(), |write| Some(target_of(write.tenant, &write.name.queue, &message(write)?.partition)));
    columns.add(writes(), |write| Some(&*message(write)?.partition));
    columns.add(writes(), |write| message(write)?.sub.as_deref().map(str::as_bytes));
    columns.add(writes(), |write| Some(message(write)?.transaction_id.as_bytes()));
    columns.add(writes(), |write| Some(&*message(write)?.payload));
    columns.add(writes(), |write| match write.change {
        TimerChange::Schedule { encrypted_in, .. } => encrypted_in.map(Id),
        TimerChange::Postpone { .. } | TimerChange::Remove | TimerChange::RemoveInOrder => None,
    });
    columns.add(writes(), |write| matches!(write.change, TimerChange::Schedule { follows_ack: true, .. }));
}

/// The attempts and the error of a timer that is postponed.
fn postponed(write: &TimerWrite) -> Option<(u32, &str)> {
    let TimerChange::Postpone { attempts, error, .. } = &write.change else { return None };
    Some((*attempts, error))
}

/// The message, the broker and the size of a timer that is scheduled.
fn scheduled(write: &TimerWrite) -> Option<(&TimerMessage, i64, u64)> {
    let TimerChange::Schedule { message, broker, bytes, .. } = &write.change else { return None };
    Some((message, *broker, *bytes))
}
