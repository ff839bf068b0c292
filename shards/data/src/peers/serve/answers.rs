//! What the shards of this node have replied, in the form for another node.

use queen_fabric::port::Reply;
use queen_wire::peer::Answer;

use crate::{
    peers::convert,
    shard::{
        claim::DeliveryClaim,
        error::{ApiError, Code},
        protocol::{self, DataProtocol, Tell},
        reply::PopResult,
    },
};

/// The answer if a shard has refused a request.
pub(super) fn refusal(error: &ApiError) -> Answer {
    match error.code {
        // This does not name the new owner. The other node finds it by itself.
        Code::OwnerMoved => Answer::Moved { owner: String::new() },
        _ => Answer::Refused(convert::peer_refusal(error)),
    }
}

/// The reply of a shard as an answer to another node, and the claim on its messages.
pub(super) fn answer_of(Reply { answer, follow }: Reply<DataProtocol>) -> (Answer, Option<DeliveryClaim>) {
    let answer = match answer {
        protocol::Answer::Pushed(messages) => Answer::Pushed(messages),
        protocol::Answer::Popped(popped) => match *popped {
            PopResult { messages: None, claim } => {
                if let Some(claim) = claim {
                    follow.tell(Tell::Requeue(claim));
                }
                Answer::Refused(convert::peer_refusal(&ApiError::unsent()))
            }
            PopResult { messages: Some(mut messages), claim: None } => {
                Answer::Popped { messages: messages.take_json(), has_claim: false }
            }
            PopResult { messages: Some(mut messages), claim: Some(claim) } => {
                let popped = Answer::Popped { messages: messages.take_json(), has_claim: true };
                return (popped, Some(DeliveryClaim::OtherShard(claim, follow)));
            }
        },
        protocol::Answer::Replied(payload) => Answer::Replied(payload),
        protocol::Answer::Acked(results) => Answer::Acked(convert::peer_results(results)),
        protocol::Answer::Refused(error) => refusal(&error),
        protocol::Answer::Moved(_) => refusal(&ApiError::owner_moved()),
        protocol::Answer::Coming => Answer::Coming,
        protocol::Answer::Empty => Answer::Empty,
        protocol::Answer::Adopted => Answer::Adopted,
        protocol::Answer::Dropped { existed, messages } => Answer::Dropped { existed, messages },
        protocol::Answer::Declared { applied } => Answer::Declared { applied },
        protocol::Answer::Depth(share) => Answer::Depth(*share),
        protocol::Answer::Elsewhere
        | protocol::Answer::Looked { .. }
        | protocol::Answer::Configured(_)
        | protocol::Answer::Deleted(_)
        | protocol::Answer::Piece(_)
        | protocol::Answer::Observed(_)
        | protocol::Answer::Reported(_)
        | protocol::Answer::Meters(_)
        | protocol::Answer::Rates(_)
        | protocol::Answer::Slowest(_)
        | protocol::Answer::SlowCalls(_)
        | protocol::Answer::Waited(_)
        | protocol::Answer::Edited(_)
        | protocol::Answer::KafkaGroup(_)
        | protocol::Answer::Taken => {
            unreachable!("other nodes do not ask for this")
        }
    };
    (answer, None)
}
