//! Produce: checks the batches, hands them to storage without a copy, and answers when they are durable.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use queen_contracts::DurableUsage;
use queen_kafka::{
    KafkaError,
    config::BatchRules,
    topic::TopicRef,
    validate::{BatchError, check_header, check_records, settle_time},
};
use queen_log::{
    kafka::{
        batch::RecordBatch,
        compression::Codec,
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

use super::{Call, Frame, Hangup, Host, Reply};
use crate::kafka::{
    storage::{Cause, PerPartition, Refusal, Storage},
    topics::Freshness,
    unix_ms,
};

/// The records of an uncompressed batch up to this size are checked on the shard.
const QUICK_BYTES: usize = 1024 * 1024;

/// The longest pause that a client is told to make.
const THROTTLE_MAX_MS: u64 = 30_000;

/// By this time after a pause, the requests that the client had sent before it have been served.
const THROTTLE_MEMORY_MS: u64 = 1_000;

/// What a connection remembers of its producer.
#[derive(Default)]
pub(in crate::kafka) struct ProducerState {
    /// Gives partitions their numbers in the pipelines.
    hasher: RandomState,
    pipeline: Pipeline,
    /// The batches that were throttled last. Those behind them cannot be stored, so they must not use up the rate.
    throttled: Pipeline,
    /// The codecs with which the client has sent a valid batch.
    proven_codecs: [bool; Codec::ALL.len()],
}

/// What storage says of the batches of a request.
type Appended = Result<PerPartition<BatchOffsets>, Refusal>;

/// A response in the making, with the batches that have passed their checks.
#[derive(Default)]
struct Draft {
    response: Response<'static>,
    parts: Vec<ProducePart>,
    /// One for each part.
    origins: Vec<Origin>,
}

/// Where a batch comes from.
struct Origin {
    /// The places of its topic and its partition in the request.
    topic: usize,
    partition: usize,
    /// Its partition's number in the pipelines, and its idempotent producer.
    sequence: Option<(u64, Producer)>,
    usage: DurableUsage,
}

pub(super) async fn serve<'c>(call: Call<'c, impl Host>, request: Request<'_>, frame: &Bytes) -> Reply<'c> {
    let (mut draft, acks) = (Draft::default(), request.acks);
    for topic in &request.topic_data {
        draft.add_topic(call, topic, acks, frame).await;
    }
    let submitted = draft.submit(call);
    Reply::AfterCommit(Box::pin(async move {
        if let Some(submitted) = submitted {
            draft.complete(call, submitted.await);
        }
        if acks != 0 {
            return Ok(Reply::Now(call.frame(&draft.response)));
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
    /// Checks the batches for one topic.
    async fn add_topic(&mut self, call: Call<'_, impl Host>, request: &RequestTopic<'_>, acks: i16, frame: &Bytes) {
        let topic = TopicRef::new(request.name, request.topic_id);
        let index_max = request.partition_data.iter().map(|partition| partition.index).max();
        let copy = match acks {
            -1..=1 => call.topic_with(&topic, index_max, Freshness::Cached).await,
            _ => Err(KafkaError::new(ErrorCode::INVALID_REQUIRED_ACKS, "acks must be -1, 0 or 1")),
        };
        let mut responses = Vec::with_capacity(request.partition_data.len());
        for partition in &request.partition_data {
            let bytes = frame.slice_ref(partition.records.unwrap_or_default());
            let producer = RecordBatch::first(&bytes).and_then(RecordBatch::producer);
            let state = &call.client.producer;
            let sequence =
                producer.map(|producer| (state.borrow().hasher.hash_one((&topic, partition.index)), producer));
            let has_predecessor =
                sequence.is_some_and(|(key, producer)| state.borrow_mut().pipeline.arrived(key, producer));
            let mut response = ResponsePartition { index: partition.index, ..ResponsePartition::default() };
            let checked = async {
                let copy = copy.as_ref().map_err(KafkaError::clone)?;
                let (to, rules) = (copy.get().partition(copy.get().index(partition.index)?), copy.get().rules);
                check_not_behind_throttled(call, sequence)?;
                let part = ProducePart { to, bytes: check_batch(call, bytes, rules).await?, has_predecessor };
                if rules.has_append_time {
                    response.log_append_time_ms = part.batch().time_max_ms();
                }
                Ok(part)
            };
            match checked.await {
                Ok(part) => {
                    let usage = DurableUsage::of_batches(std::slice::from_ref(&part));
                    self.origins.push(Origin {
                        topic: self.response.responses.len(),
                        partition: responses.len(),
                        sequence,
                        usage,
                    });
                    self.parts.push(part);
                }
                Err(error) => refuse(call, &mut response, error),
            }
            responses.push(response);
        }
        let (name, topic_id) = (request.name.to_owned().into(), request.topic_id);
        self.response.responses.push(ResponseTopic { name, topic_id, partition_responses: responses });
    }

    /// Hands the batches to storage, unless there are none or it refuses them at once.
    fn submit<H: Host>(&mut self, call: Call<'_, H>) -> Option<impl Future<Output = Appended> + use<H>> {
        let parts = std::mem::take(&mut self.parts);
        if parts.is_empty() {
            return None;
        }
        call.storage().append(&call.credential(), parts).map_err(|refusal| self.refuse_all(call, refusal)).ok()
    }

    /// Tells the client to pause, and makes it do so (KIP-219).
    fn throttle(&mut self, call: Call<'_, impl Host>, pause_ms: u64) {
        self.response.throttle_time_ms = pause_ms as i32;
        call.client.muted_until_ms.set(call.kafka.host.now_ms() + pause_ms);
        for (key, producer) in self.origins.iter().filter_map(|origin| origin.sequence) {
            call.client.producer.borrow_mut().throttled.arrived(key, producer);
        }
    }

    fn refuse_all(&mut self, call: Call<'_, impl Host>, refusal: Refusal) {
        if let Cause::Throttled { wait_ms } = refusal.cause {
            self.throttle(call, wait_ms.clamp(1, THROTTLE_MAX_MS));
        }
        let error = call.refused(refusal);
        for origin in &self.origins {
            refuse(
                call,
                &mut self.response.responses[origin.topic].partition_responses[origin.partition],
                error.clone().into(),
            );
        }
    }

    /// Fills in what storage has answered.
    fn complete(&mut self, call: Call<'_, impl Host>, appended: Appended) {
        let results = match appended {
            Ok(results) => results,
            Err(refusal) => return self.refuse_all(call, refusal),
        };
        for (origin, result) in self.origins.iter().zip(results) {
            let response = &mut self.response.responses[origin.topic].partition_responses[origin.partition];
            match result {
                Ok(BatchOffsets { base, log_start, .. }) => {
                    (response.base_offset, response.log_start_offset) = (base.cast_signed(), log_start.cast_signed());
                    call.kafka.counters.borrow_mut().produced += origin.usage;
                    if let Some((key, producer)) = origin.sequence {
                        call.client.producer.borrow_mut().pipeline.stored(key, producer);
                    }
                }
                Err(error) => refuse(call, response, code_of(error).into()),
            }
        }
    }
}

fn check_not_behind_throttled(call: Call<'_, impl Host>, sequence: Option<(u64, Producer)>) -> Result<(), KafkaError> {
    let Some((key, producer)) = sequence else { return Ok(()) };
    let throttled = &mut call.client.producer.borrow_mut().throttled;
    // If this is the throttled batch itself, the others may follow it.
    throttled.stored(key, producer);
    if !throttled.has_predecessor(key, producer) {
        return Ok(());
    }
    if call.kafka.host.now_ms() < call.client.muted_until_ms.get() + THROTTLE_MEMORY_MS {
        return Err(KafkaError::new(
            ErrorCode::REQUEST_TIMED_OUT,
            "An earlier batch was throttled; send that again first",
        ));
    }
    *throttled = Pipeline::default();
    Ok(())
}

/// Checks a batch, and returns the bytes to store.
async fn check_batch(call: Call<'_, impl Host>, bytes: Bytes, rules: BatchRules) -> Result<Bytes, BatchError> {
    let (batch, codec) = check_header(&bytes, call.version, rules)?;
    let is_proven = call.client.producer.borrow().proven_codecs[codec as usize];
    let time_max_ms = if codec == Codec::None && bytes.len() <= QUICK_BYTES {
        check_records(batch, rules)?
    } else if codec == Codec::None || rules.needs_keys || !is_proven {
        let bytes = bytes.clone();
        rt::offload(move || check_records(RecordBatch::first(&bytes).expect("just checked"), rules)).await?
    } else {
        batch.time_max_ms()
    };
    // Some producers leave the latest timestamp to the broker. All their batches have to be opened.
    call.client.producer.borrow_mut().proven_codecs[codec as usize] = time_max_ms == batch.time_max_ms();
    Ok(settle_time(batch, time_max_ms, rules, unix_ms())?.map_or(bytes, Bytes::from))
}

fn refuse(
    call: Call<'_, impl Host>,
    response: &mut ResponsePartition<'static>,
    BatchError { error, record }: BatchError,
) {
    call.count_error(error.code);
    let record_error = record.map(|index| RecordError {
        batch_index: index.cast_signed(),
        batch_index_error_message: error.message.clone(),
    });
    *response = ResponsePartition {
        index: response.index,
        error_code: error.code,
        base_offset: -1,
        record_errors: record_error.into_iter().collect(),
        error_message: error.message,
        ..ResponsePartition::default()
    };
}

/// The code for the error of a partition.
pub(super) fn code_of(error: PartitionError) -> ErrorCode {
    match error {
        PartitionError::UnknownTopic => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        PartitionError::OutOfOrder => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        PartitionError::OldEpoch => ErrorCode::INVALID_PRODUCER_EPOCH,
        PartitionError::OutOfRange => ErrorCode::OFFSET_OUT_OF_RANGE,
        PartitionError::OldLeaderEpoch => ErrorCode::FENCED_LEADER_EPOCH,
        PartitionError::Damaged => ErrorCode::KAFKA_STORAGE_ERROR,
        PartitionError::Unavailable => ErrorCode::NOT_ENOUGH_REPLICAS,
        PartitionError::InDoubt => ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    }
}
