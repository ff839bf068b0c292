//! A survey of a few queues, which keeps their rows among the [`Leaders`] current between two surveys of all.

use queen_model::spans::UNFINISHED_MAX;
use std::time::{Duration, Instant};

use queen_contracts::{
    pace::Pace,
    queries::reads::SurveyPartitions,
    survey::{GroupFindings, SurveyFindings, SurveyPage},
};
use queen_model::{id::QueueId, store::StoreFailure};

use super::{
    leaders::Leaders,
    overview::{Overview, RETRY_PAUSE},
    queries::Queries,
    queue_findings::PageJoiner,
    survey::PAGE,
};

/// So much of a round may be round trips and waiting behind other reads. That costs nothing, and must not make the counts
/// of a few queues stale. The round is charged at least with an estimate of its work.
const WAITING_MAX: Duration = Duration::from_millis(20);

/// The estimates, from PostgreSQL's times: for the statements of a page, for a row, and for a dead letter or an
/// unfinished message.
const PAGE_WORK: Duration = Duration::from_millis(1);
const ROW_WORK: Duration = Duration::from_micros(30);
const MESSAGE_WORK: Duration = Duration::from_nanos(200);

/// Recounts of one kind, one at a time and within a budget.
pub(super) struct Recount {
    find: Find,
    pace: Pace,
    running: Option<Round>,
    /// The queues of a round that has failed, for the next one.
    missed: Vec<QueueId>,
}

/// Finds a recount again when its page has come, and the rows that it keeps current.
type Find = fn(&mut Overview) -> (&mut Recount, &mut Leaders);

struct Round {
    since: Instant,
    /// Sorted.
    queues: Vec<QueueId>,
    pages: PageJoiner,
    estimated_work: Duration,
}

impl Recount {
    pub(super) fn new(pace: Pace, find: Find) -> Self {
        Self { find, pace, running: None, missed: Vec::new() }
    }

    /// Since when a round has been running.
    pub(super) fn running_since(&self) -> Option<Instant> {
        self.running.as_ref().map(|round| round.since)
    }

    /// Starts a round if one is due. Only then does it call `choose` for the queues.
    pub(super) fn start_if_due(&mut self, choose: impl FnOnce() -> Vec<QueueId>, database: &Queries) {
        let since = Instant::now();
        if self.running.is_some() || !self.pace.is_due(since) {
            return;
        }
        let mut queues = if self.missed.is_empty() { choose() } else { std::mem::take(&mut self.missed) };
        if !queues.is_empty() {
            queues.sort_unstable();
            let round = Round { since, queues, pages: PageJoiner::default(), estimated_work: Duration::ZERO };
            self.read(round, Default::default(), database);
        }
    }

    /// Takes a page, and reads the next one or ends the round.
    fn done(&mut self, outcome: Result<SurveyFindings, StoreFailure>, leaders: &mut Leaders, database: &Queries) {
        let (mut round, now) = (self.running.take().expect("an outcome has a round"), Instant::now());
        let findings = match outcome {
            Ok(findings) => findings,
            Err(failure) => {
                tracing::debug!("recount of queues ended early: {failure}");
                self.missed = round.queues;
                return self.pace.postpone(RETRY_PAUSE, now);
            }
        };
        round.estimated_work += estimate_work(&findings.groups);
        for queue in round.pages.join(findings.groups, findings.end.is_none()) {
            leaders.put(&queue, now);
        }
        match findings.end {
            Some(end) => self.read(round, end, database),
            None => {
                leaders.remove_missing(&round.queues, round.since);
                let took = now - round.since;
                self.pace.charge(round.estimated_work.clamp(took.saturating_sub(WAITING_MAX), took), now);
            }
        }
    }

    fn read(&mut self, round: Round, after: (QueueId, u64), database: &Queries) {
        let page = SurveyPage { after, limit: PAGE, measured: Vec::new(), only: Some(round.queues.clone()) };
        let find = self.find;
        database.ask(SurveyPartitions { page }, move |role, findings| {
            let (recount, leaders) = find(&mut role.overview);
            recount.done(findings, leaders, &role.database);
        });
        self.running = Some(round);
    }
}

fn estimate_work(page: &[GroupFindings]) -> Duration {
    let of_row = |row: &GroupFindings| {
        // Those that wait on a shelf are not read.
        let unfinished = row.backlog.unfinished;
        let messages = row.backlog.dead + unfinished.leased + unfinished.due + unfinished.delayed.min(UNFINISHED_MAX);
        ROW_WORK + MESSAGE_WORK * u32::try_from(messages).unwrap_or(u32::MAX)
    };
    PAGE_WORK + page.iter().map(of_row).sum::<Duration>()
}
