//! The store role's part of the live report: how many durable queues there are, and which are furthest behind.
//!
//! Only a request for the overview starts work, so there is none while nobody looks. There are five kinds, each with a
//! budget of its own. In a small store, all of them run for nearly every request.
//!
//! | work | finds |
//! |---|---|
//! | a [survey](super::survey) of all queues | everything, but seldom in a large store |
//! | a [recount](super::recount) of the queues that the log has seen change | pushes and acks at this broker, at once |
//! | the same for queues with hundreds of partitions | likewise, but later, and without holding up the others |
//! | a recount of the listed queues | what other brokers and Kafka's facade have consumed there |
//! | the list of queues | their number, and those without partitions |

use std::time::{Duration, Instant};

use hashbrown::HashSet;
use queen_contracts::{
    observation::StoreOverview, pace::Pace, queries::reads::CountQueues, ranking::LISTED_MAX, store::StoreAnswer,
    survey::QueueList,
};
use queen_fabric::port::Ticket;
use queen_model::{health::Health, id::QueueId, store::StoreFailure};

use super::{Role, leaders::Leaders, queries::Queries, recount::Recount, survey::Progress, usage::durable_limits};

/// The budgets. The time includes that of the database's server, and together they have 0.7 % of it.
const SURVEY_PACE: Pace = Pace::new(600, Duration::ZERO);
const CHANGED_PACE: Pace = Pace::new(400, Duration::from_secs(60));
const WIDE_PACE: Pace = Pace::new(800, Duration::from_secs(120));
const LISTED_PACE: Pace = Pace::new(1000, Duration::from_secs(10));
const LIST_PACE: Pace = Pace::new(2000, Duration::from_secs(120));

/// About how long a full page of a survey takes.
const PAGE_TIME: Duration = Duration::from_millis(5);

/// The pause after work has failed.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// For how long after its start a request waits for work. If the database hangs, only the first request waits.
const WAIT_MAX: Duration = Duration::from_millis(300);

/// The latest results, and the work and the requests that are under way.
pub(super) struct Overview {
    leaders: Leaders,
    counted_at: Option<Instant>,
    survey_pace: Pace,
    /// Since when the overview has been waiting for a survey.
    surveying_since: Option<Instant>,
    changed: Recount,
    wide: Recount,
    /// The wide queues that have changed. All of them are among the leaders.
    changed_wide: HashSet<QueueId>,
    listed: Recount,
    list: ListState,
    /// Only one shard asks, and it waits for each answer.
    waiting: Vec<Ticket>,
}

/// The list of queues, and when to read it again.
struct ListState {
    latest: Option<QueueList>,
    is_outdated: bool,
    pace: Pace,
    reading_since: Option<Instant>,
}

impl Overview {
    pub(super) fn new() -> Self {
        Self {
            leaders: Leaders::default(),
            counted_at: None,
            survey_pace: SURVEY_PACE,
            surveying_since: None,
            changed: Recount::new(CHANGED_PACE, |overview| (&mut overview.changed, &mut overview.leaders)),
            wide: Recount::new(WIDE_PACE, |overview| (&mut overview.wide, &mut overview.leaders)),
            changed_wide: HashSet::new(),
            listed: Recount::new(LISTED_PACE, |overview| (&mut overview.listed, &mut overview.leaders)),
            list: ListState { latest: None, is_outdated: true, pace: LIST_PACE, reading_since: None },
            waiting: Vec::new(),
        }
    }

    /// Takes what a survey has come to, whoever has started it.
    pub(super) fn surveyed(&mut self, progress: Progress) {
        let now = Instant::now();
        match progress {
            Progress::Done { since, full_pages, leaders } => {
                self.leaders.replace(leaders, since);
                self.counted_at = Some(now);
                // Only the overview's own surveys use its budget.
                if self.surveying_since.is_some() {
                    self.survey_pace.expect(PAGE_TIME * full_pages);
                    self.survey_pace.charge(now - since, now);
                }
            }
            Progress::Failed => self.survey_pace.postpone(RETRY_PAUSE, now),
        }
        self.surveying_since = None;
    }

    /// Until when requests wait for the work that is under way.
    fn wait_until(&self) -> Option<Instant> {
        let recounts = [&self.changed, &self.wide, &self.listed].map(Recount::running_since);
        recounts
            .into_iter()
            .chain([self.surveying_since, self.list.reading_since])
            .flatten()
            .max()
            .map(|since| since + WAIT_MAX)
    }
}

impl ListState {
    fn read_if_due(&mut self, database: &Queries) {
        let now = Instant::now();
        if self.is_outdated && self.reading_since.is_none() && self.pace.is_due(now) {
            (self.is_outdated, self.reading_since) = (false, Some(now));
            database.ask(CountQueues { limit: LISTED_MAX as u32 }, |role, list| role.overview.list.done(list));
        }
    }

    fn done(&mut self, outcome: Result<QueueList, StoreFailure>) {
        let (since, now) = (self.reading_since.take().expect("an outcome has a job"), Instant::now());
        match outcome {
            Ok(list) => {
                self.latest = Some(list);
                self.pace.charge(now - since, now);
            }
            Err(failure) => {
                tracing::debug!("queues not counted: {failure}");
                self.is_outdated = true;
                self.pace.postpone(RETRY_PAUSE, now);
            }
        }
    }
}

impl Role {
    /// Takes a request for the overview, and starts the work that is due.
    pub(super) fn ask_overview(&mut self, ticket: Ticket) {
        let (overview, database, now) = (&mut self.overview, &self.database, Instant::now());
        overview.waiting.push(ticket);
        if matches!(self.health, Health::Disconnected(_)) {
            return;
        }
        let surveys = overview.surveying_since.is_none() && overview.survey_pace.is_due(now);
        overview.list.is_outdated |=
            self.log.reports_mut().take_queue_list_changed() || surveys && database.is_shared();
        overview.list.read_if_due(database);
        if surveys {
            overview.surveying_since = Some(now);
            self.survey.start_now(durable_limits(&self.control), &mut self.usage, database);
        } else {
            overview.listed.start_if_due(|| overview.leaders.first(), database);
        }
        let take_narrow = || {
            let mut changed = self.log.reports_mut().take_changed_queues();
            overview.changed_wide.retain(|&queue| overview.leaders.is_wide(queue));
            overview.changed_wide.extend(changed.extract_if(.., |queue| overview.leaders.is_wide(*queue)));
            changed
        };
        overview.changed.start_if_due(take_narrow, database);
        overview.wide.start_if_due(|| overview.changed_wide.drain().collect(), database);
    }

    /// Answers the requests for the overview, unless they wait for work. Returns until when they do.
    pub(super) fn answer_overviews(&mut self) -> Option<Instant> {
        if self.overview.waiting.is_empty() {
            return None;
        }
        if let Some(until) = self.overview.wait_until().filter(|until| *until > Instant::now()) {
            return Some(until);
        }
        let (counters, list) = (self.log.counters(), self.overview.list.latest.as_ref());
        let overview = StoreOverview {
            is_shared: self.database.is_shared(),
            pushed: counters.messages_in,
            popped: counters.messages_out + counters.records_fetched,
            queues: list.map(|list| list.count),
            ranking: self.overview.leaders.ranking(list.unwrap_or(&QueueList::default())),
            counted_at: self.overview.counted_at,
        };
        for ticket in self.overview.waiting.drain(..) {
            self.port.answer(ticket, StoreAnswer::Overview(Box::new(overview.clone())));
        }
        self.port.flush();
        None
    }
}
