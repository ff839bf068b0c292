//! Sharded queues, of which every shard has a [part](Part).
//!
//! The queue's home makes, changes and deletes its own part first, and then tells the others. For that moment shards disagree on
//! the owner of a partition, so each refuses what it does not own. The declaration is answered when all have heard.
//!
//! Sharding only concerns this node. If the queue holds messages here when its declaration arrives, it stays whole.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use queen_ephemeral::{
    Looked, Part, QUEUE_MODE, QueueOptions, WaiterId,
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
    lines: RefCell<HashMap<GroupKey, Rc<Line>>>,
}

/// The pops of a group that wait on this shard for any partition. The first has the watch.
struct Line {
    turns: Semaphore,
    watch: RefCell<Watch<Look>>,
    /// What has ended the wait of all of them.
    end: RefCell<Option<End>>,
    pops: Cell<usize>,
}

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
        let (mut engine, mut groups) = (self.engine.borrow_mut(), Vec::new());
        if options.is_sharded && self.lanes.shards() > 1 && engine.part(tenant, queue).is_none() {
            let Some(known) = engine.shard(tenant, queue, self.lanes.shards(), &mut &self.outlet) else {
                let until = "until it is declared again while it is empty, or the broker restarts";
                return tracing::warn!(queue, "the queue holds messages here, so it stays on one shard {until}");
            };
            groups = known;
        }
        if let Some((part, _)) = engine.part(tenant, queue) {
            self.tell_parts(tenant, queue, || Some((part.another(), options)), &groups);
        }
    }

    /// Deletes a queue at its home, and its other parts. Returns whether it existed.
    pub(crate) fn remove_here(&self, key: &QueueKey) -> bool {
        if self.is_sharded(key.tenant, &key.queue) {
            self.tell_parts(key.tenant, &key.queue, || None, &[]);
        }
        self.delete_in_engine(key)
    }

    fn delete_in_engine(&self, key: &QueueKey) -> bool {
        let now_ms = self.engine_now_ms();
        let deleted = self.engine.borrow_mut().delete(now_ms, key.tenant, &key.queue, &mut &self.outlet).deleted;
        self.timers.rearm(self);
        deleted
    }

    fn tell_parts(
        &self,
        tenant: TenantId,
        queue: &str,
        declared: impl Fn() -> Option<(Part, QueueOptions)>,
        groups: &[String],
    ) {
        let tell = |to| {
            let ask = PartAsk {
                key: QueueKey { tenant, queue: queue.to_owned() },
                declared: declared(),
                groups: groups.to_vec(),
            };
            self.lanes.ask_parked(to, Ask::Part(Box::new(ask)))
        };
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
    pub(crate) fn change_part(&self, PartAsk { key, declared, groups }: PartAsk) {
        let Some(declared) = declared else {
            self.delete_in_engine(&key);
            return;
        };
        let now_ms = self.engine_now_ms();
        self.engine.borrow_mut().configure_part(now_ms, (key.tenant, &key.queue), declared, &groups, &mut &self.outlet);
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
        let looked = self.engine_now().look(self.engine_now_ms(), &ask.as_pop(), waiter);
        self.timers.rearm(self);
        looked.map(Some).map_err(|error| ApiError::pop(error, queue))
    }

    /// Serves a pop without a partition.
    pub(super) async fn pop_any_part(self: Rc<Self>, ask: PopAsk) -> Reply<DataProtocol> {
        let (messages, window_ms) = self
            .engine
            .borrow()
            .part(ask.key.tenant, &ask.key.queue)
            .map_or((0, 0), |(part, limits)| (part.messages(), limits.window.map_or(0, |window| window.ms)));
        if ask.unless_empty && messages == 0 {
            return self.lanes.own_reply(Answer::Elsewhere);
        }
        let until = Instant::now() + Duration::from_millis(ask.wait_ms);
        let search = Search { shard: &self, ask: &ask, until, window_ms };
        let taken = if ask.wait_ms == 0 { take_oldest(&search).await } else { search.wait_in_line().await };
        match taken {
            Ok(Some(reply)) => reply,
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
    window_ms: u64,
}

impl Search<'_> {
    async fn wait_in_line(&self) -> Result<Option<Reply<DataProtocol>>, End> {
        let place = Place::join(&self.shard.sharded, self.ask);
        let Some(_turn) = rt::timeout(self.time_left(), place.line.turns.acquire()).await else { return Ok(None) };
        if let Some(end) = place.line.end.borrow().clone() {
            return Err(end);
        }
        let mut watch = HeldWatch(place.line.watch.take(), &place.line);
        watch.0.take(self, rt::sleep_until(self.until)).await.inspect_err(|end| place.end_line(end))
    }

    fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    fn ask_part(&self, part: usize, kind: fn(Box<PopAsk>) -> Ask, wait_ms: u64) -> Asked<DataProtocol> {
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

    fn look(&self, part: usize, waits: bool) -> Look {
        Look(self.ask_part(part, Ask::Look, if waits { u64::MAX } else { 0 }))
    }

    async fn take(&self, part: usize) -> Result<Option<Self::Taken>, End> {
        // It waits only while a window gathers messages.
        let reply = self.ask_part(part, Ask::Take, self.window_ms.min(self.time_left().as_millis() as u64)).await;
        match reply.answer {
            Answer::Refused(error) => Err(Some(*error)),
            Answer::Popped(ref popped) if popped.claim.is_none() => Ok(None),
            _ => Ok(Some(reply)),
        }
    }
}

struct Look(Asked<DataProtocol>);

impl Future for Look {
    type Output = Result<Option<i64>, End>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|reply| match reply.answer {
            Answer::Looked { pushed_us } => Ok(pushed_us),
            Answer::Refused(error) => Err(Some(*error)),
            _ => Err(None),
        })
    }
}

/// The watch of a line, which goes back there also if the pop is dropped.
struct HeldWatch<'a>(Watch<Look>, &'a Line);

impl Drop for HeldWatch<'_> {
    fn drop(&mut self) {
        self.1.watch.replace(std::mem::take(&mut self.0));
    }
}

/// A pop's place in its line. The line ends with its last pop.
struct Place<'a> {
    sharded: &'a Sharded,
    key: GroupKey,
    line: Rc<Line>,
}

impl<'a> Place<'a> {
    fn join(sharded: &'a Sharded, PopAsk { key, group, .. }: &PopAsk) -> Self {
        let group = group.as_deref().unwrap_or(QUEUE_MODE).to_owned();
        let key = GroupKey { tenant: key.tenant, queue: key.queue.clone(), group };
        let new = || Line {
            turns: Semaphore::new(1),
            watch: RefCell::default(),
            end: RefCell::default(),
            pops: Cell::new(0),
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

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.line.pops.update(|pops| pops - 1);
        if self.line.pops.get() == 0 {
            self.end_line(&None);
        }
    }
}
