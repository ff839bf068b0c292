//! Sharded queues, of which every shard has a [part](queen_ephemeral::Part).
//!
//! The queue's home makes, changes and deletes its own part first, and then tells the others. For that moment shards disagree on
//! the owner of a partition, so each refuses what it does not own. The declaration is answered when all have heard.
//!
//! A client cannot shard a queue that holds messages. But some may arrive before the declaration is stored, or lie on another node.
//! Their partitions then travel with the new parts.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    mem,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use queen_ephemeral::{
    Looked, PartitionSnapshot, PutInLimits, QUEUE_MODE, QueueOptions, WaiterId, WokenPops,
    search::{Parts, Watch, take_oldest},
};
use queen_fabric::{
    ShardId,
    port::{Asked, Reply},
};
use queen_ids::{GroupKey, QueueKey, TenantId};
use queen_listener::net::semaphore::Semaphore;
use queen_runtime as rt;

use crate::shard::{
    Shard,
    engine::PUSH_RECORDS_BYTES,
    error::{ApiError, Code},
    protocol::{Answer, Ask, DataProtocol, PartAsk, PopAsk},
    reply::PopResult,
};

/// What a shard keeps for sharded queues outside its engine.
#[derive(Default)]
pub(crate) struct Sharded {
    /// What it has last told the other shards as a home.
    told: RefCell<Vec<Asked<DataProtocol>>>,
    /// Its queues that still hold messages of other parts, because the responses with them are not written yet.
    unsettled: RefCell<HashMap<QueueKey, QueueOptions>>,
    lines: RefCell<HashMap<GroupKey, Rc<Line>>>,
}

/// The pops of a group that wait on this shard for any partition. The first has the watch.
struct Line {
    turns: Semaphore,
    watch: RefCell<Watch<Look>>,
    woken: WokenByPart,
    /// What has ended the wait of all of them.
    end: RefCell<Option<End>>,
    pops: Cell<usize>,
    /// How many have joined, which gives each another part to try first.
    joined: Cell<usize>,
}

/// The parts that have told a line of messages, and that it has not found empty since.
type WokenByPart = Rc<RefCell<HashMap<usize, WokenPops>>>;

/// An error, or `None` if pops end without messages: the node stops, or the queue or the group is deleted.
type End = Option<ApiError>;

impl Shard {
    /// Refuses a client's declaration that would change whether a queue is sharded. `None` leaves that as it is.
    pub(crate) fn check_sharding(&self, key: &QueueKey, wanted: Option<bool>) -> Result<(), ApiError> {
        let engine = self.engine.borrow();
        let fault = match (engine.declared(key.tenant, &key.queue).map(|limits| limits.is_sharded), wanted) {
            (Some(true), Some(false)) => "is sharded: keep `\"sharded\":true` in its options, or delete it first",
            (Some(false), Some(true)) => "is declared without `sharded`, which cannot change: delete it first",
            (None, Some(true)) if !engine.is_empty(key.tenant, &key.queue) => {
                "holds messages, so it cannot become sharded: consume them, or delete it first"
            }
            _ => return Ok(()),
        };
        Err(ApiError::new(Code::EphemeralBadRequest, format!("Queue {:?} {fault}", key.queue)))
    }

    /// Passes the options that a queue's home has just applied to its other parts, and makes those if they are wanted.
    pub(crate) fn configure_parts(&self, tenant: TenantId, queue: &str, options: QueueOptions) {
        let (shards, was_sharded) = (self.lanes.shards(), self.is_sharded(tenant, queue));
        if !was_sharded && (!options.is_sharded || shards == 1) {
            return;
        }
        let key = QueueKey { tenant, queue: queue.to_owned() };
        let groups = if was_sharded {
            Vec::new()
        } else {
            self.engine.borrow_mut().shard(tenant, queue, shards, &mut &self.outlet)
        };
        let mut partitions = Vec::from_iter((0..shards).map(|_| Vec::new()));
        if self.sharded.unsettled.borrow_mut().remove(&key).is_some() || !was_sharded {
            self.take_out_strays(&key, options, &mut partitions);
        }
        let engine = self.engine.borrow();
        let (part, _) = engine.part(tenant, queue).expect("it is sharded by now");
        self.tell_parts(|to| {
            let (declared, partitions) = (Some((part.another(), options)), mem::take(&mut partitions[usize::from(to)]));
            PartAsk { key: key.clone(), declared, groups: groups.clone(), partitions }
        });
    }

    /// Takes out the partitions that other shards own, and adds each to the list of its shard.
    fn take_out_strays(&self, key: &QueueKey, options: QueueOptions, by_shard: &mut [Vec<PartitionSnapshot>]) {
        let (tenant, queue) = (key.tenant, &key.queue);
        let strays = || {
            let engine = self.engine.borrow();
            let owners =
                engine.partitions_of(tenant, queue).map(|name| (self.owner(tenant, queue, name), name.to_owned()));
            Vec::from_iter(owners.filter(|(owner, _)| *owner != self.id()))
        };
        for (owner, name) in strays() {
            let taken =
                self.engine.borrow_mut().take_out(self.engine_now_ms(), tenant, queue, &name, &mut &self.outlet);
            by_shard[usize::from(owner)].extend(taken.parcel);
        }
        if !strays().is_empty() {
            self.sharded.unsettled.borrow_mut().insert(key.clone(), options);
        }
    }

    /// Called after messages were requeued. They may be of a partition that has left for another part since their pop.
    pub(super) fn pass_on_strays(&self) {
        let unsettled = self.sharded.unsettled.borrow().clone();
        unsettled.into_iter().for_each(|(key, options)| self.configure_parts(key.tenant, &key.queue, options));
    }

    /// Deletes a queue at its home, and its other parts. Returns whether it existed.
    pub(crate) fn remove_here(&self, key: &QueueKey) -> bool {
        if self.is_sharded(key.tenant, &key.queue) {
            self.sharded.unsettled.borrow_mut().remove(key);
            self.tell_parts(|_| PartAsk {
                key: key.clone(),
                declared: None,
                groups: Vec::new(),
                partitions: Vec::new(),
            });
        }
        self.node.targets.set(key.tenant, &key.queue, None);
        self.delete_in_engine(key)
    }

    fn delete_in_engine(&self, key: &QueueKey) -> bool {
        let now_ms = self.engine_now_ms();
        let deleted = self.engine.borrow_mut().delete(now_ms, key.tenant, &key.queue, &mut &self.outlet).deleted;
        self.timers.rearm(self);
        deleted
    }

    fn tell_parts(&self, mut ask: impl FnMut(ShardId) -> PartAsk) {
        let tell = |to| self.lanes.ask_parked(to, Ask::Part(Box::new(ask(to))));
        // Lanes keep their order, so the answers to these stand for all earlier ones.
        self.sharded
            .told
            .replace((0..self.lanes.shards() as ShardId).filter(|&to| to != self.id()).map(tell).collect());
    }

    /// Resolves when the other shards have applied the change that this one has just made. `None` if it concerns none.
    pub(crate) fn parts_told(&self) -> Option<impl Future<Output = ()> + use<>> {
        let told = self.sharded.told.take();
        (!told.is_empty()).then_some(async {
            for asked in told {
                drop(asked.await);
            }
        })
    }

    /// Does what a queue's home says.
    pub(crate) fn change_part(&self, PartAsk { key, declared, groups, partitions }: PartAsk) {
        let Some(declared) = declared else {
            self.delete_in_engine(&key);
            return;
        };
        let now_ms = self.engine_now_ms();
        self.engine.borrow_mut().configure_part(now_ms, (key.tenant, &key.queue), declared, &groups, &mut &self.outlet);
        for mut snapshot in partitions {
            // They only move within the node, and have all fitted into one queue.
            self.make_room(key.tenant, &key.queue, snapshot.payload_bytes(), snapshot.memory_bytes());
            let limits = PutInLimits { memory_bytes: u64::MAX, queues: u64::MAX };
            if let Err(error) = self.engine.borrow_mut().put_in(now_ms, &mut snapshot, limits, &mut &self.outlet) {
                tracing::error!(
                    queue = key.queue,
                    partition = snapshot.partition(),
                    "its messages are dropped: {error}"
                );
            }
        }
        self.timers.rearm(self);
    }

    /// Looks at this shard's part for `waiter`. `None` if the pop should end without messages.
    pub(crate) fn look_here(&self, ask: &PopAsk, waiter: WaiterId) -> Result<Option<Looked>, ApiError> {
        let QueueKey { tenant, queue } = &ask.key;
        if !self.grants.is_ephemeral_enabled() {
            return Err(ApiError::ephemeral_disabled());
        }
        if ask.wait_ms > 0 && self.node.is_stopping() {
            return Ok(None);
        }
        self.make_room(*tenant, queue, 0, PUSH_RECORDS_BYTES);
        let looked = self.engine_now().look(self.engine_now_ms(), &ask.as_pop(), waiter, &mut &self.outlet);
        self.timers.rearm(self);
        looked.map(Some).map_err(|error| ApiError::pop(error, queue))
    }

    /// Serves a pop without a partition.
    pub(super) async fn pop_any_part(self: Rc<Self>, ask: PopAsk) -> Reply<DataProtocol> {
        let (messages, has_window) = self
            .engine
            .borrow()
            .part(ask.key.tenant, &ask.key.queue)
            .map_or((0, false), |(part, limits)| (part.messages(), limits.window.is_some()));
        let waits_elsewhere = ask.unless_empty && ask.wait_ms > 0;
        if ask.unless_empty && messages == 0 || waits_elsewhere && has_window {
            return self.lanes.own_reply(Answer::Elsewhere);
        }
        let until = Instant::now() + Duration::from_millis(ask.wait_ms);
        let search = Search { shard: &self, ask: &ask, until, has_window, woken: None };
        let taken =
            if ask.wait_ms == 0 || waits_elsewhere { take_oldest(&search).await } else { search.wait_in_line().await };
        match taken {
            Ok(Some(reply)) => reply,
            Ok(None) if waits_elsewhere => self.lanes.own_reply(Answer::Elsewhere),
            Ok(None) | Err(None) => self.lanes.own_reply(Answer::Popped(Box::new(PopResult::nothing()))),
            Err(Some(error)) => self.lanes.own_reply(Answer::Refused(Box::new(error))),
        }
    }
}

/// A pop that goes through the parts of its queue. Its connection or link has few at a time, so it takes no credit of the lanes.
struct Search<'a> {
    shard: &'a Shard,
    ask: &'a PopAsk,
    until: Instant,
    has_window: bool,
    /// That of its line.
    woken: Option<WokenByPart>,
}

impl Search<'_> {
    async fn wait_in_line(&self) -> Result<Option<Reply<DataProtocol>>, End> {
        let place = WaitingPop::join(&self.shard.sharded, self.ask);
        // The line serves one pop for each trip through a lane, which is too few for a backlog. So a newcomer tries one part first.
        let number = place.line.joined.replace(place.line.joined.get() + 1);
        if place.line.pops.get() > 1
            && !self.has_window
            && let Some(taken) = self.take(number % self.count()).await?
        {
            return Ok(Some(taken));
        }
        let time_left = self.until.saturating_duration_since(Instant::now());
        let Some(_turn) = rt::timeout(time_left, place.line.turns.acquire()).await else { return Ok(None) };
        if let Some(end) = place.line.end.borrow().clone() {
            return Err(end);
        }
        let mut watch = HeldWatch(place.line.watch.take(), &place.line);
        let search = Search { woken: Some(Rc::clone(&place.line.woken)), ..*self };
        watch.0.take(&search, rt::sleep_until(self.until)).await.inspect_err(|end| place.end_line(end))
    }

    fn ask_part(&self, part: usize, kind: impl FnOnce(Box<PopAsk>) -> Ask, wait_ms: u64) -> Asked<DataProtocol> {
        queen_coop::spend(1);
        self.shard.lanes.ask_parked(part as ShardId, kind(Box::new(PopAsk { wait_ms, ..self.ask.clone() })))
    }
}

impl Parts for Search<'_> {
    type Taken = Reply<DataProtocol>;
    type End = End;
    type Look = Look;

    fn count(&self) -> usize {
        self.shard.lanes.shards()
    }

    fn gathers(&self) -> bool {
        self.has_window
    }

    fn look(&self, part: usize, waits: bool) -> Look {
        let woken = self.woken.clone().filter(|_| waits);
        let last = woken.as_ref().and_then(|woken| woken.borrow_mut().remove(&part));
        let asked = self.ask_part(part, |pop| Ask::Look(pop, last), if waits { u64::MAX } else { 0 });
        Look { asked, part, woken }
    }

    async fn take(&self, part: usize) -> Result<Option<Self::Taken>, End> {
        let reply = self.ask_part(part, Ask::Take, 0).await;
        match reply.answer {
            Answer::Refused(error) => Err(Some(*error)),
            Answer::Popped(ref popped) if popped.claim.is_none() => Ok(None),
            _ => Ok(Some(reply)),
        }
    }
}

struct Look {
    asked: Asked<DataProtocol>,
    part: usize,
    woken: Option<WokenByPart>,
}

impl Future for Look {
    type Output = Result<Option<i64>, End>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.asked).poll(cx).map(|reply| match reply.answer {
            Answer::Looked { pushed_us, woken } => {
                if let (Some(by_part), Some(woken)) = (&self.woken, woken) {
                    by_part.borrow_mut().insert(self.part, woken);
                }
                Ok(pushed_us)
            }
            Answer::Refused(error) => Err(Some(*error)),
            _ => Err(None),
        })
    }
}

/// The watch of a line, which goes back there also if the pop is dropped.
struct HeldWatch<'a>(Watch<Look>, &'a Line);

impl Drop for HeldWatch<'_> {
    fn drop(&mut self) {
        self.1.watch.replace(mem::take(&mut self.0));
    }
}

/// A pop's place in its line. The line ends with its last pop.
struct WaitingPop<'a> {
    sharded: &'a Sharded,
    key: GroupKey,
    line: Rc<Line>,
}

impl<'a> WaitingPop<'a> {
    fn join(sharded: &'a Sharded, PopAsk { key, group, .. }: &PopAsk) -> Self {
        let group = group.as_deref().unwrap_or(QUEUE_MODE).to_owned();
        let key = GroupKey { tenant: key.tenant, queue: key.queue.clone(), group };
        let new = || Line {
            turns: Semaphore::new(1),
            watch: RefCell::default(),
            woken: Rc::default(),
            end: RefCell::default(),
            pops: Cell::new(0),
            joined: Cell::new(0),
        };
        let line = Rc::clone(sharded.lines.borrow_mut().entry(key.clone()).or_insert_with(|| Rc::new(new())));
        line.pops.update(|pops| pops + 1);
        Self { sharded, key, line }
    }

    /// Later pops get a new line.
    fn end_line(&self, end: &End) {
        if self.line.end.replace(Some(end.clone())).is_none() {
            self.sharded.lines.borrow_mut().remove(&self.key);
        }
    }
}

impl Drop for WaitingPop<'_> {
    fn drop(&mut self) {
        self.line.pops.update(|pops| pops - 1);
        if self.line.pops.get() == 0 {
            self.end_line(&None);
        }
    }
}
