//! DELETE group: deletes a consumer group on every node, so that no messages are kept for it any more.

use std::rc::Rc;

use queen_auth::{Operation, Resource};
use queen_ids::GroupKey;
use queen_wire::json::write::member;

use crate::http::handler::{Call, Edge, HandlerResult, Reply};

impl Edge {
    pub(crate) fn delete_group(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let key = GroupKey { tenant: call.tenant, queue: call.queue()?, group: call.name(1, "group")? };
        call.guard.check(Operation::Delete, Resource::Group(&key.group))?;
        call.guard.check(Operation::Read, Resource::Topic(&key.queue))?;
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            let dropped = edge.drop_group_everywhere(&key).await?;
            dropped.check("The group was dropped, but not")?;
            Ok(group_deleted(&key, dropped.existed, dropped.messages))
        }))
    }
}

/// `{"queue","group","deleted","dropped"}`. `messages` is the number of those that only this group had yet to consume.
fn group_deleted(key: &GroupKey, existed: bool, messages: u64) -> Reply {
    Reply::object(200, |body| {
        member(body, "queue").text(&key.queue);
        member(body, "group").text(&key.group);
        member(body, "deleted").boolean(existed);
        member(body, "dropped").number(messages);
    })
}
