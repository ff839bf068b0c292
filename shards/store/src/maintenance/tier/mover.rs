//! What a broker does about its bucket. The one with the lease moves and deletes.

use std::{
    fmt::Debug,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::select;
use queen_contracts::tier::TierPhase;
use queen_runtime::LogLimit;
use queen_storage::{
    queries::{GetTierStatus, MeasureLocal, SetInlineTime, TakeLease},
    tier::{
        TierConfig, TierError, TierMode,
        index::{Apart, LEASE_US, Outcome, Status},
        reader::Reader,
    },
};

use super::{
    counter::Counter,
    late_uploads::LateUploads,
    ownership::Claim,
    pace::Pacer,
    reaper::Reaper,
    selection::{Due, Selection},
    upload::Uploads,
};
use crate::maintenance::scheduler::Context;

const LOG_TARGET: &str = "queen_store::tier::mover";

/// The pause after a step that has found nothing to do.
const IDLE: Duration = Duration::from_millis(500);

/// The pause after a failure doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(8);

const LEASE_INTERVAL_US: i64 = LEASE_US / 3;

/// After an upload, the reaper may take this part of the time that it took. With a backlog it may take as long.
const REAP_PARTS: u32 = 10;

/// What a step has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Idle,
    /// It has only read the index, or begun an upload. That does not tell whether a failure is over.
    Looked,
    Worked,
}

pub(super) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// What a broker does about the bucket, a step at a time. It keeps nothing that it could not find out again.
pub(crate) struct Mover {
    config: TierConfig,
    reader: Arc<Reader>,
    claim: Claim,
    selection: Selection,
    uploads: Uploads,
    late_uploads: LateUploads,
    pacer: Pacer,
    reaper: Reaper,
    /// Until then the reaper goes before the next upload, if it has work.
    reaps_until: Instant,
    /// What tells this broker's lease from another's.
    token: i64,
    /// When it last took the lease, and when it last changed the token.
    leased_us: Option<i64>,
    renewed_us: Option<i64>,
    counter: Counter,
    phase_log: LogLimit,
    has_told_of_wait: bool,
}

impl Mover {
    pub(crate) fn new(config: TierConfig, reader: Arc<Reader>, cx: &Context) -> Self {
        let (selection, reaper, now) = (Selection::default(), Reaper::default(), cx.now());
        Self {
            config,
            reader,
            claim: Claim::default(),
            selection,
            uploads: Uploads::default(),
            late_uploads: LateUploads::default(),
            pacer: Pacer::default(),
            reaper,
            reaps_until: now,
            token: cx.random(),
            leased_us: None,
            renewed_us: None,
            counter: Counter::default(),
            phase_log: LogLimit::default(),
            has_told_of_wait: false,
        }
    }

    /// Takes steps for ever, and keeps its lease during long ones.
    pub(crate) async fn run(mut self, cx: &Context) {
        let mut backoff = IDLE;
        loop {
            let lease = self.leased_us.map(|_| TakeLease { token: self.token });
            let keep_lease = async {
                loop {
                    cx.sleep(Duration::from_micros(LEASE_INTERVAL_US.cast_unsigned())).await;
                    if let Some(lease) = &lease {
                        let _next_step_finds_out = cx.run(lease.clone()).await;
                    }
                }
            };
            let outcome = select(pin!(self.step(cx)), pin!(keep_lease)).await.factor_first().0;
            backoff = match outcome {
                Err(_) => BACKOFF_MAX.min(2 * backoff),
                Ok(Progress::Looked) => backoff,
                Ok(Progress::Idle | Progress::Worked) => IDLE,
            };
            if matches!(outcome, Err(_) | Ok(Progress::Idle)) {
                cx.set_urgent(false);
                if outcome.is_err() || !self.counter.is_running() {
                    cx.sleep(backoff).await;
                }
            }
        }
    }

    /// Takes a step and reports on it.
    async fn step(&mut self, cx: &Context) -> Outcome<Progress> {
        self.reader.forget_idle();
        let outcome = self.try_step(cx).await;
        match &outcome {
            Ok((_, Progress::Looked)) if self.reader.report().lock().phase == TierPhase::Failing => {}
            Ok((phase, _)) => match self.reaper.failure().cloned() {
                Some(why) => self.enter(TierPhase::Failing, Some(why)),
                None => self.enter(*phase, self.problem_in(*phase)),
            },
            Err(error) => {
                self.give_up_moving();
                self.renewed_us = None;
                match error {
                    TierError::Unconfirmed => {
                        if !std::mem::replace(&mut self.has_told_of_wait, true) {
                            tracing::info!(target: LOG_TARGET, "{error}; `queen tier adopt` ends the wait");
                        }
                        self.enter(TierPhase::Starting, None);
                    }
                    TierError::Refused(_) => self.enter(TierPhase::Refused, Some(error.to_string())),
                    TierError::Database(_) | TierError::Bucket(_) => {
                        self.reader.report().lock().failed_steps += 1;
                        self.enter(TierPhase::Failing, Some(error.to_string()));
                    }
                }
            }
        }
        self.has_told_of_wait &= outcome.is_err();
        outcome.map(|(_, progress)| progress)
    }

    async fn try_step(&mut self, cx: &Context) -> Outcome<(TierPhase, Progress)> {
        let status = cx.run(GetTierStatus).await?;
        let local = cx.run(MeasureLocal).await?;
        self.reader.report().lock().local_bytes = local.bytes;
        self.counter.step(cx, self.reader.report()).await?;
        if self.config.mode == TierMode::Hold {
            return Ok((TierPhase::Holding, Progress::Idle));
        }
        self.late_uploads.step(cx, &self.config, &self.claim).await?;
        let recalls = self.config.mode == TierMode::Recall || status.apart == Apart::Leaving;
        let lacks_feature = !recalls && status.apart == Apart::Off;
        if !self.lead(cx, &status).await? {
            return Ok((if lacks_feature { TierPhase::NeedsFeature } else { TierPhase::Following }, Progress::Idle));
        }
        let (config, report) = (&self.config, self.reader.report());
        let reaped = self.reaper.step(cx, config, &self.claim, &status, recalls, report).await;
        if recalls || lacks_feature {
            self.give_up_moving();
            if status.inline_us != 0 {
                cx.run(SetInlineTime { inline_us: 0 }).await?;
            }
            return Ok((if recalls { TierPhase::Recalling } else { TierPhase::NeedsFeature }, reaped?));
        }
        if cx.now() < self.reaps_until && matches!(reaped, Ok(Progress::Looked | Progress::Worked)) {
            return Ok((TierPhase::Moving, reaped?));
        }
        let (began, bucket) = (cx.now(), &*config.bucket);
        let due = if self.uploads.must_finish(config) {
            Due::Nothing
        } else {
            self.selection.next(cx, config, &status, &local, &self.uploads).await?
        };
        let progress = match due {
            Due::Nothing if self.uploads.is_empty() => {
                // A pause is no lag that it has to make up for.
                self.uploads = Uploads::default();
                return Ok((TierPhase::Moving, reaped?));
            }
            Due::Look => return Ok((TierPhase::Moving, Progress::Looked)),
            Due::Nothing => {
                let bytes = self.uploads.finish(cx, bucket).await?;
                let mut figures = report.lock();
                figures.uploaded_objects += 1;
                figures.uploaded_bytes += bytes;
                Progress::Worked
            }
            Due::Pack(mut bodies) => {
                let pace = self.pacer.pace(cx, config, &local, status.now_us).await?;
                self.selection.cut(&mut bodies, pace.object_bytes());
                self.claim.confirm(config, cx).await?;
                self.uploads.begin(cx, bucket, &bodies, pace).await?;
                Progress::Looked
            }
        };
        self.reaps_until = cx.now() + cx.since(began) / if self.reaper.has_backlog() { 1 } else { REAP_PARTS };
        Ok((TierPhase::Moving, progress))
    }

    /// Forgets what was chosen, together with its uploads. It is chosen again.
    fn give_up_moving(&mut self) {
        (self.selection, self.uploads) = (Selection::default(), Uploads::default());
    }

    /// Takes the lease, and changes the owner's token if that is due. `false` if another broker has the lease.
    async fn lead(&mut self, cx: &Context, &Status { now_us, .. }: &Status) -> Outcome<bool> {
        let is_due =
            |last_us: Option<i64>, period_us| last_us.is_none_or(|us| !(0..period_us).contains(&(now_us - us)));
        if is_due(self.leased_us, LEASE_INTERVAL_US) {
            self.leased_us = cx.run(TakeLease { token: self.token }).await?.then_some(now_us);
        }
        if self.leased_us.is_none() {
            self.give_up_moving();
            (self.reaper, self.renewed_us) = (Reaper::default(), None);
            return Ok(false);
        }
        if is_due(self.renewed_us, micros(self.config.token_period())) {
            self.claim.renew(&self.config, cx).await?;
            self.renewed_us = Some(now_us);
        }
        Ok(true)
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
        if is_new {
            self.phase_log.reset();
        }
        if (!is_new && problem.is_none()) || !self.phase_log.admits() {
            return;
        }
        match (phase, problem) {
            (TierPhase::Refused, Some(problem)) => tracing::error!(target: LOG_TARGET, "tiering is refused: {problem}"),
            (_, Some(problem)) if self.reaper.failure().is_some_and(|why| **why == *problem) => {
                tracing::warn!(target: LOG_TARGET, bucket, "tiering goes on, and tries this again later: {problem}");
            }
            (TierPhase::Failing, Some(problem)) => tracing::warn!(
                target: LOG_TARGET,
                bucket, "tiering has paused, retrying: {problem}"
            ),
            (_, Some(problem)) => tracing::warn!(target: LOG_TARGET, bucket, "{problem}"),
            (_, None) => tracing::info!(target: LOG_TARGET, bucket, "tiering: {}", phase.name()),
        }
    }
}
