//! Reads bodies from the bucket, for any thread and any executor.
//!
//! Neighbouring bodies are read with one request, and each is checked against the sum in its row. [`Outages`] keeps reads
//! away from an object or a bucket that has just failed.

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use bytes::Bytes;
use futures_util::future::join_all;
use queen_bucket::{Bucket, BucketError};
use queen_contracts::tier::TierFigures;
use queen_model::id::PartitionId;
use queen_runtime::LogLimit;
use tokio::sync::Semaphore;

use super::{
    Report, TierConfig,
    names::{ObjectExtent, ObjectId},
    outages::Outages,
    owner_file,
    read_ahead::{ReadAhead, STREAM_BYTES_MIN},
    supply::Supply,
};

const LOG_TARGET: &str = "queen_store::tier::reader";

/// Dead space of up to this size is read along, since a request costs more.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// A request takes at least this much of the memory for reads, which limits their number.
const REQUEST_BYTES_MIN: u64 = 512 << 10;

/// Why nothing can be read now. It says nothing about the bodies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub Box<str>);

/// Why a body is not where its row says. The row may be outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The bucket lacks its object.
    Missing,
    /// It has a wrong sum, or its object ends too early.
    Changed,
}

/// Reads bodies from the bucket within a limit on memory, and keeps the figures of tiering.
#[derive(Debug)]
pub struct Reader {
    /// `None` if this broker was given none.
    bucket: Option<Arc<dyn Bucket>>,
    /// The memory for the requests that readers wait for, in bytes.
    memory: Semaphore,
    memory_bytes: u32,
    state: Mutex<State>,
    /// Consumers ask for a damaged object again and again.
    logged: LogLimit<16>,
    report: Report,
    supply: Arc<Supply>,
}

#[derive(Debug)]
struct State {
    ahead: ReadAhead,
    outages: Outages,
}

impl Reader {
    /// A reader of the bucket in `config`, if there is one.
    pub fn new(config: Option<&TierConfig>) -> Self {
        let (all_bytes, report) = (config.map_or(0, |config| config.memory_bytes), Report::default());
        if let Some(config) = config {
            let mut figures = report.lock();
            (figures.location, figures.local_bytes_max) = (config.bucket.location().into(), config.local_bytes_max);
        }
        let memory_bytes = u32::try_from(all_bytes / 4).unwrap_or(u32::MAX).max(1);
        let state = State { ahead: ReadAhead::new(all_bytes as u64 / 2), outages: Outages::default() };
        let bucket = config.map(|config| Arc::clone(&config.bucket));
        Self {
            bucket,
            memory: Semaphore::new(memory_bytes as usize),
            memory_bytes,
            state: Mutex::new(state),
            logged: LogLimit::default(),
            report,
            supply: Arc::default(),
        }
    }

    /// Whether this broker was given a bucket.
    pub fn has_bucket(&self) -> bool {
        self.bucket.is_some()
    }

    /// The rows that are reserved for direct writes.
    pub fn supply(&self) -> &Arc<Supply> {
        &self.supply
    }

    /// That bucket.
    pub fn bucket(&self) -> Option<&dyn Bucket> {
        self.bucket.as_deref()
    }

    /// Gives half of the memory for reading ahead to direct writes, and returns its size in bytes.
    pub fn cede_memory(&self) -> u32 {
        self.state().ahead.set_bytes_max(self.memory_bytes.into());
        self.memory_bytes
    }

    /// Where the figures are written.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// `None` without a bucket.
    pub fn figures(&self) -> Option<TierFigures> {
        let hedged_requests = self.bucket.as_ref()?.hedged_requests();
        let waited_bytes = u64::from(self.memory_bytes) - self.memory.available_permits() as u64;
        let read_memory_bytes = waited_bytes + self.state().ahead.bytes();
        Some(TierFigures { hedged_requests, read_memory_bytes, ..self.report.lock().clone() })
    }

    /// Frees what was read ahead in vain, and notes an outage that no reader has come back for.
    pub fn forget_idle(&self) {
        let mut state = self.state();
        state.ahead.settle();
        if let Some(bucket) = &self.bucket {
            state.outages.settle(&**bucket, Instant::now());
        }
    }

    /// The bodies at these places, in their order. The reader is expected to go on behind the last.
    pub async fn read(&self, places: &[ObjectExtent]) -> Result<Vec<Result<Vec<u8>, Damage>>, Unreadable> {
        self.read_places(places, true).await
    }

    /// The same for a reader that goes on in other objects, so that reading ahead does not begin.
    pub async fn read_exactly(&self, places: &[ObjectExtent]) -> Result<Vec<Result<Vec<u8>, Damage>>, Unreadable> {
        self.read_places(places, false).await
    }

    /// Notes that such a reader has loaded these offsets, and returns how many more loads to [read ahead](Self::read_ahead).
    pub fn loads_ahead(&self, partition: PartitionId, offsets: Range<u64>) -> usize {
        self.state().ahead.loads_ahead(partition, offsets)
    }

    /// Asks for the bodies that such a reader needs next, as far as there is memory.
    pub fn read_ahead(&self, places: &[ObjectExtent]) {
        let Some(bucket) = self.bucket() else { return };
        let requests = {
            let State { ahead, outages } = &mut *self.state();
            ahead.request(bucket, places.iter().take_while(|place| outages.is_sound(place.object)))
        };
        self.report.lock().reads += requests;
    }

    async fn read_places(
        &self,
        places: &[ObjectExtent],
        may_be_stream: bool,
    ) -> Result<Vec<Result<Vec<u8>, Damage>>, Unreadable> {
        let Some(last) = places.last() else { return Ok(Vec::new()) };
        let Some(bucket) = &self.bucket else {
            if self.logged.admits_about(last.object) {
                tracing::error!(
                    target: LOG_TARGET,
                    "messages were asked for that are in object storage, but QUEEN_TIER_URL is not set"
                );
            }
            return Err(Unreadable(
                "these messages are in object storage, and this broker has no QUEEN_TIER_URL".into(),
            ));
        };
        // Large and small bodies of one partition move apart, and so take turns between two objects.
        let mut sorted: Vec<_> = places.iter().copied().enumerate().collect();
        sorted.sort_by_key(|(_, place)| (place.object, place.range().start));
        let mut objects: Vec<_> = sorted.iter().map(|(_, place)| place.object).collect();
        objects.dedup();
        self.admit(&**bucket, &objects, true)?;
        let follows = |(_, one): &(usize, ObjectExtent), (_, next): &(usize, ObjectExtent)| {
            let gap_bytes = next.range().start.checked_sub(one.range().end);
            one.object == next.object && gap_bytes.is_some_and(|bytes| bytes <= GAP_BYTES_MAX)
        };
        let runs: Vec<_> = sorted.chunk_by(follows).collect();
        // The runs that the reader has not left yet when the last one begins are likely to go on.
        let last_run = runs.iter().find(|run| run.iter().any(|(at, _)| *at == places.len() - 1));
        let last_begins = last_run.map_or(0, |run| run[0].0);
        let goes_on = |run: &[(usize, ObjectExtent)]| run[run.len() - 1].0 >= last_begins;
        let going_on = runs.iter().filter(|run| goes_on(run)).flat_map(|run| run.iter());
        let is_stream = may_be_stream
            && going_on.map(|(_, place)| place.range().end - place.range().start).sum::<u64>() >= STREAM_BYTES_MIN;
        let reads: Vec<_> =
            runs.iter().map(|run| self.read_run(&**bucket, run, goes_on(run).then_some(is_stream))).collect();
        // Each is waited for, since it may be the trial of its object.
        let read = join_all(reads).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut bodies: Vec<_> = sorted.iter().map(|(at, _)| *at).zip(read.into_iter().flatten()).collect();
        bodies.sort_unstable_by_key(|(at, _)| *at);
        Ok(bodies.into_iter().map(|(_, body)| body).collect())
    }

    /// Counts and logs a body whose row has not changed since it was found damaged.
    pub fn note_damage(&self, object: ObjectId, damage: Damage) {
        let what = {
            let mut figures = self.report.lock();
            let (counter, what) = match damage {
                Damage::Missing => (&mut figures.missing_reads, "missing"),
                Damage::Changed => (&mut figures.damaged_reads, "damaged"),
            };
            *counter += 1;
            what
        };
        if self.logged.admits_about(object) {
            let bucket = self.bucket.as_ref().map(|bucket| bucket.location());
            tracing::error!(
                target: LOG_TARGET,
                bucket,
                "the object {object} is {what}: restore it; `queen tier check --read` finds all such"
            );
        }
    }

    /// Reads bodies that lie close together, in this order. `ahead` is `None` unless the reader may go on behind them, and
    /// then tells whether it has read much.
    async fn read_run(
        &self,
        bucket: &dyn Bucket,
        run: &[(usize, ObjectExtent)],
        ahead: Option<bool>,
    ) -> Result<Vec<Result<Vec<u8>, Damage>>, Unreadable> {
        let (object, range) = (run[0].1.object, run[0].1.range().start..run[run.len() - 1].1.range().end);
        let bytes = (range.end - range.start).max(REQUEST_BYTES_MIN).min(self.memory_bytes.into());
        let _memory = self.memory.acquire_many(bytes as u32).await.expect("it is never closed");
        self.admit(bucket, &[object], false)?;
        let bodies = match self.fetch(bucket, object, range, ahead).await {
            Ok(pieces) => run.iter().map(|(_, place)| body(place, &pieces).ok_or(Damage::Changed)).collect(),
            Err(BucketError::NotFound) => {
                // An empty directory may be a disk that is not mounted.
                if let Err(reason) = owner_file::expect_owner(bucket).await {
                    self.state().outages.bucket_failed(bucket, &reason, Instant::now());
                    return Err(self.failure());
                }
                vec![Err(Damage::Missing); run.len()]
            }
            Err(BucketError::Unavailable(reason)) => {
                self.state().outages.object_failed(bucket, object, Instant::now());
                if self.logged.admits_about(object) {
                    tracing::error!(
                        target: LOG_TARGET,
                        bucket = bucket.location(), "the object {object} cannot be read: {reason}"
                    );
                }
                return Err(self.failure());
            }
        };
        let mut state = self.state();
        if bodies.iter().any(Result::is_err) {
            state.ahead.forget(object);
        }
        state.outages.succeeded(bucket, object);
        Ok(bodies)
    }

    /// A range in pieces, each with its start: what was read ahead, and the rest.
    async fn fetch(
        &self,
        bucket: &dyn Bucket,
        object: ObjectId,
        range: Range<u64>,
        goes_on: Option<bool>,
    ) -> Result<Vec<(u64, Bytes)>, BucketError> {
        let (ahead, rest, has_asked_ahead) = {
            let mut state = self.state();
            // A range that has failed while nobody waited for it is asked for again.
            state.ahead.settle();
            let (ahead, end) = state.ahead.pieces(object, &range);
            let rest = (end < range.end).then(|| (end, bucket.get(&object.to_string(), end..range.end)));
            let goes_on = goes_on.filter(|_| state.outages.is_sound(object));
            let has_asked = goes_on.is_some_and(|is_stream| state.ahead.advance(bucket, object, &range, is_stream));
            state.ahead.drop_within(object, &range);
            (ahead, rest, has_asked)
        };
        self.report.lock().reads += u64::from(rest.is_some()) + u64::from(has_asked_ahead);
        let mut pieces = Vec::with_capacity(ahead.len() + 1);
        for (start, reply) in ahead {
            pieces.push((start, reply.await?));
        }
        if let Some((start, reply)) = rest {
            pieces.push((start, reply.await?));
        }
        self.report.lock().read_bytes += range.end - range.start;
        Ok(pieces)
    }

    /// Fails while the bucket or one of these objects is left alone.
    fn admit(&self, bucket: &dyn Bucket, objects: &[ObjectId], is_new: bool) -> Result<(), Unreadable> {
        let passes = self.state().outages.admit(bucket, objects, is_new, Instant::now());
        if passes { Ok(()) } else { Err(self.failure()) }
    }

    /// Counts a failed read. Its reason may name the bucket and its host, which are not for clients.
    fn failure(&self) -> Unreadable {
        self.report.lock().failed_reads += 1;
        Unreadable("these messages are in object storage, which is unavailable".into())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Copies a body out of consecutive pieces. `None` unless it is whole and has its sum.
fn body(place: &ObjectExtent, pieces: &[(u64, Bytes)]) -> Option<Vec<u8>> {
    let range = place.range();
    // The size in a row may be damaged too.
    let read_bytes: usize = pieces.iter().map(|(_, piece)| piece.len()).sum();
    let mut body = Vec::with_capacity(read_bytes.min((range.end - range.start) as usize));
    for (start, piece) in pieces {
        let within = |position: u64| (position.saturating_sub(*start) as usize).min(piece.len());
        body.extend_from_slice(&piece[within(range.start + body.len() as u64)..within(range.end)]);
    }
    place.reference.matches(&body).then_some(body)
}

#[cfg(test)]
mod tests {
    use std::{future::ready, time::Duration};

    use queen_bucket::{Kept, Listing, Reply, wait};
    use queen_testing::Random;

    use super::{super::TierMode, *};
    use crate::bodies::Reference;

    const OBJECT: ObjectId = ObjectId { number: 1, tag: 7 };
    const MIB: usize = 1 << 20;

    /// One object, or a bucket that is away. It notes the ranges that are asked for.
    #[derive(Debug, Default)]
    struct OneObject {
        content: Mutex<Option<Bytes>>,
        asked: Mutex<Vec<Range<u64>>>,
    }

    impl Bucket for OneObject {
        fn location(&self) -> &'static str {
            "memory"
        }

        fn get(&self, _: &str, range: Range<u64>) -> Reply<Bytes> {
            self.asked.lock().unwrap().push(range.clone());
            let content = self.content.lock().unwrap().clone().ok_or(BucketError::Unavailable("away".into()));
            let cut = |all: Bytes| all.slice(all.len().min(range.start as usize)..all.len().min(range.end as usize));
            Box::pin(ready(content.map(cut)))
        }

        fn put(&self, _: &str, _: Vec<Bytes>, _: Option<u64>) -> Reply<()> {
            unreachable!("readers only read")
        }

        fn create(&self, _: &str, _: Bytes) -> Reply<bool> {
            unreachable!("readers only read")
        }

        fn delete(&self, _: Vec<String>) -> Reply<Vec<Kept>> {
            unreachable!("readers only read")
        }

        fn list(&self, _: &str) -> Listing<'_> {
            unreachable!("readers only read")
        }
    }

    struct Rig {
        bucket: Arc<OneObject>,
        reader: Reader,
        places: Vec<ObjectExtent>,
        bodies: Vec<Vec<u8>>,
    }

    impl Rig {
        fn new(sizes_bytes: impl Iterator<Item = usize>, memory_bytes: usize) -> Self {
            let (mut content, mut places, mut bodies) = (Vec::new(), Vec::new(), Vec::new());
            for (fill, bytes) in (0..=u8::MAX).cycle().zip(sizes_bytes) {
                let mut body = vec![fill; bytes];
                body[..3].copy_from_slice(&[1, 0, 0]);
                let reference = Reference::to(&body, OBJECT.at(content.len() as u32)).unwrap();
                places.push(ObjectExtent::of(OBJECT.holder().into(), bytes as i64, &reference.encode()).unwrap());
                content.extend(&body);
                bodies.push(body);
            }
            let bucket = Arc::new(OneObject { content: Mutex::new(Some(content.into())), ..OneObject::default() });
            let (mode, after) = (TierMode::Hold, Duration::ZERO);
            let config = TierConfig {
                bucket: bucket.clone(),
                mode,
                after,
                local_bytes_max: None,
                bytes_per_s_min: 1,
                memory_bytes,
                delete_after: after,
                orphan_after: after,
            };
            Self { reader: Reader::new(Some(&config)), bucket, places, bodies }
        }

        /// Whether each of these bodies is read as it was written.
        fn read(&self, which: Range<usize>) -> Result<Vec<bool>, Unreadable> {
            let read = wait(self.reader.read(&self.places[which.clone()]))?;
            Ok(read.into_iter().zip(&self.bodies[which]).map(|(read, body)| read.as_ref() == Ok(body)).collect())
        }
    }

    #[test]
    fn a_stream_is_kept_one_growing_range_ahead_and_no_byte_is_asked_for_twice() {
        let rig = Rig::new([MIB; 30].into_iter(), 64 * MIB);
        for at in 0..30 {
            assert_eq!(rig.read(at..at + 1), Ok(vec![true]));
        }
        let asked: Vec<_> = rig.bucket.asked.lock().unwrap().iter().map(|range| range.end as usize / MIB).collect();
        assert_eq!(asked, [1, 3, 7, 15, 23, 31]);
        assert_eq!(rig.reader.figures().unwrap().read_memory_bytes, 0);
    }

    #[test]
    fn readers_at_any_places_get_their_bodies_within_the_memory() {
        for seed in 0..8 {
            let mut random = Random::new(seed);
            let rig = Rig::new((0..100).map(|_| 3 + random.below(200_000_usize)), 4 * MIB);
            let mut positions = [0, 0, 30, 60];
            for _ in 0..100 {
                let position = &mut positions[random.below(4_usize)];
                let which = *position..(*position + 1 + random.below(6_usize)).min(100);
                *position = which.end % 100;
                assert_eq!(rig.read(which.clone()), Ok(vec![true; which.len()]), "seed {seed}");
                assert!(rig.reader.figures().unwrap().read_memory_bytes <= 2 * MIB as u64, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_changed_byte_takes_only_its_body_and_is_not_remembered() {
        let rig = Rig::new([MIB; 3].into_iter(), 64 * MIB);
        let sound = rig.bucket.content.lock().unwrap().clone().unwrap();
        let changed = [&sound[..MIB + 9], &[0xee], &sound[MIB + 10..]].concat();
        *rig.bucket.content.lock().unwrap() = Some(changed.into());
        assert_eq!((rig.read(0..1), rig.read(1..3)), (Ok(vec![true]), Ok(vec![false, true])));
        *rig.bucket.content.lock().unwrap() = Some(sound);
        assert_eq!(rig.read(1..2), Ok(vec![true]));
    }

    #[test]
    fn after_a_failure_the_bucket_is_left_alone_until_one_read_tries_it() {
        let rig = Rig::new([100].into_iter(), 4 * MIB);
        let content = rig.bucket.content.lock().unwrap().take();
        assert!(rig.read(0..1).is_err());
        *rig.bucket.content.lock().unwrap() = content;
        let retry_at = |at| rig.reader.state().outages.retry_at(at);
        retry_at(Instant::now() + Duration::from_hours(1));
        assert!(rig.read(0..1).is_err());
        assert_eq!(rig.bucket.asked.lock().unwrap().len(), 2, "the object, and owner.json");
        retry_at(Instant::now());
        assert_eq!((rig.read(0..1), rig.read(0..1)), (Ok(vec![true]), Ok(vec![true])));
        assert_eq!(rig.reader.figures().unwrap().failed_reads, 2);
    }
}
