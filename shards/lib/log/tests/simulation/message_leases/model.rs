//! The model: the state of each message for each group. It sees every write of a cursor, and demands a reason for each change
//! among what consumers have sent. So it also judges writes whose answer nobody gets.

use std::collections::{BTreeMap, BTreeSet};

use queen_model::{
    id::LeaseId,
    request::AckStatus,
    row::{CursorRow, Lease},
    spans::{Hold, Span},
};

use crate::{
    cluster::Cluster,
    compaction::ledger::{self, Ledger, is_stored},
};

pub const PARTITIONS: usize = 2;

/// The first only leases, the second also pops with autoAck, and the third is a share group.
pub const GROUPS: [&str; 3] = ["workers", HASTY, MEMBERS];
pub const HASTY: &str = "hasty";
pub const MEMBERS: &str = "members";

pub const RETRY_LIMIT: u32 = 1;
pub const DELIVERY_LIMIT: u32 = 3;

/// A group, a partition and an offset.
pub type JobKey = (&'static str, usize, u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    New,
    Unfinished(Span),
    Done,
}

impl State {
    fn of(row: &CursorRow, spans: &[Span], offset: u64) -> Self {
        let (from, to) = (offset, offset + 1);
        match Span::find(spans, offset) {
            Some(&span) => Self::Unfinished(Span { from, to, ..span }),
            None if offset >= row.run_end => Self::New,
            None if offset < row.next || !spans.is_empty() => Self::Done,
            None => Self::Unfinished(Span { hold: row.lease.map_or(Hold::Due, Hold::Leased), ..Span::new(from..to) }),
        }
    }

    fn span(self) -> Span {
        if let Self::Unfinished(span) = self { span } else { Span::new(0..0) }
    }

    /// Its lease, which may have expired.
    pub fn lease(self) -> Option<Lease> {
        self.span().hold.live_lease(i64::MIN)
    }
}

/// An ack that was sent.
#[derive(Clone, Copy, Debug)]
pub struct Verdict {
    pub lease: Option<LeaseId>,
    pub status: AckStatus,
    /// The earliest time of the retry, if it fails the message.
    pub retry_us: i64,
}

#[derive(Debug, Default)]
pub struct Job {
    pub state: State,
    pub verdicts: Vec<Verdict>,
    /// Its leases as they were granted, each with the step.
    pub grants: Vec<(Lease, u64)>,
    /// The step of its group's last seek.
    pub sought_at: u64,
    /// The step in which a consumer has since learnt that it is done.
    pub confirmed_at: Option<u64>,
    /// Whether only a pop with autoAck explains that it is done, and none has returned it.
    pub is_missing: bool,
}

impl Job {
    /// An ack without a lease may come at any time, even within the write of a claim, and overrules leases and delays.
    pub fn has_wild_ack(&self) -> bool {
        self.verdicts.iter().any(|verdict| verdict.lease.is_none())
    }
}

/// One job's part in a write.
#[derive(Debug)]
struct Change {
    after: State,
    letters: usize,
    /// Whether the job was in a run under a partition's lease, and whether the write has left no spans.
    was_in_run: bool,
    has_no_spans: bool,
}

pub struct Model {
    pub step: u64,
    pub ledgers: [Ledger; PARTITIONS],
    pub jobs: BTreeMap<JobKey, Job>,
    /// The leases that their consumers have given up, each in one partition.
    pub given_up: BTreeSet<(LeaseId, usize)>,
    pub events: BTreeSet<&'static str>,
    rows: BTreeMap<(&'static str, usize), CursorRow>,
    letters_seen: usize,
}

impl Model {
    pub fn new() -> Self {
        let (jobs, given_up, events, rows) = Default::default();
        Self { step: 1, ledgers: std::array::from_fn(Ledger::of), jobs, given_up, events, rows, letters_seen: 0 }
    }

    pub fn job(&mut self, key: JobKey) -> &mut Job {
        self.jobs.entry(key).or_default()
    }

    pub fn note_if(&mut self, has_happened: bool, event: &'static str) {
        self.events.extend(has_happened.then_some(event));
    }

    /// Whether a message was ever meant for the group. One that is put back for one group has that name as its payload.
    pub fn is_meant(&self, (group, index, offset): JobKey) -> bool {
        let entry = &self.ledgers[index].entries[offset as usize];
        let is_for_other =
            GROUPS.iter().any(|&other| other != group && entry.pair.1.as_deref() == Some(other.as_bytes()));
        entry.state == ledger::State::Counts && !is_for_other
    }

    /// The same, unless retention or compaction has removed it.
    pub fn exists(&self, cluster: &Cluster, key @ (_, index, offset): JobKey) -> bool {
        self.is_meant(key)
            && cluster.row(index).is_some_and(|row| offset >= row.log_start)
            && is_stored(cluster, index, offset)
    }

    /// Whether a job is unfinished and not in its cursor's row: it is new, or on the shelf.
    pub fn is_outside_spans(&self, key @ (group, index, offset): JobKey) -> bool {
        let is_shelved = |row: &CursorRow| {
            row.spans.shelf().is_some() && !row.spans.iter().any(|span| (span.from..span.to).contains(&offset))
        };
        match self.jobs[&key].state {
            State::New => true,
            State::Unfinished(_) => is_shelved(&self.rows[&(group, index)]),
            State::Done => false,
        }
    }

    /// Whether a lease has certainly held a job from this step until now.
    pub fn holds(&self, cluster: &Cluster, key: JobKey, id: LeaseId, since: u64) -> bool {
        let job = &self.jobs[&key];
        cluster.store.clock_is_right()
            && job.state.lease().is_some_and(|lease| lease.id == id)
            && job
                .grants
                .last()
                .is_some_and(|&(lease, at)| at <= since && lease.until_us > cluster.now_us.cast_signed())
    }

    /// A job that is not done, or an offset that still counts as unfinished.
    pub fn first_left(&self, cluster: &Cluster) -> Option<JobKey> {
        let offsets = |index| cluster.row(index).map_or(0..0, |row| row.log_start..row.next);
        let mut keys = cursors().flat_map(|(group, index)| offsets(index).map(move |offset| (group, index, offset)));
        keys.find(|key| match self.jobs.get(key).map_or(State::New, |job| job.state) {
            State::New => self.exists(cluster, *key),
            State::Unfinished(_) => true,
            State::Done => false,
        })
    }

    /// Follows the store, which has done at most one piece of work since the last call.
    pub fn observe(&mut self, cluster: &Cluster) {
        self.step += 1;
        self.ledgers.iter_mut().for_each(|ledger| ledger.observe(cluster));
        let (dead, removed) = (&cluster.store.dead, cluster.store.removed_letters.len());
        let letters = &dead[self.letters_seen - removed..];
        self.letters_seen = dead.len() + removed;
        for row in cluster.store.cursors.values() {
            if self.rows.values().any(|known| known.version == row.version) {
                continue;
            }
            let group = GROUPS.into_iter().find(|group| **group == *row.group).expect("a known group");
            let index = cluster.store.partitions[&row.partition].name.parse().expect("a number");
            let before = self.rows.insert((group, index), row.clone()).map(|before| before.spans).unwrap_or_default();
            let (had_no_spans, had_shelf) = (before.is_none(), before.shelf().is_some());
            let (spans, step) = (cluster.store.shelves.spans_of(row), self.step);
            let shelf = row.spans.shelf();
            self.note_if(shelf.is_some(), "a message is shelved");
            self.note_if(had_shelf && shelf.is_none() && row.version < 0, "a seek clears a shelf");
            self.note_if(had_shelf && shelf.is_none() && row.version >= 0, "a shelf is emptied");
            if queen_testing::is_one_seed() {
                println!(
                    "{step} at {}: {group} {index}: {}..{} {:?} {spans:?}",
                    cluster.now_us, row.next, row.run_end, row.lease
                );
            }
            for offset in 0..self.ledgers[index].next() {
                let (key, after) = ((group, index, offset), State::of(row, &spans, offset));
                let letters = letters
                    .iter()
                    .filter(|it| (it.partition, &*it.group, it.offset) == (row.partition, group, offset))
                    .count();
                let (job, is_seek) = (self.job(key), row.version < 0);
                let before = job.state;
                if is_seek {
                    (job.state, job.sought_at, job.confirmed_at) = (after, step, None);
                    self.note_if(!had_no_spans, "a seek clears spans");
                } else if before != after || letters > 0 {
                    let was_in_run = had_no_spans && matches!(before, State::Unfinished(_));
                    self.apply(cluster, key, &Change { after, letters, was_in_run, has_no_spans: spans.is_empty() });
                }
            }
        }
    }

    fn apply(&mut self, cluster: &Cluster, key: JobKey, change: &Change) {
        let (before, after, step) = (self.jobs[&key].state, change.after, self.step);
        let is_open = matches!(self.ledgers[key.1].entries[key.2 as usize].state, ledger::State::Open(_));
        assert!(!is_open, "{key:?} is in an open transaction: {change:?}");
        let exists = self.exists(cluster, key);
        // Other simulations have the rules of runs.
        let is_checked = exists && !(change.was_in_run && change.has_no_spans);
        let is_missing = is_checked && self.check(cluster, key, change);
        self.note_if(
            change.was_in_run && !change.has_no_spans && before.lease().is_some(),
            "a leased run becomes a span",
        );
        self.note_if(!exists && before != State::New && self.is_meant(key), "an unfinished message is removed");
        self.note_if(!self.is_meant(key), "an offset without a message is passed");
        self.note_if(before == State::Done, "an autoAck is taken back");
        self.note_if(change.letters > 0, "a dead letter");
        self.note_if(after.span().expiries > 0, "a lease expires");
        self.note_if(matches!(before.span().hold, Hold::Delayed(_)), "a delay ends");
        self.note_if(matches!(before.span().hold, Hold::Released(_)), "the rest of a lease is released");
        let job = self.job(key);
        let delivery = |state: State| (state.lease().map(|lease| lease.id), state.span().attempts());
        job.grants.extend(after.lease().filter(|_| delivery(before) != delivery(after)).map(|lease| (lease, step)));
        (job.state, job.is_missing) = (after, is_missing);
    }

    /// Returns whether it takes a pop with autoAck to explain the change.
    fn check(&self, cluster: &Cluster, key @ (group, index, _): JobKey, change: &Change) -> bool {
        let job = &self.jobs[&key];
        let check =
            |holds: bool, what: &str| assert!(holds, "{what}: {key:?} in step {}: {change:?} of {job:?}", self.step);
        let (before, after, is_done) = (job.state.span(), change.after.span(), change.after == State::Done);
        let verdicts = || job.verdicts.iter().filter(|it| it.lease.is_none() || it.lease == before.hold.lease_id());
        let has = |status| verdicts().any(|verdict| verdict.status == status);
        let now_us = if cluster.store.clock_is_right() { cluster.now_us.cast_signed() } else { i64::MAX };

        if job.state == State::Done {
            check(group == HASTY && job.confirmed_at.is_none(), "it returns after its ack");
            return false;
        }
        let is_kept = job
            .state
            .lease()
            .zip(change.after.lease())
            .is_some_and(|(old, new)| old.id == new.id && old.until_us <= new.until_us);
        let is_given_up = before.hold.lease_id().is_some_and(|id| self.given_up.contains(&(id, index)));
        let is_free = before.hold.due_us() <= now_us || is_given_up || verdicts().next().is_some();
        check(is_kept || is_free, "its lease or its delay is cut short");
        check(change.after != State::New && change.letters <= usize::from(is_done), "it has two fates");
        if !change.was_in_run && !job.has_wild_ack() {
            let may_expire = job.state.lease().is_some() && is_free;
            let is_last = has(AckStatus::Failed) && group != MEMBERS && before.failures >= RETRY_LIMIT
                || before.attempts() + i64::from(may_expire || has(AckStatus::Failed)) >= DELIVERY_LIMIT.into();
            check(change.letters == 0 || is_last || has(AckStatus::Dead), "it is given up early");
            check(
                is_done || (0..=1).contains(&(after.attempts() - before.attempts())),
                "a delivery counts at most once",
            );
            check(change.after.lease().is_none() || after.attempts() < DELIVERY_LIMIT.into(), "a delivery too many");
            check(group == MEMBERS || after.failures <= RETRY_LIMIT, "a retry too many");
            let due_us = if let Hold::Delayed(until_us) = after.hold { until_us.max(now_us) } else { now_us };
            let has_failed = verdicts().any(|it| it.status == AckStatus::Failed && it.retry_us <= due_us);
            check(
                after.failures <= before.failures || has_failed || group == MEMBERS && is_given_up,
                "a failure without its ack or its delay",
            );
        }
        let is_missing = is_done && change.letters == 0 && !has(AckStatus::Completed);
        check(!is_missing || group == HASTY, "it vanishes");
        is_missing
    }
}

fn cursors() -> impl Iterator<Item = (&'static str, usize)> {
    GROUPS.into_iter().flat_map(|group| (0..PARTITIONS).map(move |index| (group, index)))
}
