//! The counters of a port, for metrics.

/// A port's counters. Counts are totals since the port was opened; depths and lengths are current values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortCounters {
    /// By peer, in the order of their ids.
    pub peers: Vec<PeerCounters>,
    /// Requests of this port whose reply was not taken yet, including the cancelled ones.
    pub unanswered: usize,
    /// How many times the pump went to sleep.
    pub sleeps: u64,
    /// How many times this port woke the sleeping pump of a peer. On another core that is a system call.
    pub wakes_sent: u64,
}

/// The counters for one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerCounters {
    /// Envelopes in the lane to the peer that it has not taken.
    pub lane_depth: usize,
    /// Envelopes that wait in the outbox behind the lane.
    pub outbox_length: usize,
    /// How many times the lane was full and envelopes stayed in the outbox.
    pub full_events: u64,
    /// Credits towards the peer that are in use.
    pub credits_in_use: u32,
    /// Requests refused because all credits were in use.
    pub credits_refused: u64,
}
