//! A broker's process: the real jobs of maintenance as one future, and a host that hands all their calls to the world.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    task::{Context, Wake, Waker},
    time::{Duration, Instant},
};

use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;
use queen_contracts::{queries::Output, tier::TierPhase};
use queen_model::{
    encryption::{Key, KeyRing},
    health::Health,
    id::QueueId,
    store::StoreFailure,
};
use queen_storage::{
    job::Job,
    outcomes::{self, Outcomes},
    tier::{TierConfig, TierMode, reader::Reader, supply::Supply},
};
use queen_store::maintenance::{Host, Maintenance};
use queen_testing::Random;

use crate::{
    bucket::{self, Client},
    direct::Append,
};

/// How long a dead object is kept.
pub const DELETE_AFTER: Duration = Duration::from_secs(20);

/// How long an object may stay open.
pub const ORPHAN_AFTER: Duration = Duration::from_secs(10);

/// What the operator sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The number of the present key. The broker has all earlier ones too.
    pub key: u8,
    /// Whether it has been given the next key ahead of time.
    pub has_next_key: bool,
    pub mode: TierMode,
    pub move_after: Duration,
    pub local_bytes_max: Option<u64>,
    pub bytes_per_s_min: u64,
}

impl Settings {
    pub fn new(random: &mut Random) -> Self {
        Self {
            key: 0,
            has_next_key: true,
            mode: TierMode::Move,
            move_after: Duration::from_secs(random.within(4..=16)),
            local_bytes_max: random.one_in(3).then_some(32 << 10),
            bytes_per_s_min: random.pick(&[8 << 10, 8 << 20]),
        }
    }
}

/// The keys up to the number `last`.
pub fn key_ring(present: u8, last: u8) -> KeyRing {
    let key = |number| Key::new(&[number; 32]);
    KeyRing::new(key(present), (0..=last).map(key), || [0; 16])
}

/// What a process asks of the world.
pub enum Call {
    Sleep(Duration, oneshot::Sender<()>),
    Query(Job, outcomes::Reply),
    Bucket(bucket::Request, bucket::Responder),
    /// The answer is whether the object is sealed. A commit in doubt gets none.
    Commit(Append, oneshot::Sender<bool>),
}

/// A broker between its start and its crash.
pub struct Process {
    pub keys: KeyRing,
    pub paused_until: Duration,
    /// The encrypted queues that it has written to.
    pub used_queues: BTreeSet<QueueId>,
    pub host: Rc<VirtualHost>,
    pub outcomes: Arc<Outcomes>,
    jobs: LocalBoxFuture<'static, ()>,
    writers: Vec<LocalBoxFuture<'static, ()>>,
    is_woken: Arc<Flag>,
    calls: Receiver<Call>,
    reader: Arc<Reader>,
}

impl Process {
    pub fn start(settings: Settings, clock: Rc<Cell<Duration>>, seed: u64) -> Self {
        let (sender, calls) = mpsc::channel();
        let keys = key_ring(settings.key, settings.key + u8::from(settings.has_next_key));
        let config = TierConfig {
            bucket: Arc::new(Client(sender.clone())),
            mode: settings.mode,
            after: settings.move_after,
            local_bytes_max: settings.local_bytes_max,
            bytes_per_s_min: settings.bytes_per_s_min,
            memory_bytes: 16 << 20,
            delete_after: DELETE_AFTER,
            orphan_after: ORPHAN_AFTER,
        };
        let reader = Arc::new(Reader::new(Some(&config)));
        let outcomes = Arc::new(Outcomes::new(Health::Connected));
        let maintenance = Maintenance {
            keys: keys.clone(),
            is_shared: true,
            outcomes: Arc::clone(&outcomes),
            tier: Some((config, Arc::clone(&reader))),
        };
        // Far from the real time, so that a job which mixes the two goes wrong.
        let origin = Instant::now() + Duration::from_hours(1000);
        let host = Rc::new(VirtualHost { origin, clock, random: Random::new(seed).into(), calls: sender });
        Self {
            keys,
            paused_until: Duration::ZERO,
            used_queues: BTreeSet::new(),
            jobs: Box::pin(maintenance.run(host.clone())),
            host,
            outcomes,
            writers: Vec::new(),
            is_woken: Arc::new(Flag(true.into())),
            calls,
            reader,
        }
    }

    /// Runs the jobs until all of them wait, and returns their calls.
    pub fn poll(&mut self) -> Vec<Call> {
        if !self.is_woken.0.swap(false, Ordering::Relaxed) {
            return Vec::new();
        }
        let waker = Waker::from(Arc::clone(&self.is_woken));
        assert!(self.jobs.as_mut().poll(&mut Context::from_waker(&waker)).is_pending(), "maintenance has ended");
        self.writers.retain_mut(|writer| writer.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        let mut calls: Vec<_> = self.calls.try_iter().collect();
        calls.extend(self.poll());
        calls
    }

    /// Runs a writer beside the jobs.
    pub fn spawn(&mut self, writer: impl Future<Output = ()> + 'static) {
        self.writers.push(Box::pin(writer));
        self.is_woken.wake_by_ref();
    }

    pub fn supply(&self) -> &Arc<Supply> {
        self.reader.supply()
    }

    /// What its mover reports.
    pub fn tier_phase(&self) -> (TierPhase, Option<Box<str>>) {
        let figures = self.reader.report().lock();
        (figures.phase, figures.problem.clone())
    }
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub struct VirtualHost {
    origin: Instant,
    clock: Rc<Cell<Duration>>,
    random: RefCell<Random>,
    pub calls: Sender<Call>,
}

impl Host for VirtualHost {
    fn run(&self, job: Job) -> LocalBoxFuture<'static, Result<Output, StoreFailure>> {
        let (reply, result) = outcomes::reply();
        self.calls.send(Call::Query(job, reply)).expect("the process is running");
        Box::pin(result)
    }

    fn now(&self) -> Instant {
        self.origin + self.clock.get()
    }

    fn sleep_until(&self, at: Instant) -> LocalBoxFuture<'static, ()> {
        let (alarm, rung) = oneshot::channel();
        self.calls.send(Call::Sleep(at.saturating_duration_since(self.now()), alarm)).expect("the process is running");
        Box::pin(async { rung.await.expect("the world keeps every alarm") })
    }

    fn random(&self) -> i64 {
        self.random.borrow_mut().next_u64().cast_signed()
    }
}
