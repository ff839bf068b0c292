//! The log's invariants, for tests. The rules here relate the parts to each other. Each part checks its own state in a
//! `check` method beside its fields.

use super::Log;
use crate::{
    Job, Kind, OpKey, Wait,
    appends::{BatchState, ProduceOp, Sender},
    features::{
        Core, FeatureJob, FeatureOp,
        transactions::{bundles::Member, transaction::Stage},
    },
    ops::{AckState, Op, PartState},
    pops::Joiner,
    writes::{CursorPlan, WritePurpose, commits::Writes},
};

impl<T: Copy> Log<T> {
    /// Checks what holds after every [`turn`](Self::turn). Reads everything in the log except the messages.
    ///
    /// # Panics
    /// If a counter differs from what it counts, a lock has no holder or two, an operation waits for something that
    /// will never happen, or the cache is larger than it may be.
    pub fn check_invariants(&self) {
        let jobs: Vec<_> = self.core.jobs.iter().collect();
        let own: Vec<_> = self.core.feature_jobs.values().collect();
        let (writes, members) = self.writes(&jobs, &own);
        assert!(self.core.events.is_empty(), "the features have heard of everything");
        self.core.cache.check(self.core.config.cache_bytes);
        self.check_jobs(&jobs, &own);
        self.core.check_appends(&writes);
        self.core.check_groups(&writes);
        self.core.moving.check(|&(group, partition)| self.core.groups[group].is_busy(partition));
        self.core.renewals.check(self.core.ops.iter().filter(|(_, op)| matches!(op.kind, Kind::Renew(_))).count());
        self.check_locks(&members);
        self.core.check_isolation();
        self.check_kafka_transactions(&own);
        self.core.check_room();
        self.core.check_listings();
        self.core.push_order.check(&self.core.ops);
        self.features.bounds.check(|key| self.core.ops.get(key).is_some());
        let will_end = |wait: &Wait| self.will_end(wait, &jobs, &own) || self.core.jobs.will_create(wait);
        self.core
            .ops
            .check(self.core.refresh.waiters().chain(self.core.awaiting_room()).chain(self.core.herd.held()), will_end);
        self.core.check_ops(&jobs, &writes, &members);
    }

    fn writes<'a>(&'a self, jobs: &[&'a Job], own: &[&'a FeatureJob]) -> (Writes<'a>, Vec<&'a Member>) {
        let (mut writes, mut members) = (self.core.commits.writes(), Vec::new());
        for job in jobs {
            if let Job::Commit(plan) = job {
                writes.appends.extend(&plan.appends);
                writes.cursors.extend(&plan.cursors);
                writes.pops.extend(&plan.pops);
            }
        }
        let sent = own.iter().flat_map(|job| if let FeatureJob::Bundles(plans) = job { &plans[..] } else { &[] });
        for plan in sent.chain(self.features.transactions.parts().1.next()) {
            writes.appends.extend(&plan.appends);
            writes.cursors.extend(plan.members.iter().flat_map(|member| &member.cursors));
            members.extend(&plan.members);
        }
        (writes, members)
    }

    /// What the parts take to be in flight is in flight.
    fn check_jobs(&self, jobs: &[&Job], own: &[&FeatureJob]) {
        let count_own = |is_meant: fn(&FeatureJob) -> bool| own.iter().filter(|job| is_meant(job)).count();
        let (_, bundles, key_reads) = self.features.transactions.parts();
        let count = |is_meant: fn(&Job) -> bool| jobs.iter().filter(|job| is_meant(job)).count();
        self.core.commits.check(count(|job| matches!(job, Job::Commit(_))));
        assert_eq!(count(|job| matches!(job, Job::Feature)), own.len(), "jobs of features in flight");
        bundles.check(count_own(|job| matches!(job, FeatureJob::Bundles(_))));
        key_reads.check(count_own(|job| matches!(job, FeatureJob::Keys(_))));
        let clock_requests = count(|job| matches!(job, Job::Horizon | Job::Clock));
        assert_eq!(usize::from(self.core.clock.is_requested()), clock_requests, "requests for the time in flight");
        self.core.losses.check(count(|job| matches!(job, Job::Epochs(..))));
        self.core.refresh.check(count(|job| matches!(job, Job::Refresh)));
        self.features.retention.check(own);
        let firings = self
            .core
            .ops
            .iter()
            .filter(|(_, op)| matches!(&op.kind, Kind::Feature(FeatureOp::Transaction(tx)) if tx.firing.is_some()));
        self.features.timers.check(count_own(|job| matches!(job, FeatureJob::Timers)), firings.count());
        self.core
            .read_ahead
            .check(self.core.config.cache_bytes, |load| self.will_end(&Wait::Load(load.clone()), jobs, own));
    }

    /// A lock is held by a transaction or by its part of a bundle.
    fn check_locks(&self, members: &[&Member]) {
        let transactions = self.core.ops.iter().filter_map(|(_, op)| match &op.kind {
            Kind::Feature(FeatureOp::Transaction(tx)) => Some(&tx.locks[..]),
            _ => None,
        });
        self.features.transactions.parts().0.check(transactions.chain(members.iter().map(|member| &member.locks[..])));
    }

    /// Each finisher has its operation, and the stable offset of a partition is where its producers say.
    fn check_kafka_transactions(&self, jobs: &[&FeatureJob]) {
        let marking = self.core.ops.iter().filter_map(|(_, op)| match &op.kind {
            Kind::Produce(ProduceOp { sender: Sender::Finisher(markers), .. }) => Some(&markers.id),
            _ => None,
        });
        self.features.kafka_transactions.check(jobs, &marking.collect::<Vec<_>>());
        for (_, partition) in self.core.cache.partitions().filter(|(_, it)| !it.stale && !it.inflight.any()) {
            if let Some(producers) = partition.producers.known() {
                let stable = producers.first_open().unwrap_or(partition.next);
                assert_eq!(partition.stable(), stable, "readers stop at the oldest open transaction");
            }
        }
    }

    /// Whether something is under way that ends a wait.
    fn will_end(&self, wait: &Wait, jobs: &[&Job], own: &[&FeatureJob]) -> bool {
        let (locks, _, key_reads) = self.features.transactions.parts();
        match wait {
            Wait::Load(load) => jobs.iter().any(|job| matches!(job, Job::Load(running) if running == load)),
            Wait::Conversion(..) => jobs.iter().any(|job| matches!(job, Job::Convert(_, ends) if ends == wait)),
            Wait::CreateQueue(..) | Wait::CreatePartition(..) | Wait::CreateGroup(..) | Wait::FirstPop(..) => {
                jobs.iter().any(|job| matches!(job, Job::Create(rows) if rows.iter().any(|(ends, _)| ends == wait)))
            }
            Wait::Epochs(queue) => jobs.iter().any(|job| matches!(job, Job::Epochs(of, _) if of == queue)),
            Wait::Count(queue) => self.features.bounds.will_count(*queue),
            Wait::Adoption(group) => jobs.iter().any(|job| matches!(job, Job::Adoption(of, _) if of == group)),
            Wait::Scan(group) => {
                self.core.groups.get(*group).and_then(|group| group.scan.as_ref()?.unread.job()).is_some()
            }
            Wait::Append(partition) => self.core.cache.get(*partition).is_some_and(|row| row.inflight.any()),
            Wait::Cursor(group, partition) => {
                self.core.groups.get(*group).is_some_and(|group| group.is_busy(*partition))
            }
            Wait::Turn(row) => self.core.turns.is_paused(*row),
            Wait::Lock(lock) => locks.is_held(lock),
            Wait::TransactionalId(id) => self.features.kafka_transactions.will_wake(id),
            Wait::Own(key) => {
                let reads_keys =
                    |job: &&FeatureJob| matches!(job, FeatureJob::Keys(reads) if reads.iter().any(|(op, _)| op == key));
                key_reads.is_waiting(*key)
                    || jobs.iter().any(|job| matches!(job, Job::Own(op, _) | Job::Topic(op, _) if op == key))
                    || own.iter().any(reads_keys)
            }
        }
    }
}

/// Checks that the writes have what an operation takes to be in commit. Returns whether there is any such thing.
fn check_writes_of(key: OpKey, op: &Op<FeatureOp>, writes: &Writes<'_>, members: &[&Member]) -> bool {
    let claims = writes.pops.iter().filter(|pop| pop.op == key).count();
    assert_eq!(usize::from(op.is_claiming()), claims, "a pop is claiming while a batch has its claims");
    let parts = || writes.appends.iter().flat_map(|append| &append.parts).filter(|part| part.op == key).count();
    let settles = || {
        let is_own = |plan: &&&CursorPlan| matches!(plan.purpose, WritePurpose::Ack { op, .. } if op == key);
        let joiners = writes.cursors.iter().flat_map(|plan| plan.joiners());
        let joiners = joiners.filter(|joiner| matches!(joiner, Joiner::Acks { op, .. } if *op == key));
        writes.cursors.iter().filter(is_own).count() + joiners.count()
    };
    let (committing, planned) = match &op.kind {
        Kind::Push(push) => {
            let left = push.parts.iter().filter(|part| !matches!(part, PartState::Done { .. })).count();
            assert_eq!(push.left, left, "a push counts the parts that are left");
            (push.parts.iter().filter(|part| matches!(part, PartState::Committing)).count(), parts())
        }
        Kind::Produce(produce) => {
            (produce.parts.iter().filter(|part| **part == BatchState::Committing).count(), parts())
        }
        Kind::Ack(ack) => (ack.groups.iter().filter(|group| group.state == AckState::Committing).count(), settles()),
        Kind::Revoke(revoke) => (revoke.committing(), settles()),
        Kind::Feature(FeatureOp::Transaction(tx)) => {
            (usize::from(tx.stage == Stage::Committing), members.iter().filter(|member| member.op == key).count())
        }
        _ => (claims, claims),
    };
    assert_eq!(committing, planned, "what is committing has a write: {:?}", op.kind);
    planned > 0
}

impl Core {
    /// Each partition counts the appends to it, and stays in the cache while there are any.
    fn check_appends(&self, writes: &Writes<'_>) {
        for append in &writes.appends {
            let id = self.cache.get(append.partition).map(|partition| partition.id);
            assert_eq!(id, Some(append.id), "a partition stays cached during an append");
        }
        for (slot, partition) in self.cache.partitions() {
            let appends = writes.appends.iter().filter(|append| append.partition == slot).count();
            partition.inflight.check(appends, |job| self.commits.is_in_flight(job));
        }
        self.deferred_ends.check(|partition| self.cache[partition].inflight.any());
    }

    /// A cursor is locked by exactly one write. Groups belong to cached queues, and their timers are set.
    fn check_groups(&self, writes: &Writes<'_>) {
        let mut locked = 0;
        for (slot, group) in self.groups.iter() {
            assert!(self.cache[group.queue].groups.values().any(|listed| *listed == slot), "a queue lists its groups");
            group.check();
            for (&partition, cursor) in &group.cursors {
                let queue = self.cache.get(partition).map(|partition| partition.queue);
                assert_eq!(queue, Some(group.queue), "a cursor is in a cached partition of its group's queue");
                if cursor.busy {
                    let of_cursor =
                        writes.cursors.iter().filter(|plan| (plan.group, plan.partition) == (slot, partition));
                    assert_eq!(of_cursor.count(), 1, "a locked cursor has one write");
                    locked += 1;
                }
            }
        }
        assert_eq!(locked, writes.cursors.len(), "each write of a cursor has locked it");
        self.deadlines.check_groups(self.groups.iter().filter_map(|(slot, group)| Some((group.timer_us?, slot))));
    }

    /// Each operation has a deadline, agrees with the writes about what it is committing, and will run again.
    fn check_ops(&self, jobs: &[&Job], writes: &Writes<'_>, members: &[&Member]) {
        assert!(!self.ops.has_ready() || !self.clock.is_known(), "a turn runs everything that can run");
        let (mut deadlines, mut queued) = (0, 0);
        for (key, op) in self.ops.iter() {
            let has_deadline = self.deadlines.has_deadline(op.due_us, key);
            assert!(has_deadline || op.due_us <= self.mono_us, "an operation has a deadline");
            deadlines += usize::from(has_deadline);
            if let Kind::Produce(produce) = &op.kind {
                queued += self.produce_queues.check(key, produce);
            }
            let is_writing = check_writes_of(key, op, writes, members);
            let will_run = self.ops.will_run(key) || is_writing || self.will_be_woken(key, op, jobs);
            assert!(will_run, "nothing but its deadline will end {:?}", op.kind);
        }
        assert_eq!(deadlines, self.deadlines.deadlines(), "each deadline belongs to an operation");
        assert!(
            self.waitlists.fetches().all(|key| self.ops.get(key).is_some()),
            "a fetch that ends leaves the waitlists"
        );
        assert_eq!(queued, self.produce_queues.len(), "each queued batch belongs to an operation");
    }

    /// Whether something will wake an operation that has neither waits nor writes.
    fn will_be_woken(&self, key: OpKey, op: &Op<FeatureOp>, jobs: &[&Job]) -> bool {
        let is_listed = match &op.kind {
            Kind::Pop(_) => {
                op.parked && self.groups.iter().any(|(_, group)| group.has_waiting(key)) || self.waitlists.contains(key)
            }
            // Without entries, it only waits for the end of its wait.
            Kind::Fetch(fetch) => op.parked && (fetch.request.entries.is_empty() || self.waitlists.contains(key)),
            Kind::Produce(produce) => self.produce_queues.is_behind_others(key, produce),
            _ => false,
        };
        is_listed
            || self.deadlines.has_wakeup(key)
            || self.commits.direct().will_wake(key)
            || jobs.iter().any(|job| matches!(job, Job::Extend(op) if *op == key))
            || self
                .feature_jobs
                .values()
                .any(|job| matches!(job, FeatureJob::Admin(op) | FeatureJob::ReadTimers(op) if *op == key))
    }
}
