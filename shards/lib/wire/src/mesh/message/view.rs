//! The frame in which a broker lists the peers that it hears.

use serde::{Deserialize, Serialize};

/// The largest payload of a view, in bytes. 64 peers with the longest names take less than half of it.
pub(super) const VIEW_BYTES_MAX: usize = 128 << 10;

/// What a broker knows of the cluster at first hand. It is sent on each new connection, and whenever it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The peers that the sender lists and hears.
    pub peers: Vec<HeardPeer>,
    /// The sender has started, and knows of no other members than these.
    pub is_complete: bool,
    /// Most of the sender's peers do not connect to it, so it serves no partitions.
    pub is_unlisted: bool,
    /// `None` from a release that leaves all failures to the TTL.
    pub watch: Option<Watch>,
}

/// What the sender of a [`View`] has noticed of its peers, which it names by their incarnations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// Those whose connections have ended, and whose ports refuse new ones.
    pub refusing: Vec<u64>,
    /// Those that have promised frequent heartbeats, and send none.
    pub quiet: Vec<u64>,
    /// The sender has calls with deadlines, and asks for frequent heartbeats.
    pub has_deadlines: bool,
    /// It promises them itself.
    pub beats_fast: bool,
}

/// A peer in a [`View`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeardPeer {
    /// Its id.
    pub server_id: String,
    /// Its incarnation.
    pub epoch: u64,
    /// The base address at which the sender reaches its HTTP port.
    pub http_addr: String,
    /// The host by which the sender lists it.
    pub host: Option<String>,
    /// It owns no partitions, but may still hold some.
    pub is_leaving: bool,
}
