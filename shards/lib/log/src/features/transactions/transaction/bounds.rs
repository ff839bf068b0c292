//! Holds a transaction's pushes to the [bounds](crate::features::bounds) of their queues, as they will be after its own acks.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use queen_model::{bound::PlannedAcks, store::Load};

use super::{TransactionOp, Writes};
use crate::{
    OpKey, QueueSlot, StepResult,
    features::{
        Core,
        bounds::{Verdict, bound_of, counts::Bounds, refuse_as_full},
    },
};

/// The most cursors in a queue whose acks are taken into account. Each costs the store a read.
const CURSORS_MAX: usize = 1000;

impl TransactionOp {
    /// Admits the messages that a transaction is about to write. Returns `None` if it may go on.
    pub(super) fn check_bounds_after_acks(
        &self,
        core: &mut Core,
        bounds: &mut Bounds,
        key: OpKey,
        writes: &Writes,
    ) -> Option<StepResult> {
        // The messages of timers, redrives and the spool have been accepted before.
        let is_exempt =
            self.request.skips_duplicates && self.request.stream.is_none() || !self.request.letters.is_empty();
        if is_exempt {
            return None;
        }
        // It may have been admitted before, and lost against another broker's write.
        bounds.release(key);
        let mut wanted = BTreeMap::<_, u64>::new();
        for part in &writes.parts {
            let queue = core.cache[part.partition].queue;
            if bound_of(core, queue).is_some() {
                *wanted.entry(queue).or_default() += part.known.iter().filter(|known| known.is_none()).count() as u64;
            }
        }
        for (&queue, &messages) in &wanted {
            let mut verdict = bounds.judge_room(core, key, queue, messages, 0);
            if let Some(load) = load_of_freed(core, queue, writes).filter(|_| !matches!(verdict, Verdict::Fits)) {
                let Some(&freed) = self.freed.get(&load) else {
                    core.read_own(key, load);
                    return Some(StepResult::Pending);
                };
                verdict = bounds.judge_room(core, key, queue, messages, freed);
            }
            match (verdict, self.request.receipt.filter(|_| self.repeats.is_none())) {
                (Verdict::Fits, _) => {}
                (Verdict::Unknown, _) => return Some(bounds.await_count(core, key, queue)),
                (Verdict::Full(failure), None) => return Some(refuse_as_full(core, queue, failure)),
                // This very request may have filled the queue, and lost its answer.
                (Verdict::Full(_), Some(receipt)) => {
                    core.read_own(key, Load::Receipt(self.tenant(), receipt));
                    return Some(StepResult::Pending);
                }
            }
        }
        bounds.admit(key, wanted.into_iter().map(|(queue, messages)| (core.cache[queue].row.id, messages)));
        None
    }
}

/// Asks what a transaction's acks free in a queue, which depends on the other groups. `None` if they move no cursor.
fn load_of_freed(core: &Core, queue: QueueSlot, writes: &Writes) -> Option<Load> {
    let planned = writes.acks.iter().filter_map(|write| {
        let partition = &core.cache[write.cursor.partition];
        let offsets = if core.groups[write.cursor.group].spans.has(write.cursor.partition) {
            write.after.consumed - write.cursor.position.consumed
        } else {
            write.after.next.saturating_sub(write.cursor.position.next.max(partition.log_start))
        };
        let group = Arc::clone(&core.groups[write.cursor.group].name);
        (partition.queue == queue && offsets > 0).then_some(PlannedAcks { partition: partition.number, group, offsets })
    });
    let mut planned: Vec<_> = planned.collect();
    planned.sort_by_key(|acks| Reverse(acks.offsets));
    planned.truncate(CURSORS_MAX);
    planned.sort_by_key(|acks| acks.partition);
    (!planned.is_empty()).then(|| Load::Freed(core.cache[queue].row.id, planned))
}
