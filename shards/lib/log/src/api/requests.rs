//! A request becomes an operation, whose steps go to the core or to a feature.

use std::{mem, ops::ControlFlow, sync::Arc};

use queen_coop as coop;
use queen_model::{
    homes::Terms,
    request::{Answer, Failure, Popped, PushRequest, Request},
    row::QueueRow,
    store::{Admin, Load},
    trace::NewTrace,
};

use super::Log;
use crate::{
    Kind, OpKey, StepResult,
    appends::ProduceOp,
    features::{
        FeatureOp, admin::groups::ChangeOp, kafka_transactions::Task, share::ShareOp,
        transactions::transaction::TransactionOp,
    },
    ops::{AckOp, FetchOp, PushOp, RequeueCause, RequeueOp},
    pops::{PopOp, Progress, RevokeOp},
    rights::required_queues,
    topics::{CreateTopicOp, TopicOp},
};

/// No queue is read for a push that does not wait for it while the log has this many operations of its own.
const OWN_OPS_MAX: usize = 256;

impl<T: Copy> Log<T> {
    /// Answers the fetches that have messages and wait for more. They would keep their segments until their time is up.
    pub fn end_partial_fetches(&mut self) {
        let is_partial =
            |kind: &Kind<_>| matches!(kind, Kind::Fetch(fetch) if fetch.last.iter().any(|it| !it.slices.is_empty()));
        let partial: Vec<_> = self.core.ops.iter().filter(|(_, op)| is_partial(&op.kind)).map(|(key, _)| key).collect();
        partial.into_iter().for_each(|key| self.core.finish_early(key));
        self.features.take_events(&mut self.core);
    }

    /// Pauses pops, or resumes them. While they are paused, every pop is answered without messages at once, also those
    /// that are waiting.
    pub fn pause_pops(&mut self, paused: bool, mono_us: u64) {
        self.core.mono_us = mono_us;
        self.core.waitlists.pause_pops(paused);
        if !paused {
            return;
        }
        let free = self.core.ops.iter().filter(|(_, op)| matches!(op.kind, Kind::Pop(_)) && !op.is_claiming());
        for key in free.map(|(key, _)| key).collect::<Vec<_>>() {
            let Kind::Pop(pop) = &self.core.ops[key].kind else { unreachable!("just seen") };
            let nothing = Popped { paused: true, ..pop.empty() };
            self.core.finish(key, Answer::Popped(nothing));
        }
    }

    /// The queues that a push may not create, and that are not cached.
    pub fn unknown_queues<'p>(&self, push: &'p PushRequest) -> impl Iterator<Item = &'p Arc<str>> {
        required_queues(&push.parts).filter(|name| self.core.cache.queue(push.tenant, name).is_none())
    }

    /// Reads some of those queues, so that they are cached when the push is sent again.
    pub fn read_unknown_queues(&mut self, push: &PushRequest, mono_us: u64) {
        self.core.mono_us = mono_us;
        let names: Vec<_> = self.unknown_queues(push).take(OWN_OPS_MAX.saturating_sub(self.core.ops.own())).collect();
        names
            .into_iter()
            .for_each(|name| self.core.spawn(Kind::Feature(FeatureOp::Queue(push.tenant, Arc::clone(name)))));
    }

    /// Submits a request. Its answer comes out of a later [`turn`](Self::turn), together with `token`.
    pub fn submit(&mut self, token: T, request: Request, mono_us: u64) -> OpKey {
        self.core.mono_us = mono_us;
        let due_us = mono_us + self.core.config.timeout_us;
        let timeout_us = self.core.config.timeout_us;
        let watch = |op: TopicOp| {
            let due_us = op.until_us + timeout_us;
            (Kind::Topic(op), due_us)
        };
        let feature = |op| (Kind::Feature(op), due_us);
        let (kind, due_us) = match request {
            Request::Push(request) => (Kind::Push(PushOp::new(request)), due_us),
            Request::Pop(request) => {
                let due_us = if request.wait_ms > 0 { mono_us + request.wait_ms * 1000 } else { due_us };
                (Kind::Pop(Box::new(PopOp::new(request))), due_us)
            }
            Request::Ack(request) => (Kind::Ack(AckOp::new(request)), due_us),
            Request::Transaction(request) => feature(FeatureOp::Transaction(Box::new(TransactionOp::new(*request)))),
            Request::Requeue { tenant, group, lease, partitions } => (
                Kind::Requeue(RequeueOp { tenant, group, lease, partitions, cause: RequeueCause::Undelivered }),
                due_us,
            ),
            Request::Abandon { tenant, group, lease, partitions } => {
                (Kind::Requeue(RequeueOp { tenant, group, lease, partitions, cause: RequeueCause::Abandoned }), due_us)
            }
            Request::Revoke(request) => (Kind::Revoke(RevokeOp::new(request)), due_us),
            Request::Fetch(request) => {
                let due_us = if request.max_wait_ms > 0 { mono_us + request.max_wait_ms * 1000 } else { due_us };
                let (last, awaited) = (Vec::new(), Vec::new());
                (Kind::Fetch(FetchOp { request, refreshed: false, last, awaited, lacks_bucket: false }), due_us)
            }
            Request::Produce(request) => (Kind::Produce(ProduceOp::new(request)), due_us),
            Request::Room(tenant, arrival) => feature(FeatureOp::Room(tenant, arrival)),
            Request::Consume(request) => (Kind::Consume(request), due_us),
            Request::Share(request) => {
                let due_us = due_us + request.wait_ms * 1000;
                (Kind::Feature(FeatureOp::Share(Box::new(ShareOp::new(*request, mono_us)))), due_us)
            }
            Request::Topic(request) => watch(TopicOp::new(request, mono_us)),
            Request::TaggedTopic(request) => {
                watch(self.core.topics.tagged_topic_op(request, &self.core.cache, mono_us))
            }
            Request::Queue { tenant, name } => feature(FeatureOp::Queue(tenant, name)),
            Request::QueueOfPartition(tenant, partition) => feature(FeatureOp::QueueOfPartition(tenant, partition)),
            Request::CreateTopic { tenant, name, options } => {
                (Kind::CreateTopic(CreateTopicOp { tenant, name, options, ids: Vec::new() }), due_us)
            }
            Request::CreatePartitions(tenant, partitions) => (Kind::CreatePartitions(tenant, partitions), due_us),
            Request::KafkaGroups(job) => feature(FeatureOp::Admin(Admin::KafkaGroups(Arc::new(job)))),
            Request::KafkaTransaction(request) => {
                feature(FeatureOp::KafkaTransaction(Box::new(Task::Request(*request))))
            }
            Request::Extend(request) => (Kind::Extend(request, None), due_us),
            Request::Configure { tenant, queue, patch } => {
                let id = self.core.new_id();
                feature(FeatureOp::Admin(Admin::Configure { id, must_exist: false, tenant, name: queue, patch }))
            }
            Request::ConfigureTopic(row, patch) => {
                let QueueRow { id, tenant, name, .. } = *row;
                feature(FeatureOp::Admin(Admin::Configure { id, must_exist: true, tenant, name, patch }))
            }
            Request::Delete { tenant, queue } => feature(FeatureOp::Admin(Admin::Delete { tenant, name: queue })),
            Request::DeleteRecords(deletion) => feature(FeatureOp::DeleteRecords(deletion, Vec::new())),
            Request::Timers(load) => feature(FeatureOp::Timers(Box::new(load))),
            Request::ChangeGroup(change) => feature(FeatureOp::ChangeGroup(Box::new(ChangeOp::new(change)))),
            Request::Trace { tenant, trace } => {
                let new = NewTrace { id: self.core.new_id(), tenant, trace: *trace };
                feature(FeatureOp::Admin(Admin::Trace(Arc::new(new))))
            }
        };
        let class = self.core.pacing.classify(&kind, self.core.mono_us);
        let key = self.core.ops.insert(Some(self.tokens.insert(token)), kind, due_us, self.core.jobs.last());
        self.core.ops[key].class = class;
        if self.core.ops.len() > self.core.config.ops_max {
            self.core.finish(key, Answer::Failed(Failure::Overloaded));
        } else {
            self.core.launch(key);
            self.core.await_room(key);
        }
        self.features.take_events(&mut self.core);
        key
    }

    /// The same for a request whose queue has a [home](queen_model::homes).
    pub fn submit_on_terms(&mut self, token: T, mut request: Request, terms: Terms, mono_us: u64) -> OpKey {
        if let Request::Push(push) = &mut request {
            let hashes = push.parts.iter_mut().flat_map(|part| &mut part.records.hashes).enumerate();
            hashes.filter(|(_, hash)| **hash == 0).for_each(|(index, hash)| *hash = terms.token(index));
        }
        let key = self.submit(token, request, mono_us);
        if let Some(op) = self.core.ops.get_mut(key) {
            op.terms = Some(Box::new(terms));
        }
        key
    }

    /// Cancels an operation whose client is gone. A pop or a fetch that waits for messages is answered without any. A
    /// pop whose claims are being committed is answered when that is done, and with autoAck when they are
    /// taken back. All other operations run to their end.
    pub fn cancel(&mut self, key: OpKey, mono_us: u64) {
        self.core.mono_us = mono_us;
        let Some(op) = self.core.ops.get_mut(key) else { return };
        match &mut op.kind {
            // If the commit yields no messages, the pop must not wait for others.
            Kind::Pop(pop) if pop.progress == Progress::Claiming => (pop.request.wait_ms, pop.is_cancelled) = (0, true),
            Kind::Pop(pop) if pop.request.auto_ack => {
                let nothing = Answer::Popped(pop.empty());
                self.core.finish(key, nothing);
            }
            Kind::Pop(pop) if pop.request.wait_ms > 0 => self.core.finish_early(key),
            Kind::Fetch(fetch) if fetch.request.max_wait_ms > 0 => self.core.finish_early(key),
            Kind::Feature(FeatureOp::Share(share)) if share.has_writes() => share.stop_claiming(),
            Kind::Feature(FeatureOp::Share(_)) | Kind::Topic(_) | Kind::Consume(_) => self.core.finish_early(key),
            _ => {}
        }
    }

    pub(super) fn step(&mut self, key: OpKey) -> StepResult {
        let Self { core, features, .. } = self;
        coop::spend(1);
        if core.clock.is_old(core.mono_us) {
            match core.ops[key].kind {
                // The store gives messages their timestamps itself. Only ids that contain a time wait, in `known_ids`.
                Kind::Push(_)
                | Kind::Produce(_)
                | Kind::Feature(FeatureOp::Admin(_) | FeatureOp::DeleteRecords(..)) => core.read(Load::Clock),
                Kind::Consume(_)
                | Kind::Topic(_)
                | Kind::Feature(FeatureOp::Room(..) | FeatureOp::Queue(..) | FeatureOp::QueueOfPartition(..)) => {}
                // Any other operation may judge a lease.
                _ => {
                    core.need(key, Load::Clock);
                    return StepResult::Pending;
                }
            }
        }
        if core.is_stale(key) {
            return Failure::Unavailable("its first broker may have served it by now".into()).into();
        }
        if let Some(step) = core.await_answer_room(key) {
            return step;
        }
        if let Some(paced) = &mut core.ops[key].paced {
            paced.begin_step();
        }
        // Taken out, so that the step can borrow the core. It reaches the rest of its operation through `core.ops`.
        let mut kind = mem::replace(&mut core.ops[key].kind, Kind::Stepping);
        let step = match &mut kind {
            Kind::Push(push) => core
                .check_push(key, push)
                .or_else(|| features.bounds.admit_push(core, key, push))
                .unwrap_or_else(|| core.step_push(key, push)),
            Kind::Pop(pop) => core.step_pop(key, pop),
            Kind::Ack(ack) => core.step_ack(key, ack),
            Kind::Requeue(requeue) => core.step_requeue(key, requeue),
            Kind::Revoke(revoke) => core.step_revoke(key, revoke),
            Kind::Renew(renew) => core.step_renew(key, renew),
            Kind::Fetch(fetch) => core.step_fetch(key, fetch),
            Kind::Produce(produce) => {
                features.kafka_transactions.admit(core, key, produce);
                core.step_produce(key, produce)
            }
            Kind::Consume(request) => core.step_consume(key, request),
            Kind::Topic(topic) => core.step_topic(key, topic),
            Kind::CreateTopic(create) => core.step_create_topic(key, create),
            Kind::CreatePartitions(tenant, partitions) => core.step_create_partitions(key, *tenant, partitions),
            Kind::Extend(extend, cursors) => match core.step_extend(key, extend, cursors.as_deref()) {
                ControlFlow::Break(step) => step,
                ControlFlow::Continue(mut extension) => {
                    let step = core.step_extend_spans(key, &mut extension);
                    kind = Kind::ExtendSpans(extension.into());
                    step
                }
            },
            Kind::ExtendSpans(extension) => core.step_extend_spans(key, extension),
            Kind::Feature(op) => features.step(core, key, op),
            Kind::Stepping => unreachable!("steps do not nest"),
        };
        core.ops[key].kind = kind;
        step
    }
}
