//! POST push with `kafkaBatches`: has the log judge each batch by its producer's sequence numbers.
//!
//! While the store's feature is off, the batches are stored whatever their numbers, and the response lacks `checked`. An
//! older broker, which ignores the member, does the same.

use std::rc::Rc;

use queen_contracts::Feature;
use queen_model::{
    kafka::request::{BatchOffsets, PartitionError, PushedBatch},
    record::Producer,
    request::{Answer, PushRequest, Request},
};
use queen_wire::{
    durable::{BatchProducer, Item, KafkaBatch},
    json::write::{Value, member},
};

use super::{
    Plan,
    push::{PushPlan, queue_is_gone, quoted},
};
use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply},
    shard::{gate::Admission, protocol::payload_of},
};

/// Size in bytes of a rendered result without the queue's name.
const RESULT_BYTES: usize = 52;

/// What the response needs from the batches.
pub(super) struct BatchesPlan {
    batches: Vec<PlannedBatch>,
    /// For each part, the queue's name as a JSON string, and the place of its first batch among the log's results.
    parts: Vec<(Vec<u8>, usize)>,
}

struct PlannedBatch {
    part: usize,
    /// Its place among the batches of that part.
    place: usize,
    count: u32,
    is_checked: bool,
}

impl Edge {
    pub(super) fn push_batches(
        self: &Rc<Self>,
        call: &Call<'_>,
        admission: Admission,
        mut request: PushRequest,
        pushed: &PushPlan,
        items: &[Item<'_>],
        batches: &[KafkaBatch],
    ) -> HandlerResult {
        let mut plan = BatchesPlan::new(&mut request, pushed, items, batches);
        if self.has_feature(Feature::FacadeIdempotence) || !plan.batches.iter().any(|batch| batch.is_checked) {
            return self.serve_write(call, admission, Request::Push(request), Plan::Batches(plan));
        }
        let edge = Rc::clone(self);
        Ok(call.respond_with_items(super::items_of_parts(&request.parts), async move {
            // Another broker may check this producer already. A batch that went by unchecked would be a gap to the log.
            let unknown = || ApiError::new(Code::StoreUnavailable, "the store cannot tell whether it checks batches");
            if !edge.confirm_feature(Feature::FacadeIdempotence).await.ok_or_else(unknown)? {
                request.parts.iter_mut().flat_map(|part| &mut part.batches).for_each(|batch| batch.producer = None);
                plan.batches.iter_mut().for_each(|batch| batch.is_checked = false);
            }
            let results = payload_of!(Answer::Produced, edge.write_log(admission, Request::Push(request)).await?);
            Ok(plan.reply(&results, &edge))
        }))
    }
}

impl BatchesPlan {
    /// Gives the parts of a request their batches.
    fn new(request: &mut PushRequest, pushed: &PushPlan, items: &[Item<'_>], batches: &[KafkaBatch]) -> Self {
        let (mut planned, mut start) = (Vec::with_capacity(batches.len()), 0);
        for &KafkaBatch { count, producer, has_predecessor } in batches {
            let (part, end) = (pushed.part_of(start), start + count as usize);
            let time_max_ms = items[start..end].iter().filter_map(|item| item.kafka_time_ms).max();
            let producer = producer.map(|BatchProducer { id, epoch, sequence }| Producer { id, epoch, sequence });
            let own = &mut request.parts[part].batches;
            planned.push(PlannedBatch { part, place: own.len(), count, is_checked: producer.is_some() });
            own.push(PushedBatch { count, producer, has_predecessor, time_max_ms });
            start = end;
        }
        let parts = request
            .parts
            .iter()
            .scan(0, |next, part| Some((quoted(&part.queue), std::mem::replace(next, *next + part.batches.len()))));
        Self { batches: planned, parts: parts.collect() }
    }

    /// `201 [{"index","queueName","status"}, …]`, in the order of the items. The first of a batch also has `offset` or
    /// `code`, and `checked`. If all queues are gone, the status is 404.
    pub(super) fn reply(&self, results: &[Result<BatchOffsets, PartitionError>], edge: &Edge) -> Reply {
        if results.iter().all(|result| *result == Err(PartitionError::UnknownTopic)) {
            return queue_is_gone(&self.parts[0].0).into();
        }
        let bytes = |batch: &PlannedBatch| (batch.count as usize + 1) * (RESULT_BYTES + self.parts[batch.part].0.len());
        let (mut body, mut queued) = (Vec::with_capacity(self.batches.iter().map(bytes).sum()), 0);
        let items = self.batches.iter().flat_map(|batch| (0..batch.count).map(move |at| (batch, at == 0)));
        Value::new(&mut body).array(items.enumerate(), |(index, (batch, is_first)), value| {
            let (queue, first_result) = &self.parts[batch.part];
            let result = results[first_result + batch.place];
            queued += u64::from(result.is_ok_and(|stored| !stored.is_duplicate));
            value.object(|body| {
                member(body, "index").number(index as u64);
                member(body, "queueName").json(queue);
                member(body, "status").plain(match result {
                    Ok(BatchOffsets { is_duplicate: false, .. }) => "queued",
                    Ok(_) => "duplicate",
                    Err(_) => "failed",
                });
                if is_first {
                    append_verdict(body, result, batch.is_checked);
                }
            });
        });
        edge.metrics.durable_pushed(queued);
        Reply::json(201, body)
    }
}

fn append_verdict(body: &mut Vec<u8>, result: Result<BatchOffsets, PartitionError>, is_checked: bool) {
    match result {
        Ok(stored) => member(body, "offset").number(stored.base),
        Err(PartitionError::UnknownTopic) => member(body, "code").plain(Code::QueueNotFound.word()),
        Err(PartitionError::OldEpoch) => member(body, "code").plain("old_epoch"),
        Err(PartitionError::NotInTransaction) => member(body, "code").plain("open_transaction"),
        Err(_) => member(body, "code").plain("out_of_order"),
    }
    if is_checked {
        member(body, "checked").boolean(true);
    }
}
