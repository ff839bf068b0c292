//! Producers and consumers, each on a thread with its own connection. They run until everything has been consumed.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use crate::{
    RunError, consume,
    history::{AckOutcome, Group, History, PushStatus},
    produce,
    wire::{Client, RequestError},
};

/// The queue that the load uses.
pub const QUEUE: &str = "durability";

/// The queue to which transactions move messages.
pub const MOVED_QUEUE: &str = "moved";

/// Duration of a consumer's lease.
pub const LEASE: Duration = Duration::from_secs(2);

/// Pause of a client after a failed request.
pub const PAUSE: Duration = Duration::from_millis(20);

/// How long declaring the queue may take, and how long the end of a run may take.
const DECLARE_MAX: Duration = Duration::from_secs(60);
const DRAIN_MAX: Duration = Duration::from_secs(180);

/// A retry limit that no message reaches, so that failed messages are always redelivered.
const UNLIMITED_RETRIES: u32 = 1_000_000;

/// How long after the last delivery every lease has expired.
const QUIET: Duration = LEASE.saturating_add(Duration::from_millis(250));

/// How much longer a run waits if messages are missing. They may be in a spool, or the store may be slow.
const PATIENCE: Duration = Duration::from_secs(30);

/// The size and the behaviour of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadConfig {
    /// Number of partitions of the queue.
    pub partitions: usize,
    /// Number of producers per broker.
    pub producers: usize,
    /// Number of consumers per broker in each of the two groups with leases.
    pub consumers: [usize; 2],
    /// Whether there is a group with auto-ack. It has one consumer, at the first broker.
    pub has_auto_ack: bool,
    /// Number of consumers per broker that move messages to another queue in transactions.
    pub movers: usize,
    /// Whether clients know all brokers and fail over to another one.
    pub fails_over: bool,
    /// The number of retries before a message becomes a dead letter, or `None` for no limit.
    pub retry_limit: Option<u32>,
}

impl LoadConfig {
    /// The consumer groups.
    fn groups(&self) -> Vec<Group> {
        let leased = (0..self.consumers.len()).filter(|&group| self.consumers[group] > 0).map(Group::Leased);
        let others = [(self.has_auto_ack, Group::AutoAck), (self.movers > 0, Group::Moving)];
        leased.chain(others.into_iter().filter_map(|(exists, group)| exists.then_some(group))).collect()
    }

    /// The addresses for a client of the broker `own`, with that broker first.
    fn addresses_for(&self, brokers: &[SocketAddr], own: usize) -> Vec<SocketAddr> {
        let (before, from) = brokers.split_at(own);
        if self.fails_over { [from, before].concat() } else { vec![brokers[own]] }
    }
}

/// State that the threads share.
pub struct Shared {
    /// The recorded history.
    history: Mutex<History>,
    /// The start of the run, from which times are measured.
    started: Instant,
    /// The seed of the run.
    pub seed: u64,
    /// The configuration of the load.
    pub config: LoadConfig,
    /// Producers stop as soon as their last push is confirmed.
    pub stop_producers: AtomicBool,
    /// Consumers complete all messages from now on.
    pub is_draining: AtomicBool,
    /// Consumers stop.
    pub stop_consumers: AtomicBool,
    /// Number of running producers.
    running_producers: AtomicUsize,
    /// The last time at which a consumer got a lease or may have got one, in nanoseconds since the start of the run.
    last_delivery_ns: AtomicU64,
    /// For each consumer, when it sent the last pop that was answered without messages.
    empty_pops_ns: Mutex<BTreeMap<u64, u64>>,
}

impl Shared {
    /// Nanoseconds since the start of the run.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// The history so far.
    pub fn history(&self) -> MutexGuard<'_, History> {
        // If a thread panicked, joining it reports that.
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a message was delivered now, or may have been.
    pub fn record_delivery(&self) {
        self.last_delivery_ns.fetch_max(self.now_ns(), Ordering::SeqCst);
    }

    /// Records that the pop which a consumer sent at this time has found nothing.
    pub fn record_empty_pop(&self, consumer: u64, sent_ns: u64) {
        self.empty_pops_ns.lock().unwrap_or_else(PoisonError::into_inner).insert(consumer, sent_ns);
    }

    /// How long after the last delivery all of this many consumers have asked in vain. Time in which the broker or a
    /// consumer stalls does not count until there is an answer.
    fn quiet_time(&self, consumers: usize) -> Duration {
        let empty_pops_ns = self.empty_pops_ns.lock().unwrap_or_else(PoisonError::into_inner);
        let oldest_ns = empty_pops_ns.values().min().filter(|_| empty_pops_ns.len() == consumers).map_or(0, |ns| *ns);
        Duration::from_nanos(oldest_ns.saturating_sub(self.last_delivery_ns.load(Ordering::SeqCst)))
    }

    /// Records a failed request and pauses before the next one.
    pub fn record_error(&self, error: RequestError) {
        match error {
            RequestError::Unanswered => self.history().unanswered += 1,
            RequestError::Rejected(text) => self.history().rejections.push(text),
        }
        thread::sleep(PAUSE);
    }
}

/// A running load.
pub struct Load {
    shared: Arc<Shared>,
    producers: Vec<JoinHandle<()>>,
    consumers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Declares the queue and starts the producers and consumers of each broker.
    pub fn start(brokers: &[SocketAddr], seed: u64, config: LoadConfig) -> Result<Self, RunError> {
        for queue in [Some(QUEUE), (config.movers > 0).then_some(MOVED_QUEUE)].into_iter().flatten() {
            declare(brokers[0], queue, config.retry_limit.unwrap_or(UNLIMITED_RETRIES))?;
        }
        let history = History { groups: config.groups(), retry_limit: config.retry_limit, ..History::default() };
        let shared = Arc::new(Shared {
            history: Mutex::new(history),
            started: Instant::now(),
            seed,
            config,
            stop_producers: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            stop_consumers: AtomicBool::new(false),
            running_producers: AtomicUsize::new(brokers.len() * config.producers),
            last_delivery_ns: AtomicU64::new(0),
            empty_pops_ns: Mutex::default(),
        });
        let (mut producers, mut consumers) = (Vec::new(), Vec::new());
        for number in 0..brokers.len() {
            let client = || Client::new(config.addresses_for(brokers, number), QUEUE);
            for (group, &count) in config.consumers.iter().enumerate() {
                for consumer in 0..count {
                    let stream = 1_000 * (number as u64 + 1) + 100 * group as u64 + consumer as u64;
                    consumers.push(consumer_thread(&shared, client(), Group::Leased(group), stream));
                }
            }
            for mover in 0..config.movers {
                let stream = 1_000 * (number as u64 + 1) + 900 + mover as u64;
                consumers.push(consumer_thread(&shared, client(), Group::Moving, stream));
            }
            for producer in number * config.producers..(number + 1) * config.producers {
                let (shared, client) = (Arc::clone(&shared), client());
                producers.push(thread::spawn(move || {
                    produce::run(&shared, client, producer);
                    shared.running_producers.fetch_sub(1, Ordering::Relaxed);
                }));
            }
        }
        if config.has_auto_ack {
            let client = Client::new(config.addresses_for(brokers, 0), QUEUE);
            consumers.push(consumer_thread(&shared, client, Group::AutoAck, 9_999));
        }
        Ok(Self { shared, producers, consumers })
    }

    /// Nanoseconds since the start of the run.
    pub fn now_ns(&self) -> u64 {
        self.shared.now_ns()
    }

    /// The number of confirmed messages so far.
    pub fn pushed(&self) -> usize {
        self.shared.history().pushes.len()
    }

    /// Whether at least this many messages are confirmed, and an ack was accepted.
    pub fn has_done(&self, messages: usize) -> bool {
        let history = self.shared.history();
        let mut acks = history.acks.iter().flat_map(|ack| &ack.items);
        history.pushes.iter().filter(|push| !push.is_retry).count() >= messages
            && acks.any(|item| item.outcome == Some(AckOutcome::Accepted))
    }

    /// For each partition, the offset after its last confirmed message.
    pub fn ends(&self) -> Vec<u64> {
        let (history, mut ends) = (self.shared.history(), vec![0; self.shared.config.partitions]);
        for push in &history.pushes {
            let end = &mut ends[history.messages[push.message].partition];
            *end = push.offset.map_or(0, |offset| offset + 1).max(*end);
        }
        ends
    }

    /// Whether every producer has had a new message confirmed since [`pushed`](Self::pushed) was `before`.
    pub fn have_all_pushed_since(&self, before: usize) -> bool {
        let history = self.shared.history();
        let new = || history.pushes[before..].iter().filter(|push| matches!(push.status, PushStatus::Queued));
        (0..self.producers.len()).all(|producer| new().any(|push| history.messages[push.message].producer == producer))
    }

    /// Stops the producers, waits until all messages are consumed, and returns the history.
    pub fn finish(self) -> Result<History, RunError> {
        self.finish_with_patience(PATIENCE)
    }

    /// As [`finish`](Self::finish), with another time to wait for missing messages.
    pub fn finish_with_patience(self, patience: Duration) -> Result<History, RunError> {
        let Self { shared, producers, consumers } = self;
        let since = Instant::now();
        shared.stop_producers.store(true, Ordering::Relaxed);
        while shared.running_producers.load(Ordering::Relaxed) > 0 {
            if since.elapsed() > DRAIN_MAX {
                return Err(RunError(format!("pushes were still unconfirmed {DRAIN_MAX:?} after the last fault")));
            }
            thread::sleep(PAUSE);
        }
        shared.is_draining.store(true, Ordering::Relaxed);
        shared.record_delivery();
        let is_consumed = || {
            let quiet = shared.quiet_time(consumers.len());
            quiet >= QUIET + patience || (quiet >= QUIET && shared.history().is_consumed())
        };
        while !is_consumed() && !consumers.iter().any(JoinHandle::is_finished) {
            if since.elapsed() > DRAIN_MAX {
                let rejection = shared.history().rejections.last().cloned().unwrap_or_default();
                return Err(RunError(format!(
                    "pops still got messages or errors {DRAIN_MAX:?} after the last push; last rejection: {rejection:?}"
                )));
            }
            thread::sleep(PAUSE);
        }
        shared.stop_consumers.store(true, Ordering::Relaxed);
        for thread in producers.into_iter().chain(consumers) {
            thread.join().map_err(|_| RunError("a client panicked".into()))?;
        }
        Ok(std::mem::take(&mut *shared.history()))
    }
}

fn consumer_thread(shared: &Arc<Shared>, client: Client, group: Group, stream: u64) -> JoinHandle<()> {
    let shared = Arc::clone(shared);
    thread::spawn(move || consume::run(&shared, client, group, stream))
}

fn declare(address: SocketAddr, queue: &str, retry_limit: u32) -> Result<(), RunError> {
    let since = Instant::now();
    loop {
        match Client::new([address], queue).declare(retry_limit) {
            Ok(()) => return Ok(()),
            Err(error) if since.elapsed() > DECLARE_MAX => {
                return Err(RunError(format!("the queue could not be declared: {error:?}")));
            }
            Err(_) => thread::sleep(PAUSE),
        }
    }
}
