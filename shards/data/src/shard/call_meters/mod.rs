//! Times each call at the shard of its inbox, and counts it for its queue.
//!
//! A queue with a target always has a meter. Others get theirs while there is room, or in place of one that is long unused.

pub(crate) mod slow;
mod targets;

use std::{
    cell::{RefCell, RefMut},
    sync::Arc,
    time::{Duration, Instant},
};

use hashbrown::HashTable;
use queen_cluster::DEFAULT_PARTITION;
use queen_coop as coop;
use queen_ephemeral::WaiterId;
use queen_fabric::slice::slice;
use queen_ids::TenantId;
use queen_runtime::{self as rt, Notify};
use queen_sla::{CallEnd, CallMeter, Calls, Reading, Selection};

pub(crate) use self::targets::Targets;
use self::{
    slow::{SlowCall, SlowCalls},
    targets::Version,
};
use crate::shard::{
    error::{ApiError, Code},
    node::Node,
};

/// After this time without a call, a meter makes room for another. It is longer than any call.
const UNUSED_US: u64 = 600_000_000;

/// A call that begins.
pub(crate) struct NewCall<'c> {
    pub(crate) tenant: TenantId,
    pub(crate) queue: &'c str,
    pub(crate) partition: &'c str,
    pub(crate) arrived: Instant,
    /// The same on the engine's clock.
    pub(crate) arrived_us: u64,
}

struct OpenCall {
    meter: usize,
    id: u64,
    /// `None` for the default one.
    partition: Option<Box<str>>,
    arrived: Instant,
    arrived_us: u64,
    /// The round trip of its push to another broker. The maximum while that is under way.
    way: Duration,
}

struct QueueMeter {
    tenant: TenantId,
    queue: Arc<str>,
    meter: CallMeter,
    version: Option<Version>,
    /// When that was read, by [`Targets::changes`].
    changes: u64,
    used_us: u64,
}

impl QueueMeter {
    fn follow(&mut self, targets: &Targets, now_us: u64) {
        let changes = targets.changes();
        if std::mem::replace(&mut self.changes, changes) != changes {
            let version = targets.of(self.tenant, &self.queue);
            if std::mem::replace(&mut self.version, version) != version {
                self.meter.restart(version.map(|(target, _)| target), now_us);
            }
        }
    }
}

#[derive(Default)]
struct Table {
    meters: Vec<QueueMeter>,
    by_name: HashTable<usize>,
    /// The meter that was last looked at for room.
    hand: usize,
    /// By their waiters.
    open: Vec<Option<OpenCall>>,
}

/// The meters of the calls of one shard.
pub(crate) struct CallMeters {
    table: RefCell<Table>,
    slow: RefCell<SlowCalls>,
    has_slow: Notify,
    node: Arc<Node>,
}

impl CallMeters {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        Self {
            table: RefCell::default(),
            slow: RefCell::default(),
            has_slow: Notify::default(),
            node: Arc::clone(node),
        }
    }

    /// Starts to time the call of a waiter. [`end`](Self::end) has to follow.
    pub(crate) fn begin(&self, waiter: WaiterId, id: u64, call: &NewCall<'_>) {
        let (mut table, at) = (self.table.borrow_mut(), waiter.0 as usize);
        let Some(meter) = table.meter_of(call, &self.node) else { return };
        if table.open.len() <= at {
            table.open.resize_with(at + 1, || None);
        }
        let (&NewCall { partition, arrived, arrived_us, .. }, way) = (call, Duration::ZERO);
        let partition = (partition != DEFAULT_PARTITION).then(|| partition.into());
        table.open[at] = Some(OpenCall { meter, id, partition, arrived, arrived_us, way });
    }

    /// Counts a call that has got no inbox.
    pub(crate) fn refused(&self, call: &NewCall<'_>) {
        let mut table = self.table.borrow_mut();
        if let Some(meter) = table.meter_of(call, &self.node) {
            table.meters[meter].meter.ended(CallEnd::Refused, 0, call.arrived_us);
        }
    }

    /// Notes that a call's push has left for another broker, or that its answer is back.
    pub(crate) fn note_way(&self, waiter: WaiterId, id: u64, is_back: bool) {
        let mut table = self.table.borrow_mut();
        if let Some(call) = table.open.get_mut(waiter.0 as usize).and_then(Option::as_mut).filter(|it| it.id == id) {
            call.way = if is_back { rt::poll_started().saturating_duration_since(call.arrived) } else { Duration::MAX };
        }
    }

    /// Whether the call of a waiter is for another partition than the default one.
    pub(crate) fn names_partition(&self, waiter: WaiterId) -> bool {
        let table = self.table.borrow();
        table.open.get(waiter.0 as usize).and_then(Option::as_ref).is_some_and(|call| call.partition.is_some())
    }

    /// Counts the call of a waiter, if it has one.
    #[inline]
    pub(crate) fn end(&self, waiter: WaiterId, end: impl FnOnce() -> CallEnd) {
        let call = self.table.borrow_mut().open.get_mut(waiter.0 as usize).and_then(Option::take);
        if let Some(call) = call {
            self.count(call, end());
        }
    }

    fn count(&self, OpenCall { meter, id, partition, arrived, arrived_us, way }: OpenCall, end: CallEnd) {
        let (mut table, ended) = (self.table.borrow_mut(), Instant::now());
        let (of, took) = (&mut table.meters[meter], ended - arrived);
        let took_us = took.as_micros() as u64;
        of.follow(&self.node.targets, arrived_us + took_us);
        of.meter.ended(end, took_us, arrived_us + took_us);
        if took_us >= self.node.config.slow_threshold_us && self.slow.borrow().would_keep(took, ended) {
            self.slow.borrow_mut().add(SlowCall {
                tenant: of.tenant,
                queue: Arc::clone(&of.queue),
                partition: partition.unwrap_or_else(|| DEFAULT_PARTITION.into()),
                id,
                end,
                ended,
                took,
                way: way.min(took),
                queued: None,
                is_asked_about: false,
            });
            self.has_slow.notify();
        }
    }

    pub(crate) fn slow(&self) -> RefMut<'_, SlowCalls> {
        self.slow.borrow_mut()
    }

    /// Resolves when that list has a new call.
    pub(crate) async fn until_slow(&self) {
        self.has_slow.wait().await;
    }

    /// The counts of one queue.
    pub(crate) fn calls(&self, tenant: TenantId, queue: &str) -> Calls {
        let table = self.table.borrow();
        table.find(tenant, queue).map(|at| *table.meters[at].meter.calls()).unwrap_or_default()
    }

    /// Appends the readings of the selected meters.
    pub(crate) async fn read(&self, selection: Selection, now_us: u64, readings: &mut Vec<Reading>) {
        if selection == Selection::Refusing {
            return;
        }
        let (meters, open) = (self.table.borrow().meters.len(), self.table.borrow().open.len());
        let (mut overdue, now) = (vec![0; meters], Instant::now());
        for at in 0..open {
            if let Some((meter, count)) = self.late_call(at, now).and_then(|meter| Some((meter, overdue.get(meter)?))) {
                overdue[meter] = count + 1;
            }
            coop::spend_bytes(coop::UNIT_BYTES / 32);
            rt::yield_if_spent().await;
        }
        for (at, overdue) in overdue.into_iter().enumerate() {
            readings.extend(self.read_one(at, selection, overdue, now_us));
            coop::spend(1);
            rt::yield_if_spent().await;
        }
    }

    /// The meter of a waiter's call, if that has missed its target already.
    fn late_call(&self, waiter: usize, now: Instant) -> Option<usize> {
        let table = self.table.borrow();
        let call = table.open[waiter].as_ref()?;
        let age_us = now.saturating_duration_since(call.arrived).as_micros() as u64;
        table.meters[call.meter].meter.is_late(age_us).then_some(call.meter)
    }

    fn read_one(&self, at: usize, selection: Selection, overdue: u64, now_us: u64) -> Option<Reading> {
        let of = &mut self.table.borrow_mut().meters[at];
        of.follow(&self.node.targets, now_us);
        let is_selected = selection == Selection::All || of.version.is_some();
        is_selected.then(|| of.meter.read(of.tenant, Arc::clone(&of.queue), overdue, now_us))
    }
}

impl Table {
    fn find(&self, tenant: TenantId, queue: &str) -> Option<usize> {
        let is_it = |&at: &usize| (self.meters[at].tenant, &*self.meters[at].queue) == (tenant, queue);
        self.by_name.find(slice(tenant, queue), is_it).copied()
    }

    fn meter_of(&mut self, call: &NewCall<'_>, node: &Node) -> Option<usize> {
        let at = self.find(call.tenant, call.queue).or_else(|| self.add(call, node))?;
        self.meters[at].used_us = call.arrived_us;
        self.meters[at].follow(&node.targets, call.arrived_us);
        Some(at)
    }

    #[cold]
    fn add(&mut self, &NewCall { tenant, queue, arrived_us, .. }: &NewCall<'_>, node: &Node) -> Option<usize> {
        let is_full = self.meters.len() >= node.config.metrics_names_max;
        let freed = if is_full { self.free_next(&node.targets, arrived_us) } else { None };
        if is_full && freed.is_none() && node.targets.of(tenant, queue).is_none() {
            return None;
        }
        let (queue, meter) = (Arc::<str>::from(queue), CallMeter::default());
        let (hash, at) = (slice(tenant, &queue), freed.unwrap_or(self.meters.len()));
        let new = QueueMeter { tenant, queue, meter, version: None, changes: 0, used_us: arrived_us };
        match freed {
            Some(at) => self.meters[at] = new,
            None => self.meters.push(new),
        }
        self.by_name.insert_unique(hash, at, |&at| slice(self.meters[at].tenant, &self.meters[at].queue));
        Some(at)
    }

    /// Gives up the next meter if it is unused.
    fn free_next(&mut self, targets: &Targets, now_us: u64) -> Option<usize> {
        self.hand = (self.hand + 1).checked_rem(self.meters.len())?;
        let (hand, old) = (self.hand, &mut self.meters[self.hand]);
        old.follow(targets, now_us);
        if old.version.is_some() || now_us < old.used_us + UNUSED_US {
            return None;
        }
        self.by_name.find_entry(slice(old.tenant, &old.queue), |&at| at == hand).expect("it is listed").remove();
        Some(hand)
    }
}

impl ApiError {
    /// How a call has ended that got this.
    pub(crate) fn call_end(&self) -> CallEnd {
        match self.reason {
            _ if self.code == Code::WorkerError => CallEnd::Replied,
            Some(reason) => CallEnd::Failed(reason),
            None => CallEnd::Refused,
        }
    }
}
