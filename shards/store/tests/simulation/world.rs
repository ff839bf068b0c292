//! The clock and the events. A step runs the next event, polls the brokers that it has woken, and asks the oracle.

use std::{cell::Cell, collections::BTreeMap, fmt::Arguments, ops::RangeInclusive, rc::Rc, time::Duration};

use queen_bucket::BucketError;
use queen_model::store::StoreFailure;
use queen_storage::{job::Job, outcomes::Reply};
use queen_testing::{Random, is_one_seed};

use crate::{
    broker::{Call, Process, Settings},
    bucket::{Objects, Request, Responder},
    coverage::Seen,
    database::Database,
    faults::{Fate, Fault, Faults, millis},
    oracle::Oracle,
};

/// The database's time at the start.
const EPOCH_US: i64 = 1_800_000_000_000_000;

/// A query that reads bodies from a stalled bucket fails after this time.
const COLD_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// So many steps without time passing mean that a job spins.
const STEPS_AT_ONCE_MAX: u32 = 10_000;

type Event = Box<dyn FnOnce(&mut World)>;

pub struct Broker {
    /// What it starts with.
    pub settings: Settings,
    pub process: Option<Process>,
}

pub struct World {
    pub random: Random,
    pub database: Database,
    pub bucket: Objects,
    pub oracle: Oracle,
    pub brokers: [Broker; 2],
    pub faults: Option<Faults>,
    /// What each way of a call takes without a fault.
    pub latency_ms: RangeInclusive<u64>,
    /// The sum of the times that successful queries have taken.
    pub busy_time: Duration,
    /// If there is such a list, the bucket answers no more, and its requests are kept there.
    pub stalled: Option<Vec<(Request, Responder)>>,
    bucket_is_down_until: Duration,
    clock: Rc<Cell<Duration>>,
    /// By their time, and then in the order of their making.
    events: BTreeMap<(Duration, u64), Event>,
    events_made: u64,
    steps_at_once: u32,
    is_traced: bool,
}

impl World {
    /// A world with queues, whose brokers are yet to be started.
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let settings = Settings::new(&mut random);
        let mut database = Database::default();
        (database.now_us, database.space_pause) = (EPOCH_US, Duration::from_secs(3));
        database.page_rows = random.pick(&[3, 8, 256]);
        let mut world = Self {
            random,
            database,
            bucket: Objects::default(),
            oracle: Oracle::new(),
            brokers: [(); 2].map(|()| Broker { settings, process: None }),
            faults: None,
            latency_ms: 1..=8,
            busy_time: Duration::ZERO,
            stalled: None,
            bucket_is_down_until: Duration::ZERO,
            clock: Rc::default(),
            events: BTreeMap::new(),
            events_made: 0,
            steps_at_once: 0,
            is_traced: is_one_seed(),
        };
        world.set_up();
        world
    }

    pub fn now(&self) -> Duration {
        self.clock.get()
    }

    pub fn after(&mut self, time: Duration, event: impl FnOnce(&mut Self) + 'static) {
        self.events_made += 1;
        self.events.insert((self.now() + time, self.events_made), Box::new(event));
    }

    pub fn run_for(&mut self, time: Duration) {
        let end = self.now() + time;
        self.after(time, |_| {});
        while self.now() < end {
            self.step();
        }
    }

    /// Runs until the step that makes something true.
    pub fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let end = self.now() + Duration::from_mins(10);
        while !is_done(self) {
            assert!(self.now() < end, "it has not happened in ten minutes");
            self.step();
        }
    }

    fn step(&mut self) {
        let ((at, _), event) = self.events.pop_first().expect("the gates always have a next event");
        self.steps_at_once = if self.clock.replace(at) == at { self.steps_at_once + 1 } else { 0 };
        assert!(self.steps_at_once < STEPS_AT_ONCE_MAX, "a job spins");
        self.database.now_us = EPOCH_US + at.as_micros() as i64;
        event(self);
        for broker in 0..self.brokers.len() {
            for call in self.running(broker).map(Process::poll).unwrap_or_default() {
                self.receive(broker, call);
            }
        }
        self.oracle.check(&mut self.database, &mut self.bucket);
    }

    pub fn trace(&self, what: Arguments<'_>) {
        if self.is_traced {
            println!("{:9.3} {:.240}", self.now().as_secs_f64(), what.to_string());
        }
    }

    /// A broker's process, unless it is down or paused.
    pub fn running(&mut self, broker: usize) -> Option<&mut Process> {
        let now = self.now();
        self.brokers[broker].process.as_mut().filter(|process| process.paused_until <= now)
    }

    /// Starts a broker, and ends the process that it had.
    pub fn start(&mut self, broker: usize) {
        let settings = self.brokers[broker].settings;
        let process = Process::start(settings, Rc::clone(&self.clock), self.random.next_u64());
        self.trace(format_args!("broker {broker} starts with {:?}: {settings:?}", process.keys));
        self.brokers[broker].process = Some(process);
        self.after(Duration::ZERO, move |world| world.renew_seal(broker));
    }

    pub fn pause(&mut self, broker: usize, time: Duration) {
        let until = self.now() + time;
        if let Some(process) = self.running(broker) {
            process.paused_until = until;
            self.database.coverage.note(Seen::Pause);
            self.after(time, move |world| world.renew_seal(broker));
        }
    }

    /// Pauses, outages and calls that are under way still run their course.
    pub fn stop_faults(&mut self) {
        self.trace(format_args!("the faults stop"));
        self.faults = None;
    }

    fn receive(&mut self, broker: usize, call: Call) {
        let now = self.now();
        let fault = self.faults.as_mut().and_then(|faults| faults.draw(&call, now, &mut self.random));
        let is_any_paused = self.brokers.iter().flat_map(|it| &it.process).any(|process| process.paused_until > now);
        let Some(fault) = fault.filter(|fault| !(is_any_paused && matches!(fault, Fault::Pause { .. }))) else {
            return self.send(broker, call, None);
        };
        self.trace(format_args!("broker {broker} meets {fault:?}"));
        match fault {
            Fault::Call(fate) => self.send(broker, call, Some(fate)),
            Fault::BucketOutage(time) => {
                self.bucket_is_down_until = now + time;
                self.send(broker, call, None);
            }
            Fault::Crash { is_sent, down_time } => {
                self.database.coverage.note(Seen::Crash);
                self.brokers[broker].process = None;
                if is_sent {
                    let fate = Fate::Succeeds(millis(&mut self.random, 1..=10_000), Duration::ZERO);
                    self.send(broker, call, Some(fate));
                }
                self.after(down_time, move |world| {
                    if world.brokers[broker].process.is_none() {
                        world.start(broker);
                    }
                });
            }
            Fault::Pause { is_sent, time } => {
                self.pause(broker, time);
                // An operator may go on with a rollout at the broker that responds.
                if self.random.one_in(3) {
                    self.after(Duration::ZERO, move |world| _ = world.faults.is_some() && world.change_key(1 - broker));
                }
                self.after(if is_sent { Duration::ZERO } else { time }, move |world| match &call {
                    Call::Query(_, reply) if reply.is_canceled() => {}
                    Call::Bucket(_, responder) if responder.is_canceled() => {}
                    Call::Commit(_, reply) if reply.is_canceled() => {}
                    _ => world.send(broker, call, None),
                });
            }
        }
    }

    fn send(&mut self, broker: usize, call: Call, fate: Option<Fate>) {
        let mut latency = || millis(&mut self.random, self.latency_ms.clone());
        let fate = fate.unwrap_or_else(|| Fate::Succeeds(latency(), latency()));
        self.database
            .coverage
            .note_if(matches!(fate, Fate::Fails { applied_after: Some(_), .. }), Seen::AppliedButFailed);
        match call {
            Call::Sleep(time, alarm) => self.after(time, |_| _ = alarm.send(())),
            Call::Query(job, reply) => self.send_query(broker, job, reply, fate),
            Call::Bucket(request, responder) => self.send_request(broker, request, responder, fate),
            Call::Commit(append, reply) => self.send_commit(append, reply, fate),
        }
    }

    fn send_query(&mut self, broker: usize, job: Job, reply: Reply, fate: Fate) {
        let apply = move |world: &mut Self, job: Job| {
            world.trace(format_args!("broker {broker}: {job:?}"));
            world.database.run(job, &world.bucket)
        };
        match fate {
            Fate::Succeeds(there, back) => self.after(there, move |world| {
                let is_bucket_away = world.stalled.is_some() || world.now() < world.bucket_is_down_until;
                if is_bucket_away && world.database.needs_bucket(&job) {
                    world.database.coverage.note(Seen::ColdReadFailed);
                    let failure = StoreFailure::Bucket("a fault".into());
                    return world.after(COLD_READ_TIMEOUT, |_| _ = reply.send(Err(failure)));
                }
                let output = apply(world, job);
                world.busy_time += there + back;
                world.after(back, |_| _ = reply.send(output));
            }),
            Fate::Fails { after, applied_after } => {
                self.after(after, |_| _ = reply.send(Err(StoreFailure::Unavailable("a fault".into()))));
                if let Some(time) = applied_after {
                    self.after(time, move |world| drop(apply(world, job)));
                }
            }
        }
    }

    fn send_request(&mut self, broker: usize, request: Request, responder: Responder, fate: Fate) {
        if let Some(stalled) = &mut self.stalled {
            return stalled.push((request, responder));
        }
        let apply = move |world: &mut Self, request: Request, is_awaited: bool| {
            world.trace(format_args!("broker {broker}: {request:?}"));
            let is_write = !matches!(request, Request::Get(..));
            world.database.coverage.note_if(is_write && !is_awaited, Seen::BucketWriteAfterItsCaller);
            world.bucket.apply(request, || world.faults.is_some() && world.random.one_in(10))
        };
        let is_down = self.now() < self.bucket_is_down_until;
        match if is_down { Fate::Fails { after: Duration::from_secs(1), applied_after: None } } else { fate } {
            Fate::Succeeds(there, back) => self.after(there, move |world| {
                let response = apply(world, request, !responder.is_canceled());
                world.after(back, |_| _ = responder.send(response));
            }),
            Fate::Fails { after, applied_after } => {
                self.after(after, |_| _ = responder.send(Err(BucketError::Unavailable("a fault".into()))));
                if let Some(time) = applied_after {
                    self.after(time, move |world| _ = apply(world, request, time <= after));
                }
            }
        }
    }
}
