//! The owners of partitions and inboxes.

use queen_ephemeral::{
    Millis,
    inbox::{self, GeneratedName},
};
use queen_fabric::members::{Member, Members};
use queen_ids::TenantId;

use crate::PreviousOwners;

/// The partition name that determines the owner of inboxes and of requests without a partition.
pub const DEFAULT_PARTITION: &str = "Default";

/// The owner of a partition or an inbox, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// This node.
    Local,
    /// Another member.
    Remote(Member),
    /// Not decided yet. Either this node does not know all members, or it is the owner but a previous owner may still
    /// hold messages of the partition. Requests are held until that is settled.
    Pending,
}

/// Finds the owner of a partition or an inbox. If a broker generated the inbox's name, the owner is the node whose
/// epoch is in the name. Otherwise the hash of the names determines the owner. While `members` is `None`, this node
/// does not know whether it is alone, and the result is [`Owner::Pending`].
#[must_use]
pub fn owner_of(
    members: Option<&Members>,
    previous: &PreviousOwners,
    now_ms: Millis,
    (tenant, queue, partition): (TenantId, &str, &str),
) -> Owner {
    let Some(members) = members else { return Owner::Pending };
    let (is_inbox, generated) = (inbox::is_inbox(queue), GeneratedName::parse(queue));
    if is_inbox && let Some(generated) = generated {
        return match members.members.iter().find(|member| member.epoch == generated.epoch) {
            Some(member) if !members.is_me(member) => Owner::Remote(member.clone()),
            // The epoch may be that of a member that this node does not know yet.
            None if members.is_starting => Owner::Pending,
            // If no member has this epoch, the inbox's node is gone, and the reply is too late on any node.
            Some(_) | None => Owner::Local,
        };
    }
    let partition = if is_inbox { DEFAULT_PARTITION } else { partition };
    match members.owner(tenant, queue, partition) {
        Some(owner) if !members.is_me(owner) => Owner::Remote(owner.clone()),
        _ if members.is_starting => Owner::Pending,
        Some(_) if previous.holder_of(now_ms, tenant, queue, partition).is_some() => Owner::Pending,
        // Without any member, this node is leaving and has no peers. It serves what it has.
        Some(_) | None => Owner::Local,
    }
}
