//! Queues as Kafka's topics: the `view`s of the queue routes, and the `watch` of a fetch. Their answers are the types of
//! [`queen_model::kafka::topic_json`].

use std::{rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::reads::{ListPartitionBytes, ListTopics};
use queen_model::{
    id::QueueId,
    kafka::{
        group_json,
        request::TopicWait,
        topic_json::{PartitionSize, PartitionSizes, TopicChanges, TopicJson, TopicList, View},
        topic_tag::{TaggedTopicRequest, TopicTag},
    },
    request::Request,
};
use queen_wire::{
    durable::{FetchWatch, WAIT_MAX_MS},
    name,
};
use serde::Serialize;

use super::{Plan, queue_ids::parse_optional_id, resources::queue_not_found, rights::spend_verdict};
use crate::http::handler::{
    ApiError, Call, Edge, Frame, HandlerOutcome, HandlerResult, Reply, ResponseBuffer, Right, Route, Work,
};

/// A request for one topic. If its wait ends early, it is sent again without a wait.
pub(super) struct TopicPlan {
    request: TaggedTopicRequest,
    /// With another id, the queue counts as missing.
    id: Option<QueueId>,
}

impl TopicPlan {
    pub(super) fn write(&self, changes: &TopicChanges, frame: &Frame, out: &mut ResponseBuffer) {
        if self.id.is_none_or(|id| id == changes.queue.id) {
            write_json(changes, frame, out);
        } else {
            out.reply(frame, &queue_not_found().into());
        }
    }
}

impl Edge {
    /// GET resources/queues or resources/queues/:queue, with a `view`. `None` for an unknown one: all releases then give the
    /// usual answer, which names no view.
    pub(super) fn read_view(self: &Rc<Self>, call: &Call<'_>, view: &str) -> Result<Option<HandlerOutcome>, ApiError> {
        let tenant = call.tenant;
        let outcome = match (call.frame.route, view) {
            (Route::DurableQueues, "topic") => {
                let read = ListTopics { tenant, id: parse_optional_id("id", call.parameter("id")?.as_deref())? };
                let (filter, users) = (call.guard.list_filter(Operation::Describe, None)?, self.users.is_some());
                self.serve_read(call, read, move |rows, frame, out| {
                    let rows = rows.iter().inspect(|_| spend_verdict());
                    let rows = rows.filter(|row| filter.allows(Operation::Describe, Resource::Topic(&row.queue.name)));
                    let list = TopicList { view: View::Topic, queues: rows.map(TopicJson::from).collect(), users };
                    write_json(&list, frame, out);
                })
            }
            (Route::DurableQueues, "offsets") => self.read_kafka_groups(call, group_json::View::Offsets),
            (Route::DurableQueues, "groups") => self.read_kafka_groups(call, group_json::View::Groups),
            (Route::DurableQueue, "topic") => {
                let max_wait_ms = call.parameter("maxWaitMs")?.map_or(Ok(0), |text| text.parse::<u64>());
                let max_wait_ms =
                    max_wait_ms.map_err(|_| ApiError::bad_request("`maxWaitMs` must be a whole number from 0 on"))?;
                let name = call.segment(0, "queue", name::check_queue)?;
                // A facade reads this for DescribeConfigs too, which does not imply Describe.
                if call.guard.clearance().allows_by_rule(Operation::DescribeConfigs, Resource::Topic(&name)) {
                    call.guard.checklist.tick(Right::Queue(Operation::Describe));
                } else {
                    call.guard.check(Operation::Describe, Resource::Topic(&name))?;
                }
                let request = TaggedTopicRequest {
                    tenant,
                    name,
                    since: call.parameter("since")?.as_deref().and_then(TopicTag::parse),
                    wait: TopicWait::Metadata,
                    max_wait_ms: max_wait_ms.min(WAIT_MAX_MS),
                };
                self.serve_topic(call, TopicPlan { request, id: None }, Route::WaitingQueue)
            }
            (Route::DurableQueue, "bytes") => self.partition_sizes(call),
            (Route::DurableQueue, "options") => self.serve_options(call),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// POST fetch with a `watch`.
    pub(super) fn watch_watermarks(
        self: &Rc<Self>,
        call: &Call<'_>,
        watch: &FetchWatch<'_>,
        id: Option<QueueId>,
        max_wait_ms: u64,
    ) -> HandlerResult {
        call.guard.check(Operation::Describe, Resource::Topic(&watch.queue))?;
        let (name, since) = (Arc::from(&*watch.queue), watch.since.as_deref().and_then(TopicTag::parse));
        let request = TaggedTopicRequest { tenant: call.tenant, name, since, wait: TopicWait::Watermarks, max_wait_ms };
        self.serve_topic(call, TopicPlan { request, id }, Route::WaitingFetch)
    }

    /// `waiting` is the route that a request counts for if it may wait.
    fn serve_topic(self: &Rc<Self>, call: &Call<'_>, plan: TopicPlan, waiting: Route) -> HandlerResult {
        if plan.request.max_wait_ms == 0 || plan.request.since.is_none() || self.node.is_stopping() {
            return Ok(call.pending(self.topic_now(plan)?));
        }
        let work = self.ask_store_parked(call, Request::TaggedTopic(plan.request.clone()), Plan::Topic(plan))?;
        Ok(call.waiting(work, waiting))
    }

    /// Sends a request that does not wait.
    pub(super) fn topic_now(self: &Rc<Self>, plan: TopicPlan) -> Result<Work, ApiError> {
        let request = TaggedTopicRequest { max_wait_ms: 0, ..plan.request.clone() };
        Ok(Work::Stored(self.ask_store(Request::TaggedTopic(request), Plan::Topic(plan))?))
    }

    fn partition_sizes(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, tenant, name) = (Rc::clone(self), call.tenant, call.durable_queue(Operation::Describe)?);
        Ok(call.respond_with(async move {
            let row = edge.queue_row(tenant, &name, None).await?.ok_or_else(queue_not_found)?;
            let sizes = edge.query(ListPartitionBytes { queue: row.id }).await?;
            let sizes =
                sizes.into_iter().map(|(name, bytes)| PartitionSize { name: name.to_string(), retained_bytes: bytes });
            let mut body = Vec::new();
            append(&mut body, &PartitionSizes { view: View::Bytes, partitions: sizes.collect() });
            Ok(Reply::json(200, body))
        }))
    }
}

pub(super) fn write_json(answer: &(impl Serialize + Sync), frame: &Frame, out: &mut ResponseBuffer) {
    out.with_body(frame, 200, |body| append(body, answer));
}

fn append(body: &mut Vec<u8>, answer: &impl Serialize) {
    serde_json::to_writer(Spending(body), answer).expect("the keys of its maps are strings or numbers");
}

struct Spending<'b>(&'b mut Vec<u8>);

impl std::io::Write for Spending<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        queen_coop::append(self.0, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
