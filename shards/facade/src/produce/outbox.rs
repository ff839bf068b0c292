//! The batches of one topic that wait for a push.
//!
//! Two pushes in flight have no order. So the batches of a partition stand in line, and those that come while it has a
//! push in flight share its next one. A batch is compared with its producer's window when it leaves the line. All before
//! it are settled then, or in the same push.
//!
//! The batches of a throttled credential leave the lines for its pause, so that a user's quota holds up nobody else.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    mem,
    time::{Duration, Instant},
};

use futures_channel::oneshot::Sender;
use queen_listener::kafka::storage::{Credential, Refusal};
use queen_model::{
    kafka::{
        producers::{SEQUENCE_MAX, Verdict},
        request::{BatchOffsets, PartitionError, PartitionKey},
    },
    record::Producer,
};
use queen_wire::durable::ITEMS_MAX;

use super::{
    items::NamedBatch,
    windows::{Gap, Windows},
};
use crate::queen::PAUSE_MAX_MS;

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
    /// The start of its partition, for its answer.
    pub(super) log_start: u64,
    pub(super) arrived_ms: u64,
    /// For how long after that it may be held.
    pub(super) timeout: Duration,
    /// The longest pause that Queen has asked for while it waited.
    pub(super) pause_ms: u32,
    /// Whether a push with it and others was too large.
    pub(super) goes_alone: bool,
    /// Whether its topic has direct writes.
    pub(super) is_direct: bool,
    pub(super) reply: Sender<Outcome>,
}

/// What has become of a batch.
pub(super) struct Outcome {
    pub(super) result: Result<BatchOffsets, Failure>,
    pub(super) pause_ms: u32,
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

    pub(super) fn answer(self, result: Result<BatchOffsets, Failure>) {
        // The client may have left.
        drop(self.reply.send(Outcome { result, pause_ms: self.pause_ms }));
    }

    pub(super) fn expects_answer(&self) -> bool {
        self.timeout != Duration::MAX
    }

    /// Its partition, and who has sent it as far as storage can tell. Batches of one origin must not overtake each other.
    fn origin(&self) -> (u32, Credential, Option<u64>, Duration) {
        (self.key.index, self.credential.clone(), self.producer().map(|producer| producer.id), self.timeout)
    }
}

/// Takes the chosen batches out, and the later ones of the same origins.
fn extract(batches: &mut VecDeque<Batch>, is_chosen: impl Fn(&Batch) -> bool) -> VecDeque<Batch> {
    let mut origins = HashSet::new();
    let taken;
    (taken, *batches) = mem::take(batches)
        .into_iter()
        .partition(|batch| origins.contains(&batch.origin()) || is_chosen(batch) && origins.insert(batch.origin()));
    taken
}

/// The pause of a credential that Queen has throttled.
pub(super) struct Pause {
    pub(super) until_ms: u64,
    pub(super) length_ms: u32,
    pub(super) refusal: Refusal,
    /// The task that ends it.
    pub(super) timer: queen_runtime::Task<()>,
}

impl Pause {
    /// Whether a batch's client has to be answered at once. The longest pause may stand for a debt of any length.
    fn is_too_long_for(&self, batch: &Batch) -> bool {
        batch.is_due_before(self.until_ms) || batch.expects_answer() && self.length_ms == PAUSE_MAX_MS
    }
}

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
    Answer(Result<BatchOffsets, PartitionError>),
}

impl Rules<'_> {
    /// Judges a batch. `ahead` are those of its partition that are in the same push.
    fn judge(self, batch: &Batch, ahead: &[Batch]) -> BatchDecision {
        let (log_start, refuse) = (batch.log_start, |error| BatchDecision::Answer(Err(error)));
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
            Verdict::Duplicate(base) => BatchDecision::Answer(Ok(BatchOffsets { base, log_start, is_duplicate: true })),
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
    /// The batches that wait for the end of their credential's pause, oldest first.
    held: HashMap<Credential, (Pause, VecDeque<Batch>)>,
}

impl Outbox {
    /// Returns the batch if it cannot wait for the pause of its credential.
    pub(super) fn add(&mut self, mut batch: Batch) -> Option<(Batch, Refusal)> {
        if let Some((pause, held)) = self.held.get_mut(&batch.credential) {
            batch.pause_ms = pause.length_ms;
            if pause.is_too_long_for(&batch) {
                return Some((batch, pause.refusal.clone()));
            }
            held.push_back(batch);
        } else {
            self.line_up(batch);
        }
        None
    }

    fn line_up(&mut self, batch: Batch) {
        let line = self.lines.entry(batch.key.index).or_default();
        if !line.is_busy && line.waiting.is_empty() {
            self.ready.push_back(batch.key.index);
        }
        line.waiting.push_back(batch);
    }

    /// Whether its next batch is for a direct write.
    pub(super) fn is_direct(&self) -> bool {
        let next = self.ready.front().and_then(|index| self.lines.get(index)?.waiting.front());
        next.is_some_and(|batch| batch.is_direct)
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty() && self.pushes < PUSHES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.held.is_empty() && self.pushes == 0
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

    /// Takes batches out of the lines of partitions that are busy or ready, with those that would overtake them.
    fn extract(&mut self, indexes: &[u32], is_chosen: impl Fn(&Batch) -> bool) -> Vec<Batch> {
        let of_line = |index| extract(&mut self.lines.get_mut(index).expect("it has a line").waiting, &is_chosen);
        indexes.iter().flat_map(of_line).collect()
    }

    /// Takes out the batches that would overtake those of a push that has failed.
    pub(super) fn take_followers(&mut self, failed: &[Batch], indexes: &[u32]) -> Vec<Batch> {
        let origins: HashSet<_> = failed.iter().map(Batch::origin).collect();
        let follows = |batch: &Batch| origins.contains(&batch.origin());
        let held = self.held.get_mut(&failed[0].credential).map(|(_, held)| extract(held, follows));
        self.extract(indexes, follows).into_iter().chain(held.unwrap_or_default()).collect()
    }

    /// Holds the batches of a throttled push, and the later ones of their credential, until [`resume`](Self::resume).
    /// Returns those that cannot wait for so long, or `must_end`.
    pub(super) fn hold(
        &mut self,
        mut batches: Vec<Batch>,
        indexes: &[u32],
        pause: Pause,
        must_end: impl Fn(&Batch) -> bool,
    ) -> Vec<Batch> {
        let credential = batches[0].credential.clone();
        batches.extend(self.extract(indexes, |batch| batch.credential == credential));
        batches.extend(self.held.remove(&credential).into_iter().flat_map(|(_, held)| held));
        batches.sort_by_key(|batch| batch.arrived_ms);
        // Without its connection, a batch's memory is charged to nobody. With `acks=0`, a connection outlives its client.
        batches.retain(|batch| !batch.reply.is_canceled());
        batches.iter_mut().for_each(|batch| batch.pause_ms = batch.pause_ms.max(pause.length_ms));
        let mut held = VecDeque::from(batches);
        let late = extract(&mut held, |batch| pause.is_too_long_for(batch) || must_end(batch));
        if !held.is_empty() {
            self.held.insert(credential, (pause, held));
        }
        late.into()
    }

    /// Is called by the timer of a credential's pause.
    pub(super) fn resume(&mut self, credential: &Credential) {
        let Some((pause, held)) = self.held.remove(credential) else { return };
        pause.timer.detach();
        held.into_iter().for_each(|batch| self.line_up(batch));
    }

    /// Ends a push, and frees its partitions for the next one.
    pub(super) fn release(&mut self, indexes: &[u32]) {
        self.pushes -= 1;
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

    /// Takes out the batches that are late and have no push ahead of them.
    pub(super) fn expire(&mut self, is_late: impl Fn(&Batch) -> bool) -> Vec<Batch> {
        let ready = Vec::from(mem::take(&mut self.ready));
        let late = self.extract(&ready, is_late);
        ready.into_iter().for_each(|index| self.review(index));
        late
    }
}
