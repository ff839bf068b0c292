//! The counters of a mesh node.

use std::collections::BTreeMap;
use std::sync::Arc;

use queen_wire::mesh::{HandshakeError, Message};

/// A kind of frame, for the counters. Some kinds cover several message types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FrameKind {
    /// Wakes waiting pops.
    Available,
    /// Heartbeats, and views of the peers.
    Heartbeat,
    /// Hints for later pops.
    Dirty,
    /// The sender leaves.
    Leaving,
    /// A queue's options changed, or it is gone. Also whether the sender has users.
    Config,
    /// Administration of ephemeral queues.
    EphemeralAdmin,
    /// A maintenance switch.
    Maintenance,
    /// Unknown types.
    Unknown,
}

impl FrameKind {
    /// The kind of a message.
    #[must_use]
    pub fn of(message: &Message) -> Self {
        match message {
            Message::Available(_) => Self::Available,
            Message::Heartbeat | Message::View(_) => Self::Heartbeat,
            Message::Dirty(_) | Message::Shared(_) => Self::Dirty,
            Message::Leaving => Self::Leaving,
            Message::ConfigSet(_) | Message::ConfigDelete(_) | Message::HasUsers(_) => Self::Config,
            Message::EphemeralAdmin(..) => Self::EphemeralAdmin,
            Message::Maintenance(_) | Message::PopMaintenance(_) => Self::Maintenance,
        }
    }

    /// Its name in metrics.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Heartbeat => "heartbeat",
            Self::Dirty => "dirty",
            Self::Leaving => "leaving",
            Self::Config => "config",
            Self::EphemeralAdmin => "ephemeral_admin",
            Self::Maintenance => "maintenance",
            Self::Unknown => "unknown",
        }
    }
}

/// The state of one configured peer, and what was sent to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStats {
    /// The id that it has authenticated with, or has announced in the old handshake on a connection of its own. `None`
    /// before.
    pub server_id: Option<Arc<str>>,
    /// Whether frames can be sent to it now.
    pub connected: bool,
    /// Frames sent, by kind.
    pub sent: BTreeMap<FrameKind, u64>,
    /// Frames that were dropped because its queue was full or there was no connection.
    pub dropped: u64,
    /// Frames that wait for room in its socket.
    pub queued_frames: usize,
    /// The memory that these frames hold, in bytes.
    pub queued_bytes: usize,
}

/// The counters of a node. They are totals since its start, unless noted otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Each configured peer, in the setting's order.
    pub peers: Vec<PeerStats>,
    /// Frames received, by the sender's id and their kind.
    pub received: BTreeMap<(Arc<str>, FrameKind), u64>,
    /// Handshakes that failed, in either direction, by reason.
    pub handshake_failures: BTreeMap<&'static str, u64>,
    /// Faults of established connections, by reason: frames that are invalid, forged or malformed, and connections that
    /// are silent or stalled.
    pub faults: BTreeMap<&'static str, u64>,
    /// Current connections, in either direction, whose other end has only the previous secret.
    pub by_previous_secret: usize,
}

impl Stats {
    pub(crate) fn handshake_failed(&mut self, error: HandshakeError) {
        self.failed(error.reason());
    }

    pub(crate) fn fault(&mut self, reason: &'static str) {
        *self.faults.entry(reason).or_default() += 1;
    }

    pub(crate) fn failed(&mut self, reason: &'static str) {
        *self.handshake_failures.entry(reason).or_default() += 1;
    }
}
