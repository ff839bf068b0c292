//! Surveys of the store: all its partitions are read, page by page, while somebody wants to know what is in them.
//!
//! The metrics show how far consumer groups are behind. This cannot come from the log's memory, which knows only the
//! groups that are popped at this broker, and the groups that nobody pops matter most. The limits on bytes that tenants
//! store need their sizes. The [overview](super::overview) gets the results of every survey too.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{
    observation::{Backlog, Backlogs, GroupBacklog},
    queries::reads::{MeasureStored, SurveyPartitions},
    survey::{GroupFindings, SurveyFindings, SurveyPage},
};
use queen_ids::TenantId;
use queen_model::{id::QueueId, quota::StoredBytes, store::StoreFailure};

use super::{
    Role,
    leaders::Leaders,
    queries::Queries,
    queue_findings::{PageJoiner, QueueFindings},
    usage::{Limits, PAUSE_FACTOR, UsageState, durable_limits},
};
use crate::database::Database;

/// The partitions of a page: few enough to delay other reads by some milliseconds only.
pub(super) const PAGE: u32 = 100;

/// The shortest pause between two surveys.
const PAUSE: Duration = Duration::from_secs(15);

/// How long backlogs are counted after somebody has asked for them.
const WATCHED: Duration = Duration::from_secs(300);

/// The latest results, and the running survey.
pub(super) struct SurveyState {
    names_max: usize,
    backlogs: Arc<Backlogs>,
    /// Until when the backlogs are of interest. `None` if they are not.
    watched_until: Option<Instant>,
    /// The earliest time for the next survey.
    next: Instant,
    is_running: bool,
}

/// A running survey.
struct Survey {
    /// The tenants with a limit on what they store, in order.
    measured: Vec<TenantId>,
    bytes: HashMap<TenantId, StoredBytes>,
    pages: PageJoiner,
    full_pages: u32,
    ranking: Ranking,
    leaders: Leaders,
}

/// What a survey has come to, for the overview.
pub(super) enum Progress {
    /// It has read all pages.
    Done { since: Instant, full_pages: u32, leaders: Leaders },
    /// A page could not be read.
    Failed,
}

/// The groups that are furthest behind, and the sum of all others.
#[derive(Default)]
struct Ranking {
    groups: BTreeMap<(Backlog, QueueId, Arc<str>), GroupBacklog>,
    rest: Option<Backlog>,
}

impl SurveyState {
    /// `names_max` is the maximum number of groups that the results name.
    pub(super) fn new(names_max: usize) -> Self {
        Self { names_max, backlogs: Arc::default(), watched_until: None, next: Instant::now(), is_running: false }
    }

    /// The latest backlogs. They are counted again from now on.
    pub(super) fn watch(&mut self) -> Arc<Backlogs> {
        self.watched_until = Some(Instant::now() + WATCHED);
        Arc::clone(&self.backlogs)
    }

    /// When [`start`](Self::start) is due.
    pub(super) fn due(&self, limits: &Limits) -> Option<Instant> {
        let is_wanted = self.watched_until.is_some() || !limits.is_empty();
        (is_wanted && !self.is_running).then_some(self.next)
    }

    /// Starts a survey if somebody still wants its results.
    pub(super) fn start(&mut self, limits: &Limits, usage: &mut UsageState, database: &Queries) {
        let now = Instant::now();
        self.watched_until = self.watched_until.filter(|until| *until > now);
        if self.watched_until.is_some() || limits.values().any(|limits| limits.max_stored_bytes.is_some()) {
            self.start_now(limits, usage, database);
        } else {
            self.next = now + PAUSE;
        }
    }

    /// Starts a survey, unless one is running.
    pub(super) fn start_now(&mut self, limits: &Limits, usage: &mut UsageState, database: &Queries) {
        if std::mem::replace(&mut self.is_running, true) {
            return;
        }
        let limited = limits.iter().filter(|(_, limits)| limits.max_stored_bytes.is_some());
        let mut measured: Vec<_> = limited.map(|(tenant, _)| *tenant).collect();
        measured.sort_unstable();
        usage.begin_survey(&measured);
        let (since, survey) = (Instant::now(), Survey::new(measured).run(Database::clone(database), self.names_max));
        database.spawn(survey, move |role, survey| role.surveyed(survey, since));
    }
}

impl Role {
    /// Takes the results of a survey. After a failure, the latest ones stay.
    fn surveyed(&mut self, survey: Result<Survey, StoreFailure>, since: Instant) {
        (self.survey.is_running, self.survey.next) =
            (false, Instant::now() + PAUSE.max(since.elapsed() * PAUSE_FACTOR));
        self.overview.surveyed(match survey {
            Ok(Survey { measured, bytes, ranking, full_pages, leaders, .. }) => {
                self.usage.surveyed(&measured, &bytes, &self.on_event);
                self.survey.backlogs = Arc::new(ranking.backlogs());
                Progress::Done { since, full_pages, leaders }
            }
            Err(failure) => {
                tracing::debug!("survey of the store ended early: {failure}");
                Progress::Failed
            }
        });
    }

    /// Writes what tenants have used and begins a survey, if that is due. Returns when it will be.
    pub(super) fn count_and_survey(&mut self) -> Option<Instant> {
        let is_due = |due: Option<Instant>| due.is_some_and(|due| due <= Instant::now());
        let limits = durable_limits(&self.control);
        if is_due(self.usage.due(limits)) {
            self.usage.write(&self.database);
        }
        if is_due(self.survey.due(limits)) {
            self.survey.start(limits, &mut self.usage, &self.database);
        }
        self.usage.due(limits).into_iter().chain(self.survey.due(limits)).min()
    }
}

impl Survey {
    fn new(measured: Vec<TenantId>) -> Self {
        let (bytes, pages, ranking, leaders) = Default::default();
        Self { measured, bytes, pages, full_pages: 0, ranking, leaders }
    }

    /// Reads all partitions, and then the keys, timers and traces of the measured tenants.
    async fn run(mut self, database: Database, names_max: usize) -> Result<Self, StoreFailure> {
        let mut next = Some(Default::default());
        while let Some(after) = next {
            let page = SurveyPage { after, limit: PAGE, measured: self.measured.clone(), only: None };
            next = self.add(database.query(SurveyPartitions { page }).await?, names_max);
        }
        for &tenant in &self.measured {
            let mut next = Some(None);
            while let Some(after) = next {
                let page = database.query(MeasureStored { tenant, after }).await?;
                *self.bytes.entry(tenant).or_default() += page.bytes;
                next = page.next.map(Some);
            }
        }
        Ok(self)
    }

    /// Adds a page. Returns where the next one begins; without one, all queues are complete.
    fn add(&mut self, findings: SurveyFindings, names_max: usize) -> Option<(QueueId, u64)> {
        for (tenant, bytes) in findings.bytes {
            self.bytes.entry(tenant).or_default().counted += bytes.cast_signed();
        }
        let now = Instant::now();
        for queue in self.pages.join(findings.groups, findings.end.is_none()) {
            self.leaders.put(&queue, now);
            self.ranking.add_queue(&queue, names_max);
        }
        self.full_pages += u32::from(findings.end.is_some());
        findings.end
    }
}

impl Ranking {
    fn add_queue(&mut self, queue: &QueueFindings, names_max: usize) {
        queue.groups().for_each(|group| self.add(group.clone(), names_max));
    }

    fn add(&mut self, found: GroupFindings, names_max: usize) {
        let GroupFindings { queue, tenant, name, group, backlog, .. } = found;
        let row = GroupBacklog { tenant, queue: name, group: Arc::clone(&group), backlog };
        self.groups.insert((backlog, queue, group), row);
        if self.groups.len() > names_max
            && let Some((_, least)) = self.groups.pop_first()
        {
            self.rest.get_or_insert_default().add(least.backlog);
        }
    }

    fn backlogs(self) -> Backlogs {
        let mut groups: Vec<_> = self.groups.into_values().collect();
        groups.sort_unstable_by(|a, b| (a.tenant, &a.queue, &a.group).cmp(&(b.tenant, &b.queue, &b.group)));
        Backlogs { groups, rest: self.rest }
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{id::Uuid, row::QUEUE_MODE};

    use super::*;

    fn found(queue: u8, group: &str, pending: u64) -> GroupFindings {
        GroupFindings {
            queue: Uuid([queue; 16]),
            tenant: TenantId::DEFAULT,
            name: format!("q{queue}").into(),
            group: group.into(),
            is_known: group != QUEUE_MODE,
            backlog: Backlog { oldest_age_us: pending, pending, ..Backlog::default() },
        }
    }

    fn ranked(pages: Vec<Vec<GroupFindings>>, names_max: usize) -> Backlogs {
        let mut survey = Survey::new(Vec::new());
        let last = pages.len() - 1;
        for (index, groups) in pages.into_iter().enumerate() {
            let end = (index < last).then_some((QueueId::default(), 0));
            survey.add(SurveyFindings { groups, bytes: Vec::new(), end }, names_max);
        }
        survey.ranking.backlogs()
    }

    fn names(backlogs: &Backlogs) -> Vec<(&str, &str, u64)> {
        backlogs.groups.iter().map(|group| (&*group.queue, &*group.group, group.backlog.pending)).collect()
    }

    #[test]
    fn a_queue_that_spans_pages_is_added_up() {
        let pages = vec![vec![found(1, "g", 1), found(2, "g", 2)], vec![found(2, "g", 3), found(2, "h", 1)]];
        let backlogs = ranked(pages, 10);
        assert_eq!(names(&backlogs), [("q1", "g", 1), ("q2", "g", 5), ("q2", "h", 1)]);
        assert_eq!((backlogs.groups[1].backlog.oldest_age_us, backlogs.rest), (3, None));
    }

    #[test]
    fn the_groups_that_are_least_behind_are_summed_up() {
        let backlogs = ranked(vec![(1..=5).map(|queue| found(queue, "g", queue.into())).collect()], 2);
        assert_eq!(names(&backlogs), [("q4", "g", 4), ("q5", "g", 5)]);
        assert_eq!(backlogs.rest, Some(Backlog { oldest_age_us: 3, pending: 6, ..Backlog::default() }));
        assert_eq!(ranked(vec![vec![found(1, "g", 1)]], 0).rest.map(|rest| rest.pending), Some(1));
    }

    #[test]
    fn queue_mode_is_only_listed_where_it_is_used() {
        let used = GroupFindings { is_known: true, ..found(3, QUEUE_MODE, 7) };
        let page = vec![found(1, "g", 1), found(1, QUEUE_MODE, 9), found(2, QUEUE_MODE, 9), found(3, "g", 1), used];
        let backlogs = ranked(vec![page], 10);
        assert_eq!(names(&backlogs), [("q1", "g", 1), ("q3", QUEUE_MODE, 7), ("q3", "g", 1)]);
    }
}
