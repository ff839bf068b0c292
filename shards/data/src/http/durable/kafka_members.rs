//! GET consumer-groups/:group/members: the members of a Kafka group, as its coordinator has last stored them.

use std::{rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::reads::{GetSnapshot, ListGroups};
use queen_ids::TenantId;
use queen_kafka::group::roster::{ListedMember, members_in};
use queen_model::{
    kafka::groups::{GroupId, Presence},
    leases::truncated_name,
};
use queen_wire::{
    json::write::{Value, element, member},
    name,
};

use super::{failed, rights::spend_verdict};
use crate::http::handler::{ApiError, Call, Edge, HandlerResult, Reply, append_array};

/// The list ends with the member that brings it to this size.
const LIST_BYTES_MAX: usize = 1 << 20;

impl Edge {
    pub(crate) fn list_kafka_members(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (tenant, name) = (call.tenant, call.segment(0, "group", name::check_partition)?);
        call.guard.check(Operation::Describe, Resource::Group(&name))?;
        let (queue, clearance) = (call.parameter("queue")?.map(String::from), call.guard.clearance());
        let shows = move |topic: &str| {
            spend_verdict();
            queue.as_ref().is_none_or(|queue| queue == topic)
                && clearance.allows(Operation::Describe, Resource::Topic(topic))
        };
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            // A snapshot outlasts its coordinator, but the presence does not.
            let (snapshot, _room) = match edge.kafka_presence(tenant, &name).await? {
                Some(presence) if presence.members > 0 => {
                    let group = GroupId { tenant, name: Arc::clone(&name) };
                    edge.store.query_with_room(GetSnapshot { group }).await.map_err(failed)?
                }
                _ => Default::default(),
            };
            Ok(Reply::list(snapshot.len(), |body| append_group(body, &name, &snapshot, shows)).await)
        }))
    }

    /// What the store knows of a group that Kafka's clients have used.
    pub(super) async fn kafka_presence(
        &self,
        tenant: TenantId,
        group: &Arc<str>,
    ) -> Result<Option<Presence>, ApiError> {
        let listed = self.query(ListGroups { tenant, name: Some(Arc::clone(group)) }).await?;
        Ok(listed.into_iter().find_map(|(_, presence)| presence))
    }
}

fn append_group(body: &mut Vec<u8>, name: &str, snapshot: &[u8], shows: impl Fn(&str) -> bool) {
    let (members, mut more) = (members_in(snapshot), false);
    member(body, "group").text(name);
    member(body, "members").elements(|body| {
        for listed in members {
            queen_coop::spend(1);
            more = body.len() >= LIST_BYTES_MAX;
            if !more {
                element(body).object(|body| append_member(body, &listed, &shows));
            }
        }
    });
    member(body, "more").boolean(more);
}

fn append_member(body: &mut Vec<u8>, listed: &ListedMember, shows: impl Fn(&str) -> bool) {
    member(body, "clientId").text(truncated_name(&listed.client_id));
    member(body, "host").text(listed.client_host.trim_start_matches('/'));
    member(body, "instanceId").or_null(listed.instance_id.as_deref().map(truncated_name), Value::text);
    let shown = listed.assignment.iter().filter(|(topic, _)| shows(topic));
    append_array(body, "assignment", shown, |body, (topic, partitions)| {
        member(body, "queue").text(topic);
        member(body, "partitions").array(partitions, |&index, value| value.signed(index.into()));
    });
}
