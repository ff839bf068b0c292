//! Calls at two engines, whose queues move between them, with workers that lease, fail and lose their connections.
//!
//! It has no model. It checks that each call ends once, that one with a deadline runs at most once with autoAck and never after
//! its queue knows of its end, and that nothing of it stays.

use std::collections::{BTreeMap, BTreeSet};

use queen_ephemeral::{
    AckStatus, Claim, Delivery, Engine, EngineConfig, InboxAddress, InboxId, MessageId, Notice, NoticeKind, Policy,
    Pop, PushError, PutInLimits, QueueOptions, Sink, WaiterId, Window,
};
use queen_ids::{CallTerms, NoReplyReason, TenantId};
use queen_testing::Random;

const TENANT: TenantId = TenantId([7; 16]);
const PARTITIONS: [&str; 3] = ["Default", "a", "b"];
const WAIT_MAX_MS: u64 = 400;
const NO_LIMITS: PutInLimits = PutInLimits { memory_bytes: u64::MAX, queues: u64::MAX };

/// The first queue has only workers with autoAck and without a group.
const QUEUES: [&str; 2] = ["once", "any"];

fn config(boot_epoch: u64) -> EngineConfig {
    EngineConfig {
        boot_epoch,
        queue_max_bytes: 1 << 20,
        queue_max_length: 10_000,
        answer_max_bytes: 40,
        lease_ms: 120,
        retry_limit: 2,
        implicit_idle_ms: 1000,
        group_idle_ms: 300,
        keeps_declared_groups: false,
        max_partitions_per_queue: 10,
        max_groups_per_queue: 10,
    }
}

struct Call {
    queue: usize,
    inbox: InboxId,
    has_deadline: bool,
    end_ms: u64,
    has_ended: bool,
    /// From when on no worker may get it.
    is_gone: bool,
    runs: u32,
}

/// A response on its way to a worker.
struct Response {
    queue: &'static str,
    engine: usize,
    pop: WaiterId,
    /// The id and the call of each message that is one.
    messages: Vec<(String, Option<usize>)>,
    claim: Claim,
}

#[derive(Default)]
struct Outcomes {
    engine: usize,
    now_ms: u64,
    calls: Vec<Call>,
    responses: Vec<Response>,
}

impl Outcomes {
    fn end(&mut self, WaiterId(call): WaiterId) {
        assert!(!std::mem::replace(&mut self.calls[call as usize].has_ended, true), "call {call} ends twice");
    }
}

impl Sink for Outcomes {
    fn deliver(&mut self, pop: WaiterId, mut delivery: Delivery<'_>) {
        let Some(claim) = delivery.take_claim() else { return };
        let messages = delivery.messages().map(|message| {
            let number = message.reply_to.map(|inbox| inbox["_inbox.".len()..].parse().expect("a number"));
            if let Some(call) = number.map(|number: usize| &self.calls[number]).filter(|call| call.has_deadline) {
                assert_eq!(message.deadline_ms, Some(call.end_ms.saturating_sub(self.now_ms)), "{message:?}");
                assert!(call.queue > 0 || !call.is_gone && self.now_ms <= call.end_ms, "{message:?} has ended");
            }
            let (epoch, partition) = (self.engine as u64, message.partition);
            (MessageId { epoch, partition, sequence: message.sequence, attempts: message.attempts }.to_string(), number)
        });
        let queue = QUEUES.into_iter().find(|name| *name == delivery.queue()).expect("one of them");
        let messages = messages.collect();
        self.responses.push(Response { queue, engine: self.engine, pop, messages, claim });
    }

    fn reply(&mut self, waiter: WaiterId, reply: Option<&[u8]>) {
        assert!(reply.is_some() || self.now_ms >= self.calls[waiter.0 as usize].end_ms);
        self.end(waiter);
    }
}

/// A message that a worker holds: its engine and queue, the group of the pop, its id, and its call.
type Held = (usize, &'static str, Option<&'static str>, String, Option<usize>);

/// The inboxes are in the first engine.
pub struct Brokers {
    random: Random,
    engines: [Engine; 2],
    out: Outcomes,
    /// Which engine has each partition of each queue.
    owners: [[usize; 3]; 2],
    notices: Vec<Notice>,
    held: Vec<Held>,
    /// The calls that were said not to run.
    unserved: BTreeSet<usize>,
    pub counts: BTreeMap<&'static str, u64>,
}

const GROUPS: [Option<&str>; 2] = [None, Some("g")];

impl Brokers {
    pub fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            engines: [0, 1].map(|epoch| Engine::new(config(epoch))),
            out: Outcomes::default(),
            owners: Default::default(),
            notices: Vec::new(),
            held: Vec::new(),
            unserved: BTreeSet::new(),
            counts: BTreeMap::new(),
        }
    }

    pub fn step(&mut self) {
        let (queue, partition) = (self.random.below(2_usize), self.random.pick(&[0, 0, 0, 1, 2]));
        let (name, engine, now_ms) = (QUEUES[queue], self.owners[queue][partition], self.out.now_ms);
        self.out.engine = engine;
        match self.random.below(100_u32) {
            0..34 => self.call(queue, partition),
            34..36 => drop(self.engines[engine].push(
                now_ms,
                TENANT,
                name,
                PARTITIONS[partition],
                [&b"x"[..]].into_iter(),
                &mut self.out,
            )),
            36..48 => self.pop(queue, partition),
            48..62 => self.finish_response(),
            62..70 => self.finish_work(),
            70..74 => self.cancel(),
            74..82 => self.carry_notice(),
            82..96 => {
                let by_ms = self.random.within(0..=30);
                self.advance(by_ms);
            }
            96 => self.hand_over(queue, partition),
            97 if self.random.one_in(4) => drop(self.engines[engine].reset(now_ms, TENANT, name, &mut self.out)),
            97 if queue > 0 => drop(self.engines[engine].drop_group(now_ms, TENANT, name, "g", &mut self.out)),
            98 if self.random.one_in(4) => self.configure(engine, name),
            _ => {}
        }
        for engine in &mut self.engines {
            self.notices.extend(std::iter::from_fn(|| engine.take_notice()));
            engine.check_invariants();
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn call(&mut self, queue: usize, partition: usize) {
        let (number, now_ms, wait_ms) =
            (self.out.calls.len(), self.out.now_ms, self.random.pick(&[20, 200, 200, WAIT_MAX_MS]));
        let (name, has_deadline, fails_fast) =
            (format!("_inbox.{number}"), !self.random.one_in(12), self.random.one_in(10));
        let home = &mut self.engines[0];
        let inbox = home.open_inbox(now_ms, TENANT, Some(&name), wait_ms, WaiterId(number as u64)).expect("a new name");
        if has_deadline {
            home.set_target_of_inbox(inbox, QUEUES[queue], PARTITIONS[partition]);
        }
        let terms = CallTerms { id: home.call_of(inbox), wait_ms: wait_ms as u32, has_deadline, fails_fast };
        let end_ms = now_ms + wait_ms;
        self.out.calls.push(Call { queue, inbox, has_deadline, end_ms, has_ended: false, is_gone: false, runs: 0 });
        let owner = &mut self.engines[self.out.engine];
        let pushed = owner.push_request(
            now_ms,
            TENANT,
            QUEUES[queue],
            PARTITIONS[partition],
            b"0123456789",
            (&name, terms),
            &mut self.out,
        );
        if let Err(error) = pushed {
            assert!(error == PushError::QueueFull || error == PushError::NoWorker && fails_fast, "{error}");
            self.out.end(self.engines[0].close_inbox(inbox).expect("it is open"));
            self.unserved.insert(number);
            self.count(if error == PushError::NoWorker { "no_worker" } else { "full" });
        }
    }

    fn pop(&mut self, queue: usize, partition: usize) {
        let (group, auto_ack) =
            if queue == 0 { (0, true) } else { (self.random.pick(&[0, 0, 0, 1]), self.random.one_in(3)) };
        let pop = Pop {
            tenant: TENANT,
            queue: QUEUES[queue],
            partition: self.random.one_in(4).then_some(PARTITIONS[partition]),
            group: GROUPS[group],
            batch: self.random.pick(&[1, 1, 1, 6]),
            bytes_max: None,
            auto_ack,
            wait_ms: self.random.pick(&[0, 0, 50]),
        };
        self.engines[self.out.engine]
            .pop(self.out.now_ms, &pop, WaiterId(group as u64), &mut self.out)
            .expect("no limit");
    }

    /// A response reaches its worker or not, and its engine may not learn which.
    fn finish_response(&mut self) {
        if self.out.responses.is_empty() {
            return;
        }
        let at = self.random.below(self.out.responses.len());
        let Response { queue, engine, pop, messages, mut claim } = self.out.responses.swap_remove(at);
        let (arrives, is_in_doubt) = (!self.random.one_in(6), self.random.one_in(8));
        self.out.engine = engine;
        for (id, number) in messages.into_iter().filter(|_| arrives) {
            if let Some(number) = number {
                let call = &mut self.out.calls[number];
                call.runs += 1;
                assert!(call.runs == 1 || call.queue > 0 || !call.has_deadline, "call {number} runs twice");
            }
            self.held.push((engine, queue, GROUPS[pop.0 as usize], id, number));
        }
        if is_in_doubt {
            claim.set_in_doubt();
            self.count("in doubt");
        } else if arrives {
            return self.engines[engine].settle(claim);
        }
        self.engines[engine].requeue(self.out.now_ms, claim, &mut self.out);
    }

    fn finish_work(&mut self) {
        let Some((engine, queue, group, id, number)) = self.held.pop() else { return };
        let (status, now_ms) =
            (self.random.pick(&[AckStatus::Completed, AckStatus::Retry, AckStatus::Unread]), self.out.now_ms);
        if let Some(number) = number.filter(|_| status == AckStatus::Completed) {
            let inbox = InboxAddress::Chosen(&format!("_inbox.{number}"));
            self.engines[0].push_reply(now_ms, TENANT, inbox, [&b"1"[..]].into_iter(), &mut self.out);
        }
        self.out.engine = engine;
        self.engines[engine].ack(now_ms, TENANT, queue, group, &id, status, &mut self.out);
    }

    fn cancel(&mut self) {
        let back = self.random.below(30_usize);
        let Some(call) = self.out.calls.iter().rev().nth(back) else { return };
        self.engines[0].withdraw_request(self.out.now_ms, call.inbox);
        if let Some(waiter) = self.engines[0].close_inbox(call.inbox) {
            self.out.end(waiter);
        }
    }

    fn carry_notice(&mut self) {
        let Some(Notice { tenant, call: id, kind }) = self.notices.pop() else { return };
        let home = &mut self.engines[0];
        let number = self.out.calls.iter().position(|call| home.call_of(call.inbox) == id).expect("it names a call");
        match kind {
            NoticeKind::Failed { inbox, reason } => {
                assert_eq!(inbox, format!("_inbox.{number}"));
                if let Some(waiter) = home.close_inbox(self.out.calls[number].inbox) {
                    self.out.end(waiter);
                }
                if self.out.calls[number].queue == 0 && self.out.calls[number].has_deadline {
                    self.unserved.insert(number);
                }
                self.count(reason.as_str());
                assert!(matches!(reason, NoReplyReason::Dropped | NoReplyReason::TooLate));
            }
            NoticeKind::Withdrawn { .. } => {
                for engine in &mut self.engines {
                    engine.withdraw(self.out.now_ms, tenant, id);
                }
                self.out.calls[number].is_gone = true;
                self.count("withdrawn");
            }
        }
    }

    fn advance(&mut self, by_ms: u64) {
        self.out.now_ms += by_ms;
        for (index, engine) in self.engines.iter_mut().enumerate() {
            self.out.engine = index;
            while engine.advance(self.out.now_ms, usize::MAX, &mut self.out) {}
        }
    }

    fn hand_over(&mut self, queue: usize, partition: usize) {
        let (from, now_ms) = (self.out.engine, self.out.now_ms);
        let taken = self.engines[from].take_out(now_ms, TENANT, QUEUES[queue], PARTITIONS[partition], &mut self.out);
        (self.owners[queue][partition], self.out.engine) = (1 - from, 1 - from);
        let Some(mut snapshot) = taken.parcel else { return };
        let mut copy = self.random.one_in(3).then(|| snapshot.clone());
        self.engines[1 - from].put_in(now_ms, &mut snapshot, NO_LIMITS, &mut self.out).expect("no limit");
        if let Some(copy) = &mut copy {
            // The answer of its adopter is lost.
            copy.set_in_doubt();
            self.out.engine = from;
            self.engines[from].put_in(now_ms, copy, NO_LIMITS, &mut self.out).expect("no limit");
        }
        self.count("handed over");
    }

    fn configure(&mut self, engine: usize, queue: &str) {
        let options = QueueOptions {
            max_length: self.random.one_in(3).then_some(12),
            policy: self.random.pick(&[Policy::Reject, Policy::DropOldest]),
            ttl_ms: self.random.one_in(3).then_some(150),
            window: self.random.one_in(4).then_some(Window { ms: 10, count: 3 }),
            ..QueueOptions::default()
        };
        self.engines[engine].configure(self.out.now_ms, TENANT, queue, options, &mut self.out).expect("no limit");
    }

    /// Lets all calls end, and checks what is left.
    pub fn settle(&mut self) {
        for _ in 0..4 {
            while !self.out.responses.is_empty() {
                self.finish_response();
            }
            self.advance(WAIT_MAX_MS);
        }
        assert!(self.out.calls.iter().all(|call| call.has_ended));
        assert!(self.unserved.iter().all(|&number| self.out.calls[number].runs == 0), "a refused call has run");
        for (index, engine) in self.engines.iter_mut().enumerate() {
            engine.check_invariants();
            self.out.engine = index;
            for (queue, partition) in
                QUEUES.into_iter().flat_map(|queue| PARTITIONS.map(|partition| (queue, partition)))
            {
                let left = engine.take_out(self.out.now_ms, TENANT, queue, partition, &mut self.out).parcel;
                assert!(left.iter().flat_map(|left| left.messages()).all(|message| !message.terms.has_deadline));
            }
            for queue in QUEUES {
                engine.delete(self.out.now_ms, TENANT, queue, &mut self.out);
            }
            assert_eq!((engine.memory_bytes(), engine.stats().inboxes), (0, 0));
        }
    }
}
