//! A shard's slowest calls. As for other requests, each half minute has places of its own.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_ids::TenantId;
use queen_listener::slow::WINDOW;
use queen_sla::CallEnd;

const PERIOD: Duration = Duration::from_secs(30);
const PLACES: usize = 8;

/// A call that took long.
#[derive(Clone, Debug)]
pub struct SlowCall {
    pub(crate) tenant: TenantId,
    pub(crate) queue: Arc<str>,
    pub(crate) partition: Box<str>,
    pub(crate) id: u64,
    pub(crate) end: CallEnd,
    pub(crate) ended: Instant,
    pub(crate) took: Duration,
    /// The round trip of its push to another broker.
    pub(crate) way: Duration,
    /// Its wait for a worker, once the owner of its queue has said.
    pub(crate) queued: Option<Duration>,
    pub(super) is_asked_about: bool,
}

/// The periods that have had a slow call, oldest first, each with its end and its calls, slowest first.
#[derive(Default)]
pub(crate) struct SlowCalls(VecDeque<(Instant, Vec<SlowCall>)>);

impl SlowCalls {
    pub(super) fn would_keep(&self, took: Duration, now: Instant) -> bool {
        let last = self.0.back().filter(|(until, _)| now < *until).and_then(|(_, calls)| calls.get(PLACES - 1));
        last.is_none_or(|last| took > last.took)
    }

    pub(super) fn add(&mut self, call: SlowCall) {
        if self.0.back().is_none_or(|(until, _)| call.ended >= *until) {
            self.0.retain(|(until, _)| call.ended < *until + WINDOW);
            self.0.push_back((call.ended + PERIOD, Vec::new()));
        }
        let (_, calls) = self.0.back_mut().expect("there is one for this time");
        calls.insert(calls.partition_point(|other| other.took >= call.took), call);
        calls.truncate(PLACES);
    }

    /// The calls whose wait nobody has asked for yet.
    pub(crate) fn take_new(&mut self) -> Vec<SlowCall> {
        let is_new = |call: &mut SlowCall| !std::mem::replace(&mut call.is_asked_about, true);
        self.all().filter_map(|call| is_new(call).then(|| call.clone())).collect()
    }

    pub(crate) fn set_queued(&mut self, id: u64, queued: Duration) {
        self.all().filter(|call| call.id == id).for_each(|call| call.queued = Some(queued));
    }

    /// Those of the last [`WINDOW`].
    pub(crate) fn recent(&mut self, now: Instant) -> Vec<SlowCall> {
        self.all().filter(|call| now < call.ended + WINDOW).map(|call| call.clone()).collect()
    }

    fn all(&mut self) -> impl Iterator<Item = &mut SlowCall> {
        self.0.iter_mut().flat_map(|(_, calls)| calls)
    }
}
