//! Reads bodies from the bucket, for any thread and any executor.
//!
//! Neighbouring bodies are read with one request, and each is checked against the sum in its row. While the bucket is away,
//! one read at a time tries it and the others fail at once.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::try_join_all;
use queen_bucket::{Bucket, BucketError};
use queen_contracts::tier::TierFigures;
use tokio::sync::Semaphore;

use super::{
    Report, TierConfig,
    names::{ObjectId, Place},
    ownership,
    read_ahead::ReadAhead,
};

/// Dead space of up to this size is read along, since a request costs more.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// A request takes at least this much of the memory for reads, which limits their number.
const REQUEST_BYTES_MIN: u64 = 512 << 10;

/// After a failure the bucket is left alone for this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The read that tries it again has this long before another one does.
const PROBE_TIME: Duration = Duration::from_secs(6);

/// Consumers ask for a damaged body again and again. The log names so many objects in this time, each once.
const LOGGED_MAX: usize = 16;
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Why nothing can be read now. It says nothing about the bodies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreadable(pub(crate) Box<str>);

/// Why a body is not where its row says. The row may be outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    Missing,
    /// It has a wrong sum, or its object ends too early.
    Changed,
}

#[derive(Debug)]
pub(crate) struct Reader {
    /// `None` if this broker was given none.
    bucket: Option<Arc<dyn Bucket>>,
    /// The memory for the requests that readers wait for, in bytes.
    memory: Semaphore,
    memory_bytes: u32,
    state: Mutex<State>,
    report: Report,
}

#[derive(Debug)]
struct State {
    ahead: ReadAhead,
    /// Why the last request has failed, and when the next may be made.
    outage: Option<(Unreadable, Instant)>,
    logged: VecDeque<(ObjectId, Instant)>,
}

impl Reader {
    pub(crate) fn new(config: Option<&TierConfig>) -> Self {
        let (all_bytes, report) = (config.map_or(0, |config| config.memory_bytes), Report::default());
        if let Some(config) = config {
            let mut figures = report.lock();
            (figures.location, figures.local_bytes_max) = (config.bucket.location().into(), config.local_bytes_max);
        }
        let memory_bytes = u32::try_from(all_bytes / 4).unwrap_or(u32::MAX).max(1);
        let state = State { ahead: ReadAhead::new(all_bytes as u64 / 2), outage: None, logged: VecDeque::new() };
        let bucket = config.map(|config| Arc::clone(&config.bucket));
        Self { bucket, memory: Semaphore::new(memory_bytes as usize), memory_bytes, state: Mutex::new(state), report }
    }

    pub(crate) fn has_bucket(&self) -> bool {
        self.bucket.is_some()
    }

    pub(super) fn report(&self) -> &Report {
        &self.report
    }

    /// `None` without a bucket.
    pub(crate) fn figures(&self) -> Option<TierFigures> {
        self.bucket.as_ref()?;
        let waited_bytes = u64::from(self.memory_bytes) - self.memory.available_permits() as u64;
        let read_memory_bytes = waited_bytes + self.state().ahead.bytes();
        Some(TierFigures { read_memory_bytes, ..self.report.lock().clone() })
    }

    /// Frees what was read ahead in vain.
    pub(super) fn forget_idle(&self) {
        self.state().ahead.settle();
    }

    /// The bodies at these places, in their order. The reader is expected to go on behind the last.
    pub(crate) async fn read(&self, places: &[Place]) -> Result<Vec<Result<Vec<u8>, Damage>>, Unreadable> {
        let Some(last) = places.last() else { return Ok(Vec::new()) };
        let Some(bucket) = &self.bucket else {
            if self.is_news(last.object) {
                tracing::error!("messages were asked for that are in object storage, but QUEEN_TIER_URL is not set");
            }
            return Err(Unreadable(
                "these messages are in object storage, and this broker has no QUEEN_TIER_URL".into(),
            ));
        };
        self.admit(true)?;
        let follows = |one: &Place, next: &Place| {
            let gap_bytes = next.range().start.checked_sub(one.range().end);
            one.object == next.object && gap_bytes.is_some_and(|bytes| bytes <= GAP_BYTES_MAX)
        };
        let runs = places.chunk_by(follows).map(|run| self.read_run(&**bucket, run, run.last() == Some(last)));
        Ok(try_join_all(runs).await?.into_iter().flatten().collect())
    }

    /// Counts and logs a body whose row has not changed since it was found damaged.
    pub(crate) fn note_damage(&self, object: ObjectId, damage: Damage) {
        let what = {
            let mut figures = self.report.lock();
            let (counter, what) = match damage {
                Damage::Missing => (&mut figures.missing_reads, "missing"),
                Damage::Changed => (&mut figures.damaged_reads, "damaged"),
            };
            *counter += 1;
            what
        };
        if self.is_news(object) {
            let bucket = self.bucket.as_ref().map(|bucket| bucket.location());
            tracing::error!(
                bucket,
                "the object {object} is {what}: restore it; `queen tier check --read` finds all such"
            );
        }
    }

    /// Reads bodies that lie close together, in this order.
    async fn read_run(
        &self,
        bucket: &dyn Bucket,
        run: &[Place],
        reads_ahead: bool,
    ) -> Result<Vec<Result<Vec<u8>, Damage>>, Unreadable> {
        let (object, range) = (run[0].object, run[0].range().start..run[run.len() - 1].range().end);
        let bytes = (range.end - range.start).max(REQUEST_BYTES_MIN).min(self.memory_bytes.into());
        let _memory = self.memory.acquire_many(bytes as u32).await.expect("it is never closed");
        self.admit(false)?;
        let bodies = match self.fetch(bucket, object, range, reads_ahead).await {
            Ok(pieces) => run.iter().map(|place| body(place, &pieces).ok_or(Damage::Changed)).collect(),
            Err(BucketError::NotFound) => {
                // An empty directory may be a disk that is not mounted.
                ownership::expect_owner(bucket).await.map_err(|reason| self.fail(bucket, &reason))?;
                vec![Err(Damage::Missing); run.len()]
            }
            Err(BucketError::Unavailable(reason)) => return Err(self.fail(bucket, &reason)),
        };
        let mut state = self.state();
        if bodies.iter().any(Result::is_err) {
            state.ahead.forget(object);
        }
        if state.outage.take().is_some() {
            tracing::info!(bucket = bucket.location(), "the bucket can be read again");
        }
        Ok(bodies)
    }

    /// A range in pieces, each with its start: what was read ahead, and the rest.
    async fn fetch(
        &self,
        bucket: &dyn Bucket,
        object: ObjectId,
        range: Range<u64>,
        reads_ahead: bool,
    ) -> Result<Vec<(u64, Bytes)>, BucketError> {
        let (ahead, rest, has_asked_ahead) = {
            let mut state = self.state();
            let (ahead, end) = state.ahead.pieces(object, &range);
            let rest = (end < range.end).then(|| (end, bucket.get(&object.to_string(), end..range.end)));
            (ahead, rest, reads_ahead && state.outage.is_none() && state.ahead.advance(bucket, object, &range))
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

    /// Fails while the bucket is left alone. A new read that passes becomes the one that tries it.
    fn admit(&self, is_new: bool) -> Result<(), Unreadable> {
        let mut state = self.state();
        let Some((why, retry_at)) = &mut state.outage else { return Ok(()) };
        let left = retry_at.saturating_duration_since(Instant::now());
        if is_new && left.is_zero() {
            *retry_at = Instant::now() + PROBE_TIME;
        } else if is_new || left <= RETRY_AFTER {
            self.report.lock().failed_reads += 1;
            return Err(why.clone());
        }
        Ok(())
    }

    fn fail(&self, bucket: &dyn Bucket, reason: &str) -> Unreadable {
        // The reason may name the bucket and its host, which are not for clients.
        let why = Unreadable("these messages are in object storage, which is unavailable".into());
        if self.state().outage.replace((why.clone(), Instant::now() + RETRY_AFTER)).is_none() {
            tracing::error!(bucket = bucket.location(), "the bucket cannot be read: {reason}");
        }
        self.report.lock().failed_reads += 1;
        why
    }

    fn is_news(&self, object: ObjectId) -> bool {
        let logged = &mut self.state().logged;
        logged.retain(|(_, at)| at.elapsed() < LOG_INTERVAL);
        let is_news = logged.len() < LOGGED_MAX && logged.iter().all(|(known, _)| *known != object);
        logged.extend(is_news.then(|| (object, Instant::now())));
        is_news
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Copies a body out of consecutive pieces. `None` unless it is whole and has its sum.
fn body(place: &Place, pieces: &[(u64, Bytes)]) -> Option<Vec<u8>> {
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
    use std::future::ready;

    use queen_bucket::{Listed, Reply, wait};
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

        fn delete(&self, _: Vec<String>) -> Reply<()> {
            unreachable!("readers only read")
        }

        fn list(&self, _: &str) -> Reply<Vec<Listed>> {
            unreachable!("readers only read")
        }
    }

    struct Rig {
        bucket: Arc<OneObject>,
        reader: Reader,
        places: Vec<Place>,
        bodies: Vec<Vec<u8>>,
    }

    impl Rig {
        fn new(sizes_bytes: impl Iterator<Item = usize>, memory_bytes: usize) -> Self {
            let (mut content, mut places, mut bodies) = (Vec::new(), Vec::new(), Vec::new());
            for (fill, bytes) in (0..=u8::MAX).cycle().zip(sizes_bytes) {
                let mut body = vec![fill; bytes];
                body[..3].copy_from_slice(&[1, 0, 0]);
                let reference = Reference::to(&body, OBJECT.at(content.len() as u32)).unwrap();
                places.push(Place::of(OBJECT.holder().into(), bytes as i64, &reference.encode()).unwrap());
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
        let retry_at = |at| rig.reader.state().outage.as_mut().unwrap().1 = at;
        retry_at(Instant::now() + Duration::from_hours(1));
        assert!(rig.read(0..1).is_err());
        assert_eq!(rig.bucket.asked.lock().unwrap().len(), 1);
        retry_at(Instant::now());
        assert_eq!((rig.read(0..1), rig.read(0..1)), (Ok(vec![true]), Ok(vec![true])));
        assert_eq!(rig.reader.figures().unwrap().failed_reads, 2);
    }
}
