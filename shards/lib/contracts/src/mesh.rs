//! Messages between the mesh role, the store role and the data shards: what to send to peers, what peers have sent, who
//! the members are, and the state of the mesh.
//!
//! Every role has an id on these lanes: the data shards first, in their order, then the store, then the mesh.

use std::{convert::Infallible, net::IpAddr, sync::Arc};

use queen_fabric::{ShardId, members::Members, port::Protocol};
use queen_wire::mesh::Message;

/// The mesh of lanes between all roles.
pub struct MeshProtocol;

impl Protocol for MeshProtocol {
    type Ask = MeshAsk;
    /// Nothing is sent after an answer.
    type Tell = Infallible;
    type Answer = MeshAnswer;
}

/// The number of ids on these lanes besides those of the data shards.
pub const ROLE_COUNT: usize = 2;

/// The store role's id, where `ids` is the number of ids.
#[must_use]
pub fn store_role_id(ids: usize) -> ShardId {
    (ids - ROLE_COUNT) as ShardId
}

/// The mesh role's id, where `ids` is the number of ids.
#[must_use]
pub fn mesh_role_id(ids: usize) -> ShardId {
    (ids - 1) as ShardId
}

/// A request on these lanes.
#[derive(Debug)]
pub enum MeshAsk {
    /// To the mesh: send this message to every peer. It is a hint and may be lost.
    Say {
        /// The message.
        message: Box<Message>,
        /// How many messages the asker has dropped for lack of room since its last request.
        dropped_locally: u64,
    },
    /// To the mesh: the maintenance switches have these values in the store. Peers that connect later get them before
    /// anything else.
    Switches {
        /// Push maintenance.
        push: bool,
        /// Pop maintenance.
        pop: bool,
        /// Whether to send push maintenance to the peers that are connected, which may assume another value.
        tell_push: bool,
        /// The same for pop maintenance.
        tell_pop: bool,
    },
    /// To the mesh: whether this node has a user, a rule or a client quota.
    HasUsers(bool),
    /// To the mesh: this node has calls with deadlines. That is repeated every second for as long as it holds.
    HasDeadlines,
    /// To the mesh: send the members as soon as their version is not `seen`. That may be never; cancelling the request
    /// gets an answer at once. Answered by [`MeshAnswer::Members`].
    WatchMembers {
        /// The version that the asker has, or 0 if it has none.
        seen: u64,
    },
    /// To the mesh: report its state. Answered by [`MeshAnswer::Report`].
    Report,
    /// From the mesh, to the store or a data shard: a peer has sent this message.
    Received(Box<Message>),
}

/// An answer on these lanes.
#[derive(Debug)]
pub enum MeshAnswer {
    /// The request was accepted.
    Done,
    /// The members.
    Members(Arc<Members>),
    /// The state of the mesh.
    Report(Box<Report>),
}

/// Why a node has no mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alone {
    /// No peers are configured.
    NoPeers,
    /// It is switched off.
    SyncDisabled,
}

impl Alone {
    /// Its name in HTTP answers.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::NoPeers => "no_peers",
            Self::SyncDisabled => "sync_disabled",
        }
    }
}

/// Counters with their names.
pub type Counts = Vec<(&'static str, u64)>;

/// The state of the mesh as one node sees it. Counts are totals since the node started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Why this node has no mesh, if it has none. Then everything else is empty except the members.
    pub alone: Option<Alone>,
    /// Whether peers have to authenticate.
    pub has_secret: bool,
    /// The port that peers connect to.
    pub port: u16,
    /// The configured peers, in the setting's order.
    pub peers: Vec<PeerReport>,
    /// Every server id that has sent this node something.
    pub senders: Vec<SenderReport>,
    /// Handshakes that failed, in either direction, by reason.
    pub handshake_failures: Counts,
    /// Faults of established connections, by reason: frames that are invalid, forged or malformed, and connections that
    /// are silent or stalled.
    pub faults: Counts,
    /// Current connections, in either direction, whose other end has only the previous secret.
    pub by_previous_secret: usize,
    /// Messages that this node's other roles have dropped before they reached the mesh.
    pub dropped_locally: u64,
    /// The members.
    pub members: Arc<Members>,
}

/// A configured peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// As configured.
    pub host: String,
    /// As configured.
    pub port: u16,
    /// The id that its listener has proved, once it has.
    pub server_id: Option<Arc<str>>,
    /// Whether frames can be sent to it now.
    pub is_connected: bool,
    /// The address at the other end of the connection to it, while there is one.
    pub remote: Option<IpAddr>,
    /// Frames sent, by kind.
    pub sent: Counts,
    /// Frames dropped.
    pub dropped: u64,
}

/// A server id that has sent this node something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SenderReport {
    /// The id.
    pub server_id: Arc<str>,
    /// Whether it has sent something recently.
    pub is_alive: bool,
    /// Frames received, by kind.
    pub received: Counts,
}
