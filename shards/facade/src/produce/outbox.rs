//! The batches of one topic that wait for a push.
//!
//! Two pushes in flight have no order. So the batches of a partition stand in line, and those that come while it has a
//! push in flight share its next one. A batch is compared with its producer's window when it leaves the line. All before
//! it are settled then, or in the same push.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use futures_channel::oneshot::Sender;
use queen_listener::kafka::storage::{Credential, Refusal};
use queen_model::{
    kafka::{
        producers::{SEQUENCE_MAX, Verdict},
        request::{PartitionError, PartitionKey},
    },
    record::Producer,
};
use queen_wire::durable::ITEMS_MAX;

use super::{
    items::NamedBatch,
    windows::{Gap, Windows},
};

/// The most pushes in flight for one topic.
const PUSHES_MAX: usize = 6;

/// A push of this size leaves further partitions to the next one, if the topic may have another. Then one is built
/// while Queen reads the second and stores the third.
const OVERLAP_BYTES: usize = 256 * 1024;

/// A batch on its way to Queen.
pub(super) struct Batch {
    pub(super) named: NamedBatch,
    pub(super) key: PartitionKey,
    pub(super) credential: Credential,
    pub(super) has_predecessor: bool,
    pub(super) arrived_ms: u64,
    /// For how long after that it may be held.
    pub(super) timeout: Duration,
    /// The longest pause that Queen has asked for while it waited.
    pub(super) pause_ms: u32,
    /// Whether a push with it and others was too large.
    pub(super) goes_alone: bool,
    pub(super) reply: Sender<Outcome>,
}

/// What has become of a batch.
pub(super) struct Outcome {
    pub(super) result: Result<Stored, Failure>,
    pub(super) pause_ms: u32,
}

pub(super) struct Stored {
    pub(super) base: u64,
    pub(super) is_duplicate: bool,
}

#[derive(Clone)]
pub(super) enum Failure {
    Partition(PartitionError),
    Refused(Refusal),
}

impl Batch {
    pub(super) fn count(&self) -> u32 {
        self.named.batch().count()
    }

    pub(super) fn producer(&self) -> Option<Producer> {
        self.named.batch().producer()
    }

    /// Whether its client expects the answer before this time.
    pub(super) fn is_due_before(&self, at_ms: u64) -> bool {
        Duration::from_millis(at_ms.saturating_sub(self.arrived_ms)) > self.timeout
    }

    pub(super) fn answer(self, result: Result<Stored, Failure>) {
        // The client may have left.
        drop(self.reply.send(Outcome { result, pause_ms: self.pause_ms }));
    }

    /// Who has sent it, as far as storage can tell.
    pub(super) fn origin(&self) -> Origin {
        (self.credential.clone(), self.producer().map(|producer| producer.id), self.timeout)
    }
}

/// The credential, the producer id and the timeout of a batch.
pub(super) type Origin = (Credential, Option<u64>, Duration);

/// The batches of a partition.
#[derive(Default)]
struct Line {
    waiting: VecDeque<Batch>,
    is_busy: bool,
}

/// The batches of one push.
#[derive(Default)]
pub(super) struct Load {
    pub(super) batches: Vec<Batch>,
    /// The partitions that are busy until it has ended.
    pub(super) indexes: Vec<u32>,
    items: usize,
    bytes: usize,
}

impl Load {
    /// The first batch always fits. A batch is never split over pushes, since its parts would fill the producer's
    /// window of five batches.
    fn has_room_for(&self, batch: &Batch, bytes_max: usize) -> bool {
        self.batches.first().is_none_or(|first| {
            !(first.goes_alone || batch.goes_alone)
                && first.credential == batch.credential
                && self.items + batch.count() as usize <= ITEMS_MAX
                && self.bytes + batch.named.estimated_bytes() <= bytes_max
        })
    }
}

/// The rules by which batches leave their lines.
#[derive(Clone, Copy)]
pub(super) struct Rules<'a> {
    pub(super) windows: &'a Windows,
    /// Whether a producer may have written through another process since its last batch here.
    pub(super) is_clustered: bool,
    /// Whether Queen checks sequence numbers. Then it decides what the windows cannot know.
    pub(super) is_checked: bool,
    /// The size up to which batches share a push.
    pub(super) bytes_max: usize,
}

/// What happens to the first batch of a line.
enum BatchDecision {
    /// With whether it needs a predecessor that only Queen can know of.
    Push(bool),
    /// It can only be judged once the push of those before it has ended.
    Wait,
    Answer(Result<Stored, PartitionError>),
}

impl Rules<'_> {
    /// Judges a batch. `ahead` are those of its partition that are in the same push.
    fn judge(self, batch: &Batch, ahead: &[Batch]) -> BatchDecision {
        let refuse = |error| BatchDecision::Answer(Err(error));
        let Some(producer) = batch.producer() else { return BatchDecision::Push(false) };
        let is_own = |other: &Producer| other.id == producer.id;
        if let Some((last, count)) =
            ahead.iter().rev().find_map(|last| Some((last.producer().filter(is_own)?, last.count())))
        {
            let next = Producer { sequence: last.sequence.wrapping_add(count) & SEQUENCE_MAX, ..last };
            return if producer == next { BatchDecision::Push(true) } else { BatchDecision::Wait };
        }
        let gap = || self.windows.gap(batch.key, producer, Instant::now());
        match self.windows.check(batch.key, producer, batch.count()) {
            // The log may not know its predecessor, which was stored before sequence numbers were checked.
            Verdict::Next => BatchDecision::Push(false),
            Verdict::Duplicate(base) => BatchDecision::Answer(Ok(Stored { base, is_duplicate: true })),
            Verdict::OldEpoch => refuse(PartitionError::OldEpoch),
            _ if self.is_checked => BatchDecision::Push(batch.has_predecessor || gap() == Some(Gap::Certain)),
            Verdict::OutOfOrder if !self.is_clustered => refuse(PartitionError::OutOfOrder),
            Verdict::UnknownProducer | Verdict::OutOfOrder => match gap() {
                Some(Gap::Certain) => refuse(PartitionError::OutOfOrder),
                // librdkafka gives up for good if its oldest batch is out of order.
                Some(Gap::Possible) => refuse(PartitionError::Unavailable),
                None if batch.has_predecessor => refuse(PartitionError::OutOfOrder),
                Some(Gap::Closed) | None => BatchDecision::Push(false),
            },
        }
    }
}

/// The lines of a topic.
#[derive(Default)]
pub(super) struct Outbox {
    lines: HashMap<u32, Line>,
    /// The partitions that have batches and no push, in the order in which they came to.
    ready: VecDeque<u32>,
    pushes: usize,
    /// Whether its topic is among those that wait for their turn to push.
    pub(super) has_turn: bool,
    /// Batches that were refused here. The caller records them as failures in the [`Windows`].
    pub(super) refused: Vec<(PartitionKey, Producer)>,
}

impl Outbox {
    pub(super) fn add(&mut self, batch: Batch) {
        let line = self.lines.entry(batch.key.index).or_default();
        if !line.is_busy && line.waiting.is_empty() {
            self.ready.push_back(batch.key.index);
        }
        line.waiting.push_back(batch);
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty() && self.pushes < PUSHES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.pushes == 0
    }

    /// Takes the batches for a push, and answers those that need none. Their partitions are busy until they are
    /// [released](Self::release).
    pub(super) fn take(&mut self, rules: Rules<'_>) -> Load {
        let mut load = Load::default();
        for _ in 0..self.ready.len() {
            if load.bytes >= OVERLAP_BYTES && self.pushes + 1 < PUSHES_MAX {
                break;
            }
            let index = self.ready.pop_front().expect("just counted");
            let (line, start) = (self.lines.get_mut(&index).expect("it is ready"), load.batches.len());
            while let Some(mut batch) = line.waiting.pop_front() {
                match rules.judge(&batch, &load.batches[start..]) {
                    BatchDecision::Answer(result) => batch.answer(result.map_err(Failure::Partition)),
                    BatchDecision::Push(needs_predecessor) if load.has_room_for(&batch, rules.bytes_max) => {
                        batch.named.needs_predecessor = needs_predecessor;
                        load.items += batch.count() as usize;
                        load.bytes += batch.named.estimated_bytes();
                        load.batches.push(batch);
                    }
                    BatchDecision::Push(_) | BatchDecision::Wait => {
                        line.waiting.push_front(batch);
                        break;
                    }
                }
            }
            if load.batches.len() > start {
                line.is_busy = true;
                load.indexes.push(index);
            } else {
                self.review(index);
            }
        }
        self.pushes += usize::from(!load.batches.is_empty());
        load
    }

    /// Gives batches of busy partitions their places back.
    pub(super) fn put_back(&mut self, batches: Vec<Batch>) {
        for batch in batches.into_iter().rev() {
            self.lines.get_mut(&batch.key.index).expect("it is busy").waiting.push_front(batch);
        }
    }

    /// Refuses the batches of a partition that are late, and those that would overtake them or the ones that have
    /// `failed`: the later ones of the same origin. If none has failed, all learn of the refusal's pause.
    pub(super) fn refuse(
        &mut self,
        index: u32,
        mut failed: Vec<Origin>,
        is_late: impl Fn(&Batch) -> bool,
        refusal: &Refusal,
    ) {
        let waiting = &mut self.lines.get_mut(&index).expect("it is busy or ready").waiting;
        let is_for_all = failed.is_empty();
        for mut batch in std::mem::take(waiting) {
            let origin = batch.origin();
            if is_for_all || failed.contains(&origin) {
                batch.pause_ms = batch.pause_ms.max(refusal.throttle_ms().unwrap_or(0));
            }
            if !failed.contains(&origin) {
                if !is_late(&batch) {
                    waiting.push_back(batch);
                    continue;
                }
                failed.push(origin);
            }
            self.refused.extend(batch.producer().map(|producer| (batch.key, producer)));
            batch.answer(Err(Failure::Refused(refusal.clone())));
        }
    }

    /// Notes that a push is no longer in flight. Its partitions may stay busy for a pause.
    pub(super) fn end_push(&mut self) {
        self.pushes -= 1;
    }

    pub(super) fn release(&mut self, indexes: &[u32]) {
        for &index in indexes {
            self.lines.get_mut(&index).expect("it is busy").is_busy = false;
            self.review(index);
        }
    }

    /// Makes a line without a push ready, or removes it.
    fn review(&mut self, index: u32) {
        if self.lines[&index].waiting.is_empty() {
            self.lines.remove(&index);
        } else {
            self.ready.push_back(index);
        }
    }

    /// Refuses the batches that are late and have no push ahead of them.
    pub(super) fn expire(&mut self, is_late: impl Fn(&Batch) -> bool, refusal: &Refusal) {
        for index in std::mem::take(&mut self.ready) {
            self.refuse(index, Vec::new(), &is_late, refusal);
            self.review(index);
        }
    }
}
