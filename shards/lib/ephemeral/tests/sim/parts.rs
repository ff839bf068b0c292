//! A sharded queue in several engines, and consumers that pop without a partition over lanes of any speed.
//!
//! The first group has one consumer, which must see each partition in order. The second has several, whose pops time out and are
//! dropped at any moment.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, Waker},
    thread::panicking,
};

use queen_ephemeral::{
    Claim, Delivery, Engine, EngineConfig, Looked, ParkId, Policy, Pop, Popped, PushError, QueueOptions, Sink,
    WaiterId, Window,
    search::{Parts, Watch, take_oldest},
};
use queen_ids::TenantId;
use queen_testing::Random;

const TENANT: TenantId = TenantId([7; 16]);
const GROUPS: [&str; 2] = ["alone", "many"];
const PARTITIONS: usize = 7;
const PUSH_MAX: u64 = 3;

/// A message is its partition and its number.
type Messages = Vec<(usize, u64)>;

#[derive(Default)]
struct Answer {
    pushed_us: Option<i64>,
    taken: Option<(Messages, Claim)>,
}

/// A request. It is cancelled once its consumer has let go of it.
#[derive(Default)]
struct Call {
    answer: Cell<Option<Answer>>,
    park: Cell<Option<ParkId>>,
    has_arrived: Cell<bool>,
}

#[derive(Clone, Copy)]
enum Kind {
    Look { waits: bool },
    Take,
}

type Lane = VecDeque<(Kind, Rc<Call>)>;

struct Consumer {
    group: usize,
    has_window: bool,
    /// By part.
    lanes: Vec<RefCell<Lane>>,
    /// The parts and claims of what it has received, until they are settled.
    received: RefCell<Vec<(usize, Messages, Claim)>>,
    times_out: Cell<bool>,
    hangs_up: Cell<bool>,
}

struct Asked(Rc<Call>);

impl Future for Asked {
    type Output = Result<Option<i64>, ()>;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Self::Output> {
        if self.0.has_arrived.get() { Poll::Ready(Ok(self.0.answer.take().unwrap().pushed_us)) } else { Poll::Pending }
    }
}

impl Consumer {
    fn send(&self, part: usize, kind: Kind) -> Rc<Call> {
        let call = Rc::default();
        self.lanes[part].borrow_mut().push_back((kind, Rc::clone(&call)));
        call
    }

    async fn consume(self: Rc<Self>, mut random: Random) {
        let flag = |flag: &Cell<bool>| if flag.take() { Poll::Ready(()) } else { Poll::Pending };
        let mut watch = Watch::default();
        loop {
            if random.one_in(4) {
                watch = Watch::default();
            }
            let waits = !random.one_in(5);
            let mut pop = pin!(async {
                if waits {
                    watch.take(&*self, poll_fn(|_| flag(&self.times_out))).await
                } else {
                    take_oldest(&*self).await
                }
            });
            poll_fn(
                |cx| if flag(&self.hangs_up).is_ready() { Poll::Ready(()) } else { pop.as_mut().poll(cx).map(drop) },
            )
            .await;
        }
    }
}

impl Parts for Consumer {
    type Taken = ();
    type End = ();
    type Look = Asked;

    fn count(&self) -> usize {
        self.lanes.len()
    }

    fn gathers(&self) -> bool {
        self.has_window
    }

    fn look(&self, part: usize, waits: bool) -> Asked {
        Asked(self.send(part, Kind::Look { waits }))
    }

    async fn take(&self, part: usize) -> Result<Option<()>, ()> {
        let call = self.send(part, Kind::Take);
        poll_fn(|_| if call.has_arrived.get() { Poll::Ready(()) } else { Poll::Pending }).await;
        let taken = call.answer.take().unwrap().taken;
        Ok(taken.map(|(messages, claim)| self.received.borrow_mut().push((part, messages, claim))))
    }
}

/// The calls that an engine has got and whose answers have not arrived, with their parts.
#[derive(Default)]
struct Calls(BTreeMap<u64, (usize, Rc<Call>)>);

impl Calls {
    fn answer(&self, waiter: WaiterId, answer: Answer) {
        let (_, call) = &self.0[&waiter.0];
        call.park.set(None);
        call.answer.set(Some(answer));
    }
}

impl Sink for Calls {
    fn deliver(&mut self, waiter: WaiterId, mut delivery: Delivery<'_>) {
        let number = |payload: &[u8]| u64::from_le_bytes(payload.try_into().unwrap());
        let messages = delivery.messages().map(|m| (m.partition.parse().unwrap(), number(m.payload))).collect();
        let claim = delivery.take_claim().expect("no wait ends without messages here");
        self.answer(waiter, Answer { pushed_us: None, taken: Some((messages, claim)) });
    }

    fn wake(&mut self, waiter: WaiterId, pushed_us: i64, _: Option<queen_ephemeral::WokenPops>) {
        self.answer(waiter, Answer { pushed_us: Some(pushed_us), taken: None });
    }
}

pub struct Node {
    seed: u64,
    random: Random,
    options: QueueOptions,
    engines: Vec<Engine>,
    consumers: Vec<Rc<Consumer>>,
    tasks: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    calls: Calls,
    steps: u64,
    pushed: u64,
    /// By group.
    received: [Messages; 2],
    /// Pushes that were refused, looks that were cancelled, and messages that were given back.
    pub counts: [u64; 3],
}

impl Drop for Node {
    fn drop(&mut self) {
        if panicking() {
            eprintln!("a sharded queue, QUEEN_SIM_SEED={} failed at step {}", self.seed, self.steps);
        }
    }
}

impl Node {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let config = EngineConfig {
            boot_epoch: 1,
            queue_max_bytes: 1000,
            queue_max_length: random.within(PUSH_MAX..=20),
            answer_max_bytes: u64::MAX,
            lease_ms: 1,
            retry_limit: 1,
            implicit_idle_ms: 1,
            group_idle_ms: 0,
            keeps_declared_groups: false,
            max_partitions_per_queue: 100,
            max_groups_per_queue: 100,
        };
        let policy = if seed % 3 == 2 { Policy::DropOldest } else { Policy::Reject };
        let window = (seed % 4 == 3).then_some(Window { ms: 30, count: 2 });
        let options =
            QueueOptions { policy, max_length: Some(config.queue_max_length), is_sharded: true, ..Default::default() };
        let (parts, mut calls) = (random.within(2..=5) as usize, Calls::default());
        let mut engines = Vec::from_iter((0..parts).map(|_| Engine::new(config)));
        let (home, others) = engines.split_first_mut().unwrap();
        for group in 0..GROUPS.len() {
            home.pop(0, &pop(group, 1), WaiterId(0), &mut calls).unwrap();
        }
        home.configure(0, TENANT, "q", options, &mut calls).unwrap();
        let groups = home.shard(TENANT, "q", parts, &mut calls);
        for other in others {
            other.configure_part(
                0,
                (TENANT, "q"),
                (home.part(TENANT, "q").unwrap().0.another(), options),
                &groups,
                &mut calls,
            );
        }
        let consumers = Vec::from_iter([0, 1, 1, 1].map(|group| {
            let (received, times_out, hangs_up) = Default::default();
            Rc::new(Consumer {
                group,
                has_window: window.is_some(),
                lanes: vec![RefCell::default(); parts],
                received,
                times_out,
                hangs_up,
            })
        }));
        let task = |consumer: &Rc<Consumer>| Box::pin(Rc::clone(consumer).consume(Random::new(random.next_u64()))) as _;
        let tasks = consumers.iter().map(task).collect();
        Self {
            seed,
            random,
            options,
            engines,
            consumers,
            tasks,
            calls,
            steps: 0,
            pushed: 0,
            received: Default::default(),
            counts: [0; 3],
        }
    }

    pub fn step(&mut self) {
        self.steps += 1;
        let (consumer, part) = (self.random.below(self.consumers.len()), self.random.below(self.engines.len()));
        match self.random.below(100_u64) {
            0..6 => self.push(),
            6..8 => self.consumers[consumer].times_out.set(true),
            8..12 => self.consumers[consumer].hangs_up.set(consumer > 0),
            12..60 => drop(self.serve(consumer, part)),
            60..99 => {
                let waiters = Vec::from_iter(self.calls.0.keys().copied());
                if !waiters.is_empty() {
                    let waiter = self.random.pick(&waiters);
                    self.deliver(waiter);
                }
            }
            _ => self.settle(),
        }
        self.run_consumers();
        self.check_size();
    }

    fn push(&mut self) {
        let (partition, count, before) = (self.random.below(PARTITIONS), self.random.within(1..=PUSH_MAX), self.size());
        let payloads = Vec::from_iter((self.pushed..self.pushed + count).map(u64::to_le_bytes));
        let (part, payloads) = (partition % self.engines.len(), payloads.iter().map(|payload| &payload[..]));
        let pushed =
            self.engines[part].push(self.steps, TENANT, "q", &partition.to_string(), payloads, &mut self.calls);
        let is_full = self.options.policy == Policy::Reject && Some(before + count) > self.options.max_length;
        assert_eq!(pushed, if is_full { Err(PushError::QueueFull) } else { Ok(()) });
        *if is_full { &mut self.counts[0] } else { &mut self.pushed } += count;
    }

    /// Has a part serve the next request of a consumer. Returns whether there was one.
    fn serve(&mut self, consumer: usize, part: usize) -> bool {
        let Some((kind, call)) = self.consumers[consumer].lanes[part].borrow_mut().pop_front() else { return false };
        let waiter = WaiterId(self.calls.0.last_key_value().map_or(0, |(last, _)| last + 1));
        self.calls.0.insert(waiter.0, (part, Rc::clone(&call)));
        let (engine, request) =
            (&mut self.engines[part], pop(self.consumers[consumer].group, self.random.within(1..=3) as u32));
        match kind {
            Kind::Take => {
                if engine.pop(self.steps, &request, waiter, &mut self.calls).unwrap() == Popped::Empty {
                    self.calls.answer(waiter, Answer::default());
                }
            }
            Kind::Look { waits } => {
                match engine
                    .look(self.steps, &Pop { wait_ms: u64::from(waits) * u64::MAX, ..request }, waiter, &mut self.calls)
                    .unwrap()
                {
                    Looked::Available { pushed_us } => self.calls.wake(waiter, pushed_us, None),
                    Looked::Woken => {}
                    Looked::Empty => self.calls.answer(waiter, Answer::default()),
                    Looked::Parked(park) => call.park.set(Some(park)),
                }
            }
        }
        true
    }

    /// Lets an answer arrive, or a cancellation. Returns whether there was either.
    fn deliver(&mut self, waiter: u64) -> bool {
        let (_, call) = &self.calls.0[&waiter];
        let is_dropped = Rc::strong_count(call) == 1;
        if call.park.get().is_some() && !is_dropped {
            return false;
        }
        let (part, call) = self.calls.0.remove(&waiter).unwrap();
        call.has_arrived.set(true);
        if let Some(park) = call.park.get() {
            assert!(self.engines[part].cancel(self.steps, park));
            self.counts[1] += 1;
        } else if is_dropped && let Some((messages, claim)) = call.answer.take().unwrap().taken {
            self.engines[part].requeue(self.steps, claim, &mut self.calls);
            self.counts[2] += messages.len() as u64;
        }
        true
    }

    fn run_consumers(&mut self) {
        for (task, consumer) in self.tasks.iter_mut().zip(&self.consumers) {
            assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            for (part, messages, claim) in consumer.received.take() {
                self.engines[part].settle(claim);
                self.received[consumer.group].extend(messages);
            }
        }
    }

    /// Delivers all that is under way, with no push and no timeout. Every consumer then waits, so nothing may be left.
    pub fn settle(&mut self) {
        let (mut is_moving, end) = (true, self.steps + 10_000);
        while std::mem::take(&mut is_moving) {
            self.run_consumers();
            if self.options.window.is_some() && self.size() > 0 {
                // Windows end.
                (self.steps, is_moving) = (self.steps + 1, self.steps < end);
            }
            for engine in &mut self.engines {
                engine.advance(self.steps, usize::MAX, &mut self.calls);
            }
            for (consumer, part) in (0..self.consumers.len() * self.engines.len()).map(|at| (at % 4, at / 4)) {
                is_moving |= self.serve(consumer, part);
            }
            for waiter in Vec::from_iter(self.calls.0.keys().copied()) {
                is_moving |= self.deliver(waiter);
            }
        }
        assert_eq!(self.size(), 0, "pops wait although there are messages");
        let dropped: u64 = self.engines.iter().map(|engine| engine.stats().dropped.bounds).sum();
        for received in &self.received {
            let mut numbers = Vec::from_iter(received.iter().map(|(_, number)| number));
            numbers.sort_unstable();
            assert!(numbers.is_sorted_by(|one, next| one < next), "a message came twice");
            assert!(numbers.len() as u64 + dropped >= self.pushed, "a message is lost");
        }
        let mut by_partition = self.received[0].clone();
        by_partition.sort_by_key(|(partition, _)| *partition);
        assert!(by_partition.is_sorted(), "a message was overtaken");
    }

    fn size(&self) -> u64 {
        self.engines.iter().map(|engine| engine.stats().messages).sum()
    }

    fn check_size(&self) {
        self.engines.iter().for_each(Engine::check_invariants);
        assert!(self.engines.iter().all(|engine| engine.part(TENANT, "q").unwrap().0.messages() == self.size()));
        assert_eq!(self.engines.iter().map(|engine| engine.tenant_usage(TENANT).queues).sum::<u64>(), 1);
        // Messages that are given back are never refused.
        let slack = self.engines.len() as u64 * PUSH_MAX + self.counts[2];
        assert!(self.size() <= 2 * self.options.max_length.unwrap() + slack);
    }
}

fn pop(group: usize, batch: u32) -> Pop<'static> {
    Pop {
        tenant: TENANT,
        queue: "q",
        partition: None,
        group: Some(GROUPS[group]),
        batch,
        bytes_max: None,
        auto_ack: true,
        wait_ms: 0,
    }
}
