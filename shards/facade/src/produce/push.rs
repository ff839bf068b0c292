//! Sends the batches of an executor's outboxes to Queen, and answers them.
//!
//! A body is only built when there is room to send it, and one at a time. So a batch that waits takes no more memory
//! than its request has been charged, however well it is compressed.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, VecDeque},
    rc::Rc,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use queen_contracts::Feature;
use queen_listener::kafka::storage::{Cause, Credential, Refusal};
use queen_model::{
    id::QueueId,
    kafka::{
        producers::{Entry, Verdict as SequenceVerdict},
        request::{BatchOffsets, PartitionError},
    },
    record::Producer,
};
use queen_runtime as rt;
use queen_wire::json::write::member;

use super::{
    answer::{Pushed, Verdict, read_answer},
    items::{NamedBatch, convert},
    outbox::{Batch, Failure, Load, Outbox, Pause, Rules},
    windows::{WINDOW_BYTES, WINDOWS_MAX, Windows},
};
use crate::{Backend, FacadeConfig, queen::Call};

/// No push begins while an executor has this many in flight, or bodies of this size. Topics with direct writes count
/// apart, so that their uploads hold up no others.
const PUSHES_MAX: usize = 16;
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

/// The largest body, which is the default limit of Queen.
const BODY_BYTES_MAX: usize = 64 << 20;

/// The size up to which batches share a push, and what a 413 may lower it to.
const SHARED_BYTES_MAX: usize = 4 << 20;
const SHARED_BYTES_MIN: usize = 32 << 10;

/// The largest entry of `kafkaBatches`.
const DESCRIPTION_BYTES: usize = 112;

/// A batch waits for room for this long even if its request's timeout is shorter.
const WAIT_MIN_MS: u64 = 10_000;

/// What the log says about a Queen that does not check sequence numbers.
const UNCHECKED: &str = "a batch that an idempotent producer repeats may be stored twice; once every broker and facade is \
                         upgraded, turn on the store feature of this name";

/// The batches of the topics that belong to an executor, and their producers.
pub(crate) struct Producers {
    outboxes: RefCell<HashMap<QueueId, Outbox>>,
    pub(super) windows: RefCell<Windows>,
    /// Whether Queen has checked the sequence number of the last batch that had one.
    is_checked: Cell<bool>,
    is_sending: Cell<bool>,
    plain: Lane,
    direct: Lane,
    /// Which of them had the last turn.
    was_direct: Cell<bool>,
    in_flight_bytes_max: usize,
    /// Half the smallest body of several batches that Queen has found too large.
    lowered_shared_bytes: Cell<Option<usize>>,
}

/// The pushes of plain topics, or of those with direct writes.
#[derive(Default)]
struct Lane {
    /// The topics that may have something to push, each once, in the order of their turns.
    turns: RefCell<VecDeque<QueueId>>,
    /// The pushes in flight, and the size of their bodies.
    pushes: Cell<usize>,
    bytes: Cell<usize>,
}

impl Producers {
    /// Under a memory limit, the windows of all executors get a sixteenth of it, and so do their pushes of each kind.
    pub(crate) fn new(config: &FacadeConfig, executors: usize) -> Self {
        let share = |bytes: usize| config.kafka.within_limit(bytes * executors) / executors;
        Self {
            outboxes: RefCell::default(),
            windows: RefCell::new(Windows::new(share(WINDOWS_MAX * WINDOW_BYTES) / WINDOW_BYTES)),
            is_checked: Cell::new(false),
            is_sending: Cell::new(false),
            plain: Lane::default(),
            direct: Lane::default(),
            was_direct: Cell::new(false),
            in_flight_bytes_max: share(IN_FLIGHT_BYTES_MAX),
            lowered_shared_bytes: Cell::new(None),
        }
    }

    fn lane(&self, is_direct: bool) -> &Lane {
        if is_direct { &self.direct } else { &self.plain }
    }

    /// Whether a lane has a topic to push, and room for that.
    fn is_ready(&self, lane: &Lane) -> bool {
        lane.pushes.get() < PUSHES_MAX && lane.bytes.get() < self.in_flight_bytes_max && !lane.turns.borrow().is_empty()
    }

    /// Takes the topic whose turn it is. If both lanes are ready, they alternate.
    fn next_topic(&self) -> Option<QueueId> {
        let was_direct = self.was_direct.get();
        let is_direct = [!was_direct, was_direct].into_iter().find(|&is_direct| self.is_ready(self.lane(is_direct)))?;
        self.was_direct.set(is_direct);
        self.lane(is_direct).turns.borrow_mut().pop_front()
    }

    fn shared_bytes_max(&self) -> usize {
        self.lowered_shared_bytes.get().unwrap_or(SHARED_BYTES_MAX)
    }

    /// Changes the outbox of a topic. One that becomes ready gets a turn, and an empty one is removed.
    fn change<T>(&self, topic: QueueId, change: impl FnOnce(&mut Outbox) -> T) -> T {
        let mut outboxes = self.outboxes.borrow_mut();
        let outbox = outboxes.entry(topic).or_default();
        let result = change(outbox);
        if outbox.is_ready() && !std::mem::replace(&mut outbox.has_turn, true) {
            self.lane(outbox.is_direct()).turns.borrow_mut().push_back(topic);
        }
        if outbox.is_empty() && !outbox.has_turn {
            outboxes.remove(&topic);
        }
        result
    }

    /// Answers batches that are not stored, or may not be.
    fn fail(&self, batches: Vec<Batch>, failure: &Failure) {
        let mut windows = self.windows.borrow_mut();
        for batch in batches {
            // A producer may skip its first batches if they are refused for good.
            let leaves_gap = |producer: &Producer| {
                matches!(failure, Failure::Refused(_))
                    || windows.check(batch.key, *producer, batch.count()) != SequenceVerdict::UnknownProducer
            };
            if let Some(producer) = batch.producer().filter(leaves_gap) {
                windows.fail(batch.key, producer, Instant::now());
            }
            batch.answer(Err(failure.clone()));
        }
    }
}

/// Puts batches in line, at once.
pub(super) fn submit(backend: &Rc<Backend>, batches: Vec<Batch>) {
    for batch in batches {
        if let Some((late, refusal)) = backend.producers.change(batch.key.topic, |outbox| outbox.add(batch)) {
            backend.producers.fail(vec![late], &Failure::Refused(refusal));
        }
    }
    resume(backend);
}

/// Starts the task that begins pushes, if there is work and room. Those requests that are read in the same turn of the
/// executor get into the first push.
fn resume(backend: &Rc<Backend>) {
    let producers = &backend.producers;
    let is_ready = producers.is_ready(&producers.plain) || producers.is_ready(&producers.direct);
    if is_ready && !producers.is_sending.replace(true) {
        rt::spawn_local(send_all(Rc::clone(backend))).detach();
    }
}

async fn send_all(backend: Rc<Backend>) {
    let producers = &backend.producers;
    while let Some(topic) = producers.next_topic() {
        let Load { mut batches, indexes, .. } = producers.change(topic, |outbox| {
            outbox.has_turn = false;
            let (windows, is_clustered) = (&producers.windows.borrow(), backend.config.kafka.cluster.is_some());
            outbox.take(Rules {
                windows,
                is_clustered,
                is_checked: producers.is_checked.get(),
                bytes_max: producers.shared_bytes_max(),
            })
        });
        if batches.is_empty() {
            continue;
        }
        let limits = (producers.shared_bytes_max(), backend.config.kafka.within_limit(BODY_BYTES_MAX));
        let named = batches.iter().map(|batch| batch.named.clone()).collect();
        let body = convert(named, move |batches| build(topic, batches, limits)).await;
        let rest = batches.split_off(body.as_ref().map_or(1, |(_, count)| *count));
        producers.change(topic, |outbox| outbox.put_back(rest));
        match body {
            Ok((body, _)) => {
                let lane = producers.lane(batches[0].is_direct);
                lane.pushes.update(|pushes| pushes + 1);
                lane.bytes.update(|bytes| bytes + body.len());
                rt::spawn_local(push(Rc::clone(&backend), topic, body, batches, indexes)).detach();
                // The push leaves before the next body is built.
                rt::yield_now().await;
            }
            Err(error) => {
                producers.fail(batches, &Failure::Partition(error));
                producers.change(topic, |outbox| outbox.release(&indexes));
            }
        }
    }
    producers.is_sending.set(false);
}

/// The body of a push, and how many of these batches it has. Compressed ones may be much larger than they seemed.
///
/// # Errors
/// The first batch cannot be pushed.
fn build(
    topic: QueueId,
    batches: &[NamedBatch],
    (shared_bytes_max, bytes_max): (usize, usize),
) -> Result<(Vec<u8>, usize), PartitionError> {
    let estimated_bytes: usize = batches.iter().map(NamedBatch::estimated_bytes).sum();
    let mut body = Vec::with_capacity(512 + DESCRIPTION_BYTES * batches.len() + estimated_bytes.min(bytes_max));
    body.push(b'{');
    member(&mut body, "ifQueueIds").object(|ids| member(ids, &batches[0].queue).plain(topic.text()));
    // Producers need offsets, which a spooled push does not have.
    body.extend_from_slice(br#","spool":false,"items":["#);
    batches[0].append_items(&mut body, bytes_max)?;
    let fits = |batch: &&NamedBatch| body.len() < shared_bytes_max && batch.append_items(&mut body, bytes_max).is_ok();
    let count = 1 + batches[1..].iter().take_while(fits).count();
    body.push(b']');
    member(&mut body, "kafkaBatches")
        .array(&batches[..count], |batch, value| value.object(|out| batch.append_description(out)));
    body.push(b'}');
    Ok((body, count))
}

async fn push(backend: Rc<Backend>, topic: QueueId, body: Vec<u8>, mut batches: Vec<Batch>, indexes: Vec<u32>) {
    let (producers, body_bytes) = (&backend.producers, body.len());
    rt::set_tenant(batches[0].credential.tenant.turn_key());
    let answer = backend.queen.call(&batches[0].credential, Call::post("/api/v1/push", body)).await;
    let pushed = async { read_answer(&answer?, &batches).await }.await;
    let lane = producers.lane(batches[0].is_direct);
    lane.pushes.update(|pushes| pushes - 1);
    lane.bytes.update(|bytes| bytes - body_bytes);
    match pushed {
        Ok(Pushed::Each(verdicts)) => note_verdicts(&backend, batches, verdicts),
        Ok(Pushed::QueueIsGone) => producers.fail(batches, &Failure::Partition(PartitionError::UnknownTopic)),
        Ok(Pushed::TooLarge) if batches.len() == 1 => {
            producers.fail(batches, &Failure::Partition(PartitionError::TooLarge))
        }
        Ok(Pushed::TooLarge) => {
            let lowered_bytes = (body_bytes / 2).clamp(SHARED_BYTES_MIN, producers.shared_bytes_max());
            producers.lowered_shared_bytes.set(Some(lowered_bytes));
            batches.iter_mut().for_each(|batch| batch.goes_alone = true);
            producers.change(topic, |outbox| outbox.put_back(batches));
        }
        Err(refusal) => match refusal.throttle_ms() {
            Some(pause_ms) => hold(&backend, topic, batches, &indexes, refusal, pause_ms),
            None => refuse(&backend, topic, batches, &indexes, refusal),
        },
    }
    producers.change(topic, |outbox| outbox.release(&indexes));
    resume(&backend);
}

fn note_verdicts(backend: &Backend, batches: Vec<Batch>, verdicts: Vec<Verdict>) {
    let time_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    for (batch, Verdict { result, is_checked }) in batches.into_iter().zip(verdicts) {
        if let Some(producer) = batch.producer() {
            backend.producers.is_checked.set(is_checked);
            if !is_checked {
                backend.queen.lacks(Feature::FacadeIdempotence.name(), UNCHECKED);
            }
            if let Ok(BatchOffsets { base, is_duplicate, .. }) = result {
                let entry = Entry { producer, count: batch.count(), base, time_s };
                backend.producers.windows.borrow_mut().insert(batch.key, entry, is_duplicate);
            }
        }
        batch.answer(result.map_err(Failure::Partition));
    }
}

/// Keeps the batches of a throttled push for another try, unless their clients need the answer before that.
fn hold(backend: &Rc<Backend>, topic: QueueId, batches: Vec<Batch>, indexes: &[u32], refusal: Refusal, pause_ms: u32) {
    let (now_ms, is_short) = (backend.shards.now_ms(), backend.shards.facade().kafka.is_short_of_memory());
    let must_end = |batch: &Batch| batch.expects_answer() && (is_short || backend.shards.is_stopping());
    let until_ms = now_ms + u64::from(pause_ms);
    let timer = rt::spawn_local(end_pause(Rc::clone(backend), topic, batches[0].credential.clone(), until_ms));
    let pause = Pause { until_ms, length_ms: pause_ms, refusal: refusal.clone(), timer };
    let late = backend.producers.change(topic, |outbox| outbox.hold(batches, indexes, pause, must_end));
    backend.producers.fail(late, &Failure::Refused(refusal));
}

async fn end_pause(backend: Rc<Backend>, topic: QueueId, credential: Credential, at_ms: u64) {
    rt::sleep_until(backend.shards.instant(at_ms)).await;
    backend.producers.change(topic, |outbox| outbox.resume(&credential));
    resume(&backend);
}

/// Answers the batches of a push that has failed, and those that would overtake them.
fn refuse(backend: &Backend, topic: QueueId, batches: Vec<Batch>, indexes: &[u32], refusal: Refusal) {
    let cause = if refusal.may_have_written() { Cause::Unreached } else { refusal.cause };
    let unsent = Failure::Refused(Refusal { cause, message: refusal.message.clone() });
    let followers = backend.producers.change(topic, |outbox| outbox.take_followers(&batches, indexes));
    backend.producers.fail(batches, &Failure::Refused(refusal));
    backend.producers.fail(followers, &unsent);
    if cause == Cause::Unreached {
        // While Queen does not answer, each push takes its whole time. Others must not wait for several rounds of that.
        let now_ms = backend.shards.now_ms();
        let is_late =
            |batch: &Batch| batch.arrived_ms + WAIT_MIN_MS <= now_ms && batch.is_due_before(now_ms + WAIT_MIN_MS);
        for outbox in backend.producers.outboxes.borrow_mut().values_mut() {
            backend.producers.fail(outbox.expire(is_late), &unsent);
        }
    }
}
