//! Operations on a whole queue, at the node that receives them: resets, dropped consumer groups, declarations and
//! deletions, depths and listings. [`broadcast`](super::broadcast) sends them to all members.

use std::rc::Rc;

use queen_contracts::Feature;
use queen_ids::{GroupKey, QueueKey, TenantId};
use queen_wire::peer::{Answer, Ask, QUEUES_MAX};

use super::{declarations::undeclared_deletion, serve::Dispatch};
use crate::{
    peers::Peers,
    shard::{
        engine::check_not_inbox,
        error::ApiError,
        listing::Selection,
        protocol::{self, DepthAsk},
    },
};

/// Whether a request is sent to every node, no matter which partitions it owns.
pub(super) fn is_broadcast(ask: &Ask) -> bool {
    matches!(
        ask,
        Ask::Reset { .. }
            | Ask::DropGroup { .. }
            | Ask::Delete { .. }
            | Ask::Declare(_)
            | Ask::Depth { .. }
            | Ask::Queues { .. }
            | Ask::Knows { .. }
    )
}

/// Passes such a request on. The node of the client has checked the client's access. This node checks whether ephemeral
/// queues are enabled, except for declarations and deletions, which are allowed in any case.
pub(super) fn dispatch(peers: &Rc<Peers>, tenant: TenantId, ask: Ask) -> Result<Dispatch, ApiError> {
    if !matches!(ask, Ask::Delete { .. } | Ask::Declare(_) | Ask::Knows { .. }) {
        peers.check_ephemeral(tenant, true)?;
    }
    let key = |queue: String| check_not_inbox(&queue).map(|()| QueueKey { tenant, queue });
    let ask = match ask {
        Ask::Reset { queue } => protocol::Ask::Reset(Box::new(key(queue)?)),
        Ask::DropGroup { queue, group } => {
            protocol::Ask::DropGroup(Box::new(GroupKey { tenant, queue: key(queue)?.queue, group }))
        }
        Ask::Depth { queue, group } => protocol::Ask::Depth(Box::new(DepthAsk { key: key(queue)?, group })),
        Ask::Delete { queue } => protocol::Ask::Replicate(Box::new(undeclared_deletion(&key(queue)?))),
        Ask::Declare(declaration) => {
            check_not_inbox(&declaration.key.queue)?;
            protocol::Ask::Replicate(Box::new(declaration))
        }
        Ask::Knows { feature } => {
            return Ok(Dispatch::Answer(Answer::Declared { applied: Feature::of_name(&feature).is_some() }));
        }
        Ask::Queues { after, limit } => {
            let peers = Rc::clone(peers);
            let limit = (limit as usize).clamp(1, QUEUES_MAX);
            return Ok(Dispatch::Task(Box::pin(async move {
                match peers.list_here(tenant, Selection { limit, after, rights: None }).await {
                    Ok(listing) => Answer::Queues {
                        bytes: listing.bytes,
                        queues: listing.rows.into_values().collect(),
                        more: listing.is_more,
                    },
                    Err(error) => Answer::Refused(super::convert::peer_refusal(&error)),
                }
            })));
        }
        _ => return Err(ApiError::unsupported()),
    };
    Ok(Dispatch::Shard(peers.ask_owner(ask)?, None))
}
