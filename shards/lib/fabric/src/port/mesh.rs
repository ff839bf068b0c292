//! Connects shards to a mesh: makes the doorbells and limits of all ports, before the ports go to their executors.
//!
//! A lane is made by its sender, with its first envelope. So only the pairs that talk take memory.

use std::{
    rc::Rc,
    sync::{Arc, mpsc},
};

use super::{ENVELOPE_BYTES_MAX, Envelope, Port, Protocol, Shared, inbox::Inbox, outbox::Outboxes};
use crate::{
    ShardId,
    lane::{
        ring::Consumer,
        wake::{Doorbell, Ringer},
    },
};

/// Limits of a mesh.
#[derive(Clone, Copy, Debug)]
pub struct MeshOptions {
    /// Requests with a credit that may be unanswered at the same time, from each shard to each other one.
    pub credits: u32,
}

impl Default for MeshOptions {
    /// 1024 credits: eight rings full.
    fn default() -> Self {
        Self { credits: 1024 }
    }
}

/// Everything that a port is made of, before it is on its executor.
pub struct PortInit<P: Protocol> {
    id: ShardId,
    options: MeshOptions,
    doorbell: Doorbell,
    new_lanes: mpsc::Receiver<NewLane<P>>,
    peers: Arc<[Address<P>]>,
}

/// The receiving end of a lane, with its sender.
pub(super) type NewLane<P> = (ShardId, Consumer<Envelope<P>>);

/// How all ports reach one of them.
pub(super) struct Address<P: Protocol> {
    pub(super) ringer: Ringer,
    pub(super) new_lanes: mpsc::Sender<NewLane<P>>,
}

/// Connects `shards` shards, each with all others and with itself. Returns the ports in the order of their ids. Each is
/// moved to its executor and opened there.
///
/// # Panics
///
/// When `shards` is 0 or more than [`ShardId`] counts.
#[must_use]
pub fn mesh<P: Protocol>(shards: usize, options: MeshOptions) -> Vec<PortInit<P>> {
    const { assert!(size_of::<Envelope<P>>() <= ENVELOPE_BYTES_MAX, "a message type of this protocol is too large") };
    let count = ShardId::try_from(shards).expect("a mesh has no more shards than ids");
    assert!(count > 0, "a mesh has at least one shard");

    let ends = |_| {
        let (doorbell, (new_lanes, received)) = (Doorbell::new(shards), mpsc::channel());
        (Address { ringer: doorbell.ringer(), new_lanes }, (doorbell, received))
    };
    let (addresses, receivers): (Vec<_>, Vec<_>) = (0..shards).map(ends).unzip();
    let peers: Arc<[_]> = addresses.into();
    let port = |(id, (doorbell, new_lanes))| PortInit { id, options, doorbell, new_lanes, peers: Arc::clone(&peers) };
    (0..count).zip(receivers).map(port).collect()
}

impl<P: Protocol> PortInit<P> {
    /// The id that the port will have.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Makes the port, on the executor where it stays.
    #[must_use]
    pub fn open(self) -> Port<P> {
        let outboxes = Outboxes::new(self.id, Arc::clone(&self.peers), self.options.credits);
        let inbox = Inbox::new(self.doorbell, self.new_lanes, self.peers.len());
        Port { shared: Rc::new(Shared::new(self.id, self.peers, outboxes, inbox)) }
    }
}
