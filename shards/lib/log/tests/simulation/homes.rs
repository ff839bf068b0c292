//! Three brokers forward pushes, pops and acks to each other, and are killed or paused at any step. No message has two live
//! leases, returns after its ack, or is stored twice. Leases never expire here, so one that nobody holds would stop the run.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::Sum,
};

use queen_log::OpKey;
use queen_model::{
    homes::{HomeAnswer, HomeAsk, LeaseTag, Share, Terms, VALID_US},
    id::{LeaseId, PartitionId, message_id},
    leases::Revocation,
    record::{Record, Records},
    request::{
        Ack, AckRefusal, AckRequest, AckStatus, Answer, PopRequest, Popped, PushPart, PushRequest, Pushed, Request,
    },
    row::QUEUE_MODE,
};
use queen_testing::{is_one_seed, seeds};

use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, QUEUE_ID, SECOND_US, Setup, Token},
    directed::{self, Node},
    message_leases::pop,
};

const BROKERS: usize = 3;
const CLIENTS: usize = 9;
const PARTITIONS: usize = 6;
const STEPS: u64 = 12_000;

/// The number in a message's payload.
type Job = u64;

/// What a client asks.
#[derive(Clone)]
enum Wish {
    Push {
        partition: usize,
        jobs: Vec<Job>,
        has_ids: bool,
    },
    Pop(Box<PopRequest>),
    /// With whether its first broker has lost an earlier try, which excuses a refusal.
    Ack {
        acks: Vec<(Job, Ack)>,
        is_retry: bool,
    },
}

/// A client's request at its first broker.
struct Asked {
    wish: Wish,
    first: usize,
    terms: Terms,
    /// The broker that has the present attempt, and the attempt's number.
    at: usize,
    attempt: u64,
}

/// A lease that a first broker looks for until this time.
struct Doubt {
    first: usize,
    tag: LeaseTag,
    until_us: i64,
}

#[derive(Debug, Default)]
struct Events(BTreeSet<&'static str>);

impl Sum for Events {
    fn sum<I: Iterator<Item = Self>>(runs: I) -> Self {
        Self(runs.flat_map(|events| events.0).collect())
    }
}

struct World {
    cluster: Cluster,
    is_paused: [bool; BROKERS],
    /// The home that most brokers assume. `None` while the group is split.
    home: Option<usize>,
    clients: Vec<Option<Asked>>,
    attempts: u64,
    /// Bytes on their way to a home or back, with their attempts.
    requests: Vec<(usize, u64, Vec<u8>)>,
    answers: Vec<(u64, Vec<u8>)>,
    /// The attempts that the logs have.
    running: BTreeMap<Token, (usize, u64, OpKey)>,
    doubts: Vec<Doubt>,
    /// Acks that a client has yet to send, or to send again.
    due_acks: Vec<Wish>,
    jobs: Job,
    /// Where each job is known to be stored.
    places: BTreeMap<Job, (usize, u64)>,
    held: BTreeMap<Job, LeaseId>,
    done: BTreeSet<Job>,
    events: Events,
}

impl Wish {
    fn request(&self) -> Request {
        match self {
            Self::Push { partition, jobs, has_ids } => {
                let mut records = Records::default();
                for text in jobs.iter().map(Job::to_string) {
                    let id = has_ids.then_some(text.as_bytes());
                    records.push(&Record { id, payload: text.as_bytes(), ..Record::default() });
                }
                let parts = vec![PushPart::new(QUEUE.into(), partition.to_string().into(), records)];
                Request::Push(PushRequest { tenant: TENANT, parts })
            }
            Self::Pop(pop) => Request::Pop((**pop).clone()),
            Self::Ack { acks, .. } => {
                let acks = acks.iter().map(|(_, ack)| ack.clone()).collect();
                Request::Ack(AckRequest {
                    tenant: TENANT,
                    group: QUEUE_MODE.into(),
                    acks,
                    clearance: Default::default(),
                })
            }
        }
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster =
            Cluster::new(seed, Setup { brokers: BROKERS, may_be_cramped: seed % 8 < 2, ..Setup::default() });
        cluster.has_faults = false;
        let options = &mut cluster.store.queues.get_mut(&QUEUE_ID).expect("the queue").options;
        (options.has_message_leases, options.lease_s, options.delivery_limit) = (seed % 4 < 2, 1_000_000, 0);
        options.dedup_window_s = if seed.is_multiple_of(5) { 0 } else { 100_000 };
        let (requests, answers, running, doubts, due_acks, places, held, done, events) = Default::default();
        let clients = (0..CLIENTS).map(|_| None).collect();
        Self {
            cluster,
            is_paused: [false; BROKERS],
            home: Some(0),
            clients,
            attempts: 0,
            requests,
            answers,
            running,
            doubts,
            due_acks,
            jobs: 0,
            places,
            held,
            done,
            events,
        }
    }

    fn store_us(&self) -> i64 {
        self.cluster.now_us.cast_signed()
    }

    fn step(&mut self, has_faults: bool) {
        let (at, client) = (self.cluster.any_broker(), self.cluster.random.below(CLIENTS));
        match self.cluster.random.below(2000) {
            0..4 if has_faults => self.kill(at),
            4..10 if has_faults => self.is_paused[at] = true,
            10..30 => self.is_paused[at] = false,
            30..40 if has_faults => self.give_up(client),
            40..44 => self.home = self.cluster.random.chance(50).then_some(at),
            44..50 => self.cluster.now_us += 3 * SECOND_US,
            50..110 => self.cluster.now_us += self.cluster.random.below(60_000),
            110..130 => self.search(at),
            130..140 => self.end_wait(client),
            140..200 if self.clients[client].as_ref().is_some_and(|asked| self.is_paused[asked.at]) => {
                self.give_up(client)
            }
            200..400 => self.begin(client, at, has_faults),
            400..600 => self.pass_request(),
            600..800 => self.pass_answer(),
            _ if self.is_paused[at] => {}
            800..1200 => self.turn(at),
            _ => self.cluster.move_work(at),
        }
    }

    fn begin(&mut self, client: usize, first: usize, may_push: bool) {
        if self.clients[client].is_some() || self.is_paused[first] {
            return;
        }
        let random = &mut self.cluster.random;
        let wish = self.due_acks.pop().unwrap_or_else(|| {
            if may_push && random.chance(40) {
                let jobs = Vec::from_iter(self.jobs..self.jobs + 1 + random.below(2u64));
                self.jobs += jobs.len() as u64;
                return Wish::Push { partition: random.below(PARTITIONS), jobs, has_ids: random.chance(40) };
            }
            Wish::Pop(Box::new(PopRequest {
                group: QUEUE_MODE.into(),
                ..pop(1 + random.below(2u64), random.pick(&[0, 100, 2000]))
            }))
        });
        let any = random.below(BROKERS);
        let home = self.home.filter(|_| random.chance(95));
        let (at, share) = match &wish {
            Wish::Push { partition, .. } => (home.unwrap_or(Share::of(&partition.to_string(), 3).index.into()), None),
            Wish::Pop(_) => (home.unwrap_or(any), self.home.is_none().then_some(Share { index: any as u8, count: 3 })),
            Wish::Ack { acks, .. } => {
                // From now on, others may get them.
                acks.iter().filter(|(_, ack)| ack.status == AckStatus::Retry).for_each(|(job, ack)| {
                    self.held.retain(|held, lease| (held, Some(Some(*lease))) != (job, ack.lease));
                });
                (
                    LeaseTag::of(acks[0].1.lease.flatten().expect("it has one")).home().expect("it is tagged").into(),
                    None,
                )
            }
        };
        let (seed, sent_us) = (random.next_u64(), self.store_us());
        let wait_us = if let Wish::Pop(pop) = &wish { pop.wait_ms.cast_signed() * 1000 } else { 0 };
        let until_us = (at != first).then_some(sent_us + VALID_US + wait_us);
        let terms = Terms { seed, sent_us, until_us, home: at as u8, share, ..Terms::default() };
        self.send(client, Asked { wish, first, terms, at, attempt: 0 });
    }

    fn send(&mut self, client: usize, mut asked: Asked) {
        self.attempts += 1;
        asked.attempt = self.attempts;
        if asked.at == asked.first {
            self.serve(asked.at, asked.attempt, asked.wish.request(), asked.terms);
        } else {
            self.requests.push((asked.at, asked.attempt, HomeAsk::write(&asked.wish.request(), &asked.terms)));
        }
        self.clients[client] = Some(asked);
    }

    fn serve(&mut self, at: usize, attempt: u64, request: Request, terms: Terms) {
        let (token, key) = self.cluster.submit_on_terms(at, request, terms);
        self.running.insert(token, (at, attempt, key));
    }

    fn client_of(&self, attempt: u64) -> Option<usize> {
        self.clients.iter().position(|asked| asked.as_ref().is_some_and(|asked| asked.attempt == attempt))
    }

    fn pass_request(&mut self) {
        let any = self.cluster.random.below(self.requests.len().max(1));
        if self.requests.get(any).is_some_and(|(to, ..)| !self.is_paused[*to]) {
            let (to, attempt, bytes) = self.requests.swap_remove(any);
            let Some(HomeAsk::Serve(request, terms)) = HomeAsk::read(&bytes) else { panic!("cannot read {bytes:?}") };
            if terms.until_us < Some(self.store_us()) {
                self.events.0.insert("a stale request has arrived");
            }
            self.serve(to, attempt, request, terms);
        }
    }

    fn pass_answer(&mut self) {
        let any = self.cluster.random.below(self.answers.len().max(1));
        let Some(client) = self.answers.get(any).map(|(attempt, _)| self.client_of(*attempt)) else { return };
        if client.is_some_and(|client| self.is_paused[self.clients[client].as_ref().expect("just seen").first]) {
            return;
        }
        match (client, HomeAnswer::read(&self.answers.swap_remove(any).1).expect("it was written")) {
            (Some(client), HomeAnswer::Served(answer)) => self.receive(client, answer),
            (Some(client), _) => self.give_up(client),
            (None, _) => {}
        }
    }

    fn turn(&mut self, at: usize) {
        for (token, answer) in self.cluster.turn(at) {
            let Some((_, attempt, _)) = self.running.remove(&token) else { continue };
            match self.client_of(attempt) {
                Some(client) if self.clients[client].as_ref().is_some_and(|asked| asked.first == at) => {
                    self.receive(client, answer)
                }
                _ => self.answers.push((attempt, HomeAnswer::Served(answer).write())),
            }
        }
    }

    fn end_wait(&mut self, client: usize) {
        let attempt = self.clients[client].as_ref().map(|asked| asked.attempt);
        if let Some(&(at, _, key)) =
            self.running.values().find(|(at, of, _)| Some(*of) == attempt && !self.is_paused[*at])
        {
            self.cluster.cancel(at, key);
        }
    }

    /// The first broker stops waiting for the home, rightly or not. The home is not told.
    fn give_up(&mut self, client: usize) {
        let is_forwarded = |asked: &mut Asked| asked.at != asked.first && !self.is_paused[asked.first];
        let Some(mut asked) = self.clients[client].take_if(is_forwarded) else { return };
        if let Wish::Pop(_) = asked.wish {
            self.doubt(asked.first, &asked.terms);
            (asked.terms.seed, asked.terms.share) = (self.cluster.random.next_u64(), None);
        }
        asked.terms = Terms { until_us: None, is_repeat: true, home: asked.first as u8, ..asked.terms };
        self.send(client, Asked { at: asked.first, ..asked });
    }

    fn doubt(&mut self, first: usize, terms: &Terms) {
        // The last commit of a dead first broker has no deadline.
        self.doubts.push(Doubt { first, tag: terms.tag(), until_us: terms.until_us.unwrap_or(i64::MAX) });
    }

    fn tagged(&self, tag: LeaseTag) -> BTreeSet<(LeaseId, PartitionId)> {
        let of_cursor = self.cluster.store.cursors.values().flat_map(|row| {
            let in_spans = row.spans.iter().filter_map(|span| span.hold.live_lease(0));
            in_spans.chain(row.lease).map(|lease| (lease.id, row.partition))
        });
        of_cursor.filter(|(lease, _)| LeaseTag::of(*lease) == tag).collect()
    }

    fn search(&mut self, at: usize) {
        for doubt in std::mem::take(&mut self.doubts) {
            let is_searched = doubt.first == at && !self.is_paused[at];
            let found = if is_searched { self.tagged(doubt.tag) } else { BTreeSet::new() };
            if !is_searched || !found.is_empty() || self.store_us() <= doubt.until_us {
                self.doubts.push(doubt);
            }
            for (lease, partition) in found {
                self.events.0.insert("a lease in doubt was found");
                self.cluster
                    .submit(at, Request::Revoke(Revocation::of_pop(TENANT, &QUEUE_MODE.into(), lease, partition)));
            }
        }
    }

    /// The leases of its own clients would expire. Here its successor looks for them instead.
    fn kill(&mut self, at: usize) {
        self.cluster.crash(at);
        self.is_paused[at] = false;
        self.requests.retain(|(to, ..)| *to != at);
        self.running.retain(|_, (of, ..)| *of != at);
        for client in 0..CLIENTS {
            if let Some(asked) = self.clients[client].take_if(|asked| asked.first == at) {
                match asked.wish {
                    Wish::Push { .. } => {}
                    Wish::Pop(_) => self.doubt(at, &asked.terms),
                    Wish::Ack { acks, .. } => self.due_acks.push(Wish::Ack { acks, is_retry: true }),
                }
            } else if let Some(asked) = self.clients[client].as_ref().filter(|asked| asked.at == at) {
                self.answers.push((asked.attempt, HomeAnswer::Declined.write()));
            }
        }
    }

    fn receive(&mut self, client: usize, answer: Answer) {
        let Asked { wish, terms, .. } = self.clients[client].take().expect("it has asked");
        match (wish, answer) {
            (Wish::Push { partition, jobs, .. }, Answer::Pushed(parts)) => {
                for (job, &pushed) in jobs.into_iter().zip(&parts[0].messages) {
                    let (Pushed::Queued { offset, .. } | Pushed::Duplicate { offset, .. }) = pushed;
                    if let Pushed::Duplicate { stamp_us, .. } = pushed {
                        assert!(stamp_us >= terms.sent_us, "job {job} is taken for an older one");
                        self.events.0.insert("a push has found its other attempt");
                    }
                    self.note_place(job, partition, offset);
                }
            }
            (Wish::Pop(_), Answer::Popped(popped)) => self.take_jobs(&popped, terms),
            (Wish::Ack { acks, is_retry }, Answer::Acked(results))
                if results.iter().all(|it| it.result != Err(AckRefusal::Unavailable)) =>
            {
                for ((job, ack), acked) in acks.into_iter().zip(results) {
                    assert!(acked.result.is_ok() || is_retry, "the ack of job {job} is refused: {acked:?}");
                    if terms.is_repeat && acked.result.is_ok_and(|success| success.noop) {
                        self.events.0.insert("an ack has found its other attempt");
                    }
                    if ack.status == AckStatus::Completed {
                        self.held.remove(&job);
                        self.done.insert(job);
                    }
                }
            }
            // Only its own broker's pause makes a request time out.
            (Wish::Ack { acks, .. }, _) => self.due_acks.push(Wish::Ack { acks, is_retry: true }),
            (_, answer) => assert!(matches!(answer, Answer::Failed(_)), "{answer:?}"),
        }
    }

    fn note_place(&mut self, job: Job, partition: usize, offset: u64) {
        assert_eq!(
            *self.places.entry(job).or_insert((partition, offset)),
            (partition, offset),
            "job {job} is stored twice"
        );
    }

    fn take_jobs(&mut self, popped: &Popped, terms: Terms) {
        let (status, mut acks) =
            (if self.cluster.random.chance(20) { AckStatus::Retry } else { AckStatus::Completed }, Vec::new());
        for run in &popped.runs {
            self.events.0.extend(terms.share.map(|_| "a share was popped"));
            for (slice, offset) in run.slices.iter().flat_map(|slice| (slice.from..slice.to).map(move |at| (slice, at)))
            {
                let (record, lease) = (slice.segment.record(offset), popped.lease.expect("it has messages"));
                let job = str::from_utf8(record.payload).ok().and_then(|text| text.parse().ok()).expect("a job");
                self.note_place(job, run.partition.parse().expect("a number"), offset);
                assert!(!self.done.contains(&job), "job {job} has returned after its ack");
                assert_eq!(self.held.insert(job, lease), None, "job {job} has two leases");
                let own_id = record.id.map(|id| String::from_utf8_lossy(id).into());
                let id = own_id.unwrap_or_else(|| {
                    message_id(run.number, offset, slice.segment.stamp_at(offset)).to_string().into()
                });
                let (partition, lease) = (Some(run.partition_id), Some(Some(lease)));
                acks.push((
                    job,
                    Ack { partition, transaction_id: Some(id), status, lease, error: None, retry_after_ms: None },
                ));
            }
        }
        self.due_acks.extend((!acks.is_empty()).then_some(Wish::Ack { acks, is_retry: false }));
    }

    fn is_drained(&self) -> bool {
        let store = &self.cluster.store;
        let next = |id| store.cursors.get(&(id, QUEUE_MODE.into())).map_or(0, |row| row.next);
        self.held.is_empty() && store.partitions.values().all(|row| next(row.id) == row.next)
    }

    fn run(mut self) -> Events {
        (0..STEPS).for_each(|_| self.step(true));
        for step in 0.. {
            assert!(step < 30 * STEPS, "the queue never drains: {:?}", self.cluster.store.cursors.values());
            self.step(false);
            if step > STEPS / 4 && step.is_multiple_of(100) && self.is_drained() {
                break;
            }
        }
        let lost = self.places.keys().find(|job| !self.done.contains(job));
        assert_eq!(lost, None, "a job was never delivered");
        self.events
    }
}

#[test]
fn brokers_that_forward_to_each_other_keep_their_guarantees_through_kills_and_pauses() {
    let events: Events = seeds(12).map(|seed| World::new(seed).run()).sum();
    assert!(events.0.len() == 5 || is_one_seed(), "only {events:?}");
}

/// A node whose queue has this many messages in each of twelve partitions.
fn filled(messages: usize) -> Node {
    let (mut node, ids) = (Node::new(BROKERS), Vec::from_iter((0..messages).map(|id| id.to_string())));
    for partition in 0..12 {
        node.start_push_to(0, &partition.to_string(), &Vec::from_iter(ids.iter().map(String::as_str)));
    }
    node.run_until_idle();
    node
}

/// Pops a message of a broker's share, and acks it. Returns whether there was one.
fn work_on_share(node: &mut Node, at: usize) -> bool {
    let terms = Terms { seed: node.now_us, share: Some(Share { index: at as u8, count: 3 }), ..Terms::default() };
    let token = node.start_on_terms(at, directed::pop(0, false), terms);
    node.run_until_idle();
    let Some(Answer::Popped(popped)) = node.answer(token) else { panic!("no answer") };
    let Some(run) = popped.runs.first() else { return false };
    node.ack(at, QUEUE_MODE, run.partition_id, &directed::payload(&popped), popped.lease).result.is_ok()
}

#[test]
fn brokers_with_shares_drain_a_queue_without_a_conflict() {
    let (mut node, mut jobs) = (filled(10), 0);
    for at in (0..BROKERS).cycle().take(400) {
        node.now_us += 10_000;
        jobs += usize::from(work_on_share(&mut node, at));
    }
    assert_eq!((jobs, node.store.conflicts), (120, 0));
}

#[test]
fn a_pop_without_a_share_gets_what_others_have_set_aside() {
    let mut node = filled(1);
    let own = (0..12).take_while(|_| work_on_share(&mut node, 1)).count();
    assert!((1..12).contains(&own));
    assert_eq!((0..12).take_while(|_| !node.pop(1).runs.is_empty()).count(), 12 - own);
}

#[test]
fn a_home_that_hangs_before_its_commit_claims_nothing_after_the_deadline() {
    let mut node = filled(1);
    node.pop(0);
    node.holds = Some((0, directed::is_commit));
    let terms = Terms { until_us: Some(node.now_us.cast_signed() + VALID_US), ..Terms::default() };
    let token = node.start_on_terms(0, directed::pop(0, false), terms);
    node.run_until_idle();
    assert_eq!(node.held.len(), 1);
    node.now_us += 2 * VALID_US.unsigned_abs();
    node.release();
    assert!(matches!(node.answer(token), Some(Answer::Failed(_))));
    assert_eq!(node.store.cursors.len(), 1);
}
