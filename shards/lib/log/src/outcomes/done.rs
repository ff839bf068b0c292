//! Hands each outcome from the store to the code that has asked for it, and fails operations if the store fails.

use std::{mem, sync::Arc};

use queen_model::{
    kafka::groups::GroupOutcome,
    request::{Answer, Failure},
    store::{AdminOutcome, Done, JobId, Load, Loaded, StoreFailure},
};

use crate::{Core, Event, Feature, Job, Kind, OpKey, Wait, ops::CursorUse, pops::FirstRead};

impl<F: Feature> Core<F> {
    /// Processes the outcome of a job of the core's own.
    pub(crate) fn done(&mut self, number: JobId, job: Job, outcome: Result<Done, StoreFailure>) {
        if let Job::Load(load) = &job {
            self.topics.load_ended(load);
        }
        match (job, outcome) {
            (Job::Load(load), Ok(Done::Loaded(loaded))) => self.loaded(&load, loaded),
            (Job::Load(load), Err(failure)) => {
                self.note_load_end(&load, None);
                match failure {
                    StoreFailure::Bucket(reason) => self.bucket_has_failed(load, reason),
                    _ => self.fail_all(&Wait::Load(load), &failure),
                }
            }
            (Job::Candidates(queue, group), Ok(Done::Loaded(Loaded::Candidates(rows)))) => {
                self.page_read(queue, &group, &rows)
            }
            (Job::Candidates(queue, group), Err(failure)) => self.page_failed(queue, &group, &failure),
            (Job::Convert(partition, wait), Ok(Done::Converted(segments))) => {
                self.converted(partition, &wait, segments)
            }
            (Job::Convert(_, wait), Err(failure)) => self.fail_all(&wait, &failure),
            (Job::Create(creates), Ok(Done::Created(created))) => {
                for ((wait, _), created) in creates.iter().zip(created) {
                    self.created(wait, created);
                }
            }
            (Job::Create(creates), Err(StoreFailure::Refused(_))) if creates.len() > 1 => {
                // The store may refuse only one of them, and the others must not fail with it.
                for create in creates {
                    self.jobs.start_create(vec![create], self.mono_us);
                }
            }
            (Job::Create(creates), Err(failure)) => {
                for (wait, _) in &creates {
                    self.fail_all(wait, &failure);
                }
            }
            (Job::Commit(plan), Ok(Done::Committed(committed))) => self.committed(number, *plan, committed),
            (Job::Commit(plan), Err(failure)) => self.not_committed(number, *plan, &failure),
            (Job::Own(op, load), Ok(Done::Loaded(loaded))) => self.own_read(op, load, loaded),
            (Job::Topic(op, topic), Ok(Done::Loaded(Loaded::Queue(found)))) => self.topic_checked(op, topic, found),
            (Job::Own(op, _) | Job::Topic(op, _), Err(failure)) => self.fail_all(&Wait::Own(op), &failure),
            (Job::Extend(op), Ok(Done::Admin(AdminOutcome::Extended { now_us, cursors }))) => {
                self.runs_extended(op, now_us, cursors)
            }
            (Job::Extend(op), Err(failure)) => self.fail(op, &failure),
            (Job::Epochs(queue, _), Ok(Done::Admin(AdminOutcome::EpochsBegun(rows)))) => {
                self.epochs_begun(queue, &rows)
            }
            (Job::Epochs(queue, losses), Err(failure)) => self.epochs_not_begun(queue, losses, &failure),
            (
                Job::Adoption(group, committed_us),
                Ok(Done::Admin(AdminOutcome::KafkaGroups(GroupOutcome::Adopted { changed, .. }))),
            ) => self.adopted(group, committed_us, &changed),
            (Job::Adoption(group, _), Err(failure)) => self.fail_all(&Wait::Adoption(group), &failure),
            (Job::NoteQueueMode(_), Ok(_)) => {}
            (Job::NoteQueueMode(queues), Err(_)) => self.queue_mode_not_noted(&queues),
            (Job::Clock, Ok(Done::Loaded(Loaded::Clock(now_us)))) => {
                self.clock.end_request();
                self.read_clock(now_us);
            }
            (Job::Horizon, Ok(Done::Loaded(Loaded::Changed { safe_us, .. }))) => self.horizon_read(safe_us),
            (Job::Horizon | Job::Clock, Err(failure)) => self.clock_request_failed(&failure),
            (Job::Refresh, Ok(Done::Loaded(loaded))) => self.refresh_done(loaded),
            (Job::Refresh, Err(_)) => self.refresh_failed(),
            (Job::Feature, _) => unreachable!("its feature gets the outcome"),
            (_, Ok(done)) => panic!("unexpected outcome from the store: {done:?}"),
        }
    }

    /// Handles a failed request for the store's time. It is repeated when the store is back, or when another operation
    /// needs it.
    fn clock_request_failed(&mut self, failure: &StoreFailure) {
        self.clock.end_request();
        if self.clock.is_known() {
            return;
        }
        self.events.push_back(Event::ClockFailed);
        while let Some(key) = self.ops.pop_ready() {
            self.fail(key, failure);
        }
    }

    pub(crate) fn fail_all(&mut self, wait: &Wait, failure: &StoreFailure) {
        if let Wait::Load(Load::PartitionById(id)) = wait
            && self.cache.partition_by_id(*id).is_none()
        {
            self.topics.forget_all(&mut self.ops);
        }
        for key in self.ops.release(wait) {
            self.fail(key, failure);
        }
    }

    /// Fails an operation because of the store. A pop that waits for messages is not answered but keeps waiting.
    pub(crate) fn fail(&mut self, key: OpKey, failure: &StoreFailure) {
        let mono_us = self.mono_us;
        let Some(op) = self.ops.get_mut(key) else { return };
        let answer = match (&mut op.kind, failure) {
            (Kind::Pop(pop), StoreFailure::Unavailable(_) | StoreFailure::InDoubt(_)) if pop.request.wait_ms > 0 => {
                let is_late = mem::replace(&mut pop.first_read, FirstRead::Done) == FirstRead::Late;
                if op.due_us > mono_us && !is_late {
                    self.waitlists.await_store(key, mono_us);
                    return;
                }
                Answer::Popped(pop.empty())
            }
            (Kind::Feature(op), _) => op.failed(failure),
            (Kind::Ack(_), _) => return self.ack_failed(key, failure),
            (Kind::Produce(produce), StoreFailure::InDoubt(_)) => produce.answer_in_doubt(),
            (Kind::Produce(produce), _) => produce.answer(),
            _ => Answer::Failed(Failure::Unavailable(failure.clone().into_reason())),
        };
        self.finish(key, answer);
    }

    /// Lets those who wait for a load go on without it if they can, and fails the others.
    pub(crate) fn bucket_has_failed(&mut self, load: Load, reason: Box<str>) {
        let is_noted =
            matches!(load, Load::Segments { .. }) && self.jobs.note_bucket_outage(&load, &reason, self.mono_us);
        let (wait, failure) = (Wait::Load(load), StoreFailure::Bucket(reason));
        if !is_noted {
            return self.fail_all(&wait, &failure);
        }
        for key in self.ops.waiters(&wait).to_vec() {
            let goes_on = self.ops.get(key).is_some_and(|op| match &op.kind {
                Kind::Feature(op) => matches!(op.cursor_use(), CursorUse::Settles | CursorUse::Claims),
                kind => matches!(kind, Kind::Pop(_) | Kind::Fetch(_) | Kind::Consume(_)),
            });
            if !goes_on {
                self.fail(key, &failure);
            }
        }
        self.ops.wake(&wait);
    }

    pub(crate) fn fail_or_retry(&mut self, key: OpKey, failure: Option<&StoreFailure>) {
        match failure {
            Some(failure) => self.fail(key, failure),
            None => self.ops.make_ready(key),
        }
    }

    fn own_read(&mut self, key: OpKey, load: Load, loaded: Loaded) {
        if let Loaded::Cursors(rows) = &loaded {
            for (_, row) in rows {
                self.cursor_read(row.partition, &row.group, Some(row));
            }
            let names = rows.iter().map(|(_, row)| (row.partition, Arc::clone(&row.group)));
            match (self.ops.get_mut(key).map(|op| &mut op.kind), &load) {
                (Some(Kind::Extend(_, read)), _) => *read = Some(names.collect()),
                // A batch that the broker has chosen has fewer partitions than one load returns.
                (Some(Kind::Renew(_)), Load::Lease { lease, .. }) => self.leases.add(*lease, None, names),
                _ => {}
            }
        }
        self.events.push_back(Event::OwnRead(key, Box::new((load, loaded))));
        self.ops.wake(&Wait::Own(key));
    }
}
