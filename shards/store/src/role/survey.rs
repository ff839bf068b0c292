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
    survey::{GroupFindings, SurveyFindings, SurveyPage},
};
use queen_ids::TenantId;
use queen_model::{
    id::QueueId,
    key::KeyName,
    quota::StoredBytes,
    read::{Read, ReadAnswer},
    store::{Done, StoreFailure, Work},
};
use queen_storage::job::{Job, JobOutput};

use super::{
    OnEvent, Role,
    leaders::Leaders,
    queue_findings::{PageJoiner, QueueFindings},
    usage::{Limits, PAUSE_FACTOR, UsageState, durable_limits},
};
use crate::database::Database;

/// The job number of surveys.
pub(super) const JOB: u64 = u64::MAX - 2;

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
    running: Option<Survey>,
}

/// A running survey.
struct Survey {
    since: Instant,
    /// The tenants with a limit on what they store, in order.
    measured: Vec<TenantId>,
    bytes: HashMap<TenantId, StoredBytes>,
    /// Of how many of them the keys, timers and traces are counted. That follows the last page of partitions.
    finished: usize,
    pages: PageJoiner,
    full_pages: u32,
    ranking: Ranking,
    leaders: Leaders,
}

/// What a survey has come to, for the overview.
pub(super) enum Progress {
    /// It reads the next page.
    Running,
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
        Self { names_max, backlogs: Arc::default(), watched_until: None, next: Instant::now(), running: None }
    }

    /// The latest backlogs. They are counted again from now on.
    pub(super) fn watch(&mut self) -> Arc<Backlogs> {
        self.watched_until = Some(Instant::now() + WATCHED);
        Arc::clone(&self.backlogs)
    }

    /// When [`start`](Self::start) is due.
    pub(super) fn due(&self, limits: &Limits) -> Option<Instant> {
        let is_wanted = self.watched_until.is_some() || !limits.is_empty();
        (is_wanted && self.running.is_none()).then_some(self.next)
    }

    /// Starts a survey if somebody still wants its results.
    pub(super) fn start(&mut self, limits: &Limits, usage: &mut UsageState, database: &Database) {
        let now = Instant::now();
        self.watched_until = self.watched_until.filter(|until| *until > now);
        if self.watched_until.is_some() || limits.values().any(|limits| limits.max_stored_bytes.is_some()) {
            self.start_now(limits, usage, database);
        } else {
            self.next = now + PAUSE;
        }
    }

    /// Starts a survey, unless one is running.
    pub(super) fn start_now(&mut self, limits: &Limits, usage: &mut UsageState, database: &Database) {
        if self.running.is_some() {
            return;
        }
        let limited = limits.iter().filter(|(_, limits)| limits.max_stored_bytes.is_some());
        let mut measured: Vec<_> = limited.map(|(tenant, _)| *tenant).collect();
        measured.sort_unstable();
        usage.begin_survey(&measured);
        let survey = Survey::new(measured);
        survey.read((QueueId::default(), 0), database);
        self.running = Some(survey);
    }

    /// Takes a page, and reads the next one or ends the survey. After a failure, the latest results stay.
    pub(super) fn read(
        &mut self,
        outcome: Result<JobOutput, StoreFailure>,
        usage: &mut UsageState,
        report: &OnEvent,
        database: &Database,
    ) -> Progress {
        let mut survey = self.running.take().expect("an outcome has a survey");
        let since = survey.since;
        let next_key = match outcome {
            Ok(JobOutput::Surveyed(findings)) => {
                if let Some(end) = survey.add(*findings, self.names_max) {
                    survey.read(end, database);
                    self.running = Some(survey);
                    return Progress::Running;
                }
                Ok(None)
            }
            Ok(JobOutput::Log(done)) => Ok(survey.add_stored(*done)),
            Ok(other) => panic!("a survey was answered with {other:?}"),
            Err(failure) => Err(failure),
        };
        let progress = match next_key {
            Ok(after) => {
                if let Some(&tenant) = survey.measured.get(survey.finished) {
                    database.start(JOB, Job::Log(Work::Read(Read::Stored { tenant, after })));
                    self.running = Some(survey);
                    return Progress::Running;
                }
                usage.surveyed(&survey.measured, &survey.bytes, report);
                self.backlogs = Arc::new(survey.ranking.backlogs());
                Progress::Done { since, full_pages: survey.full_pages, leaders: survey.leaders }
            }
            Err(failure) => {
                tracing::debug!("survey of the store ended early: {failure}");
                Progress::Failed
            }
        };
        self.next = Instant::now() + PAUSE.max(since.elapsed() * PAUSE_FACTOR);
        progress
    }
}

impl Role {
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
        Self { since: Instant::now(), measured, bytes, finished: 0, pages, full_pages: 0, ranking, leaders }
    }

    fn read(&self, after: (QueueId, u64), database: &Database) {
        let page = SurveyPage { after, limit: PAGE, measured: self.measured.clone(), only: None };
        database.start(JOB, Job::Survey(page));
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

    /// Adds a page of a tenant's keys. Returns its last key, if the tenant may have more.
    fn add_stored(&mut self, done: Done) -> Option<KeyName> {
        let Done::Read(ReadAnswer::Stored(page)) = done else { panic!("a survey was answered with {done:?}") };
        *self.bytes.entry(self.measured[self.finished]).or_default() += page.bytes;
        self.finished += usize::from(page.next.is_none());
        page.next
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
            backlog: Backlog { oldest_age_us: pending, pending, dead: 0 },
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
        assert_eq!(backlogs.rest, Some(Backlog { oldest_age_us: 3, pending: 6, dead: 0 }));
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
