//! Moves old payloads to the present key: those under previous keys, and those from before a queue asked for encryption.
//!
//! It makes one pass over each queue that lists something else than the present key, through its segments, dead letters,
//! state and timers, and then removes those rows from the list. A pass begins only when nobody writes such payloads any more, so
//! none can appear behind it. One that is interrupted begins again, and finds less to write. Of several brokers with the
//! same present key, one has the lead.

use std::{
    collections::VecDeque,
    fmt::Debug,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{
    Feature,
    queries::{
        reads::{ListKeys, LoadFeatures},
        writes::RegisterSeal,
    },
};
use queen_model::{
    encryption,
    encryption::{KeyId, KeyRing, KeyTable, Purpose, QueueKeyRow},
    id::{PartitionId, Uuid},
    row::SegmentRow,
    store::StoreFailure,
    stored::StoredBody,
    stream::{StateOwner, StreamId},
};
use queen_storage::{
    bodies::replace::Replacement,
    encryption::{INTERVAL, ListedKey, SILENCE_MAX_US},
    queries::{
        LeadRotation, ListPartitionStates, ReadLetterCopies, ReadSegments, ReadStateCopies, ReadTimerCopies,
        ReplaceLetterCopies, ReplaceSegments, ReplaceStateCopies, ReplaceTimerCopies, RetireSeal,
    },
};

use crate::maintenance::scheduler::Context;

const LOG_TARGET: &str = "queen_store::encryption::rotation";

/// A broker that has its database alone only waits for its own commits that are under way.
const SETTLE_ALONE_US: i64 = 2_000_000;

/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The state of the work.
#[derive(Debug)]
pub(crate) struct Rotation {
    keys: KeyRing,
    /// The present one.
    key: KeyId,
    /// For how long a row of the list has to be there, and the feature on, before no commit can be missed.
    settle_us: i64,
    /// When the feature was first seen on.
    on_since: Option<Instant>,
    /// This broker's number for [`LeadRotation`].
    broker: i64,
    led_at: Option<Instant>,
    /// The queues that are due. The first is being worked on.
    passes: VecDeque<Pass>,
}

/// A pass over a queue.
#[derive(Debug)]
struct Pass {
    /// The rows of the list that it will remove. There is at least one.
    rows: Vec<QueueKeyRow>,
    started_us: i64,
    server: i64,
    /// Whether the present key is known to be listed.
    is_listed: bool,
    /// What is left of the partitions that were read.
    steps: VecDeque<Step>,
    /// The payloads that it has written, and those that it could not read.
    moved: u64,
    damaged: u64,
}

#[derive(Debug)]
enum Step {
    /// Read the partitions with a higher number.
    Partitions(u64),
    Segments(PartitionId, Range<u64>),
    Letters(PartitionId, (i64, Uuid)),
    State(PartitionId, (StreamId, Vec<u8>)),
    Timers(Arc<str>),
}

impl Rotation {
    /// `None` without a key.
    pub(crate) fn new(keys: KeyRing, is_shared: bool, broker: i64) -> Option<Self> {
        let settle_us = if is_shared { SILENCE_MAX_US } else { SETTLE_ALONE_US };
        Some(Self {
            key: keys.present()?,
            keys,
            settle_us,
            on_since: None,
            broker,
            led_at: None,
            passes: VecDeque::new(),
        })
    }

    /// Does a few megabytes of the work. Returns the pause before the next step.
    pub(crate) async fn step(&mut self, cx: &Context) -> Duration {
        if let Err(failure) = self.try_step(cx).await {
            tracing::debug!(target: LOG_TARGET, "the change of encryption keys was interrupted: {failure}");
            self.passes.clear();
            return RETRY_PAUSE;
        }
        // The pause at the end keeps a pass that has not helped from spinning.
        if self.passes.is_empty() { INTERVAL } else { Duration::ZERO }
    }

    async fn try_step(&mut self, cx: &Context) -> Result<(), StoreFailure> {
        if self.passes.is_empty() {
            self.plan(cx).await?;
        }
        if self.passes.is_empty() || !self.leads(cx).await? {
            self.passes.clear();
            return Ok(());
        }
        match self.passes[0].step(&self.keys, self.key, cx).await {
            Ok(true) => {}
            // It is tried again after the other queues, which may not need that object.
            Ok(false) | Err(StoreFailure::Bucket(_)) => drop(self.passes.pop_front()),
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    /// Finds the queues that are due.
    async fn plan(&mut self, cx: &Context) -> Result<(), StoreFailure> {
        if self.on_since.is_none() && cx.run(LoadFeatures).await?.contains(Feature::Encryption) {
            self.on_since = Some(cx.now());
        }
        if self.on_since.is_none_or(|since| cx.since(since).as_micros() < self.settle_us as u128) {
            return Ok(());
        }
        let KeyTable { rows, written, now_us, server } = cx.run(ListKeys { except: Some(self.key) }).await?;
        // A time in the future is from before the clock was set back.
        let is_settled = |row: &QueueKeyRow| !(0..self.settle_us).contains(&(now_us - row.since_us));
        let is_due = |row: &QueueKeyRow| {
            is_settled(row) && !written.contains(&row.seal) && row.seal.is_none_or(|old| self.keys.has(old))
        };
        let queues = rows.chunk_by(|one, other| one.queue == other.queue).filter(|rows| rows.iter().all(is_due));
        self.passes = queues.map(|rows| Pass::new(rows.to_vec(), now_us, server)).collect();
        Ok(())
    }

    async fn leads(&mut self, cx: &Context) -> Result<bool, StoreFailure> {
        if self.led_at.is_none_or(|at| cx.since(at) >= INTERVAL) {
            let leads = cx.run(LeadRotation { key: self.key, broker: self.broker }).await?;
            self.led_at = leads.then(|| cx.now());
        }
        Ok(self.led_at.is_some())
    }
}

impl Pass {
    fn new(rows: Vec<QueueKeyRow>, started_us: i64, server: i64) -> Self {
        let steps = [Step::Partitions(0), Step::Timers("".into())].into();
        Self { rows, started_us, server, is_listed: false, steps, moved: 0, damaged: 0 }
    }

    /// Returns whether there is more to do.
    async fn step(&mut self, keys: &KeyRing, key: KeyId, cx: &Context) -> Result<bool, StoreFailure> {
        let QueueKeyRow { queue, tenant, name, .. } = self.rows[0].clone();
        let next = match self.steps.pop_front() {
            None => return self.finish(key, cx).await.map(|()| false),
            Some(Step::Partitions(after)) => {
                let partitions = cx.run(ListPartitionStates { queue, after }).await?;
                for partition in &partitions {
                    self.steps.push_back(Step::Segments(partition.id, partition.head.log_start..partition.head.next));
                    self.steps.push_back(Step::Letters(partition.id, (i64::MIN, Uuid::default())));
                    self.steps.push_back(Step::State(partition.id, Default::default()));
                }
                self.steps.extend(partitions.last().map(|last| Step::Partitions(last.number)));
                None
            }
            Some(Step::Segments(partition, offsets)) => {
                let next = self.move_segments(keys, key, cx, partition, offsets.clone()).await?;
                (next < offsets.end).then_some(Step::Segments(partition, next..offsets.end))
            }
            Some(Step::Letters(partition, after)) => {
                let mut letters = cx.run(ReadLetterCopies { partition, after }).await?;
                let next = letters.last().map(|last| Step::Letters(partition, (last.offset, last.id)));
                letters.retain_mut(|letter| self.move_copy(keys, Purpose::Letter(letter.id), &mut letter.record));
                if !letters.is_empty() {
                    let key = self.list(keys, key, cx).await?;
                    cx.run(ReplaceLetterCopies { key, letters }).await?;
                }
                next
            }
            Some(Step::State(partition, after)) => {
                let mut states = cx.run(ReadStateCopies { partition, after }).await?;
                let next = states.last().map(|last| Step::State(partition, (last.query, last.row.key.clone())));
                states.retain_mut(|it| {
                    let owner = StateOwner { query: it.query, partition };
                    self.move_copy(keys, Purpose::State(owner, &it.row.key), &mut it.row.value)
                });
                if !states.is_empty() {
                    let key = self.list(keys, key, cx).await?;
                    cx.run(ReplaceStateCopies { key, partition, states }).await?;
                }
                next
            }
            Some(Step::Timers(after)) => {
                let mut timers = cx.run(ReadTimerCopies { tenant, queue: Arc::clone(&name), after }).await?;
                let next = timers.last().map(|last| Step::Timers(Arc::clone(&last.key)));
                timers.retain_mut(|it| {
                    self.move_copy(keys, Purpose::Timer { tenant, queue: &name, key: &it.key }, &mut it.payload)
                });
                if !timers.is_empty() {
                    let key = self.list(keys, key, cx).await?;
                    cx.run(ReplaceTimerCopies { key, tenant, queue: name, timers }).await?;
                }
                next
            }
        };
        next.into_iter().for_each(|next| self.steps.push_front(next));
        Ok(true)
    }

    /// Moves the first segments with these offsets. Returns the offset at which to go on.
    async fn move_segments(
        &mut self,
        keys: &KeyRing,
        key: KeyId,
        cx: &Context,
        partition: PartitionId,
        offsets: Range<u64>,
    ) -> Result<u64, StoreFailure> {
        let segments = if offsets.is_empty() {
            Vec::new()
        } else {
            cx.run(ReadSegments { partition, offsets: offsets.clone() }).await?
        };
        let (mut replacements, mut damaged) = (Vec::new(), 0);
        for segment in &segments {
            if self.is_to_move(encryption::key_of_body(&segment.row.data), key) {
                let row = SegmentRow { data: segment.row.data.clone(), hashes: Vec::new(), ..segment.row };
                match sealed_anew(keys, key, row) {
                    Some(body) => replacements.push(Replacement::of_body(segment, body)),
                    None => damaged += 1,
                }
            }
        }
        let count = replacements.len() as u64;
        if count > 0 {
            let key = Some(self.list(keys, key, cx).await?);
            if !cx.run(ReplaceSegments { partition, claim: None, key, rows: replacements }).await? {
                // Retention, compaction or the clearing of a holder has changed one of the rows.
                return Ok(offsets.start);
            }
        }
        (self.moved, self.damaged) = (self.moved + count, self.damaged + damaged);
        Ok(segments.last().map_or(offsets.end, |last| last.row.next))
    }

    /// Seals bytes with the present key if they are to be moved, and returns whether it has.
    fn move_copy(&mut self, keys: &KeyRing, purpose: Purpose<'_>, bytes: &mut Vec<u8>) -> bool {
        if bytes.is_empty() || !keys.present().is_some_and(|key| self.is_to_move(encryption::key_of(bytes), key)) {
            return false;
        }
        if keys.open(purpose, bytes).is_err() {
            self.damaged += 1;
            return false;
        }
        keys.seal(purpose, bytes);
        self.moved += 1;
        true
    }

    /// Plaintext stays as it is unless the queue asks for encryption, which is what its row in the list says.
    fn is_to_move(&self, seal: Option<KeyId>, key: KeyId) -> bool {
        seal.map_or_else(|| self.rows.iter().any(|row| row.seal.is_none()), |old| old != key)
    }

    /// Lists the present key, before the first payload is written with it.
    async fn list(&mut self, keys: &KeyRing, key: KeyId, cx: &Context) -> Result<ListedKey, StoreFailure> {
        let queue = self.rows[0].queue;
        if !self.is_listed {
            let (seal, queues) = (Some(key), vec![queue]);
            let listed = cx.run(RegisterSeal { seal, known: keys.ids().collect(), queues }).await?;
            if !listed.rows.iter().any(|row| row.seal == seal) {
                return Err(StoreFailure::Unavailable("a queue was deleted, or needs another key".into()));
            }
            self.is_listed = true;
        }
        Ok(ListedKey { queue, key })
    }

    async fn finish(&self, key: KeyId, cx: &Context) -> Result<(), StoreFailure> {
        for row in &self.rows {
            cx.run(RetireSeal { row: row.clone(), started_us: self.started_us, server: self.server }).await?;
        }
        let (QueueKeyRow { tenant, name, .. }, moved, damaged) = (&self.rows[0], self.moved, self.damaged);
        if damaged > 0 {
            tracing::error!(
                target: LOG_TARGET,
                %tenant, queue = &**name, %key, moved, damaged, "damaged payloads were not moved to the present key"
            );
        } else if moved > 0 {
            tracing::info!(
                target: LOG_TARGET,
                %tenant, queue = &**name, %key, moved, "old payloads were moved to the present key"
            );
        }
        Ok(())
    }
}

/// The body of a row, sealed with `key`. `None` if it cannot be read.
fn sealed_anew(keys: &KeyRing, key: KeyId, mut row: SegmentRow) -> Option<Vec<u8>> {
    keys.open_row(&mut row).ok()?;
    let mut body = StoredBody::from(row.data);
    keys.seal_body(key, row.partition, row.base, &mut body);
    let sealed = body.contiguous().into_owned();
    (encryption::key_of_body(&sealed) == Some(key)).then_some(sealed)
}
