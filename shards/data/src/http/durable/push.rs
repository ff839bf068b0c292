//! POST push: groups the items by partition and sends them to the store role in one request.

use std::{collections::HashMap, ops::Range, rc::Rc};

use queen_auth::Flow;
use queen_contracts::spool::{BufferedIds, SpoolOutcome};
use queen_coop as coop;
use queen_model::{
    id::Uuid,
    kafka::{
        batch::NO_TIME,
        headers,
        routing::{HIDDEN_WARNING, Routing},
    },
    record::{Record, Records},
    request::{PushPart, PushPartResult, PushRequest, Pushed, QueueIds, Request},
};
use queen_wire::{
    binary::Form,
    durable::{Item, Push, parse_push},
    headers::Headers,
    json::write::{Value, append_string, member},
};

use super::{Plan, binary::BinaryBody, queue_ids::parse_queue_ids, render::FRAME_BYTES};
use crate::{
    http::handler::{ApiError, Call, Code, Edge, Frame, HandlerOutcome, HandlerResult, ResponseBuffer},
    shard::gate::{DurableWrite, Write},
};

/// Maximum number of partitions in one push that are found by comparing their names. With more, a hash map is used.
const LINEAR_SEARCH_MAX: usize = 8;

/// With more partitions the map gets its final size, because it hashes all names at once whenever it grows.
const GROWING_INDEX_MAX: usize = 400;

/// Size in bytes of a record without its id and payload: flags and two lengths.
const RECORD_OVERHEAD_BYTES: usize = 12;

/// Size in bytes of a rendered result without its own transaction id and the queue's name.
const RESULT_BYTES: usize = 184;

/// A pass over a message costs as much as this many bytes.
const PLAN_BYTES: usize = 128;

/// No client sends a longer body without messages.
const EMPTY_BODY_BYTES_MAX: usize = 4096;

/// A message to push.
pub(super) struct Message<'a> {
    pub(super) queue: &'a str,
    pub(super) partition: &'a str,
    /// The transaction id that the producer gave.
    pub(super) id: Option<&'a str>,
    pub(super) trace: Option<Uuid>,
    /// JSON text.
    pub(super) payload: &'a [u8],
    pub(super) headers: Headers<'a>,
    /// The timestamp in the payload, if that is an envelope.
    pub(super) kafka_time_ms: Option<i64>,
}

/// What the response to a push needs from the messages.
pub(super) struct PushPlan {
    items: Vec<PlannedItem>,
    /// The transaction ids of the items that have one, as concatenated JSON strings.
    ids: Vec<u8>,
    /// The queue's name as a JSON string, for each part of the request.
    queues: Vec<Vec<u8>>,
    /// Whether the client wants counts instead of results, as a binary body can say.
    pub(super) is_counted: bool,
    /// By how much the results [outgrow](BinaryBody::check_growth) a binary body.
    pub(super) growth_bytes: usize,
    pub(super) may_spool: bool,
}

struct PlannedItem {
    /// Index of its partition in the parts of the request.
    part: u32,
    /// Its index in that part.
    at: u32,
    /// End of its transaction id in `ids`. An item without one has the same end as the item before it.
    id_end: u32,
}

impl Edge {
    pub(crate) fn durable_push(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        // The quota goes before a fault of the body, but an empty push is not throttled.
        let within_quota = self.check_quota(call.guard.quota(Flow::Produce).as_ref());
        if call.request.body.len() > EMPTY_BODY_BYTES_MAX {
            within_quota.clone()?;
        }
        self.push_items(call, out).map_err(|error| within_quota.err().unwrap_or(error))
    }

    fn push_items(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let binary = BinaryBody::of(call, Form::Push, self)?;
        let (body, Push { items, queue_ids, forbids_spool, kafka_batches }) = match &binary {
            Some(binary) => (binary.unpacked.payloads(), binary.unpacked.push(self.node.config.json_depth_max)?),
            None => (call.request.body, parse_push(call.request.body, call).map_err(ApiError::bad_request)?),
        };
        let is_counted = binary.as_ref().is_some_and(|binary| binary.unpacked.wants_counts());
        let queue_ids = parse_queue_ids(&queue_ids).map_err(ApiError::bad_request)?;
        if items.is_empty() {
            call.guard.checklist.waive();
            let none = Counts::default();
            out.with_body(&call.frame, 201, |body| if is_counted { none.render(body) } else { body.extend(b"[]") });
            return Ok(HandlerOutcome::Done);
        }
        let names = items.iter().map(|item| &*item.queue);
        let growth_bytes = binary.as_ref().map_or(Ok(0), |binary| binary.check_growth(names, self))?;
        let producer = call.producer();
        let (mut parts, mut plan) = coop::pausable(|| plan(messages(body, &items), producer, &queue_ids));
        (plan.is_counted, plan.growth_bytes) = (is_counted, growth_bytes);
        // Only the database can tell whether a queue has an id, and whether a batch is its producer's next.
        plan.may_spool = !forbids_spool && queue_ids.is_empty() && kafka_batches.is_empty();
        let write = Write::Durable(DurableWrite { may_spool: plan.may_spool, ..DurableWrite::of_pushes(&parts) });
        let writer = call.writer(binary.as_ref().map_or(body.len(), |binary| binary.bytes));
        let admission = self.admit(writer, write, || call.guard.check_pushes(&mut parts))?;
        let request = PushRequest { tenant: call.tenant, parts };
        if !kafka_batches.is_empty() {
            return self.push_batches(call, admission, request, &plan, &items, &kafka_batches);
        }
        self.serve_write(call, admission, Request::Push(request), Plan::Push(plan))
    }
}

/// The messages that a body lists.
fn messages<'i>(body: &'i [u8], items: &'i [Item<'_>]) -> impl ExactSizeIterator<Item = Message<'i>> + Clone {
    items.iter().map(|item| Message {
        queue: &item.queue,
        partition: &item.partition,
        id: item.transaction_id.as_deref(),
        trace: None,
        payload: &body[Range::from(item.payload)],
        headers: item.headers,
        kafka_time_ms: item.kafka_time_ms,
    })
}

/// Copies messages into records, grouped by partition. The partitions are in the order of their first messages.
/// `producer` is the subject of the token that authorized them.
pub(super) fn plan<'m>(
    messages: impl ExactSizeIterator<Item = Message<'m>> + Clone,
    producer: Option<&str>,
    queue_ids: &QueueIds,
) -> (Vec<PushPart>, PushPlan) {
    let mut parts = Parts { messages: messages.len(), ..Parts::default() };
    let mut planned = Vec::with_capacity(messages.len());
    let mut ids = Vec::new();
    let overhead = RECORD_OVERHEAD_BYTES + producer.map_or(0, str::len);
    for message in messages.clone() {
        coop::spend_bytes(PLAN_BYTES);
        let part = parts.index_of((message.queue, message.partition));
        let Part { records, bytes, .. } = &mut parts.all[part];
        if let Some(id) = message.id {
            append_string(&mut ids, id);
        }
        planned.push(PlannedItem { part: part as u32, at: *records as u32, id_end: ids.len() as u32 });
        *records += 1;
        *bytes += message.payload.len() + message.headers.json_bytes() + message.id.map_or(0, str::len) + overhead;
    }
    let mut push_parts: Vec<PushPart> = parts
        .all
        .iter()
        .inspect(|_| coop::spend(1))
        .map(|&Part { name: (queue, partition), records, bytes }| PushPart {
            queue: queue.into(),
            partition: partition.into(),
            records: Records {
                bytes: Vec::with_capacity(bytes),
                ends: Vec::with_capacity(records),
                hashes: Vec::with_capacity(records),
            },
            was_encrypted: false,
            queue_id: queue_ids.get(queue).copied(),
            must_exist: false,
            time_max_ms: None,
            batches: Vec::new(),
        })
        .collect();
    let mut encoded_headers = Vec::new();
    for (message, planned) in messages.zip(&planned) {
        coop::spend_bytes(PLAN_BYTES);
        let part = &mut push_parts[planned.part as usize];
        part.time_max_ms = part.time_max_ms.max(message.kafka_time_ms);
        let mut record = Record {
            id: message.id.map(str::as_bytes),
            is_untimed: message.kafka_time_ms == Some(NO_TIME),
            trace: message.trace,
            sub: producer.map(str::as_bytes),
            payload: message.payload,
            ..Record::default()
        };
        if !message.headers.is_empty() {
            record = headers::attach(record, message.headers.pairs(), &mut encoded_headers);
        }
        part.records.push(&record);
    }
    let queues = push_parts.iter().inspect(|_| coop::spend_bytes(PLAN_BYTES)).map(|part| quoted(&part.queue)).collect();
    (push_parts, PushPlan { items: planned, ids, queues, is_counted: false, growth_bytes: 0, may_spool: false })
}

pub(super) fn quoted(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len() + 2);
    append_string(&mut out, text);
    out
}

/// The error for a push whose queues all have other ids. `queue` is the name of one, as a JSON string.
pub(super) fn queue_is_gone(queue: &[u8]) -> ApiError {
    let queue = String::from_utf8_lossy(queue);
    let message = format!("There is no queue {queue} with the id in `ifQueueIds`; nothing was pushed");
    ApiError::new(Code::QueueNotFound, message)
}

/// The distinct partitions of a push.
#[derive(Default)]
struct Parts<'i> {
    all: Vec<Part<'i>>,
    /// The number of the push's messages. It has no more partitions than that.
    messages: usize,
    /// Index of the previous item's partition. Most pushes go to few partitions, many to just one.
    last: usize,
    /// Index by name. Empty up to [`LINEAR_SEARCH_MAX`] partitions.
    indexes: HashMap<(&'i str, &'i str), usize>,
}

struct Part<'i> {
    /// Its queue and its partition.
    name: (&'i str, &'i str),
    records: usize,
    bytes: usize,
}

impl<'i> Parts<'i> {
    /// The index of a partition, which is added if it is new.
    fn index_of(&mut self, name: (&'i str, &'i str)) -> usize {
        if self.all.get(self.last).is_some_and(|last| last.name == name) {
            return self.last;
        }
        let known = if self.all.len() <= LINEAR_SEARCH_MAX {
            self.all.iter().position(|known| known.name == name)
        } else {
            coop::spend_bytes(PLAN_BYTES);
            self.indexes.get(&name).copied()
        };
        self.last = known.unwrap_or_else(|| self.add(name));
        self.last
    }

    fn add(&mut self, name: (&'i str, &'i str)) -> usize {
        let index = self.all.len();
        coop::push(&mut self.all, Part { name, records: 0, bytes: 0 });
        if index == LINEAR_SEARCH_MAX {
            self.indexes.extend(self.all.iter().enumerate().map(|(index, part)| (part.name, index)));
        } else if index > LINEAR_SEARCH_MAX {
            if index == GROWING_INDEX_MAX {
                self.indexes.reserve(self.messages - index);
            }
            coop::spend(1);
            self.indexes.insert(name, index);
        }
        index
    }
}

impl PushPlan {
    /// `201 [{"index","message_id","transaction_id","queueName","status","offset"}, …]`, in the order of the items. An
    /// item whose queue is gone has `{"index","queueName","status":"failed","code"}`. If all have that, the status is 404.
    pub(super) fn write(&self, parts: &[PushPartResult], edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        if parts.iter().all(|part| part.messages.is_empty()) {
            return out.reply(frame, &queue_is_gone(&self.queues[0]).into());
        }
        let mut queued = 0;
        out.with_body(frame, 201, |body| queued = self.render(parts, body));
        edge.metrics.durable_pushed(queued);
    }

    /// `201 [{"index","message_id","transaction_id","queueName","status":"buffered"}, …]`, or 503.
    pub(super) fn write_spooled(&self, outcome: &SpoolOutcome, frame: &Frame, out: &mut ResponseBuffer) {
        match outcome {
            SpoolOutcome::Buffered(ids) => out.with_body(frame, 201, |body| self.render_buffered(*ids, body)),
            SpoolOutcome::Full(why) | SpoolOutcome::TenantFull(why) => {
                let message = format!("The database takes no pushes now, and neither does this broker's spool: {why}");
                out.reply(frame, &ApiError::new(Code::SpoolFull, message).into());
            }
        }
    }

    /// Frees what it and its results have for each partition. It may pause.
    pub(super) fn free(self, parts: Vec<PushPartResult>) {
        coop::pausable(|| self.queues.into_iter().zip(parts).for_each(|_| coop::spend_bytes(2 * PLAN_BYTES)));
    }

    /// A buffer that has to grow would take twice the size of the response.
    fn reserve(&self, body: &mut Vec<u8>) {
        let bytes = self.items.iter().map(|item| RESULT_BYTES + self.queues[item.part as usize].len());
        body.reserve(bytes.sum::<usize>() + self.ids.len() + FRAME_BYTES);
    }

    fn render_buffered(&self, ids: BufferedIds, body: &mut Vec<u8>) {
        if self.is_counted {
            return Counts { buffered: self.items.len() as u64, ..Counts::default() }.render(body);
        }
        self.reserve(body);
        Value::new(body).array(self.places().enumerate(), |(index, (part, at, own_id)), value| {
            let id = ids.of(part, at);
            value.object(|body| {
                member(body, "index").number(index as u64);
                member(body, "message_id").plain(id.text());
                append_transaction_id(own_id, id, member(body, "transaction_id"));
                member(body, "queueName").json(&self.queues[part]);
                member(body, "status").plain("buffered");
            });
        });
    }

    /// Each message's part, its place there and its own transaction id, in the order of the request.
    fn places(&self) -> impl Iterator<Item = (usize, usize, &[u8])> {
        let mut id_start = 0;
        self.items.iter().map(move |item| {
            let own_id = &self.ids[id_start..item.id_end as usize];
            id_start = item.id_end as usize;
            (item.part as usize, item.at as usize, own_id)
        })
    }

    /// Renders the results and returns how many messages were stored.
    fn render(&self, parts: &[PushPartResult], body: &mut Vec<u8>) -> u64 {
        if self.is_counted {
            let counts = self.counts(parts);
            counts.render(body);
            return counts.queued;
        }
        self.reserve(body);
        let mut queued = 0;
        Value::new(body).array(self.results(parts).enumerate(), |(index, result), value| {
            value.object(|body| {
                body.extend_from_slice(br#""index":"#);
                Value::new(body).number(index as u64);
                let Some(result) = result else {
                    member(body, "queueName").json(&self.queues[self.items[index].part as usize]);
                    member(body, "status").plain("failed");
                    return member(body, "code").plain(Code::QueueNotFound.word());
                };
                queued += u64::from(!result.is_duplicate);
                result.append_members(body);
            });
        });
        queued
    }

    pub(super) fn counts(&self, parts: &[PushPartResult]) -> Counts {
        let pushed = || parts.iter().flat_map(|part| &part.messages);
        let queued = pushed().filter(|message| matches!(message, Pushed::Queued { .. })).count() as u64;
        let answered = pushed().count() as u64;
        Counts { queued, duplicate: answered - queued, failed: self.items.len() as u64 - answered, buffered: 0 }
    }

    /// The result of each message, in the order of the request. `None` if its queue is gone.
    pub(super) fn results<'p>(
        &'p self,
        parts: &'p [PushPartResult],
    ) -> impl Iterator<Item = Option<PushedMessage<'p>>> {
        self.places().map(move |(part, at, own_id)| {
            let result = &parts[part];
            let (is_duplicate, offset, stamp_us) = match *result.messages.get(at)? {
                Pushed::Queued { offset, stamp_us } => (false, offset, stamp_us),
                Pushed::Duplicate { offset, stamp_us } => (true, offset, stamp_us),
            };
            // Number 0 means that the id is unknown.
            let id = if result.number == 0 { Uuid::default() } else { result.message_id(offset, stamp_us) };
            Some(PushedMessage { id, own_id, queue: &self.queues[part], offset, is_duplicate, routing: result.routing })
        })
    }

    /// The part that has the item at this place in the request.
    pub(super) fn part_of(&self, item: usize) -> usize {
        self.items[item].part as usize
    }

    /// The place in the request of a message, which is given by its part and its place there.
    pub(super) fn position(&self, part: usize, message: usize) -> Option<usize> {
        self.items.iter().position(|item| (item.part as usize, item.at as usize) == (part, message))
    }
}

/// How many messages of a push have each status.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) queued: u64,
    pub(super) duplicate: u64,
    failed: u64,
    buffered: u64,
}

impl Counts {
    /// `{"count","queued","duplicate","error","buffered"?}`.
    fn render(self, body: &mut Vec<u8>) {
        Value::new(body).object(|body| {
            member(body, "count").number(self.queued + self.duplicate + self.failed + self.buffered);
            member(body, "queued").number(self.queued);
            member(body, "duplicate").number(self.duplicate);
            member(body, "error").number(self.failed);
            if self.buffered > 0 {
                member(body, "buffered").number(self.buffered);
            }
        });
    }
}

/// The result of pushing a message.
pub(super) struct PushedMessage<'p> {
    pub(super) id: Uuid,
    /// Its transaction id as a JSON string. Empty if it has none.
    own_id: &'p [u8],
    /// The queue's name as a JSON string.
    pub(super) queue: &'p [u8],
    pub(super) offset: u64,
    pub(super) is_duplicate: bool,
    routing: Routing,
}

impl PushedMessage<'_> {
    /// Appends what follows the index in the result of a push. Every message pays for this, so it writes whole fragments.
    fn append_members(&self, body: &mut Vec<u8>) {
        let id = self.id.text();
        body.extend_from_slice(br#","message_id":""#);
        body.extend_from_slice(&id);
        if self.own_id.is_empty() {
            body.extend_from_slice(br#"","transaction_id":""#);
            body.extend_from_slice(&id);
            body.push(b'"');
        } else {
            body.extend_from_slice(br#"","transaction_id":"#);
            body.extend_from_slice(self.own_id);
        }
        body.extend_from_slice(br#","queueName":"#);
        body.extend_from_slice(self.queue);
        if self.is_duplicate {
            body.extend_from_slice(br#","status":"duplicate","offset":"#);
        } else {
            body.extend_from_slice(br#","status":"queued","offset":"#);
        }
        Value::new(body).number(self.offset);
        self.append_routing(body);
    }

    /// Appends a member if the message is not where the producer would expect it.
    pub(super) fn append_routing(&self, body: &mut Vec<u8>) {
        match self.routing {
            Routing::AsNamed => {}
            Routing::Hidden => member(body, "warning").text(HIDDEN_WARNING),
            Routing::Hashed(index) => member(body, "partition").plain(index.to_string()),
        }
    }

    /// Appends the transaction id. A message without one has its message id instead.
    pub(super) fn append_transaction_id(&self, value: Value<'_>) {
        append_transaction_id(self.own_id, self.id, value);
    }
}

fn append_transaction_id(own_id: &[u8], id: Uuid, value: Value<'_>) {
    if own_id.is_empty() { value.plain(id.text()) } else { value.json(own_id) }
}

#[cfg(test)]
mod tests {
    use queen_model::id::message_id;

    use super::*;

    fn planned(body: &str) -> (Vec<PushPart>, PushPlan) {
        let items = parse_push(body.as_bytes(), 8).expect("a push").items;
        plan(messages(body.as_bytes(), &items), Some("ada"), &QueueIds::new())
    }

    fn payloads(part: &PushPart) -> Vec<&str> {
        (0..part.records.len())
            .map(|index| std::str::from_utf8(part.records.get(index).payload).expect("JSON"))
            .collect()
    }

    #[test]
    fn items_go_to_their_partitions_in_the_order_of_first_appearance() {
        let (parts, _) = planned(
            r#"{"items":[{"queue":"b","payload":1},{"queue":"a","payload": [ 2 ] ,"transactionId":"t"},
            {"queue":"b","partition":"p","payload":3},{"queue":"b","payload":4}]}"#,
        );
        let named: Vec<_> = parts.iter().map(|part| (&*part.queue, &*part.partition, payloads(part))).collect();
        assert_eq!(named, [("b", "Default", vec!["1", "4"]), ("a", "Default", vec!["[ 2 ]"]), ("b", "p", vec!["3"])]);
        assert_eq!(parts[1].records.get(0).id, Some(&b"t"[..]));
        assert_eq!((parts[0].records.get(0).id, parts[0].records.get(0).sub), (None, Some(&b"ada"[..])));
    }

    #[test]
    fn items_find_their_partition_among_few_and_many() {
        // Two items per partition, with counts around the limit of the linear search.
        for count in [1, 7, 8, 9, 10, 300] {
            let item = |n: usize| format!(r#"{{"queue":"q{}","partition":"p{n}","payload":{n}}}"#, n % 3);
            let items: Vec<String> = (0..count).chain((0..count).rev()).map(item).collect();
            let (parts, plan) = planned(&format!(r#"{{"items":[{}]}}"#, items.join(",")));
            assert_eq!(parts.len(), count);
            for (n, part) in parts.iter().enumerate() {
                assert_eq!(payloads(part), [n.to_string(), n.to_string()]);
            }
            let indexes: Vec<usize> = plan.items.iter().map(|item| item.part as usize).collect();
            assert_eq!(indexes, (0..count).chain((0..count).rev()).collect::<Vec<_>>());
        }
    }

    #[test]
    fn results_come_in_the_order_of_the_items() {
        let (_, plan) = planned(
            r#"{"items":[{"queue":"b","payload":1},{"queue":"a\"","payload":2,"transactionId":""},
            {"queue":"b","payload":3,"transactionId":"t"}]}"#,
        );
        let part = |number, messages| PushPartResult { number, messages, ..PushPartResult::default() };
        let parts = [
            part(
                7,
                vec![
                    Pushed::Queued { offset: 5, stamp_us: 1_000_000 },
                    Pushed::Duplicate { offset: 2, stamp_us: 2_000 },
                ],
            ),
            part(8, vec![Pushed::Queued { offset: 0, stamp_us: 3_000 }]),
        ];
        let mut body = Vec::new();
        assert_eq!(plan.render(&parts, &mut body), 2);
        let ids = [message_id(7, 5, 1_000_000), message_id(8, 0, 3_000), message_id(7, 2, 2_000)];
        assert_eq!(
            String::from_utf8(body).expect("JSON"),
            format!(
                r#"[{{"index":0,"message_id":"{0}","transaction_id":"{0}","queueName":"b","status":"queued","offset":5}},{{"index":1,"message_id":"{1}","transaction_id":"","queueName":"a\"","status":"queued","offset":0}},{{"index":2,"message_id":"{2}","transaction_id":"t","queueName":"b","status":"duplicate","offset":2}}]"#,
                ids[0], ids[1], ids[2]
            )
        );
    }
}
