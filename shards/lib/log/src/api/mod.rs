//! [`Log`]: holds the core and the features, runs their turns, and passes on what the core hands back.

#[cfg(feature = "invariants")]
mod check;
pub(crate) mod figures;
mod notices;
mod requests;
mod settings;

use std::mem;

use queen_model::{
    request::Answer,
    store::{Done, JobId, StoreFailure, Work},
};

use crate::{
    Job, LogConfig, OpKey, StepResult,
    features::{Core, Features},
    writes::Class,
};

/// The log of one node. `T` is the token that identifies whom to answer.
///
/// The caller [submits](Self::submit) requests and reports [outcomes](Self::done) in any order. Then it calls
/// [`turn`](Self::turn), takes the [work](Self::take_work) and the [answers](Self::take_answers), and calls it again by
/// [`next_time_us`](Self::next_time_us).
pub struct Log<T> {
    core: Core,
    features: Features,
    /// Those of the requests that are not answered yet.
    tokens: slab::Slab<T>,
}

impl<T: Copy> Log<T> {
    /// Creates an empty log, which reads rows when it first needs them.
    #[must_use]
    pub fn new(config: LogConfig) -> Self {
        Self { core: Core::new(config), features: Features::new(&config), tokens: slab::Slab::new() }
    }

    /// Processes the outcome of a piece of work.
    ///
    /// # Panics
    /// If there is no such job, or its outcome is of another kind.
    pub fn done(&mut self, id: JobId, outcome: Result<Done, StoreFailure>, mono_us: u64) {
        let Self { core, features, .. } = self;
        core.mono_us = mono_us;
        features.take_events(core);
        match core.jobs.end(id) {
            Job::Feature => {
                let job = core.feature_jobs.remove(&id).expect("each job ends once");
                features.done(core, job, outcome);
            }
            job => core.done(id, job, outcome),
        }
        features.take_events(core);
    }

    /// Runs everything that can run now. Afterwards, new work is in [`take_work`](Self::take_work) and new answers are
    /// in [`take_answers`](Self::take_answers).
    pub fn turn(&mut self, mono_us: u64) {
        self.core.mono_us = mono_us;
        self.core.pass_deadlines();
        if self.core.waitlists.store_retry_due_us().is_some_and(|due_us| due_us <= mono_us) {
            self.store_is_back(mono_us);
        }
        let Self { core, features, .. } = self;
        features.take_events(core);
        if !core.clock.is_known() {
            // No lease can be judged before the store's time is known.
            let is_wanted = core.ops.has_ready() || features.first_due_us().is_some_and(|due_us| due_us <= mono_us);
            if is_wanted {
                core.read_horizon();
            }
            return;
        }
        core.drop_doomed();
        for queue in core.cache.take_zombies() {
            core.forget_queue_now(queue);
        }
        if core.can_plan_writes() {
            core.ops.resume_stalled();
        }
        core.turns.end_due_pauses(mono_us, &mut core.ops);
        core.release_herd();
        while let Some(key) = self.core.next_ready() {
            self.run(key);
        }
        self.emit();
    }

    /// Lets an operation take a step, unless it has to wait.
    fn run(&mut self, key: OpKey) {
        let op = &mut self.core.ops[key];
        let (class, is_woken) = (op.class, mem::take(&mut op.is_woken));
        if op.waits() > 0 || op.is_claiming() || is_woken && self.core.hold_in_herd(key) {
            return;
        }
        self.core.commits.plan_for(class);
        let step = self.step(key);
        self.core.commits.plan_for(Class::Ordinary);
        match step {
            StepResult::Pending => {}
            StepResult::Stalled => self.core.ops.stall(key),
            StepResult::Answer(answer) => self.core.finish(key, answer),
        }
        self.features.take_events(&mut self.core);
    }

    /// Ends a turn: starts the work that is due, and brings the cache within its limits.
    fn emit(&mut self) {
        let core = &mut self.core;
        core.jobs.emit_creates(core.pacing.step_rows(core.mono_us) as usize, core.mono_us);
        core.emit_commit();
        self.features.emit(core);
        core.emit_losses();
        core.emit_read_ahead();
        core.start_refresh(self.features.retention.follows_appends() || self.features.bounds.follows_appends());
        self.features.emit_own(core);
        core.evict();
        core.shrink_events();
        // While a queue is dropped, it would look up that one's entries again and again.
        if core.doomed.is_empty() {
            core.cache.tidy();
        }
        core.cache.shrink(core.room.segment_bytes_max(core.config.cache_bytes));
    }

    /// Takes the new work for the store.
    pub fn take_work(&mut self) -> Vec<(JobId, Work)> {
        self.core.jobs.take_work()
    }

    /// Takes the new answers.
    pub fn take_answers(&mut self) -> Vec<(T, Answer)> {
        self.core.ops.take_answers().into_iter().map(|(token, answer)| (self.tokens.remove(token), answer)).collect()
    }

    /// When [`turn`](Self::turn) has to be called at the latest, on the monotonic clock in microseconds.
    #[must_use]
    pub fn next_time_us(&self) -> Option<u64> {
        let core = &self.core;
        if !core.clock.is_known() {
            // Until the store's time is known, only deadlines pass, and only one request for the time is in flight.
            let own_work = self.features.first_due_us().filter(|_| !core.clock.is_requested());
            return [core.deadlines.next_us(), own_work, core.waitlists.store_retry_due_us()]
                .into_iter()
                .flatten()
                .min();
        }
        let due = [
            core.deadlines.next_us(),
            core.deadlines.next_group_us().map(|at_us| core.clock.mono_of(at_us, core.mono_us)),
            core.refresh.due_us(),
            core.losses.due_us(),
            core.doomed.due_us(core.mono_us),
            core.herd_due_us(),
            core.turns.due_us(),
            core.commits.next_due_us(core.mono_us),
            core.waitlists.store_retry_due_us(),
            self.features.due_us(),
        ];
        due.into_iter().flatten().min()
    }
}
