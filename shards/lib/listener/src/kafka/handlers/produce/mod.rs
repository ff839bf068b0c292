//! Produce: checks the batches, hands them to storage without a copy, and answers when they are durable.

mod admission;
pub(crate) mod check;
mod transactional;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    mem,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use queen_auth::Quota;
use queen_contracts::DurableUsage;
use queen_coop as coop;
use queen_kafka::{
    KafkaError,
    topic::TopicRef,
    validate::{BAD_RECORDS_MAX, BatchError, RecordFault},
};
use queen_model::{
    bound::Arrival,
    kafka::{
        batch::RecordBatch,
        buffer::hand_over,
        producers::Pipeline,
        request::{BatchOffsets, PartitionError, ProducePart},
    },
    record::Producer,
};
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode,
    produce::{RecordError, Request, RequestTopic, Response, ResponsePartition, ResponseTopic},
};

use self::{check::Checker, transactional::Transaction};
use super::{Call, Frame, Hangup, Host, Reply, pacing};
use crate::{
    kafka::{
        authority::resources_of,
        storage::{Appended, Cause, Refusal, Storage},
        throttle::{self, Admission},
        topics::{Freshness, TopicCopy},
    },
    net::{budget::Charge, requests::Reservation},
};

/// The memory that it takes to name a bad record in a response.
const RECORD_ERROR_BYTES: usize = 100;

/// What a connection remembers of its producer.
#[derive(Default)]
pub(in crate::kafka) struct ProducerState {
    /// Gives partitions their numbers in the pipeline.
    hasher: RandomState,
    pipeline: RefCell<Pipeline>,
    checker: Checker,
    is_librdkafka: Cell<bool>,
}

/// A partition's number in the pipeline, and the idempotent producer of a batch for it.
type Sequence = Option<(u64, Producer)>;

impl ProducerState {
    /// Notes what the client says it is. Confluent's bindings of librdkafka give their own names.
    pub(super) fn note_software(&self, name: &str, version: &str) {
        self.is_librdkafka
            .set(name.contains("rdkafka") || version.contains("rdkafka") || name.starts_with("confluent-kafka"));
    }

    /// Whether a batch that is out of order has to get a retriable error instead, because one before it will come again.
    /// librdkafka would raise its epoch, and send the batches of all partitions that are in doubt with new sequence numbers.
    /// Those that were stored would be stored again.
    fn hides_gap(&self, sequence: Sequence) -> bool {
        self.is_librdkafka.get()
            && sequence.is_some_and(|(key, producer)| self.pipeline.borrow().has_predecessor(key, producer))
    }

    /// Notes the outcome of a batch. Unless its client will send it again, the batches behind it no longer wait for it.
    fn settle(&self, sequence: Sequence, code: ErrorCode) {
        let comes_again = matches!(
            code,
            ErrorCode::NOT_ENOUGH_REPLICAS
                | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
                | ErrorCode::REQUEST_TIMED_OUT
                | ErrorCode::KAFKA_STORAGE_ERROR
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                | ErrorCode::UNKNOWN_TOPIC_ID
        );
        let (Some((key, producer)), mut pipeline) = (sequence, self.pipeline.borrow_mut()) else { return };
        match code {
            ErrorCode::NONE => pipeline.stored(key, producer),
            _ if comes_again => pipeline.failed(key, producer),
            _ => pipeline.settled(key, producer),
        }
    }
}

/// A response in the making, with the batches that have passed their checks.
#[derive(Default)]
pub(super) struct Draft {
    acks: i16,
    response: Response<'static>,
    parts: Vec<ProducePart>,
    /// One for each part.
    origins: Vec<Origin>,
    /// One for each topic that has a `maxSize`.
    bounded: Vec<Arrival>,
    transaction: Transaction,
    /// The version of the rules that have allowed the parts.
    rights_version: Option<u64>,
    /// The client quota, and what counts for it: the frame without the batches that are refused before they are submitted.
    quota: Option<Quota>,
    quota_bytes: u64,
    /// For how much longer the batches may be held while storage is throttled.
    timeout: Duration,
    /// The number of bad records that the response names, and what they hold of the budget for responses.
    record_errors: usize,
    charges: Vec<Charge>,
    /// The memory of the batches that have grown by being repacked.
    repacked: Vec<Reservation>,
}

/// Where a batch comes from.
struct Origin {
    /// The places of its topic and its partition in the request.
    topic: usize,
    partition: usize,
    sequence: Sequence,
    usage: DurableUsage,
    sent_bytes: u64,
    is_transactional: bool,
}

/// Checks the batches of a request, which lies in `frame`.
pub(super) async fn check(call: Call<'_, impl Host>, request: Request<'_>, frame: &Bytes) -> Draft {
    // The answer has to reach the client before its own timer ends.
    let (acks, timeout) = (request.acks, Duration::from_millis(request.timeout_ms.max(0) as u64 * 9 / 10));
    let mut draft = Draft { acks, timeout: if acks == 0 { Duration::MAX } else { timeout }, ..Draft::default() };
    (draft.rights_version, draft.quota_bytes) = (admission::rights_version(call), frame.len() as u64);
    call.client.throttle.has_unacked.update(|has_unacked| has_unacked || acks == 0);
    // Some clients send an empty id for none.
    let transactional_id = request.transactional_id.filter(|name| !name.is_empty());
    if let Some(name) = transactional_id {
        draft.transaction.authorize(call, name, &request).await;
    }
    call.prepare_topics(request.topic_data.iter().map(|topic| TopicRef::new(topic.name, topic.topic_id))).await;
    let mut unused = Vec::new();
    for topic in &request.topic_data {
        unused.extend(draft.add_topic(call, topic, transactional_id, frame).await);
    }
    call.store_uses(unused.iter()).await;
    draft
}

/// Submits the batches that have passed. They get the frame's memory, so nothing else should refer to that any more.
pub(super) async fn serve<'c, H: Host>(
    call: Call<'c, H>,
    mut draft: Draft,
    admission: Option<Admission<'c, H>>,
    frame: Bytes,
) -> Reply<'c> {
    let mut submitted = None;
    if let Some(admission) = admission {
        // Only a batch that shares its request may be copied.
        let units = if draft.parts.len() > 1 { frame.len() / (4 * coop::UNIT_BYTES) } else { 0 };
        rt::sliced(units, || hand_over(frame, &mut draft.parts)).await;
        let (transaction, parts) = (draft.transaction.take(), mem::take(&mut draft.parts));
        let timeout = if draft.acks == 0 { Duration::MAX } else { draft.timeout };
        let checked = resources_of(transaction.as_ref(), &parts).try_for_each(|resource| call.require(resource));
        let (credential, authority) = (call.credential(), call.client.authority());
        let append = |()| call.kafka.storage().append(&credential, &authority, transaction, parts, timeout);
        match checked.map_err(Refusal::from).and_then(append) {
            Ok(appended) => {
                submitted = Some(appended);
                draft.note_pause(admission.confirm(draft.quota.as_ref(), draft.quota_bytes));
            }
            Err(refusal) => draft.refuse_all(call, refusal),
        }
    }
    Reply::AfterCommit(Box::pin(async move {
        if let Some(submitted) = submitted {
            draft.complete(call, submitted.await).await;
        }
        if draft.acks != 0 {
            return Ok(Reply::Now(call.respond(&draft.response).await));
        }
        // The client expects no response. Only the end of its connection can tell it of an error.
        let mut partitions = draft.response.responses.iter().flat_map(|topic| &topic.partition_responses);
        match partitions.find(|partition| partition.error_code != ErrorCode::NONE) {
            Some(failed) => Err(Hangup::fault(
                "dropped Kafka records that were sent with acks=0",
                failed.error_code.name().unwrap_or_default(),
            )),
            None => Ok(Reply::Now(Frame::default())),
        }
    }))
}

impl Draft {
    /// Checks the batches for one topic. Returns it if these are the first that it gets.
    async fn add_topic(
        &mut self,
        call: Call<'_, impl Host>,
        request: &RequestTopic<'_>,
        transactional_id: Option<&str>,
        frame: &Bytes,
    ) -> Option<Rc<TopicCopy>> {
        let topic = TopicRef::new(request.name, request.topic_id);
        let index_max = request.partition_data.iter().map(|partition| partition.index).max();
        let copy = match (self.acks, self.transaction.refusal()) {
            (-1..=1, Some(refusal)) => Err(refusal),
            (-1..=1, None) => self.find_topic(call, &topic, index_max).await,
            _ => {
                call.checklist().waive();
                Err(KafkaError::new(ErrorCode::INVALID_REQUIRED_ACKS, "acks must be -1, 0 or 1"))
            }
        };
        let (mut responses, first_part) = (Vec::with_capacity(request.partition_data.len()), self.parts.len());
        for partition in &request.partition_data {
            coop::spend(1);
            rt::yield_if_spent().await;
            let bytes = frame.slice_ref(partition.records.unwrap_or_default());
            let producer = RecordBatch::first(&bytes).and_then(RecordBatch::producer);
            let state = &call.client.producer;
            let sequence = producer.map(|producer| (state.hasher.hash_one((&topic, partition.index)), producer));
            let has_predecessor =
                sequence.is_some_and(|(key, producer)| state.pipeline.borrow_mut().arrived(key, producer));
            let mut response = ResponsePartition { index: partition.index, ..ResponsePartition::default() };
            let sent_bytes = bytes.len() as u64;
            let checked = async {
                let copy = copy.as_ref().map_err(KafkaError::clone)?;
                let (to, rules) = (copy.get().partition(copy.get().index(partition.index)?), copy.get().rules);
                let bytes = state.checker.check(call, bytes, transactional_id.is_some(), rules).await?;
                if bytes.len() as u64 > sent_bytes {
                    self.reserve(call, bytes.len())?;
                }
                let part = ProducePart { to, bytes: bytes.into(), has_predecessor };
                if let Some(name) = transactional_id
                    && part.batch().is_transactional()
                {
                    self.transaction.admit(call, name).await?;
                }
                if rules.has_append_time {
                    response.log_append_time_ms = part.batch().time_max_ms();
                }
                Ok::<_, BatchError>(part)
            };
            match checked.await {
                Ok(part) => {
                    let usage = DurableUsage::of_batches(std::slice::from_ref(&part));
                    self.origins.push(Origin {
                        topic: self.response.responses.len(),
                        partition: responses.len(),
                        sequence,
                        usage,
                        sent_bytes,
                        is_transactional: transactional_id.is_some() && part.batch().is_transactional(),
                    });
                    self.parts.push(part);
                }
                Err(BatchError { error, records }) => {
                    refuse(call, &mut response, sequence, error);
                    self.quota_bytes -= sent_bytes;
                    response.record_errors = self.name_records(call, &records);
                }
            }
            responses.push(response);
        }
        if let (Ok(copy), parts @ [first, ..]) = (&copy, &self.parts[first_part..])
            && copy.get().row.queue.options.max_size > 0
        {
            self.bounded.push(Arrival {
                queue: Arc::clone(&first.to.name),
                messages: parts.iter().map(|part| part.batch().offsets()).sum(),
                is_transactional: first.batch().is_transactional(),
            });
        }
        let (name, topic_id) = (request.name.to_owned().into(), request.topic_id);
        self.response.responses.push(ResponseTopic { name, topic_id, partition_responses: responses });
        copy.ok()
            .filter(|copy| self.parts.len() > first_part && !copy.get().row.queue.options.topic.has_fixed_indexing())
    }

    /// Finds a topic. If storage is throttled, that is tried again within the timeout.
    async fn find_topic(
        &mut self,
        call: Call<'_, impl Host>,
        topic: &TopicRef,
        index_max: Option<i32>,
    ) -> Result<Rc<TopicCopy>, KafkaError> {
        loop {
            let found = call.topic_with(topic, index_max, Freshness::Cached).await;
            let pause_ms = call.client.throttle.asked_ms.take();
            let Some(error) =
                found.as_ref().err().filter(|error| pause_ms > 0 && error.code == ErrorCode::NOT_ENOUGH_REPLICAS)
            else {
                return found;
            };
            self.note_pause(pause_ms);
            let pause = Duration::from_millis(pause_ms.into());
            if pause > self.timeout || call.kafka.host.is_stopping() {
                return Err(KafkaError { code: ErrorCode::REQUEST_TIMED_OUT, ..error.clone() });
            }
            self.timeout -= pause;
            Box::pin(rt::sleep(pause)).await;
        }
    }

    /// Reserves the memory of a batch that its request does not cover. Waiting could block those who hold it.
    fn reserve(&mut self, call: Call<'_, impl Host>, bytes: usize) -> Result<(), KafkaError> {
        let mut reservation = call.kafka.host.requests().reservation();
        if !reservation.try_resize(bytes) {
            let message = "There is no memory to repack the batch now (QUEEN_HTTP_MAX_BUFFERED_BYTES)";
            return Err(KafkaError::new(ErrorCode::NOT_ENOUGH_REPLICAS, message));
        }
        self.repacked.push(reservation);
        Ok(())
    }

    fn note_pause(&mut self, pause_ms: u32) {
        self.response.throttle_time_ms = self.response.throttle_time_ms.max(pause_ms.cast_signed());
    }

    /// The entries for the bad records of a batch. A few compressed bytes may have thousands, so beyond the first they
    /// are limited for the whole response, and by the node's budget.
    fn name_records(&mut self, call: Call<'_, impl Host>, records: &[(u32, RecordFault)]) -> Vec<RecordError<'static>> {
        let mut count = records.len().min(BAD_RECORDS_MAX.saturating_sub(self.record_errors).max(1));
        if count > 1 {
            match call.kafka.host.unsent().charge(count * RECORD_ERROR_BYTES) {
                Some(charge) => self.charges.push(charge),
                None => count = 1,
            }
        }
        self.record_errors += count;
        let entry = |&(index, fault): &(u32, RecordFault)| RecordError {
            batch_index: index.cast_signed(),
            batch_index_error_message: Some(fault.message().into()),
        };
        records[..count].iter().map(entry).collect()
    }

    fn refuse(&mut self, call: Call<'_, impl Host>, origin: &Origin, error: KafkaError) {
        let response = &mut self.response.responses[origin.topic].partition_responses[origin.partition];
        refuse(call, response, origin.sequence, error);
    }

    fn refuse_all(&mut self, call: Call<'_, impl Host>, refusal: Refusal) {
        let error = call.refused(refusal);
        mem::take(&mut self.origins).iter().for_each(|origin| self.refuse(call, origin, error.clone()));
    }

    /// Takes back the charges for the batches that are sure not to be stored.
    fn refund(&mut self, call: Call<'_, impl Host>, is_refused: impl Fn(usize) -> bool) {
        let (mut count, mut usage, mut bytes) = (0, DurableUsage::default(), 0);
        for (_, origin) in self.origins.iter().enumerate().filter(|&(place, _)| is_refused(place)) {
            (count, bytes) = (count + 1, bytes + origin.sent_bytes);
            usage += origin.usage;
        }
        if count > 0 {
            let bytes = if count == self.origins.len() { self.quota_bytes } else { bytes };
            let pause_ms = throttle::refund(call.client, usage, self.quota.as_ref(), bytes);
            self.response.throttle_time_ms = pause_ms.cast_signed();
        }
    }

    /// Fills in what storage has answered.
    async fn complete(&mut self, call: Call<'_, impl Host>, appended: Result<Appended, Refusal>) {
        let Appended { results, refusals, pause_ms } = match appended {
            Ok(appended) => appended,
            Err(refusal) => {
                self.refund(call, |_| !refusal.may_have_written());
                return self.refuse_all(call, refusal);
            }
        };
        self.refund(call, |place| results[place].is_err_and(|error| error != PartitionError::InDoubt));
        self.note_pause(pause_ms);
        call.client.throttle.was_held.set(pause_ms > 0);
        let mut refusals: BTreeMap<_, _> = refusals.into_iter().collect();
        for (place, (origin, result)) in self.origins.iter().zip(results).enumerate() {
            pacing::next_part().await;
            let response = &mut self.response.responses[origin.topic].partition_responses[origin.partition];
            let error = match (result, refusals.remove(&place)) {
                (Ok(BatchOffsets { base, log_start, .. }), _) => {
                    (response.base_offset, response.log_start_offset) = (base.cast_signed(), log_start.cast_signed());
                    call.kafka.counters.borrow_mut().produced += origin.usage;
                    call.client.producer.settle(origin.sequence, ErrorCode::NONE);
                    continue;
                }
                (Err(error), Some(refusal)) => error_of(refusal, error),
                (Err(PartitionError::OutOfOrder), None) if call.client.producer.hides_gap(origin.sequence) => {
                    KafkaError::new(ErrorCode::NOT_ENOUGH_REPLICAS, "An earlier batch has to be sent again first")
                }
                (Err(error), None) => transactional::explain(call, error, origin.is_transactional),
            };
            refuse(call, response, origin.sequence, error);
        }
    }
}

fn refuse(call: Call<'_, impl Host>, response: &mut ResponsePartition<'static>, sequence: Sequence, error: KafkaError) {
    call.count_error(error.code);
    call.client.producer.settle(sequence, error.code);
    *response = ResponsePartition {
        index: response.index,
        error_code: error.code,
        base_offset: -1,
        error_message: error.message,
        ..ResponsePartition::default()
    };
}

/// The error for a batch that storage has refused, while it may have taken others of the request.
fn error_of(refusal: Refusal, error: PartitionError) -> KafkaError {
    let code = match refusal.cause {
        Cause::Forbidden => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        // All clients send the batch again for this one.
        Cause::Throttled { .. } => ErrorCode::REQUEST_TIMED_OUT,
        Cause::Unavailable | Cause::Unreached | Cause::Maintenance => code_of(error),
    };
    KafkaError::new(code, refusal.message)
}

/// The code for the error of a partition.
pub(super) fn code_of(error: PartitionError) -> ErrorCode {
    match error {
        PartitionError::UnknownTopic => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        PartitionError::OutOfOrder => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        PartitionError::OldEpoch => ErrorCode::INVALID_PRODUCER_EPOCH,
        PartitionError::UnknownTransaction => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
        PartitionError::NotInTransaction | PartitionError::TransactionDoomed | PartitionError::TransactionFull => {
            ErrorCode::INVALID_TXN_STATE
        }
        PartitionError::TooLarge => ErrorCode::MESSAGE_TOO_LARGE,
        PartitionError::OutOfRange => ErrorCode::OFFSET_OUT_OF_RANGE,
        PartitionError::OldLeaderEpoch => ErrorCode::FENCED_LEADER_EPOCH,
        PartitionError::Unreadable => ErrorCode::KAFKA_STORAGE_ERROR,
        // Not all clients would send the batch again for CONCURRENT_TRANSACTIONS.
        PartitionError::Unavailable | PartitionError::TransactionBusy => ErrorCode::NOT_ENOUGH_REPLICAS,
        PartitionError::InDoubt => ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    }
}
