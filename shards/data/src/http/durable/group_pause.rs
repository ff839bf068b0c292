//! Pauses and resumes a consumer group on one queue.

use std::{rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::Feature;
use queen_ids::TenantId;
use queen_model::{
    groups::{GroupAction, GroupChange},
    kafka::groups::GroupType,
    request::{Answer, Request},
};
use queen_wire::{json::write::member, name};

use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, Route},
    shard::protocol::payload_of,
};

impl Edge {
    /// POST consumer-groups/:group/queues/:queue/pause, and …/resume
    pub(crate) fn pause_group(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (group, queue) =
            (call.segment(0, "group", name::check_partition)?, call.segment(1, "queue", name::check_queue)?);
        call.guard.check(Operation::Read, Resource::Group(&group))?;
        call.guard.check(Operation::Read, Resource::Topic(&queue))?;
        let (edge, tenant, is_paused) = (Rc::clone(self), call.tenant, call.frame.route == Route::PauseGroup);
        Ok(call.respond_with(async move {
            edge.require_feature(Feature::JobControl, "pausing and resuming a group").await?;
            // Kafka's consumers may have joined a group that was paused, so any group can be resumed.
            if is_paused {
                edge.check_pause_holds(tenant, &group).await?;
            }
            let action = GroupAction::Pause(is_paused);
            let change = GroupChange { tenant, group: Arc::clone(&group), queue: Some(Arc::clone(&queue)), action };
            if payload_of!(Answer::GroupChanged, edge.ask_log(Request::ChangeGroup(change)).await?).registrations == 0 {
                return Err(match edge.queue_row(tenant, &queue, None).await? {
                    None => ApiError::new(Code::QueueNotFound, format!("There is no durable queue {queue:?}")),
                    Some(_) => ApiError::new(
                        Code::GroupNotFound,
                        format!("The group {group:?} has never read the queue {queue:?}, or was deleted there"),
                    ),
                });
            }
            Ok(Reply::object(200, |body| {
                member(body, "success").boolean(true);
                member(body, "consumerGroup").text(&group);
                member(body, "queueName").text(&queue);
                member(body, "paused").boolean(is_paused);
            }))
        }))
    }

    async fn check_pause_holds(&self, tenant: TenantId, group: &Arc<str>) -> Result<(), ApiError> {
        if self.kafka_presence(tenant, group).await?.is_none_or(|presence| presence.group_type == GroupType::Share) {
            return Ok(());
        }
        let message =
            format!("The Kafka group {group:?} cannot be paused: only a share group's fetches name their group");
        Err(ApiError::new(Code::KafkaMembers, message))
    }
}
