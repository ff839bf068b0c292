//! Claims on messages that were delivered to a client, and how their owner learns whether they arrived.

use queen_ephemeral::Claim;
use queen_fabric::port::FollowUp;

use crate::shard::{
    Shard,
    protocol::{DataProtocol, Tell},
};

/// A claim on messages that no engine of this node keeps.
pub(crate) trait RemoteClaim {
    /// The messages have reached the client.
    fn confirm(self: Box<Self>);

    /// The messages have not reached the client. Their owner makes them available again.
    fn requeue(self: Box<Self>);
}

/// A claim on messages that are on their way to a client. Confirm it once they are written to the client's socket, and
/// requeue it if they cannot be written. If it is dropped, the messages are lost.
#[must_use = "confirm or requeue the claim, or its messages are lost"]
pub(crate) enum DeliveryClaim {
    /// The messages are this shard's.
    ThisShard(Claim),
    /// They are another shard's of this node.
    OtherShard(Claim, FollowUp<DataProtocol>),
    /// They are another node's, or calls that have passed their owner by.
    Elsewhere(Box<dyn RemoteClaim>),
}

impl DeliveryClaim {
    /// Confirms that the messages have reached the client.
    pub(crate) fn confirm(self, shard: &Shard) {
        match self {
            Self::ThisShard(claim) => shard.confirm_here(claim),
            Self::OtherShard(claim, follow) => follow.tell(Tell::Confirm(claim)),
            Self::Elsewhere(claim) => claim.confirm(),
        }
    }

    /// The same as [`requeue`](Self::requeue), if they may have reached the client after all.
    pub(crate) fn requeue_in_doubt(mut self, shard: &Shard) {
        if let Self::ThisShard(claim) | Self::OtherShard(claim, _) = &mut self {
            claim.set_in_doubt();
        }
        self.requeue(shard);
    }

    /// Makes the messages available again, because they have not reached the client.
    pub(crate) fn requeue(self, shard: &Shard) {
        match self {
            Self::ThisShard(claim) => shard.requeue_here(claim),
            Self::OtherShard(claim, follow) => follow.tell(Tell::Requeue(claim)),
            Self::Elsewhere(claim) => claim.requeue(),
        }
    }
}
