//! How brokers find each other: which peers to dial, who is at the other end of a connection, who is a member, and what
//! peers send.
//!
//! [`Node`] is one broker of the mesh as a state machine. Its caller reports what happens on connections and what time
//! it is. The node returns what to dial, write and close, the messages of peers, and the members. It has no sockets, no
//! clock and no random numbers of its own, so a simulation runs the same code as a broker.
//!
//! ```text
//! peers       the peers to dial, parsed from the setting or its file
//! outbound    the connection that this node has dialled to a peer, and the frames that wait for it
//! inbound     a connection that was accepted, and the frames that arrive on it
//! membership  which nodes are alive, quiet, leaving, or members that own partitions
//! pauses      this node's own pauses, during which no peer counts as silent
//! startup     when this node begins to serve its partitions
//! node        all of these together
//! stats       counters
//! role        sockets, a clock and lanes around the node; only this module uses the runtime
//! ```
//!
//! Between two nodes there are two connections, each used in one direction: a node sends on those that it has dialled
//! and receives on those that it has accepted. So it never has to decide which of two connections counts.

mod inbound;
mod membership;
mod node;
mod outbound;
mod pauses;
mod peers;
mod role;
mod startup;
mod stats;

pub use membership::{DEADLINES_MS, LEAVING_MS, QUIET_MS};
pub use node::{Action, Config, Connection, HANDSHAKE_MS, IDS_MAX, INPUT_BYTES_MAX, Node, PeerMessage, UNPROVEN_MAX};
pub use outbound::{BACKOFF_MAX_MS, BACKOFF_MIN_MS, QUEUE_BYTES_MAX, QUEUE_FRAMES_MAX};
pub use peers::{PEERS_MAX, Peer, PeersError, parse_peers, parse_peers_file};
pub use role::{MeshConfig, Reloaded, run};
pub use startup::STARTING_MS;
pub use stats::{FrameKind, PeerStats, Stats};
