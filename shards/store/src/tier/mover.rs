//! The thread `queen-tier`. Every broker with a bucket has one, and the one with the lease moves and deletes.
//!
//! It has an executor and a connection of its own, so the bytes that it moves pass no thread that clients wait for.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_channel::oneshot;
use futures_util::future::{Either, select};
use queen_contracts::tier::TierPhase;
use queen_runtime::{self as rt, Executor, ExecutorError, ExecutorOptions, JoinHandle};
use rustix::{
    process::getpid,
    thread::{sched_getaffinity, sched_setaffinity},
};

use super::{
    TierConfig, TierError, TierMode,
    index::{Apart, Index, LEASE_US, Outcome, Status},
    ownership,
    pace::Pacer,
    reader::Reader,
    reaper::Reaper,
    selection::{Due, Selection},
    upload::upload,
};

/// The pause after a step that has found nothing to do.
const IDLE: Duration = Duration::from_millis(500);

/// The pause after a failure doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(8);

const LEASE_INTERVAL_US: i64 = LEASE_US / 3;

/// The owner's token changes after this part of the delay of deletions, within these bounds. So a copy of the store is long
/// refused when it could delete what the original needs.
const TOKEN_PARTS: u32 = 8;
const TOKEN_PERIOD_MIN: Duration = Duration::from_secs(1);
const TOKEN_PERIOD_MAX: Duration = Duration::from_mins(1);

/// Counting the objects takes at most one part in this many of the time.
const COUNT_SHARE: u32 = 100;

/// After an upload, the reaper may take this part of the time that it took.
const REAP_PARTS: u32 = 10;

/// A problem that lasts is logged again after this long.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The handle of the thread. Dropping it gives up the step under way, and waits for the thread.
pub(crate) struct MoverThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl MoverThread {
    /// Starts the thread, which makes its index with `open`.
    pub(crate) fn start<I: Index + 'static>(
        config: TierConfig,
        reader: Arc<Reader>,
        open: impl FnOnce() -> I + Send + 'static,
    ) -> Result<Self, ExecutorError> {
        let (stop, stopped) = oneshot::channel();
        let thread = Executor::spawn("queen-tier", ExecutorOptions::default(), move || async move {
            // It may have inherited the core of the store role.
            let _unpinned = sched_getaffinity(Some(getpid())).and_then(|cores| sched_setaffinity(None, &cores));
            select(stopped, Box::pin(run(&open(), Mover::new(config, reader)))).await;
        })?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for MoverThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // The panic hook has reported a panic of the thread already.
            let _ = thread.join();
        }
    }
}

impl std::fmt::Debug for MoverThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MoverThread").finish_non_exhaustive()
    }
}

async fn run(index: &impl Index, mut mover: Mover) {
    let mut backoff = IDLE;
    loop {
        let has_lease = mover.leased_us.is_some();
        let keep_lease = async {
            loop {
                rt::sleep(Duration::from_micros(LEASE_INTERVAL_US.cast_unsigned())).await;
                if has_lease {
                    let _next_step_finds_out = index.lease().await;
                }
            }
        };
        let outcome = match select(pin!(mover.step(index)), pin!(keep_lease)).await {
            Either::Left((outcome, _)) | Either::Right((outcome, _)) => outcome,
        };
        backoff = match outcome {
            Err(_) => BACKOFF_MAX.min(2 * backoff),
            Ok(Progress::Looked) => backoff,
            Ok(Progress::Idle | Progress::Worked) => IDLE,
        };
        if matches!(outcome, Err(_) | Ok(Progress::Idle)) {
            rt::sleep(backoff).await;
        }
    }
}

/// What a step has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Idle,
    /// It has only read the index. That does not tell whether a failure is over.
    Looked,
    Worked,
}

pub(super) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// What a broker does about the bucket, a step at a time. It keeps nothing that it could not find out again.
struct Mover {
    config: TierConfig,
    reader: Arc<Reader>,
    selection: Selection,
    pacer: Pacer,
    reaper: Reaper,
    /// Until then the reaper goes before the next upload, if it has work.
    reaps_until: Instant,
    /// When it last took the lease, and when it last changed the token.
    leased_us: Option<i64>,
    renewed_us: Option<i64>,
    count_at: Instant,
    logged_at: Instant,
}

impl Mover {
    fn new(config: TierConfig, reader: Arc<Reader>) -> Self {
        let (selection, reaper, now) = (Selection::default(), Reaper::default(), Instant::now());
        Self {
            config,
            reader,
            selection,
            pacer: Pacer::default(),
            reaper,
            reaps_until: now,
            leased_us: None,
            renewed_us: None,
            count_at: now,
            logged_at: now,
        }
    }

    /// Takes a step and reports on it.
    async fn step(&mut self, index: &impl Index) -> Outcome<Progress> {
        self.reader.forget_idle();
        let outcome = self.try_step(index).await;
        match &outcome {
            Ok((_, Progress::Looked)) if self.reader.report().lock().phase == TierPhase::Failing => {}
            Ok((phase, _)) => self.enter(*phase, self.problem_in(*phase)),
            Err(error) => {
                (self.selection, self.renewed_us) = (Selection::default(), None);
                let is_refused = matches!(error, TierError::Refused(_));
                self.reader.report().lock().failed_steps += u64::from(!is_refused);
                self.enter(if is_refused { TierPhase::Refused } else { TierPhase::Failing }, Some(error.to_string()));
            }
        }
        outcome.map(|(_, progress)| progress)
    }

    async fn try_step(&mut self, index: &impl Index) -> Outcome<(TierPhase, Progress)> {
        let status = index.status().await?;
        let local = index.local().await?;
        self.reader.report().lock().local_bytes = local.bytes;
        self.count(index).await?;
        if self.config.mode == TierMode::Hold {
            return Ok((TierPhase::Holding, Progress::Idle));
        }
        let recalls = self.config.mode == TierMode::Recall || status.apart == Apart::Leaving;
        let lacks_feature = !recalls && status.apart == Apart::Off;
        if !self.lead(index, &status).await? {
            return Ok((if lacks_feature { TierPhase::NeedsFeature } else { TierPhase::Following }, Progress::Idle));
        }
        let (config, report) = (&self.config, self.reader.report());
        // Keys that may not delete must not keep bodies from moving.
        let reaped = self.reaper.step(index, config, &status, recalls, report).await;
        if recalls || lacks_feature {
            self.selection = Selection::default();
            if status.inline_us != 0 {
                index.set_inline_us(0).await?;
            }
            return Ok((if recalls { TierPhase::Recalling } else { TierPhase::NeedsFeature }, reaped?));
        }
        if Instant::now() < self.reaps_until && matches!(reaped, Ok(Progress::Looked | Progress::Worked)) {
            return Ok((TierPhase::Moving, reaped?));
        }
        let progress = match self.selection.next(index, config, &status, &local).await? {
            Due::Nothing => reaped?,
            Due::Look => Progress::Looked,
            Due::Pack(mut bodies) => {
                let pace = self.pacer.pace(index, config, &local, status.now_us).await?;
                self.selection.cut(&mut bodies, pace.object_bytes());
                let began = Instant::now();
                let bytes = upload(index, &*config.bucket, &bodies, pace).await?;
                self.reaps_until = Instant::now() + began.elapsed() / REAP_PARTS;
                let mut figures = report.lock();
                figures.uploaded_objects += u64::from(bytes > 0);
                figures.uploaded_bytes += bytes;
                Progress::Worked
            }
        };
        Ok((TierPhase::Moving, progress))
    }

    /// Takes the lease, and changes the owner's token if that is due. `false` if another broker has the lease.
    async fn lead(&mut self, index: &impl Index, &Status { now_us, .. }: &Status) -> Outcome<bool> {
        let is_due =
            |last_us: Option<i64>, period_us| last_us.is_none_or(|us| !(0..period_us).contains(&(now_us - us)));
        if is_due(self.leased_us, LEASE_INTERVAL_US) {
            self.leased_us = index.lease().await?.then_some(now_us);
        }
        if self.leased_us.is_none() {
            (self.selection, self.reaper, self.renewed_us) = (Selection::default(), Reaper::default(), None);
            return Ok(false);
        }
        let period = (self.config.delete_after / TOKEN_PARTS).clamp(TOKEN_PERIOD_MIN, TOKEN_PERIOD_MAX);
        if is_due(self.renewed_us, micros(period)) {
            ownership::renew(&*self.config.bucket, index).await?;
            self.renewed_us = Some(now_us);
        }
        Ok(true)
    }

    async fn count(&mut self, index: &impl Index) -> Outcome<()> {
        let began = Instant::now();
        if began >= self.count_at {
            let counts = index.counts().await?;
            self.reader.report().lock().counts = counts;
            // A slow answer says little about the work, unless there are many objects.
            let bound = Duration::from_millis((counts.objects + counts.condemned) / 10);
            self.count_at = began + (began.elapsed() * COUNT_SHARE).min(bound);
        }
        Ok(())
    }

    fn problem_in(&self, phase: TierPhase) -> Option<String> {
        match phase {
            TierPhase::NeedsFeature => Some(
                "QUEEN_TIER_URL is set, but nothing moves until the store feature bodiesApart is on: \
                 run `queen features enable bodiesApart`"
                    .into(),
            ),
            TierPhase::Recalling => self.reaper.damaged().map(|object| {
                format!("{object} is missing or damaged: its bodies stay in the index until it is restored, or they are deleted")
            }),
            _ => None,
        }
    }

    /// Notes the phase, and logs what has changed.
    fn enter(&mut self, phase: TierPhase, problem: Option<String>) {
        let (bucket, problem) = (self.config.bucket.location(), problem.map(Box::from));
        let before = {
            let mut figures = self.reader.report().lock();
            (std::mem::replace(&mut figures.phase, phase), std::mem::replace(&mut figures.problem, problem.clone()))
        };
        let is_new = before.0 != phase || before.1.is_some() != problem.is_some();
        if !is_new && (problem.is_none() || self.logged_at.elapsed() < LOG_INTERVAL) {
            return;
        }
        self.logged_at = Instant::now();
        match (phase, problem) {
            (TierPhase::Refused, Some(problem)) => tracing::error!("tiering is refused: {problem}"),
            (TierPhase::Failing, Some(problem)) => tracing::warn!(bucket, "tiering has paused, retrying: {problem}"),
            (_, Some(problem)) => tracing::warn!(bucket, "{problem}"),
            (_, None) => tracing::info!(bucket, "tiering: {}", phase.name()),
        }
    }
}
