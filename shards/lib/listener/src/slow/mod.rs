//! A shard's slowest requests, and where their time went.
//!
//! A connection runs a [`Stopwatch`] for a request that may be slow, and hands it to [`SlowRequests::record`] at the end.
//! What the shard's thread did in the meantime is known from the runtime's [`Timeline`].
//!
//! There is no metric by cause: on a slow disk, it would time every durable push in full.

mod list;
mod stopwatch;

use std::{
    cell::RefCell,
    rc::Rc,
    time::{Duration, Instant},
};

use queen_fabric::ShardId;
use queen_ids::TenantId;
use queen_runtime::Timeline;

use self::list::List;
pub use self::{
    list::{WINDOW, select, select_by},
    stopwatch::{Cause, Parts, Stopwatch},
};

/// A response of this size takes a while to make and to write, so its request is timed until it is written.
pub const LARGE_RESPONSE_BYTES: usize = 32 * 1024;

/// What a request was.
#[derive(Clone, Debug)]
pub struct Subject {
    /// `http` or `kafka`.
    pub protocol: &'static str,
    /// The name of its route, or of its API.
    pub route: &'static str,
    /// `None` if the caller was refused before that was known.
    pub tenant: Option<TenantId>,
    /// The first queue that it names.
    pub queue: Option<Box<str>>,
    /// The size of its body or frame.
    pub bytes: usize,
}

/// A request that was slow.
#[derive(Clone, Debug)]
pub struct SlowRequest {
    /// When it ended.
    pub ended: Instant,
    /// The shard that has served it.
    pub shard: ShardId,
    /// What it was about.
    pub subject: Subject,
    /// Where its time went.
    pub parts: Parts,
    /// For how long it has waited because the client asked for that. This is not among the parts.
    pub waited: Duration,
}

/// The slowest requests of a shard.
pub struct SlowRequests {
    shard: ShardId,
    threshold: Duration,
    timeline: Rc<Timeline>,
    list: RefCell<List>,
}

impl SlowRequests {
    /// Call it on the shard's executor.
    pub fn new(shard: ShardId, threshold: Duration) -> Self {
        Self { shard, threshold, timeline: Timeline::watch(threshold), list: RefCell::default() }
    }

    /// The shortest time of a slow request.
    pub fn threshold(&self) -> Duration {
        self.threshold
    }

    /// The timeline of the shard's executor.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// The shortest time with which a request of this cause would be kept now.
    pub(crate) fn floor(&self, cause: Cause, now: Instant) -> Duration {
        self.list.borrow().floor(cause, now).max(self.threshold)
    }

    /// Whether a request would be kept if it ended with the stopwatch's last lap.
    pub fn would_keep(&self, watch: &Stopwatch) -> bool {
        let total = watch.parts().total();
        total >= self.threshold && total >= self.floor(watch.parts().cause(), watch.at())
    }

    /// Keeps a request that has ended with the stopwatch's last lap, if it is among the slowest.
    pub fn record(&self, watch: &Stopwatch, subject: impl FnOnce() -> Subject) {
        if !self.would_keep(watch) {
            return;
        }
        let (ended, parts, waited) = (watch.at(), *watch.parts(), watch.waited());
        let request = SlowRequest { ended, shard: self.shard, subject: subject(), parts, waited };
        let until = self.list.borrow_mut().add(request);
        self.timeline.set_floors(self.floor(Cause::Turn, ended), self.floor(Cause::Kernel, ended), until);
    }

    /// At most `limit` requests of the last [`WINDOW`], as [`select`] chooses them.
    pub fn slowest(&self, limit: usize) -> Vec<SlowRequest> {
        select(self.list.borrow().within_window(Instant::now()), limit).into_iter().cloned().collect()
    }
}
