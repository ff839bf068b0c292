//! Reserves memory for what is read from the store, before it is read. Every request of a data shard passes here, and so
//! does every load of segments.
//!
//! | what | is limited by | until |
//! |---|---|---|
//! | lists, whose size nobody knows beforehand | their number | the response is made |
//! | values of keys and timers | the most bytes that they can have | the response is made |
//! | loads of segments | their number, and the segments that answers keep outside the cache | they are in the cache |
//! | pops and fetches | the budget for unsent responses, which the log checks before it takes messages | the response is made |
//!
//! From then on a response counts in the budget for unsent responses, or is replaced by an error. So the first three are freed
//! however slowly clients read, and a request can wait for them. All limits follow from the size of that budget.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use queen_contracts::{
    queries::{AnyRead, Size},
    store::StoreAnswer,
};
use queen_fabric::{
    budget::{Pool, PoolPermit},
    port::Ticket,
};
use queen_model::{
    groups::GroupsRequest,
    key::{Change, KeyOp},
    permit::PermitChange,
    request::{Answer, Failure, Fetched, Request, SMALL_ANSWER_BYTES},
    store::{JobId, Load, StoreFailure, Work},
    timer::{LOAD_BYTES, TimerLoad, TimerOp},
    transaction::TransactionRequest,
};
use queen_storage::job::Job;
use queen_wire::{
    durable::{KEY_BYTES_MAX, TIMER_PAYLOAD_BYTES_MAX, VALUE_BYTES_MAX},
    name::TRANSACTION_ID_BYTES_MAX,
};

use super::{Role, positions, queries::refuse};

const MIB: u64 = 1 << 20;
const SMALL_BYTES: u64 = SMALL_ANSWER_BYTES as u64;

/// The budget for unsent responses has this many bytes for each list, and for each load, that may run at a time.
const BYTES_PER_LIST: u64 = 32 * MIB;
const BYTES_PER_LOAD: u64 = 8 * MIB;

/// The most that the reads of several keys return in one transaction, and a permit with its key.
const KEY_PAGES_BYTES: u64 = 8 * MIB;
const PERMIT_BYTES: u64 = 2048;

/// The shards free room without a word, so the role looks this often while something waits.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// With a bucket, a load that takes longer is taken to wait for it, and holds up no other. Tiering has a budget of its own.
const BUCKET_LOAD_TIME: Duration = Duration::from_millis(20);

/// However many segments are kept outside the cache, a load starts after this long without any.
const LOAD_PAUSE_MAX: Duration = Duration::from_secs(3);

/// The room that is taken, and what waits for some. Each request that waits is unanswered, which limits their number.
pub(super) struct Admission {
    unsent: Pool,
    /// Large reads run one at a time, and then count as lists.
    large: Line,
    lists: Line,
    values: Line,
    /// The room of the requests that the log has.
    rooms: HashMap<Ticket, PoolPermit>,
    loads: Loads,
}

/// Requests that take their room from one pool, in the order of their arrival.
struct Line {
    pool: Pool,
    waiting: VecDeque<Waiting>,
}

struct Waiting {
    ticket: Ticket,
    asked: Asked,
    units: u64,
    since: Instant,
    /// That of a large read.
    turn: PoolPermit,
}

/// What a shard has asked for.
enum Asked {
    Log(Box<Request>),
    Read(Box<AnyRead>),
    Groups(Box<GroupsRequest>),
}

/// The loads of segments.
struct Loads {
    running: Vec<(JobId, Instant)>,
    running_max: usize,
    waiting: VecDeque<(JobId, Work, Instant)>,
    last_start: Instant,
    has_bucket: bool,
    /// The most bytes of segments outside the cache, and the part of them that answers to Kafka's consumers have.
    outside_cache: Pool,
}

/// What a request reads from the store.
enum Need {
    Nothing,
    Large,
    List,
    Bytes(u64),
}

impl Admission {
    pub(super) fn new(unsent: Pool, has_bucket: bool) -> Self {
        let total = unsent.total();
        let (line, half) =
            (|units| Line { pool: Pool::new(units), waiting: VecDeque::new() }, (total / 2).max(8 * MIB));
        Self {
            unsent,
            large: line(1),
            lists: line((total / BYTES_PER_LIST).max(1)),
            values: line(half),
            rooms: HashMap::new(),
            loads: Loads {
                running: Vec::new(),
                running_max: (total / BYTES_PER_LOAD).clamp(4, 256) as usize,
                waiting: VecDeque::new(),
                last_start: Instant::now(),
                has_bucket,
                outside_cache: Pool::new(half),
            },
        }
    }

    /// The room that goes with an answer.
    pub(super) fn room_of(&mut self, ticket: Ticket, answer: &Answer) -> PoolPermit {
        let (pool, bytes) = match answer {
            Answer::Popped(popped) => (&self.unsent, popped.response_bytes()),
            Answer::Fetched(entries) => (&self.unsent, entries.iter().map(Fetched::response_bytes).sum()),
            Answer::Shared(shared) => (&self.unsent, shared.bytes),
            Answer::Consumed(entries) => {
                let slices = entries.iter().flatten().flat_map(|entry| &entry.slices);
                (&self.loads.outside_cache, slices.map(|slice| slice.len()).sum())
            }
            _ if self.rooms.is_empty() => return PoolPermit::default(),
            _ => return self.rooms.remove(&ticket).unwrap_or_default(),
        };
        if bytes > SMALL_ANSWER_BYTES { PoolPermit::charge(pool, bytes as u64) } else { PoolPermit::default() }
    }

    /// Keeps a load of segments until it may start, and returns all other work.
    pub(super) fn keep_load(&mut self, job: JobId, work: Work) -> Option<Work> {
        let has_segments = match &work {
            Work::Load(Load::CatchUp(asked)) => asked.segments_from.is_some(),
            work => matches!(work, Work::Load(Load::Segments { .. })),
        };
        if !has_segments {
            return Some(work);
        }
        self.loads.waiting.push_back((job, work, Instant::now()));
        None
    }

    pub(super) fn job_ended(&mut self, job: JobId) {
        self.loads.running.retain(|(running, _)| *running != job);
    }

    /// When to look for room again.
    pub(super) fn due(&self) -> Option<Instant> {
        let is_idle = [&self.large, &self.lists, &self.values].iter().all(|line| line.waiting.is_empty())
            && self.loads.waiting.is_empty();
        (!is_idle).then(|| Instant::now() + POLL_INTERVAL)
    }

    /// Whether the response to a request could not be refused once it is made, and unsent responses leave no room for it.
    fn is_outgrown(&self, waiting: &Waiting) -> bool {
        matches!(&waiting.asked, Asked::Log(request) if matches!(**request, Request::Transaction(_)))
            && waiting.units > 2 * SMALL_BYTES
            && self.unsent.free() == 0
    }
}

impl Line {
    /// The first request, with its room, or without if it has waited too long.
    fn next(&mut self, timeout: Duration) -> Option<(Waiting, Option<PoolPermit>)> {
        let first = self.waiting.front()?;
        let room = PoolPermit::take(&self.pool, first.units);
        self.waiting.pop_front_if(|first| room.is_some() || first.since.elapsed() >= timeout).map(|first| (first, room))
    }
}

impl Role {
    /// Hands a request to the log, now or once there is room for what it reads.
    pub(super) fn admit_request(&mut self, ticket: Ticket, request: Request) {
        match need_of(&request) {
            Need::Nothing | Need::Bytes(0) => self.start_request(ticket, request),
            need => self.enqueue(ticket, Asked::Log(Box::new(request)), need),
        }
    }

    /// Starts a read once there is room for its answer.
    pub(super) fn admit_read(&mut self, ticket: Ticket, mut read: Box<AnyRead>) {
        if let AnyRead::SelectLetters(page) = &mut *read
            && page.is_step
        {
            // A letter has many indexes.
            page.limit = page.limit.min(self.log.step_rows() / 2);
        }
        let need = match read.size() {
            Size::Small => Need::Nothing,
            Size::Page => Need::Bytes(MIB),
            Size::List => Need::List,
            Size::Large => Need::Large,
        };
        self.enqueue(ticket, Asked::Read(read), need);
    }

    /// The same for the positions of groups.
    pub(super) fn admit_groups(&mut self, ticket: Ticket, request: Box<GroupsRequest>) {
        self.enqueue(ticket, Asked::Groups(request), Need::List);
    }

    fn enqueue(&mut self, ticket: Ticket, asked: Asked, need: Need) {
        let (line, units) = match need {
            Need::Nothing => return self.start(ticket, asked, Default::default()),
            Need::Large => (&mut self.admission.large, 1),
            Need::List => (&mut self.admission.lists, 1),
            Need::Bytes(bytes) => (&mut self.admission.values, bytes),
        };
        line.waiting.push_back(Waiting { ticket, asked, units, since: Instant::now(), turn: PoolPermit::default() });
        self.admit_waiting();
    }

    /// Starts the requests that have room by now, and refuses those that have waited too long.
    pub(super) fn admit_waiting(&mut self) {
        while let Some((waiting, turn)) = self.admission.large.next(self.timeout) {
            match turn {
                Some(turn) => self.admission.lists.waiting.push_back(Waiting { turn, ..waiting }),
                None => refuse(waiting.ticket, Failure::NoRoom, &self.port),
            }
        }
        while let Some((waiting, room)) =
            self.admission.values.next(self.timeout).or_else(|| self.admission.lists.next(self.timeout))
        {
            let room = room.filter(|_| !self.admission.is_outgrown(&waiting));
            let Waiting { ticket, asked, turn, .. } = waiting;
            match (room, asked) {
                (Some(room), asked) => self.start(ticket, asked, (room, turn)),
                (None, Asked::Log(_)) => {
                    self.port.answer(
                        ticket,
                        StoreAnswer::Log(Box::new(Answer::Failed(Failure::NoRoom)), PoolPermit::default()),
                    );
                }
                (None, _) => refuse(ticket, Failure::NoRoom, &self.port),
            }
        }
    }

    fn start(&mut self, ticket: Ticket, asked: Asked, rooms: (PoolPermit, PoolPermit)) {
        match asked {
            Asked::Log(request) => {
                self.admission.rooms.insert(ticket, rooms.0);
                self.start_request(ticket, *request);
            }
            Asked::Read(read) => self.serve(ticket, rooms, |database| database.run(Job::Read(*read))),
            Asked::Groups(request) => {
                let until = Instant::now() + self.timeout;
                self.serve(ticket, rooms, |database| positions::read(database.clone(), *request, until));
            }
        }
    }

    /// Tells the log what is left for pops and fetches. The answers of its last turn must have their room.
    pub(super) fn report_answer_budget(&mut self) {
        let unsent = &self.admission.unsent;
        self.log.set_answer_budget((unsent.total() - unsent.free()) as usize, unsent.total() as usize);
    }

    /// Starts the loads that there is room for. Returns whether the log has news from that.
    pub(super) fn start_loads(&mut self) -> bool {
        let loads = &mut self.admission.loads;
        if loads.waiting.is_empty() {
            return false;
        }
        let (now, mut has_news) = (Instant::now(), false);
        let now_us = super::micros(now - self.started);
        // The requests that have asked for these have timed out.
        while let Some((job, ..)) = loads.waiting.pop_front_if(|(.., since)| now - *since >= self.timeout) {
            let why = "other reads of messages hold all of QUEEN_HTTP_MAX_UNSENT_BYTES";
            self.log.done(job, Err(StoreFailure::Unavailable(why.into())), now_us);
            has_news = true;
        }
        if loads.has_bucket {
            loads.running.retain(|(_, since)| now - *since < BUCKET_LOAD_TIME);
        }
        let mut running_max = loads.running_max;
        if loads.running.len() < running_max && self.log.evicted_bytes() as u64 >= loads.outside_cache.free() {
            self.log.end_partial_fetches();
            running_max = usize::from(now - loads.last_start >= LOAD_PAUSE_MAX);
        }
        while loads.running.len() < running_max
            && let Some((job, work, _)) = loads.waiting.pop_front()
        {
            loads.running.push((job, now));
            loads.last_start = now;
            self.encryption.start(job, work, self.failovers, &self.database);
        }
        // An ack must not wait for room. It may need no segments at all.
        for (job, mut work, since) in std::mem::take(&mut loads.waiting) {
            if let Work::Load(Load::CatchUp(asked)) = &mut work {
                asked.segments_from = None;
                self.encryption.start(job, work, self.failovers, &self.database);
            } else {
                loads.waiting.push_back((job, work, since));
            }
        }
        has_news
    }
}

fn need_of(request: &Request) -> Need {
    match request {
        // It may walk all queues. Many at once would share the database until each has timed out, again and again.
        Request::ChangeGroup(_) => Need::List,
        Request::TaggedTopic(topic) if topic.since.is_none() => Need::Bytes(MIB),
        Request::Timers(TimerLoad::Peek(..)) => {
            Need::Bytes((TIMER_PAYLOAD_BYTES_MAX + TRANSACTION_ID_BYTES_MAX) as u64)
        }
        Request::Timers(_) => Need::Bytes(LOAD_BYTES),
        Request::Transaction(transaction) => Need::Bytes(bytes_read_by(transaction)),
        _ => Need::Nothing,
    }
}

/// The most bytes of keys and timers that a transaction reads.
fn bytes_read_by(transaction: &TransactionRequest) -> u64 {
    const KEY_BYTES: u64 = (KEY_BYTES_MAX + VALUE_BYTES_MAX) as u64;
    let (mut single, mut several) = (0, 0);
    for op in &transaction.keys {
        match op {
            KeyOp::Write { change: Change::Put { expect: None, .. }, .. } if transaction.storage_left.is_none() => {}
            KeyOp::Write { change: Change::Permit(PermitChange::Acquire { limit, .. }), .. } => {
                single += u64::from(*limit) * PERMIT_BYTES;
            }
            KeyOp::Write { change: Change::Permit(_), .. } => single += PERMIT_BYTES,
            KeyOp::Get(_) | KeyOp::Write { .. } => single += KEY_BYTES,
            KeyOp::GetMany { keys, .. } => several += keys.len() as u64 * KEY_BYTES,
            KeyOp::GetPrefix(range) => several += (u64::from(range.limit) * KEY_BYTES).min(KEY_PAGES_BYTES / 2),
        }
    }
    // The rows of timers come without payloads, and only a cancel keeps the transaction id for its result.
    let of_timer = |op: &TimerOp| if matches!(op, TimerOp::Cancel(_)) { TRANSACTION_ID_BYTES_MAX as u64 } else { 4096 };
    single + several.min(KEY_PAGES_BYTES) + transaction.timers.ops.iter().map(of_timer).sum::<u64>()
}
