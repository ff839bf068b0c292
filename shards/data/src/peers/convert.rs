//! Converts requests and results between their two forms: `local` ones cross the lanes of this node, `peer` ones cross
//! the links to other nodes.

use queen_auth::Access;
use queen_ids::{NoReplyReason, QueueKey, TenantId};
use queen_wire::peer::{self, Refusal};

use super::DEFAULT_PARTITION;
use crate::shard::{
    error::{ApiError, Code},
    protocol::{AckAsk, AckResults, Ask, PopAsk, PushAsk, RequestAsk},
};

/// The detail of a refusal whose request has not reached its owner.
const NOT_SENT: &str = "notSent";

/// A request to another node. It names the access that this node has verified for it.
pub(super) fn request(tenant: TenantId, ask: peer::Ask) -> peer::Request {
    peer::Request { tenant, access: access_to(&ask).map_or(0, Access::level), ask }
}

/// Checks the access that the sending node has verified. Nodes of different versions may require different access for
/// the same operation.
pub(super) fn check_access(request: &peer::Request) -> Result<(), ApiError> {
    let has = Access::of_level(request.access);
    match access_to(&request.ask) {
        Some(needed) if !has.is_some_and(|has| has.includes(needed)) => {
            Err(ApiError::new(Code::Forbidden, "Another node requires more access for this than the token has"))
        }
        _ => Ok(()),
    }
}

/// The access that a client needs for a request. `None` if only nodes send it. The HTTP route requires the same access,
/// and a test of the routes checks that.
pub(crate) fn access_to(ask: &peer::Ask) -> Option<Access> {
    match ask {
        peer::Ask::Push(_) | peer::Ask::Batch(_) => Some(Access::Push),
        peer::Ask::Pop(_) | peer::Ask::Look(_) | peer::Ask::Request(_) | peer::Ask::Ack(_) => Some(Access::ReadWrite),
        peer::Ask::Reset { .. } | peer::Ask::DropGroup { .. } => Some(Access::ReadWrite),
        peer::Ask::Depth { .. } | peer::Ask::Queues { .. } => Some(Access::Read),
        peer::Ask::Delete { .. }
        | peer::Ask::Declare(_)
        | peer::Ask::Chunk(_)
        | peer::Ask::Inquire { .. }
        | peer::Ask::Knows { .. }
        | peer::Ask::Durable(_)
        | peer::Ask::Report(_) => None,
    }
}

/// The queue and the partition that determine the owner of a request. Without a partition, the caller uses
/// [`DEFAULT_PARTITION`].
pub(super) fn routing_key(ask: &peer::Ask) -> Option<(&str, Option<&str>)> {
    Some(match ask {
        peer::Ask::Push(push) => (&push.queue, Some(&push.partition)),
        peer::Ask::Pop(pop) | peer::Ask::Look(pop) => (&pop.queue, pop.partition.as_deref()),
        // The owner of the inbox serves it.
        peer::Ask::Request(request) => (&request.reply_to, Some(DEFAULT_PARTITION)),
        peer::Ask::Chunk(chunk) => (&chunk.queue, Some(&chunk.partition)),
        // The message ids contain the partitions.
        peer::Ask::Ack(ack) => (&ack.queue, None),
        _ => return None,
    })
}

/// A request in the form for a shard of this node. `None` if only nodes send it.
pub(super) fn local_ask(tenant: TenantId, ask: peer::Ask) -> Option<Ask> {
    let key = |queue| QueueKey { tenant, queue };
    Some(match ask {
        peer::Ask::Push(push) => Ask::Push(Box::new(PushAsk {
            key: key(push.queue),
            partition: push.partition,
            bytes: push.bytes,
            ends: push.ends.into_iter().map(|end| end as usize).collect(),
            reply_to: push.reply_to,
            purpose: push.purpose,
        })),
        peer::Ask::Pop(pop) => Ask::Pop(Box::new(local_pop(tenant, pop))),
        peer::Ask::Request(request) => Ask::Request(Box::new(RequestAsk {
            key: key(request.queue),
            partition: request.partition,
            payload: request.payload,
            reply_to: request.reply_to,
            wait_ms: request.wait_ms,
            requester: request.requester,
            has_deadline: request.has_deadline,
            fails_fast: request.fails_fast,
        })),
        peer::Ask::Ack(ack) => Ask::Ack(Box::new(AckAsk { key: key(ack.queue), group: ack.group, acks: ack.acks })),
        _ => return None,
    })
}

pub(super) fn local_pop(tenant: TenantId, pop: peer::Pop) -> PopAsk {
    let peer::Pop { queue, partition, group, batch, bytes_max, auto_ack, wait_ms } = pop;
    PopAsk {
        key: QueueKey { tenant, queue },
        partition,
        group,
        batch,
        bytes_max,
        auto_ack,
        wait_ms,
        unless_empty: false,
    }
}

pub(super) fn peer_push(push: PushAsk) -> Result<peer::Ask, ApiError> {
    let end = |end: usize| {
        u32::try_from(end)
            .map_err(|_| ApiError::new(Code::PayloadTooLarge, "The push is too large to be forwarded to its owner"))
    };
    Ok(peer::Ask::Push(peer::Push {
        queue: push.key.queue,
        partition: push.partition,
        bytes: push.bytes,
        ends: push.ends.into_iter().map(end).collect::<Result<_, _>>()?,
        reply_to: push.reply_to,
        purpose: push.purpose,
    }))
}

pub(super) fn peer_pop(pop: PopAsk) -> peer::Pop {
    let PopAsk { key, partition, group, batch, bytes_max, auto_ack, wait_ms, .. } = pop;
    peer::Pop { queue: key.queue, partition, group, batch, bytes_max, auto_ack, wait_ms }
}

pub(super) fn peer_request_reply(request: RequestAsk) -> peer::Ask {
    peer::Ask::Request(peer::RequestReply {
        queue: request.key.queue,
        partition: request.partition,
        payload: request.payload,
        reply_to: request.reply_to,
        wait_ms: request.wait_ms,
        requester: request.requester,
        has_deadline: request.has_deadline,
        fails_fast: request.fails_fast,
    })
}

pub(super) fn peer_ack(ack: AckAsk) -> peer::Ask {
    peer::Ask::Ack(peer::Ack { queue: ack.key.queue, group: ack.group, acks: ack.acks })
}

/// The results of acks from another node.
pub(super) fn local_results(acked: Vec<(String, peer::AckOutcome)>) -> AckResults {
    acked.into_iter().map(|(id, result)| (id, Some(result))).collect()
}

/// The results of acks for another node.
pub(super) fn peer_results(results: AckResults) -> Vec<(String, peer::AckOutcome)> {
    results.into_iter().map(|(id, result)| (id, result.expect("the owner has an outcome for every ack"))).collect()
}

/// An error of this node as a refusal for another one.
pub(crate) fn peer_refusal(error: &ApiError) -> Refusal {
    let detail = error.worker_error.as_deref().or(error.reason.map(NoReplyReason::as_str));
    let detail = detail.or(error.is_not_sent.then_some(NOT_SENT)).unwrap_or_default().to_owned();
    Refusal {
        code: error.code.word().to_owned(),
        message: error.message.clone(),
        retry_after_s: error.retry_after_s(),
        detail,
    }
}

/// A refusal of another node as an error of this one.
pub(super) fn local_error(refusal: Refusal) -> ApiError {
    let code = Code::from_word(&refusal.code).unwrap_or(Code::EphemeralForwardFailed);
    let mut error = ApiError::new(code, refusal.message);
    match code {
        Code::NoReply => {
            error.reason = Some(NoReplyReason::from_word(&refusal.detail).unwrap_or(NoReplyReason::Timeout))
        }
        Code::WorkerError => error.worker_error = Some(refusal.detail.into()),
        _ => error.is_not_sent = refusal.detail == NOT_SENT,
    }
    match refusal.retry_after_s {
        Some(seconds) => error.with_retry_after_s(seconds.into()),
        None => error,
    }
}
