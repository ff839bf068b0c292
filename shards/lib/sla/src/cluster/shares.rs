//! What each member contributes to the verdict, and the sum of that.

use std::collections::BTreeMap;

use queen_coop as coop;
use serde::{Deserialize, Serialize};

use super::{Process, QueueKey, Replicas};
use crate::{Compliance, Reading, Tally, Target};

/// The last five minutes, and the last hour.
type Windows = [Tally; 2];

/// A member's counts for all its queues with a target. The worst ones would not do, because another member may have the
/// deliveries that outweigh their misses.
#[derive(Debug, Serialize, Deserialize)]
pub struct Share {
    process: Process,
    is_store_shared: bool,
    rows: Vec<Row>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Row {
    queue: QueueKey,
    target: Target,
    /// For how long the member has had this target.
    age_us: u64,
    overdue: Option<u64>,
    lacks_groups: bool,
    is_provisional: bool,
    own: Windows,
    #[serde(default)]
    calls_1h: Tally,
    /// From its replicas of processes that are no members any more.
    former: Vec<(Process, Windows)>,
    /// From its replicas of the members, in case one does not answer. They are not sent, because the asker has its own.
    #[serde(skip)]
    present: Vec<(Process, Windows)>,
}

impl Clone for Share {
    fn clone(&self) -> Self {
        Self { rows: self.rows.iter().inspect(|_| coop::spend(1)).cloned().collect(), ..*self }
    }
}

impl Share {
    /// One without queues.
    #[must_use]
    pub fn new(process: Process, is_store_shared: bool) -> Self {
        Self { process, is_store_shared, rows: Vec::new() }
    }

    /// Adds a queue, if it has a target.
    pub fn add(&mut self, queue: QueueKey, reading: &Reading, replicas: &Replicas, members: &[Process]) {
        let (Some(sla), Some(hour)) = (reading.sla, &reading.hour) else { return };
        coop::spend(1);
        let others = replicas.of(&queue).inspect(|_| coop::spend(1)).filter(|(_, hour)| hour.target == sla.target);
        let (present, former) =
            others.map(|(process, hour)| (process, hour.windows())).partition(|(process, _)| members.contains(process));
        let row = Row {
            queue,
            target: sla.target,
            age_us: hour.age_us(),
            overdue: sla.overdue,
            lacks_groups: reading.lacks_groups,
            is_provisional: reading.is_provisional,
            own: [sla.last_5m, sla.last_1h],
            calls_1h: sla.calls_1h,
            former,
            present,
        };
        coop::push(&mut self.rows, row);
    }
}

/// The cluster's compliance for each queue, and whether that is durable. The readings have nothing else, and no totals.
pub fn merge(shares: &[&Share]) -> impl Iterator<Item = (bool, Reading)> {
    let mut queues = BTreeMap::<_, Vec<&Row>>::new();
    for share in shares {
        for row in &share.rows {
            coop::spend(1);
            // Separate stores may give one name different targets for good.
            let own_target = (row.queue.is_durable && !share.is_store_shared).then_some(row.target);
            queues.entry((&row.queue, own_target)).or_default().push(row);
        }
    }
    let answered: Vec<_> = shares.iter().map(|share| share.process).collect();
    queues.into_iter().filter_map(move |((queue, own_target), mut rows)| {
        coop::spend(rows.len());
        // Members learn of a new target one after the other.
        let target = rows.iter().min_by_key(|row| row.age_us)?.target;
        rows.retain(|row| row.target == target);
        let [last_5m, last_1h] = sum_windows(&rows, &answered);
        let is_shared = queue.is_durable && own_target.is_none();
        let overdue = if is_shared { shared_overdue(&rows) } else { sum_overdue(rows.iter().copied()) };
        let calls_1h = rows.iter().fold(Tally::default(), |sum, row| sum.plus(row.calls_1h));
        let sla = Some(Compliance { target, total: Tally::default(), last_5m, last_1h, overdue, calls_1h });
        Some((
            queue.is_durable,
            Reading { tenant: queue.tenant(), queue: queue.name.as_str().into(), sla, ..Reading::default() },
        ))
    })
}

/// Counts each process once: by its own answer, or else by its fullest replica.
fn sum_windows(rows: &[&Row], answered: &[Process]) -> Windows {
    let mut absent = BTreeMap::<Process, Windows>::new();
    let replicas = rows.iter().flat_map(|row| row.former.iter().chain(&row.present));
    for &(process, [short, long]) in replicas.filter(|(process, _)| !answered.contains(process)) {
        let fullest = absent.entry(process).or_default();
        *fullest = [fullest[0].max(short), fullest[1].max(long)];
    }
    let all = rows.iter().map(|row| row.own).chain(absent.into_values());
    all.fold(Windows::default(), |sum, [short, long]| [sum[0].plus(short), sum[1].plus(long)])
}

/// A member that cannot count its overdue messages does not hide those of the others.
fn sum_overdue<'a>(mut rows: impl Iterator<Item = &'a Row> + Clone) -> Option<u64> {
    let known = rows.clone().filter_map(|row| row.overdue).sum();
    (known > 0 || rows.all(|row| row.overdue.is_some())).then_some(known)
}

/// The overdue messages of a queue in a database that all members look at.
fn shared_overdue(rows: &[&Row]) -> Option<u64> {
    // The lowest count is right: only some members may know that messages are a replay, or the rest of a split retry.
    // A provisional count comes last, or each restart would hide a stalled replay for a while.
    let by_groups =
        rows.iter().filter(|row| !row.lacks_groups).filter_map(|row| Some((row.is_provisional, row.overdue?)));
    by_groups.min().map(|(_, overdue)| overdue).or_else(|| {
        // Without groups, each member reports what it has stored since its own last delivery. That means nothing at a member
        // whose readers are elsewhere.
        let has_readers = |row: &&Row| row.own[1].messages > 0;
        let is_unread = !rows.iter().any(has_readers);
        sum_overdue(rows.iter().copied().filter(|row| is_unread || has_readers(row)))
    })
}
