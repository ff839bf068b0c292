//! Changes of consumer groups by operators: a seek, a deletion, and the time from which a group starts.

use std::{rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_model::{
    groups::{GroupAction, GroupChange, GroupChanged, SeekTarget},
    request::Request,
};
use queen_wire::{
    durable::{SeekTo, parse_seek, parse_subscription},
    json::write::{Value, member},
    name,
};

use super::Plan;
use crate::http::handler::{ApiError, Call, Code, Edge, Frame, HandlerResult, Reply, ResponseBuffer};

/// What was changed.
pub(super) struct GroupChangePlan {
    group: Arc<str>,
    queue: Option<Arc<str>>,
    action: Action,
}

enum Action {
    Delete,
    Seek {
        partition: Option<Arc<str>>,
        to_end: bool,
        time_us: Option<i64>,
    },
    StartFrom {
        /// As the client wrote it.
        timestamp: Box<str>,
    },
}

impl Edge {
    /// DELETE of a group on all queues, or on the one in the path.
    pub(crate) fn delete_consumer_group(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let registration = match call.parameter("deleteMetadata")? {
            None => true,
            Some(text) => {
                text.parse().map_err(|_| ApiError::bad_request("`deleteMetadata` must be `true` or `false`"))?
            }
        };
        let queue = call.path_segment(1, "queue", name::check_queue).map_err(ApiError::bad_request)?;
        self.change_group(call, queue, GroupAction::Delete { registration }, Action::Delete)
    }

    /// POST of a seek in a queue or in one partition.
    pub(crate) fn seek_consumer_group(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let queue = call.segment(1, "queue", name::check_queue)?;
        let partition = call.path_segment(2, "partition", name::check_partition).map_err(ApiError::bad_request)?;
        let seek = parse_seek(call.request.body, call, partition.is_some()).map_err(ApiError::bad_request)?;
        let (to, time_us) = match seek {
            SeekTo::End => (SeekTarget::End, None),
            SeekTo::Time(timestamp) => (SeekTarget::Time(timestamp.us), Some(timestamp.us)),
            SeekTo::Offset(offset) => (SeekTarget::Offset(offset), None),
        };
        let action = Action::Seek { partition: partition.clone(), to_end: to == SeekTarget::End, time_us };
        self.change_group(call, Some(queue), GroupAction::Seek { partition, to }, action)
    }

    /// POST of the time from which a group starts in partitions that are new to it.
    pub(crate) fn subscribe_consumer_group(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let timestamp = parse_subscription(call.request.body, call).map_err(ApiError::bad_request)?;
        let action = Action::StartFrom { timestamp: timestamp.text.into() };
        self.change_group(call, None, GroupAction::StartFrom(timestamp.us, call.guard.clearance()), action)
    }

    fn change_group(
        self: &Rc<Self>,
        call: &Call<'_>,
        queue: Option<Arc<str>>,
        change: GroupAction,
        action: Action,
    ) -> HandlerResult {
        let group = call.segment(0, "group", name::check_partition)?;
        let operation = if matches!(action, Action::Delete) { Operation::Delete } else { Operation::Read };
        call.guard.check(operation, Resource::Group(&group))?;
        call.guard.check_queues(Operation::Read, queue.as_deref())?;
        let plan = GroupChangePlan { group: Arc::clone(&group), queue: queue.clone(), action };
        let change = GroupChange { tenant: call.tenant, group, queue, action: change };
        self.serve_from_store(call, Request::ChangeGroup(change), Plan::GroupChange(plan))
    }
}

impl GroupChangePlan {
    pub(super) fn write(&self, changed: &GroupChanged, frame: &Frame, out: &mut ResponseBuffer) {
        let missing = match &self.action {
            Action::Seek { partition, .. } if changed.cursors == 0 => Some(match partition {
                Some(_) => (Code::PartitionNotFound, "Partition not found"),
                None => (Code::QueueNotFound, "Queue not found, or it has no partition"),
            }),
            _ => None,
        };
        let reply = Reply::with_code(missing.map(|(code, _)| code), |body| {
            member(body, "success").boolean(missing.is_none());
            if let Some((code, message)) = missing {
                member(body, "error").text(message);
                member(body, "code").plain(code.word());
            }
            member(body, "consumerGroup").text(&self.group);
            if let Some(queue) = &self.queue {
                member(body, "queueName").text(queue);
            }
            self.append_outcome(body, changed);
        });
        out.reply(frame, &reply);
    }

    fn append_outcome(&self, body: &mut Vec<u8>, changed: &GroupChanged) {
        match &self.action {
            Action::Delete => {
                member(body, "deletedPartitions").number(changed.cursors);
                member(body, "metadataDeleted").boolean(changed.registrations > 0);
            }
            Action::Seek { partition, to_end, time_us } => {
                match partition {
                    Some(partition) => {
                        member(body, "partitionName").text(partition);
                        member(body, "updated").boolean(changed.cursors > 0);
                    }
                    None => member(body, "partitionsUpdated").number(changed.cursors),
                }
                member(body, "seekToEnd").boolean(*to_end);
                member(body, "targetTimestamp").or_null(*time_us, Value::time_with_ms);
            }
            Action::StartFrom { timestamp } => {
                member(body, "newTimestamp").text(timestamp);
                member(body, "rowsUpdated").number(changed.registrations);
            }
        }
    }
}
