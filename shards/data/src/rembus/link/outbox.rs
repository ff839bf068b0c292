//! A link's outgoing messages, and the request to close it. The router's side fills it, and the link empties it.

use std::{
    borrow::Cow,
    cell::{Cell, OnceCell, RefCell},
    collections::VecDeque,
};

use bytes::Bytes;
use queen_auth::Flow;
use queen_coop as coop;
use queen_fabric::budget::PoolPermit;
use queen_rembus::router::{DRAINED_REASON, NO_MEMORY};
use queen_runtime::Notify;
use queen_wire::websocket;

use super::{super::memory, silence::Liveness, throttle::Throttle};
use crate::shard::node::Node;

/// Beyond this many unsent bytes, publications that need no ack are dropped. Beyond twice as many, the link is closed.
const UNSENT_BYTES_MAX: usize = 64 << 20;

/// Above this many unsent bytes, a link is behind. While memory is short, such links lose messages first.
const BEHIND_BYTES: usize = 1 << 20;

/// Small messages are charged to the node's budget in steps of this many bytes. The first step is free.
const STEP_BYTES: usize = 64 << 10;

/// The longest head of a WebSocket frame of up to 64 KiB.
const FRAME_HEAD_BYTES: usize = 8;

/// The most entries for which an empty outbox keeps memory.
const KEPT_ENTRIES_MAX: usize = 1024;

/// After how many checks without a sign of life a link is pinged, and after how many it is closed.
const PING_AFTER_CHECKS: u32 = 3;
const END_AFTER_CHECKS: u32 = 5;

/// After this many checks without a write, a link that is behind is closed if memory is short.
const STALLED_AFTER_CHECKS: u32 = 2;

/// What a write takes of the budget, and each message in it besides its bytes.
const WRITE_UNITS: usize = 15;
const MESSAGE_WORK_BYTES: usize = 128;

/// Why a link is closed. A reason is sent to the peer, and logged.
#[derive(Debug)]
pub(in crate::rembus) struct Close {
    pub(super) code: u16,
    pub(super) reason: Cow<'static, str>,
}

impl Close {
    pub(in crate::rembus) const GOING_AWAY: Self = Self { code: websocket::GOING_AWAY, reason: Cow::Borrowed("") };

    pub(in crate::rembus) fn new(code: u16, reason: impl Into<Cow<'static, str>>) -> Self {
        Self { code, reason: reason.into() }
    }

    pub(super) fn no_memory() -> Self {
        Self::new(websocket::TRY_AGAIN_LATER, NO_MEMORY)
    }
}

/// A frame in CBOR, and whether it may be dropped.
type Entry = (Bytes, bool);

/// How a peer copes with its publications.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Pace {
    #[default]
    KeepingUp,
    /// Its publishers wait for it.
    CatchingUp,
    /// They have waited in vain, and do not wait again before it has read everything.
    Slow,
}

#[derive(Default)]
pub(in crate::rembus) struct Outbox {
    messages: RefCell<VecDeque<Entry>>,
    /// Their size, and the part of their memory that `steps` has to cover.
    bytes: Cell<usize>,
    uncharged_bytes: Cell<usize>,
    steps: RefCell<Vec<PoolPermit>>,
    /// The size of all messages that have left.
    taken_bytes: Cell<u64>,
    pace: Cell<Pace>,
    /// How many bottlenecks keep the link from reading.
    pauses: Cell<u32>,
    /// Whether a ping is to be sent. Several requests result in one ping.
    pub(super) wants_ping: Cell<bool>,
    pub(super) close: OnceCell<Close>,
    is_aborted: Cell<bool>,
    /// Whether the peer has yet to prove its name.
    pub(in crate::rembus) needs_proof: Cell<bool>,
    /// How many [checks](Outbox::check) ago something has arrived.
    pub(super) silent_checks: Cell<u32>,
    /// While the socket takes nothing: for how many checks, and the size of the message that is being written.
    pub(super) stall: Cell<Option<(u32, usize)>>,
    /// Whether something has arrived, and whether something was sent.
    pub(super) has_received: Cell<bool>,
    has_sent: Cell<bool>,
    pub(super) changed: Notify,
    /// Whether the link has been [woken](Outbox::wake) and has not run since, and whether it waits to be.
    pub(super) is_woken: Cell<bool>,
    pub(in crate::rembus) is_in_fan_out: Cell<bool>,
    pub(in crate::rembus) throttle: Throttle,
    pub(in crate::rembus) liveness: Liveness,
}

impl Outbox {
    /// Queues a message, for which the link has to be [woken](Self::wake). Returns false if it is dropped, because the peer
    /// does not read fast enough.
    #[inline]
    pub(in crate::rembus) fn send(&self, node: &Node, message: Bytes, is_droppable: bool) -> bool {
        if self.close.get().is_some() {
            return true;
        }
        let bytes = self.bytes.get();
        if is_droppable && bytes > BEHIND_BYTES && self.is_beyond_limit(node) {
            return false;
        }
        if bytes > 2 * UNSENT_BYTES_MAX {
            let reason =
                format!("it has not read {} MiB of messages, which is the limit", (2 * UNSENT_BYTES_MAX) >> 20);
            self.abort(Close::new(websocket::POLICY_VIOLATION, reason));
            return false;
        }
        let uncharged_bytes = self.uncharged_bytes.get() + memory::uncharged_bytes::<Entry>(&message);
        if uncharged_bytes / STEP_BYTES > self.steps.borrow().len() {
            let step =
                if is_droppable { memory::reserve_unsent(node, STEP_BYTES) } else { memory::reserve(node, STEP_BYTES) };
            let Some(step) = step else {
                if !is_droppable {
                    self.abort(Close::no_memory());
                }
                return false;
            };
            self.steps.borrow_mut().push(step);
        }
        self.bytes.set(bytes + message.len());
        self.uncharged_bytes.set(uncharged_bytes);
        self.messages.borrow_mut().push_back((message, is_droppable));
        self.has_sent.set(true);
        true
    }

    /// Whether further publications for this link are dropped. While publishers pause for it, its limit is higher, because
    /// those on other shards keep sending until they learn of the pause.
    fn is_beyond_limit(&self, node: &Node) -> bool {
        let lacks_memory = match self.pace.get() {
            Pace::Slow => memory::is_short(node),
            Pace::KeepingUp | Pace::CatchingUp => self.bytes.get() > 2 * BEHIND_BYTES && memory::is_very_short(node),
        };
        lacks_memory || self.is_full()
    }

    /// Has the link write its messages, and spends what its first turn will take.
    #[inline]
    pub(in crate::rembus) fn wake(&self) {
        if !self.is_woken.replace(true) {
            let bytes = self.bytes.get() + self.messages.borrow().len() * MESSAGE_WORK_BYTES;
            coop::spend((WRITE_UNITS + bytes / coop::UNIT_BYTES).min(coop::BUDGET_UNITS));
            self.changed.notify();
        }
    }

    /// Takes the next message, unless it has to wait for a client quota.
    #[inline]
    pub(super) fn take_admitted(&self, now_ms: impl Fn() -> u64) -> Option<Entry> {
        let has_to_wait = |(frame, _): &Entry| !self.throttle.admits(Flow::Consume, frame, now_ms);
        if self.messages.borrow().front().is_some_and(has_to_wait) { None } else { self.take() }
    }

    #[inline]
    fn take(&self) -> Option<Entry> {
        let mut messages = self.messages.borrow_mut();
        let Some(entry) = messages.pop_front() else {
            if self.pace.get() == Pace::Slow {
                self.pace.set(Pace::KeepingUp);
            }
            if messages.capacity() > KEPT_ENTRIES_MAX {
                *messages = VecDeque::new();
            }
            return None;
        };
        coop::spend_bytes(MESSAGE_WORK_BYTES);
        self.bytes.set(self.bytes.get() - entry.0.len());
        self.taken_bytes.update(|bytes| bytes + entry.0.len() as u64);
        self.uncharged_bytes.set(self.uncharged_bytes.get() - memory::uncharged_bytes::<Entry>(&entry.0));
        self.steps.borrow_mut().truncate(self.uncharged_bytes.get() / STEP_BYTES);
        Some(entry)
    }

    pub(in crate::rembus) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub(in crate::rembus) fn taken_bytes(&self) -> u64 {
        self.taken_bytes.get()
    }

    pub(in crate::rembus) fn is_empty(&self) -> bool {
        self.bytes.get() == 0
    }

    /// About the size of its messages in a WebSocket.
    pub(super) fn framed_bytes(&self) -> usize {
        self.bytes.get() + self.messages.borrow().len() * FRAME_HEAD_BYTES
    }

    /// Whether it is halfway to dropping publications.
    pub(in crate::rembus) fn is_near_limit(&self, node: &Node) -> bool {
        let bytes = self.bytes.get();
        bytes > BEHIND_BYTES / 2 && (bytes > UNSENT_BYTES_MAX / 2 || memory::is_getting_short(node))
    }

    /// Returns whether its publishers have to wait from now on, until [`end_catching_up`](Self::end_catching_up).
    #[inline]
    pub(in crate::rembus) fn begins_catching_up(&self, node: &Node) -> bool {
        let begins = self.pace.get() == Pace::KeepingUp && self.is_near_limit(node);
        if begins {
            self.pace.set(Pace::CatchingUp);
        }
        begins
    }

    pub(in crate::rembus) fn end_catching_up(&self, keeps_up: bool) {
        self.pace.set(if keeps_up { Pace::KeepingUp } else { Pace::Slow });
    }

    /// Begins or ends one pause of reading.
    pub(in crate::rembus) fn pause(&self, is_paused: bool) {
        self.pauses.update(|pauses| if is_paused { pauses + 1 } else { pauses - 1 });
        self.changed.notify();
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pauses.get() > 0
    }

    /// Whether so much is unsent that the link stops reading from the peer.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.get() > UNSENT_BYTES_MAX
    }

    /// Whether the peer has given no sign of life for too long.
    pub(super) fn is_dead(&self) -> bool {
        self.silent_checks.get() >= END_AFTER_CHECKS
    }

    /// Ends the link without waiting for its peer.
    pub(in crate::rembus) fn give_up(&self) {
        self.silent_checks.set(END_AFTER_CHECKS);
        self.changed.notify();
    }

    /// Keeps a link that is not being read from counting as dead. It is still pinged.
    pub(super) fn excuse_silence(&self) {
        if self.silent_checks.get() >= PING_AFTER_CHECKS {
            self.silent_checks.set(0);
        }
    }

    /// Whether the peer waits for the answer to its first message.
    pub(in crate::rembus) fn is_logging_in(&self) -> bool {
        self.has_received.get() && !self.has_sent.get()
    }

    pub(in crate::rembus) fn ping(&self) {
        self.wants_ping.set(true);
        self.changed.notify();
    }

    /// Called at regular intervals. If the link has been silent for long, it is pinged. If it stays silent, it ends. So
    /// does one that reads nothing while others need the memory.
    pub(in crate::rembus) fn check(&self, node: &Node) {
        self.silent_checks.set(self.silent_checks.get() + 1);
        match self.silent_checks.get() {
            PING_AFTER_CHECKS => self.ping(),
            END_AFTER_CHECKS.. => self.changed.notify(),
            _ => {}
        }
        let Some((checks, writing_bytes)) = self.stall.get() else { return };
        self.stall.set(Some((checks + 1, writing_bytes)));
        if checks + 1 >= STALLED_AFTER_CHECKS
            && self.bytes.get() + writing_bytes > BEHIND_BYTES
            && memory::is_short(node)
        {
            let reason = "it reads nothing, and unread messages hold half of QUEEN_HTTP_MAX_UNSENT_BYTES";
            self.abort(Close::new(websocket::POLICY_VIOLATION, reason));
        }
    }

    /// Closes the link once everything before is sent. The first call counts.
    pub(in crate::rembus) fn close(&self, close: Close) {
        let _first = self.close.set(close);
        self.changed.notify();
    }

    /// Closes the link without sending what waits.
    pub(in crate::rembus) fn abort(&self, close: Close) {
        while self.take().is_some() {}
        self.is_aborted.set(true);
        self.close(close);
    }

    /// The code and reason of the close frame, if one is due. If a response is left behind, the peer must not be told
    /// that its unanswered calls have not run.
    pub(super) fn close_frame(&self) -> Option<(u16, &str)> {
        let Close { code, reason } = self.close.get()?;
        let is_untrue = reason == DRAINED_REASON && (self.is_aborted.get() || !self.is_empty());
        Some((*code, if is_untrue { "" } else { reason }))
    }
}
