//! Pauses publishers before their publications would be dropped, but only while what they wait for makes progress.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, Instant},
};

use queen_rembus::{
    frame::Payload,
    router::{LinkId, Output},
};
use queen_runtime as rt;

use super::{Rembus, link::Outbox, queues::Stage};
use crate::shard::protocol::LinkEvent;

/// Nobody waits longer than this for a bottleneck that makes no progress.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// What a link has to read within that time.
const PROGRESS_BYTES: u64 = 2 << 20;

/// What a link may add to a bottleneck before it is paused, so that only fast publishers are.
const ALLOWANCE_BYTES: usize = 64 << 10;

const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Where publications pile up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Bottleneck {
    Backlog(Stage),
    Subscriber(LinkId),
}

/// The present bottlenecks, each with the bytes that links have added to it since it became one.
#[derive(Default)]
pub(super) struct Backpressure(RefCell<BTreeMap<Bottleneck, BTreeMap<LinkId, usize>>>);

impl Backpressure {
    pub(super) fn begin(&self, bottleneck: Bottleneck) {
        self.0.borrow_mut().entry(bottleneck).or_default();
    }

    pub(super) fn has(&self, bottleneck: Bottleneck) -> bool {
        self.0.borrow().contains_key(&bottleneck)
    }

    /// If an output is a publication to a subscriber that is a bottleneck: that one, and the size.
    #[inline]
    pub(super) fn met_by(&self, output: &Output) -> Option<(Bottleneck, usize)> {
        let Output::Send { link, message, .. } = output else { return None };
        let bottleneck = Bottleneck::Subscriber(*link);
        (self.has(bottleneck) && Payload::of(message) == Some(Payload::Publication))
            .then_some((bottleneck, message.len()))
    }

    /// Returns whether the link has just used up its allowance.
    fn add(&self, bottleneck: Bottleneck, link: LinkId, bytes: usize) -> bool {
        self.0.borrow_mut().get_mut(&bottleneck).is_some_and(|links| {
            let sum = links.entry(link).or_default();
            *sum += bytes;
            *sum > ALLOWANCE_BYTES && *sum - bytes <= ALLOWANCE_BYTES
        })
    }
}

impl Rembus {
    /// Counts a link's publication towards a bottleneck, if it is one now, and may pause the link.
    pub(super) fn press_back(self: &Rc<Self>, bottleneck: Bottleneck, link: LinkId, bytes: usize) {
        if self.hub().backpressure.add(bottleneck, link, bytes) {
            self.apply_to_link(Output::Pause { link, is_paused: true });
        }
    }

    /// Resumes the links that a bottleneck has paused.
    pub(super) fn end_bottleneck(self: &Rc<Self>, bottleneck: Bottleneck) {
        let links = self.hub().backpressure.0.borrow_mut().remove(&bottleneck);
        for (link, _) in links.into_iter().flatten().filter(|(_, bytes)| *bytes > ALLOWANCE_BYTES) {
            self.apply_to_link(Output::Pause { link, is_paused: false });
        }
    }

    /// Makes a link of this shard a bottleneck until it has room again, or turns out to be slow.
    pub(super) async fn let_catch_up(self: Rc<Self>, link: LinkId, outbox: Rc<Outbox>) {
        self.report(LinkEvent::Behind(link, true));
        let (mut keeps_up, mut earlier) = (true, None::<(Instant, usize)>);
        while keeps_up && outbox.is_near_limit(&self.shard.node) {
            let goal_bytes = outbox.taken_bytes() + PROGRESS_BYTES;
            let has_read = || outbox.taken_bytes() >= goal_bytes || outbox.is_empty();
            let is_open = || self.links.borrow().contains_key(&link);
            let _in_time = rt::timeout(STALL_TIMEOUT, until(|| has_read() || !is_open())).await;
            keeps_up = has_read();
            // Pushes over HTTP cannot be paused. If they fill it as fast as it reads, the others would wait for ever.
            if let Some((_, bytes)) = earlier.take_if(|(at, _)| *at + STALL_TIMEOUT <= rt::poll_started()) {
                keeps_up &=
                    outbox.bytes() + PROGRESS_BYTES as usize / 2 <= bytes || !outbox.is_near_limit(&self.shard.node);
            }
            earlier.get_or_insert((rt::poll_started(), outbox.bytes()));
        }
        if !keeps_up && self.links.borrow().contains_key(&link) {
            self.warn(format_args!("link {:x} reads too slowly: publishers no longer wait for it", link.0));
        }
        outbox.end_catching_up(keeps_up);
        self.report(LinkEvent::Behind(link, false));
    }
}

/// Waits for a condition that is checked every few milliseconds.
pub(super) async fn until(is_met: impl Fn() -> bool) {
    while !is_met() {
        rt::sleep(CHECK_INTERVAL).await;
    }
}
