//! Looks after the tables: it opens, seals and empties them, runs `Rewrite`, and turns the feature on and off.
//!
//! Every broker does, and none leads. It takes a turn when its broker has written or freed bodies, or the feature has changed.
//! Housekeeping wakes it too, so that what a stopped broker has left gets done. Such a turn reads a few rows. Live bytes are
//! summed up only after bodies were freed.

use std::{
    cell::Cell,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{Control, Feature, Features};
use queen_runtime as rt;
use queen_storage::{bodies::rewrite::HolderUse, outcomes::Outcomes, tier::WAITS_FOR_OBJECTS};

use super::{
    index, plan,
    plan::{Step, Table},
    rewrite,
    rewrite::Progress,
    tables,
};
use crate::{
    connection::{
        access::Purpose,
        pool::PooledSession,
        session::{QueryError, Session},
    },
    migrations::rights,
    server::Server,
};

const LOG_TARGET: &str = "queen_store::postgres::bodies::upkeep";

/// A broker looks at the size of the open table whenever it has written this much.
const LOOK_AFTER_BYTES: usize = 32 << 20;
/// The pause after a turn that was held up doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often the end of the feature is tried while bodies come back from the bucket.
const OBJECTS_PAUSE: Duration = Duration::from_secs(1);
/// How often the log says that others are in the way.
const HELD_UP_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest time between two measurements. Retention comes by several times meanwhile.
const MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// Measuring takes at most one part in this many of the time.
const MEASURE_SHARE: u32 = 100;

/// What the rest of the broker tells it, and what it keeps between its turns.
pub(crate) struct Upkeep {
    /// The feature, as it was last read.
    phase: Cell<Phase>,
    /// What this broker has written to tables since the last turn.
    written_bytes: Cell<usize>,
    /// How often bodies were freed.
    frees: Cell<u64>,
    /// Whether housekeeping has come by since the start.
    has_swept: Cell<bool>,
    is_building_index: Cell<bool>,
    outcomes: Arc<Outcomes>,
    /// It is taken out during a turn.
    state: Cell<UpkeepState>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    On,
    Leaving,
}

impl Upkeep {
    pub(crate) fn new(outcomes: Arc<Outcomes>) -> Self {
        let (phase, written_bytes, frees, has_swept, is_building_index, state) = Default::default();
        Self { phase, written_bytes, frees, has_swept, is_building_index, outcomes, state }
    }

    /// Takes a turn, and returns the pause after it.
    pub(crate) async fn free_holders(server: &Rc<Server>) -> Option<Duration> {
        let mut state = server.upkeep.state.take();
        let next = state.turn(server).await;
        state.backoff =
            if matches!(next, Next::Later) { (2 * state.backoff).clamp(PAUSE_MIN, PAUSE_MAX) } else { Duration::ZERO };
        let pause = match next {
            Next::Now => Some(Duration::ZERO),
            Next::Later => Some(state.backoff),
            Next::At(due) => Some(due.saturating_duration_since(Instant::now())),
            Next::WhenWoken => None,
        };
        server.upkeep.state.set(state);
        pause
    }

    /// Whether commits should offer their large bodies to the open table.
    pub(crate) fn takes_bodies(&self) -> bool {
        self.phase.get() == Phase::On
    }

    /// Notes the features that are on, and those of them that are leaving.
    pub(crate) fn note_control(&self, &Control { features, leaving, .. }: &Control) {
        self.note_phase(match (features.contains(Feature::BodiesApart), leaving.contains(Feature::BodiesApart)) {
            (false, _) => Phase::Off,
            (true, false) => Phase::On,
            (true, true) => Phase::Leaving,
        });
    }

    /// Notes the features that are on.
    pub(crate) fn note_features(&self, features: Features) {
        match (features.contains(Feature::BodiesApart), self.phase.get()) {
            (false, _) => self.note_phase(Phase::Off),
            (true, Phase::Off) => self.note_phase(Phase::On),
            (true, Phase::On | Phase::Leaving) => {}
        }
    }

    fn note_phase(&self, phase: Phase) {
        if self.phase.replace(phase) != phase {
            self.wake();
        }
    }

    /// Notes that a commit has written this much to a table.
    pub(crate) fn note_written(&self, bytes: usize) {
        self.written_bytes.set(self.written_bytes.get().saturating_add(bytes));
        if self.written_bytes.get() >= LOOK_AFTER_BYTES {
            self.wake();
        }
    }

    /// Notes that rows have let go of bodies.
    pub(crate) fn note_freed(&self) {
        self.frees.set(self.frees.get() + 1);
        self.wake();
    }

    /// Notes that housekeeping has come by. The first time, it makes up for what was freed just before the start.
    pub(crate) fn note_swept(&self, has_freed: bool) {
        if self.has_swept.replace(true) && !has_freed { self.wake() } else { self.note_freed() }
    }

    /// Asks for a turn.
    pub(crate) fn wake(&self) {
        self.outcomes.wakeups.holders.notify_one();
    }
}

/// When the next turn is due, unless it is woken earlier.
enum Next {
    Now,
    /// After a pause, because others are in the way.
    Later,
    At(Instant),
    WhenWoken,
}

#[derive(Default)]
struct UpkeepState {
    /// The last measurement, and when the next may be made.
    measured: Vec<HolderUse>,
    measure_from: Option<Instant>,
    /// [`Upkeep::frees`] when a measurement last found nothing to do and nothing to wait for.
    settled_at: u64,
    /// The table that `Rewrite` is clearing.
    to_clear: Option<i32>,
    /// The connection for that. Both of its ends keep buffers of a step's size, so it is closed afterwards.
    rewriter: Option<PooledSession>,
    /// Since when others are in the way of a step, or when that was last logged.
    held_up_since: Option<Instant>,
    /// The last error that was logged.
    failure: Option<String>,
    backoff: Duration,
}

impl UpkeepState {
    async fn turn(&mut self, server: &Rc<Server>) -> Next {
        server.upkeep.written_bytes.set(0);
        if server.upkeep.phase.get() == Phase::Off {
            *self = Self::default();
            return Next::WhenWoken;
        }
        let Ok(session) = server.changer.session(server).await else { return Next::Later };
        match self.try_turn(server, &session).await {
            Ok(next) => {
                self.failure = None;
                next
            }
            Err(error @ (QueryError::Conflict(_) | QueryError::ConnectionLost(_))) => {
                tracing::debug!(target: LOG_TARGET, "upkeep of the tables of bodies interrupted: {error}");
                Next::Later
            }
            Err(error) => {
                let failure = rights::explain_upkeep(&session, &error).await;
                if self.failure.as_ref() != Some(&failure) {
                    tracing::warn!(target: LOG_TARGET, "upkeep of the tables of bodies failed, retrying: {failure}");
                }
                self.failure = Some(failure);
                Next::Later
            }
        }
    }

    async fn try_turn(&mut self, server: &Rc<Server>, session: &Session) -> Result<Next, QueryError> {
        let Some(status) = tables::status(session).await? else {
            *self = Self::default();
            return Ok(Next::WhenWoken);
        };
        if !status.has_index && (status.has_tables || !status.is_leaving) {
            start_index(server, session).await?;
            return Ok(Next::Later);
        }
        let tables = if status.has_tables { tables::list(session).await? } else { Vec::new() };
        // A step that fails must not keep the others from freeing space.
        let mut outcomes = Vec::new();
        let steps = plan::steps(&tables, status.is_leaving, self.to_clear);
        if status.has_objects && steps == [Step::Leave] {
            if self.is_time_to_log() {
                tracing::info!(target: LOG_TARGET, "{WAITS_FOR_OBJECTS}");
            }
            return Ok(Next::At(Instant::now() + OBJECTS_PAUSE));
        }
        for step in steps {
            let outcome = tables::take(session, step).await;
            if step == Step::Leave && matches!(outcome, Ok(true)) {
                tracing::info!(
                    target: LOG_TARGET,
                    "all bodies are in their rows again, and the store feature bodiesApart is off"
                );
            }
            outcomes.push(outcome);
        }
        let are_done = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?;
        if are_done.contains(&true) {
            return Ok(Next::Now);
        }
        // While no table can be emptied, to clear another would only take more space.
        if !are_done.is_empty() {
            if self.is_time_to_log() {
                tracing::info!(
                    target: LOG_TARGET,
                    "a table of bodies waits to be emptied: look for pg_dump or a long transaction in pg_stat_activity, \
                     and for an old xmin in pg_replication_slots"
                );
            }
            return Ok(Next::Later);
        }
        self.held_up_since = None;
        let has_survivors = |number| tables.iter().any(|table| table.number == number && table.has_survivors());
        self.to_clear = match status.is_leaving {
            true => tables.iter().find(|table| table.has_survivors()).map(|table| table.number),
            false => self.to_clear.filter(|&number| has_survivors(number)),
        };
        if let Some(number) = self.to_clear {
            return self.rewrite(server, number).await;
        }
        self.rewriter = None;
        self.choose_table(server, &tables).await
    }

    /// Notes that a step is held up, and returns whether the log should say so.
    fn is_time_to_log(&mut self) -> bool {
        self.held_up_since.get_or_insert_with(Instant::now);
        self.held_up_since.take_if(|since| since.elapsed() >= HELD_UP_LOG_INTERVAL).is_some()
    }

    async fn rewrite(&mut self, server: &Rc<Server>, number: i32) -> Result<Next, QueryError> {
        let session = if let Some(session) = self.rewriter.as_ref().and_then(PooledSession::session) {
            session
        } else {
            let (session, pooled) = server.connect(Purpose::Change).await.map_err(QueryError::ConnectionLost)?;
            self.rewriter = Some(pooled);
            session
        };
        Ok(match rewrite::step(&session, number).await? {
            Progress::Moved | Progress::Cleared => Next::Now,
            Progress::Contended => Next::Later,
        })
    }

    /// Measures the tables if that is due, and chooses one to clear.
    async fn choose_table(&mut self, server: &Rc<Server>, tables: &[Table]) -> Result<Next, QueryError> {
        let frees = server.upkeep.frees.get();
        if plan::to_measure(tables).next().is_none() {
            self.settled_at = frees;
            self.measured.clear();
        }
        if self.settled_at == frees && !plan::is_out_of_tables(tables) {
            return Ok(Next::WhenWoken);
        }
        let started = Instant::now();
        if let Some(due) = self.measure_from.filter(|due| *due > started) {
            return Ok(Next::At(due));
        }
        self.measure_from = Some(started + MEASURE_INTERVAL);
        let session = server.reader.session(server).await.map_err(QueryError::ConnectionLost)?;
        let mut now = Vec::new();
        for &Table { number, bytes, .. } in plan::to_measure(tables) {
            now.push(HolderUse {
                number: number.into(),
                bytes,
                live_bytes: tables::live_bytes(&session, number).await?,
            });
        }
        self.to_clear = plan::table_to_clear(tables, &now, &self.measured);
        if self.to_clear.is_none() && now.iter().all(|used| plan::has_settled(used, &self.measured)) {
            self.settled_at = frees;
        }
        self.measure_from = Some(started + MEASURE_INTERVAL.max(started.elapsed() * MEASURE_SHARE));
        self.measured = now;
        Ok(Next::Now)
    }
}

/// Starts to build the index, unless a broker is at it.
async fn start_index(server: &Rc<Server>, session: &Session) -> Result<(), QueryError> {
    if !server.upkeep.is_building_index.get() && index::claim(session).await? {
        server.upkeep.is_building_index.set(true);
        let server = Rc::clone(server);
        rt::spawn_local(async move {
            index::build(&server).await;
            server.upkeep.is_building_index.set(false);
            server.upkeep.wake();
        })
        .detach();
    }
    Ok(())
}
