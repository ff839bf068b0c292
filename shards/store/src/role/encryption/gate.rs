//! The part of the store role between the log and the database that keeps the list of keys true.
//!
//! A commit with payloads to encrypt waits here until the broker's key is listed for their queues, which takes one job for
//! each queue's first commit. One for a queue that needs a key which the broker lacks is refused. All other work goes
//! straight through. Where encryption is required, no work leaves a queue without the option.

use std::{
    collections::VecDeque,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{
    Control, Feature,
    queries::{
        Query,
        reads::ListKeys,
        writes::{RegisterSeal, RelistPlaintext, RenewSeal, RequireEncryption},
    },
};
use queen_ids::TenantId;
use queen_model::{
    encryption::{EncryptionStatus, KeyRing, KeyTable, PlainWrites},
    id::QueueId,
    options::Change,
    request::{PushPart, PushRequest, Request, Scope},
    store::{Admin, Create, JobId, StoreFailure, Work},
};
use queen_runtime::LogLimit;
use queen_storage::{
    encryption::{
        INTERVAL,
        payloads::{Writes, for_each_queue},
    },
    job::{FAILED_OVER, Job},
};

use super::ledger::Ledger;
use crate::{StoreError, role::queries::Queries, spool::Seals};

const LOG_TARGET: &str = "queen_store::encryption::gate";

/// For how long a broker starts commits with a key after it has told that it writes with it.
const TERM: Duration = Duration::from_secs(10);

/// How often a broker reads the list while it has nothing to do with encryption.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// A commit waits as long for the list as it would for the database.
const HOLD_MAX: Duration = Duration::from_secs(5);

/// The pause after a failed job, while commits wait.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The gate.
#[derive(Debug)]
pub(in crate::role) struct Gate {
    keys: KeyRing,
    ledger: Ledger,
    /// Whether the store has the feature. `None` until the database was read.
    is_on: Option<bool>,
    /// In the order of their arrival. The log limits their number.
    held: VecDeque<Held>,
    /// Queues for which the broker's seal has to be listed.
    unlisted: Vec<QueueId>,
    is_running: bool,
    /// When the whole list was last asked for with success.
    read_at: Option<Instant>,
    /// The same for the last time that the broker told its seal.
    renewed_at: Option<Instant>,
    /// When the last job has failed, and why.
    failed: Option<(Instant, Box<str>)>,
    failovers: u64,
    /// `QUEEN_ENCRYPTION_REQUIRED`
    is_required: bool,
    /// When queues without the option are looked for next.
    require_at: Option<Instant>,
    plain: PlainWrites,
    /// When the database may be asked about those next.
    relist_at: Instant,
    /// A job of the log that may switch a queue's encryption.
    switching: Option<JobId>,
    /// Whether the list has changed since it was last asked for.
    is_outdated: bool,
    keyless_log: LogLimit,
}

#[derive(Debug)]
struct Held {
    job: JobId,
    work: Work,
    since: Instant,
    /// The number of failovers when it was planned.
    failovers: u64,
}

impl Held {
    /// The batch in commit that it follows.
    fn behind(&self) -> Option<JobId> {
        if let Work::Commit(batch) = &self.work { batch.behind } else { None }
    }
}

/// What becomes of a commit.
enum Verdict {
    Pass,
    Hold,
    Fail(StoreFailure),
}

impl Gate {
    pub(in crate::role) fn new(keys: KeyRing, is_required: bool) -> Self {
        Self {
            ledger: Ledger::new(keys.clone()),
            keys,
            is_on: None,
            held: VecDeque::new(),
            unlisted: Vec::new(),
            is_running: false,
            read_at: None,
            renewed_at: None,
            failed: None,
            failovers: 0,
            is_required,
            require_at: is_required.then(Instant::now),
            plain: PlainWrites::default(),
            relist_at: Instant::now(),
            switching: None,
            is_outdated: false,
            keyless_log: LogLimit::default(),
        }
    }

    /// Why a request is refused before the log sees it. What this lets through fails when it is loaded or committed.
    pub(in crate::role) fn refusal(&mut self, request: &Request) -> Option<Box<str>> {
        if !self.ledger.has_locked() {
            return None;
        }
        let missing = |tenant, name| self.ledger.missing_by_name(tenant, name);
        let missing = match request {
            Request::Push(push) => return self.refusal_of_push(push),
            Request::Pop(pop) => match &pop.scope {
                Scope::Queue(queue) | Scope::Partition(queue, _) => missing(pop.tenant, queue),
                Scope::Discover { .. } => None,
            },
            // Batches for other topics are to be stored.
            Request::Produce(produce) => {
                let each = produce.parts.iter().map(|part| missing(produce.tenant, &part.to.name));
                each.reduce(Option::and).flatten()
            }
            Request::Delete { tenant, queue } => {
                self.ledger.forget_name(*tenant, queue);
                None
            }
            _ => None,
        };
        missing.map(|missing| missing.to_string().into())
    }

    /// The same for a push.
    pub(in crate::role) fn refusal_of_push(&self, push: &PushRequest) -> Option<Box<str>> {
        let missing = |part: &PushPart| self.ledger.missing_by_name(push.tenant, &part.queue);
        let missing = if self.ledger.has_locked() { push.parts.iter().find_map(missing) } else { None };
        missing.map(|missing| missing.to_string().into())
    }

    /// Warns that a queue's encryption ends with it. `is_known` tells whether the log knows it as encrypted.
    pub(in crate::role) fn note_deletion(&self, tenant: TenantId, queue: &Arc<str>, is_known: bool) {
        if !self.is_required && (is_known || self.ledger.lists(tenant, queue)) {
            tracing::warn!(
                target: LOG_TARGET,
                %tenant,
                queue = &**queue,
                "an encrypted queue is being deleted: one that is made with its name is not encrypted until it gets encryptionEnabled"
            );
        }
    }

    /// Starts work of the log, now or later, or has it fail.
    /// `failovers` is how many the log knew of when it planned the work.
    pub(in crate::role) fn start(&mut self, job: JobId, mut work: Work, failovers: u64, database: &Queries) {
        if settle_option(&mut work, self.is_required) {
            self.switching = Some(job);
        }
        if database.is_shared() && self.is_on != Some(false) {
            self.plain.note(&work);
        }
        let mut has_marks = false;
        for_each_queue(&work, |_, is_marked| has_marks |= is_marked);
        let is_commit = matches!(work, Work::Commit(_) | Work::Bundles(_));
        let failovers = if is_commit { failovers } else { database.failovers() };
        if failovers == database.failovers() && !has_marks && self.held.is_empty() && !self.ledger.has_locked() {
            return database.start_work(job, work);
        }
        self.decide(Held { job, work, since: Instant::now(), failovers }, &[], database);
    }

    /// `just_listed` are the queues of a job that has just ended. Deleted ones among them have no rows.
    fn decide(&mut self, mut commit: Held, just_listed: &[QueueId], database: &Queries) {
        if self.is_on == Some(false) && !self.is_required {
            Writes::of(&mut commit.work).leave_plain();
        }
        let failure = match self.verdict(&commit, just_listed, database) {
            Verdict::Pass => {
                let mut has_marks = false;
                for_each_queue(&commit.work, |queue, is_marked| {
                    if is_marked {
                        self.ledger.note_use(queue);
                    }
                    has_marks |= is_marked;
                });
                if has_marks {
                    self.warn_without_key();
                }
                return database.start_work(commit.job, commit.work);
            }
            Verdict::Hold if commit.since.elapsed() < HOLD_MAX => None,
            Verdict::Hold => {
                let reason =
                    self.failed.as_ref().map_or("the database did not answer in time", |(_, reason)| &**reason);
                Some(StoreFailure::Unavailable(reason.into()))
            }
            Verdict::Fail(failure) => Some(failure),
        };
        // A batch's outcome has to come after that of the batch that it follows.
        match failure.filter(|_| commit.behind().is_none()) {
            Some(failure) => database.fail(commit.job, failure),
            None => self.held.push_back(commit),
        }
    }

    /// Says now and then that an encrypted queue has got plaintext, if that is for want of a key.
    fn warn_without_key(&mut self) {
        if self.keys.present().is_none() && self.keyless_log.admits() {
            tracing::warn!(
                target: LOG_TARGET,
                "a queue with encryptionEnabled has got payloads in plain, because QUEEN_ENCRYPTION_KEY has no key here; they are \
                 encrypted once every broker has one"
            );
        }
    }

    /// Notes that a job of the log has ended.
    pub(in crate::role) fn job_ended(&mut self, job: JobId, database: &Queries) {
        self.is_outdated |= self.switching.take_if(|switching| *switching == job).is_some();
        let follower = self.held.iter_mut().find(|held| held.behind() == Some(job));
        if let Some(Held { work: Work::Commit(batch), .. }) = follower {
            batch.behind = None;
            self.decide_held(&[], database);
        }
    }

    fn verdict(&mut self, commit: &Held, just_listed: &[QueueId], database: &Queries) -> Verdict {
        if commit.failovers != database.failovers() {
            return Verdict::Fail(StoreFailure::Unavailable(FAILED_OVER.into()));
        }
        if self.held.iter().any(|held| Some(held.job) == commit.behind()) {
            return Verdict::Hold;
        }
        let (mut missing, mut has_marks, mut unlisted) = (None, false, Vec::new());
        for_each_queue(&commit.work, |queue, is_marked| {
            missing = missing.or_else(|| self.ledger.missing(queue));
            has_marks |= is_marked;
            if is_marked && !self.ledger.is_listed(queue) && !just_listed.contains(&queue) {
                unlisted.push(queue);
            }
        });
        if let Some(missing) = missing {
            return Verdict::Fail(StoreFailure::Refused(missing.to_string().into()));
        }
        if has_marks && self.is_on == Some(false) {
            return Verdict::Fail(StoreFailure::Unavailable(StoreError::EncryptionIsOff.to_string().into()));
        }
        if has_marks && !self.is_current(Instant::now(), database) {
            return Verdict::Hold;
        }
        let verdict = if unlisted.is_empty() { Verdict::Pass } else { Verdict::Hold };
        self.unlisted.extend(unlisted);
        verdict
    }

    /// Whether the copy of the list is good for writing.
    fn is_current(&self, now: Instant, database: &Queries) -> bool {
        self.is_on == Some(true) && self.renewed_at.is_some_and(|at| !database.is_shared() || now - at < TERM)
    }

    fn decide_held(&mut self, just_listed: &[QueueId], database: &Queries) {
        for commit in mem::take(&mut self.held) {
            self.decide(commit, just_listed, database);
        }
    }

    /// Follows the store's feature, and starts the next job if one is due. Returns when to call this again.
    pub(in crate::role) fn turn(
        &mut self,
        control: Option<&Control>,
        spooled: &Seals,
        database: &Queries,
    ) -> Option<Instant> {
        let now = Instant::now();
        let is_on = control.map(|control| control.features.contains(Feature::Encryption));
        let has_changed = mem::replace(&mut self.is_on, is_on) != is_on;
        if mem::replace(&mut self.failovers, database.failovers()) != self.failovers {
            // The new server may lack rows of the list.
            self.renewed_at = None;
        }
        if has_changed || self.timeout().is_some_and(|timeout| timeout <= now) {
            self.decide_held(&[], database);
        }
        let mut next_job = self.next_job_at(now, spooled, database);
        if next_job.take_if(|due| *due <= now).is_some() {
            self.start_job(now, spooled, database);
        }
        next_job.into_iter().chain(self.timeout()).min()
    }

    /// When the next commit has waited too long.
    fn timeout(&self) -> Option<Instant> {
        self.held.iter().find(|held| held.behind().is_none()).map(|held| held.since + HOLD_MAX)
    }

    fn is_writer(&self) -> bool {
        self.is_on == Some(true) && (self.keys.present().is_some() || self.ledger.is_used() || !self.held.is_empty())
    }

    fn next_job_at(&self, now: Instant, spooled: &Seals, database: &Queries) -> Option<Instant> {
        if self.is_running || self.is_on.is_none() {
            return None;
        }
        if let Some((failed_at, _)) = self.failed {
            return Some(failed_at + if self.held.is_empty() { INTERVAL } else { RETRY_AFTER });
        }
        Some(self.chores_at(spooled).iter().flatten().fold(self.list_at(now, database), |first, &at| first.min(at)))
    }

    /// When the list is to be read or added to. That goes before the chores.
    fn list_at(&self, now: Instant, database: &Queries) -> Instant {
        let is_urgent = !self.unlisted.is_empty() || self.is_writer() && !self.is_current(now, database);
        let is_concerned = self.is_writer() || self.ledger.has_locked();
        let due =
            self.read_at.filter(|_| !is_urgent).map(|at| at + if is_concerned { INTERVAL } else { IDLE_INTERVAL });
        // A writer reads it often enough, and its copy may be large.
        due.filter(|_| is_concerned || !self.is_outdated).unwrap_or(now)
    }

    /// When [`RelistPlaintext`] is due, and when [`RequireEncryption`].
    fn chores_at(&self, spooled: &Seals) -> [Option<Instant>; 2] {
        let has_plain = !self.plain.is_empty() || !spooled.plain.is_empty();
        [has_plain.then_some(self.relist_at), self.require_at].map(|due| due.filter(|_| self.is_on == Some(true)))
    }

    fn start_job(&mut self, now: Instant, spooled: &Seals, database: &Queries) {
        let has_time = now < self.list_at(now, database);
        let [relists, requires] = self.chores_at(spooled).map(|due| has_time && due.is_some_and(|due| due <= now));
        self.is_running = true;
        if relists {
            self.relist_at = now + INTERVAL;
            self.plain.merge(spooled.plain.clone());
            let plain = mem::take(&mut self.plain);
            ask(RelistPlaintext { plain: plain.clone() }, database, |gate, has_changed, _| match has_changed {
                Some(has_changed) => gate.note_change(has_changed),
                None => {
                    gate.plain.merge(plain);
                    false
                }
            });
        } else if requires {
            ask(RequireEncryption, database, move |gate, has_changed, database| {
                if has_changed == Some(false) {
                    // A broker without the setting may make further ones.
                    gate.require_at = database.is_shared().then(|| now + IDLE_INTERVAL);
                }
                gate.note_change(has_changed == Some(true))
            });
        } else if self.is_current(now, database) && !self.unlisted.is_empty() {
            self.register(database);
        } else {
            let renews = self.is_writer() || !self.unlisted.is_empty();
            let take = move |gate: &mut Self, table: Option<KeyTable>, database: &Queries| {
                let Some(table) = table else { return false };
                gate.renewed_at = renews.then_some(now);
                let has_switched_queues = gate.take_list(table, now);
                gate.decide_held(&[], database);
                has_switched_queues
            };
            self.is_outdated = false;
            match renews && database.is_shared() {
                true => ask(RenewSeal { seal: self.keys.present() }, database, take),
                false => ask(ListKeys { except: None }, database, take),
            }
        }
    }

    fn register(&mut self, database: &Queries) {
        self.unlisted.sort_unstable();
        self.unlisted.dedup();
        let (queues, known) = (mem::take(&mut self.unlisted), self.keys.ids().collect());
        ask(
            RegisterSeal { seal: self.keys.present(), known, queues: queues.clone() },
            database,
            |gate, table, database| {
                if let Some(table) = table {
                    gate.ledger.update(&queues, table.rows);
                    gate.unlisted.retain(|queue| !queues.contains(queue));
                    gate.decide_held(&queues, database);
                } else {
                    gate.unlisted.extend(queues);
                }
                false
            },
        );
    }

    /// Notes whether a chore has found any queue, and returns that.
    fn note_change(&mut self, has_changed: bool) -> bool {
        if has_changed {
            self.is_outdated = true;
            self.warn_without_key();
        }
        has_changed
    }

    fn take_list(&mut self, table: KeyTable, started: Instant) -> bool {
        // In a long gap, a queue may have been switched and its plaintext encrypted.
        let has_gap = self.read_at.replace(started).is_some_and(|before| started - before > TERM);
        let news = self.ledger.replace(table);
        self.unlisted.extend(news.unlisted);
        news.has_switched_queues || has_gap && self.is_writer()
    }

    /// The keys, for operators.
    pub(in crate::role) fn status(&self, spooled: &Seals) -> EncryptionStatus {
        self.ledger.status(&spooled.keys)
    }
}

/// Starts the gate's job. `then` gets its output, unless it fails. It returns whether the log has to read its queues again,
/// because one may have begun to ask for encryption at another broker.
fn ask<Q: Query<Class: Into<Job>> + 'static>(
    query: Q,
    database: &Queries,
    then: impl FnOnce(&mut Gate, Option<Q::Output>, &Queries) -> bool + 'static,
) {
    database.ask(query, |role, result| {
        let gate = &mut role.encryption;
        gate.is_running = false;
        gate.failed = result.as_ref().err().map(|failure| (Instant::now(), failure.clone().into_reason()));
        if then(gate, result.ok(), &role.database) {
            role.log.look_again(role.now_us());
        }
    });
}

/// Sets the option in work that creates or changes queues, if it `is_required`. Returns whether the work may switch it.
fn settle_option(work: &mut Work, is_required: bool) -> bool {
    let mut may_switch = false;
    match work {
        Work::Admin(Admin::Configure { patch, .. }) => {
            if is_required {
                patch.encryption_enabled = Change::Set(true);
            }
            may_switch = patch.encryption_enabled == Change::Set(true);
        }
        Work::Create(creates) => {
            for create in creates {
                if let Create::Queue { options, .. } = create {
                    options.encryption_enabled |= is_required;
                    may_switch |= options.encryption_enabled;
                }
            }
        }
        _ => {}
    }
    may_switch
}
