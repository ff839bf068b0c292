//! Workers and members of a share group. They send each request to any broker, and compare its answer with the model.

use std::collections::BTreeMap;

use queen_log::OpKey;
use queen_model::{
    id::{LeaseId, Uuid},
    kafka::share::{Indexes, SettleError, ShareAck, ShareAnswer, ShareRequest, ShareSettle, ShareTerms, TopicClaim},
    request::{
        Ack, AckRefusal, AckStatus, Answer, ExtendRequest, Extended, Leasing, PopRequest, Popped, Request, Scope, Start,
    },
    transaction::{Rollback, TransactionOutcome},
};

use super::{
    acks_of, completions,
    model::{DELIVERY_LIMIT, HASTY, JobKey, MEMBERS, Model, PARTITIONS, State, Verdict},
    offsets, pop, transaction,
};
use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, SECOND_US, Token, partition},
    compaction::ledger::pair_in,
};

pub const LEASE_S: u32 = 2;
pub const BACKOFF_MS: u32 = 200;

/// So long that a lost wake-up keeps the queue from draining.
const DRAINING_WAIT_MS: u64 = 3_600_000;

pub struct Scene {
    pub cluster: Cluster,
    pub model: Model,
    /// Whether `leaseMode` changes, so that acks may follow the rules of runs.
    pub has_runs: bool,
    /// Whether consumers do nothing but complete their jobs.
    pub is_draining: bool,
}

impl Scene {
    fn whim(&mut self, percent: u64) -> bool {
        !self.is_draining && self.cluster.random.chance(percent)
    }

    fn wait_ms(&mut self) -> u64 {
        if self.is_draining { DRAINING_WAIT_MS } else { self.cluster.random.pick(&[0, 0, 300, 1500]) }
    }

    fn status(&mut self) -> AckStatus {
        use AckStatus::{Completed, Dead, Failed, Retry};
        if self.whim(35) { self.cluster.random.pick(&[Failed, Failed, Failed, Retry, Dead]) } else { Completed }
    }

    /// A request has got a message.
    fn delivered(&mut self, key: JobKey, lease: Option<LeaseId>, &Asked { step: since, sent_us, .. }: &Asked) {
        assert!(self.model.is_meant(key), "{key:?} is no message for its group");
        let (job, is_removed) = (&self.model.jobs[&key], || !self.model.exists(&self.cluster, key));
        assert!(job.confirmed_at.is_none_or(|at| at > since) || is_removed(), "{key:?} returns after its ack: {job:?}");
        if let Some(id) = lease {
            let is_stored = job.grants.iter().any(|&(lease, at)| lease.id == id && at > since);
            // A lease may end within the write that grants it.
            let may_have_expired =
                !self.cluster.store.clock_is_right() || self.cluster.now_us - sent_us >= u64::from(LEASE_S) * SECOND_US;
            let is_undone = may_have_expired || job.has_wild_ack() || self.model.given_up.contains(&(id, key.1));
            assert!(is_stored || is_undone || is_removed(), "{key:?} was never leased to {id}: {job:?}");
        } else {
            self.model.job(key).is_missing = false;
            self.confirmed(key, since);
        }
    }

    /// A request from the step `since` has learnt that a job is done.
    fn confirmed(&mut self, key: JobKey, since: u64) {
        let (exists, step) = (self.model.exists(&self.cluster, key), self.model.step);
        let job = self.model.job(key);
        if exists && job.sought_at <= since {
            assert_eq!(job.state, State::Done, "{key:?} is acknowledged in step {step}: {job:?}");
            job.confirmed_at.get_or_insert(step);
        }
    }

    fn holds(&self, key: JobKey, lease: LeaseId, since: u64) -> bool {
        self.model.holds(&self.cluster, key, lease, since)
    }
}

/// A message that a consumer has got.
#[derive(Clone, Debug)]
struct Held {
    key: JobKey,
    lease: LeaseId,
    /// A member has none.
    ack: Option<Ack>,
    status: AckStatus,
}

/// A request without an answer.
pub struct Asked {
    pub broker: usize,
    pub token: Token,
    pub op: OpKey,
    step: u64,
    sent_us: u64,
    about: Vec<Held>,
    messages_max: u64,
}

pub struct Consumer {
    group: &'static str,
    /// Its lease, if it is a member.
    member: LeaseId,
    held: Vec<Held>,
    pub asked: Option<Asked>,
}

impl Consumer {
    pub fn new(group: &'static str, scene: &mut Scene) -> Self {
        Self { group, member: Uuid::v7(0, scene.cluster.random.next_u64().into()), held: Vec::new(), asked: None }
    }

    /// Sends its next request, unless it waits for an answer.
    pub fn act(&mut self, scene: &mut Scene) {
        if self.asked.is_some() {
            return;
        }
        if scene.whim(4) {
            *self = Self::new(self.group, scene);
        }
        let (mut about, messages_max) = (Vec::new(), scene.cluster.random.pick(&[1, 1, 3, 6]));
        if !scene.whim(15) {
            about.extend(self.held.extract_if(.., |_| !scene.whim(40)));
            about.iter_mut().for_each(|held| held.status = scene.status());
            // These are acknowledged twice.
            self.held.extend(about.iter().filter(|_| scene.whim(10)).cloned());
        }
        about.sort_by_key(|held| held.key);
        about.dedup_by_key(|held| held.key);
        let request = match about.first() {
            _ if self.group == MEMBERS => self.share(scene, &about, messages_max),
            None => self.pop(scene, messages_max),
            Some(&Held { lease, .. }) if scene.whim(15) => {
                self.held.extend(about.clone());
                about.retain(|held| held.lease == lease);
                Request::Extend(ExtendRequest {
                    tenant: TENANT,
                    lease: Some(lease),
                    seconds: 3,
                    clearance: Default::default(),
                })
            }
            Some(held) if scene.whim(8) => self.give_back(scene, held),
            Some(_) => self.ack(scene, &mut about),
        };
        let (broker, step) = (scene.cluster.any_broker(), scene.model.step);
        if queen_testing::is_one_seed() {
            println!(
                "{step}: to broker {broker}: {request:?} about {:?}",
                Vec::from_iter(about.iter().map(|held| held.key))
            );
        }
        let (token, op) = scene.cluster.submit_with_key(broker, request);
        self.asked = Some(Asked { broker, token, op, step, sent_us: scene.cluster.now_us, about, messages_max });
    }

    fn pop(&self, scene: &mut Scene, batch: u64) -> Request {
        let one = scene.cluster.random.below(PARTITIONS).to_string();
        Request::Pop(PopRequest {
            scope: if scene.whim(20) { Scope::Partition(QUEUE.into(), one.into()) } else { Scope::Queue(QUEUE.into()) },
            group: self.group.into(),
            partitions: scene.cluster.random.pick(&[1, 2]),
            auto_ack: self.group == HASTY && scene.whim(50),
            acks_renew: scene.whim(30),
            leasing: if scene.whim(20) { Leasing::ByQueueSingly } else { Leasing::ByQueue },
            ..pop(batch, scene.wait_ms())
        })
    }

    fn give_back(&self, scene: &mut Scene, &Held { key, lease, .. }: &Held) -> Request {
        scene.model.given_up.insert((lease, key.1));
        let (tenant, group, partitions) =
            (TENANT, self.group.into(), Vec::from_iter(scene.cluster.row(key.1).map(|row| row.id)));
        if scene.whim(50) {
            Request::Requeue { tenant, group, lease, partitions }
        } else {
            Request::Abandon { tenant, group, lease, partitions }
        }
    }

    fn ack(&self, scene: &mut Scene, about: &mut [Held]) -> Request {
        let (names_lease, mut acks) = (!scene.whim(8), Vec::new());
        for held in &mut *about {
            // Without a lease, a failure would release that of whoever has the message by then.
            if !names_lease && held.status != AckStatus::Completed {
                held.status = AckStatus::Retry;
            }
            let (lease, status) = (names_lease.then_some(held.lease), held.status);
            let retry_after_ms = scene.whim(30).then(|| scene.cluster.random.pick(&[0, 50, 2000]));
            let retry_us = scene.cluster.now_us.cast_signed() + 1000 * i64::from(retry_after_ms.unwrap_or(BACKOFF_MS));
            scene.model.job(held.key).verdicts.push(Verdict { lease, status, retry_us });
            if matches!(status, AckStatus::Failed | AckStatus::Dead) {
                scene.model.given_up.insert((held.lease, held.key.1));
            }
            acks.extend(held.ack.clone().map(|ack| Ack { lease: lease.map(Some), status, retry_after_ms, ..ack }));
        }
        if !scene.whim(30) {
            return Request::Ack(acks_of(self.group, acks));
        }
        let mut request = transaction(acks_of(self.group, acks));
        if scene.whim(50) {
            request.leases.extend(about.iter().map(|held| Some(held.lease)));
        }
        Request::Transaction(request)
    }

    fn share(&mut self, scene: &mut Scene, about: &[Held], records_max: u64) -> Request {
        let (lease, leaves, mut settles) = (self.member, scene.whim(5), BTreeMap::new());
        for held @ &Held { key: key @ (_, index, offset), status, .. } in about {
            let ack = match status {
                AckStatus::Completed => ShareAck::Accept,
                AckStatus::Failed => ShareAck::Release,
                AckStatus::Dead => ShareAck::Reject,
                AckStatus::Retry => ShareAck::Renew,
            };
            if ack == ShareAck::Renew {
                self.held.push(held.clone());
            } else {
                scene.model.job(key).verdicts.push(Verdict { lease: Some(lease), status, retry_us: 0 });
            }
            scene.model.given_up.extend(leaves.then_some((lease, index)));
            let settle = settles.entry(index).or_insert(ShareSettle {
                of: partition(index),
                acks: Vec::new(),
                releases_rest: leaves,
            });
            match settle.acks.last_mut() {
                Some((last, same)) if (last.end, *same) == (offset, ack) => last.end += 1,
                _ => settle.acks.push((offset..offset + 1, ack)),
            }
        }
        let (first, claims) = (scene.cluster.random.below(PARTITIONS), !leaves && !scene.whim(20));
        if leaves {
            *self = Self::new(MEMBERS, scene);
        }
        let is_wide = first == 0;
        let topic = TopicClaim {
            first: partition(0),
            indexes: Indexes::new((0..PARTITIONS).map(|at| partition(at).key.index).collect()),
        };
        Request::Share(Box::new(ShareRequest {
            tenant: TENANT,
            group: MEMBERS.into(),
            lease,
            terms: ShareTerms { start: Start::All, lock_ms: 1000 * LEASE_S, deliveries_max: DELIVERY_LIMIT },
            settles: settles.into_values().collect(),
            claims: (0..PARTITIONS)
                .filter(|_| claims && !is_wide)
                .map(|turn| partition((first + turn) % PARTITIONS))
                .collect(),
            topics: Vec::from_iter((claims && is_wide).then_some(topic)),
            records_max: if claims { records_max as u32 } else { 0 },
            bytes_max: 300,
            wait_ms: scene.wait_ms(),
        }))
    }

    pub fn receive(&mut self, scene: &mut Scene, answer: Answer) {
        let asked = self.asked.take().expect("it has asked");
        let Asked { about, step, .. } = &asked;
        match answer {
            Answer::Popped(popped) => self.popped(scene, &asked, &popped),
            Answer::Shared(answer) => self.shared(scene, &asked, answer),
            Answer::Acked(results) => {
                (0..).zip(results).for_each(|(at, acked)| asked.acked(scene, at, acked.result.map(|it| it.noop)))
            }
            Answer::Transaction(TransactionOutcome::Committed(committed)) => {
                for (at, acked) in committed.acks[0].iter().enumerate() {
                    let job = &scene.model.jobs[&about[at].key];
                    let is_repeated = job.confirmed_at.is_some_and(|at| at <= *step)
                        && scene.model.exists(&scene.cluster, about[at].key);
                    assert!(!is_repeated || scene.has_runs, "a transaction commits for a finished job: {job:?}");
                    asked.acked(scene, at, acked.result.map(|it| it.noop));
                }
                scene
                    .model
                    .note_if(about.iter().any(|held| held.lease != about[0].lease), "a transaction has two leases");
            }
            Answer::Transaction(TransactionOutcome::RolledBack(Rollback::Ack { ack, refusal, .. })) => {
                asked.acked(scene, ack, Err(refusal))
            }
            Answer::Transaction(TransactionOutcome::RolledBack(Rollback::Lease { lease })) => {
                asked.acked(scene, lease, Err(AckRefusal::Lease))
            }
            Answer::Extended(extended) => asked.extended(scene, extended),
            Answer::Failed(failure) => assert!(!scene.is_draining, "{failure:?}"),
            other => panic!("{other:?}"),
        }
    }

    fn popped(&mut self, scene: &mut Scene, asked: &Asked, popped: &Popped) {
        assert!(offsets(popped).len() as u64 <= asked.messages_max);
        let mut acks = completions(popped).into_iter();
        for run in &popped.runs {
            let index: usize = run.partition.parse().expect("a number");
            assert!(run.slices.is_sorted_by(|one, next| one.to <= next.from), "{run:?}");
            for (slice, offset) in run.slices.iter().flat_map(|slice| (slice.from..slice.to).map(move |at| (slice, at)))
            {
                let (key, status) = ((self.group, index, offset), AckStatus::Completed);
                assert_eq!(
                    pair_in(slice.segment.record(offset).payload),
                    scene.model.ledgers[index].entries[offset as usize].pair
                );
                scene.delivered(key, popped.lease, asked);
                self.held.extend(popped.lease.map(|lease| Held { key, lease, ack: acks.next(), status }));
            }
        }
    }

    fn shared(&mut self, scene: &mut Scene, asked: &Asked, answer: ShareAnswer) {
        for (about, result) in asked.about.chunk_by(|one, next| one.key.1 == next.key.1).zip(answer.settled) {
            let holds_all = about.iter().all(|held| scene.holds(held.key, held.lease, asked.step));
            assert!(result != Err(SettleError::NotHeld) || !holds_all, "refused: {about:?}");
            for held in about
                .iter()
                .filter(|held| result.is_ok() && matches!(held.status, AckStatus::Completed | AckStatus::Dead))
            {
                scene.confirmed(held.key, asked.step);
            }
        }
        let before = self.held.len();
        for (of, acquired) in answer.claimed {
            for offset in acquired.expect("it can be read").iter().flat_map(|run| run.slice.from..run.slice.to) {
                let key = (MEMBERS, of.index as usize, offset);
                scene.delivered(key, Some(self.member), asked);
                self.held.push(Held { key, lease: self.member, ack: None, status: AckStatus::Completed });
            }
        }
        assert!((self.held.len() - before) as u64 <= asked.messages_max);
    }
}

impl Asked {
    /// Checks the result of one ack: whether it has changed nothing, or why it was refused.
    fn acked(&self, scene: &mut Scene, at: usize, result: Result<bool, AckRefusal>) {
        let held @ &Held { key, lease, status, .. } = &self.about[at];
        let may_be_stopped = scene.has_runs && self.about.iter().any(|held| held.status != AckStatus::Completed);
        // The ack of one removed message may stand for another.
        let is_removed = |key| !scene.model.exists(&scene.cluster, key);
        let is_surplus = |other: &Held| is_removed(other.key) && !scene.holds(other.key, other.lease, self.step);
        match result {
            Err(AckRefusal::Unavailable) => {}
            Err(_) if is_removed(key) && (scene.has_runs || self.about.iter().any(is_surplus)) => {}
            Err(refusal) => {
                assert!(!scene.holds(key, lease, self.step), "{refusal:?} for {held:?} of step {}", self.step)
            }
            // An autoAck may be taken back, and a run with a hole accepts any id.
            Ok(true) if key.0 == HASTY || scene.has_runs => {}
            // An id that is in neither the spans nor the index passes for that of a removed message.
            Ok(true) if scene.model.is_outside_spans(key) => {}
            Ok(_) if may_be_stopped || matches!(status, AckStatus::Failed | AckStatus::Retry) => {}
            Ok(_) => scene.confirmed(key, self.step),
        }
    }

    fn extended(&self, scene: &mut Scene, extended: Extended) {
        for &Held { key, lease, .. } in &self.about {
            if scene.holds(key, lease, self.step) && scene.model.exists(&scene.cluster, key) {
                let stored_us = scene.model.jobs[&key].state.lease().map(|lease| lease.until_us);
                assert!(extended.renewed > 0 && extended.until_us <= stored_us, "{key:?}: {extended:?}, {stored_us:?}");
                scene.model.events.insert("a lease is extended");
            }
        }
    }
}
