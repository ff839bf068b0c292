//! POST reset: drops the messages of a queue on every node. The queue and its declaration remain.

use std::rc::Rc;

use queen_auth::{Operation, Resource::Topic};
use queen_ids::QueueKey;
use queen_wire::{body::parse_reset, json::write::member};

use crate::{
    http::handler::{Call, Edge, HandlerResult, Reply},
    shard::engine::check_not_inbox,
};

impl Edge {
    pub(crate) fn reset(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let queue = parse_reset(call.request.body, call)?;
        check_not_inbox(&queue)?;
        call.guard.check(Operation::Delete, Topic(&queue))?;
        let key = QueueKey { tenant: call.tenant, queue };
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            let dropped = edge.reset_everywhere(&key).await?;
            dropped.check(&format!("{} messages were dropped, but not those", dropped.messages))?;
            Ok(Reply::object(200, |body| {
                member(body, "queue").text(&key.queue);
                member(body, "dropped").number(dropped.messages);
            }))
        }))
    }
}
