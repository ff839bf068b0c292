//! DescribeProducers: the producers that partitions remember, and where their open transactions begin.

use std::collections::BTreeMap;

use queen_auth::Resource;
use queen_kafka::{KafkaError, topic::TopicRef};
use queen_model::kafka::transactions::ActiveProducer;
use queen_wire::kafka::{
    ErrorCode,
    describe_producers::{Producer, Request, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, Hangup, Host, PARTITION_BYTES, memory::ResponseMemory, pacing};
use crate::kafka::{
    storage::Storage,
    topics::{Freshness, TopicCopy},
};

/// The memory that a producer takes while the response is built.
const PRODUCER_BYTES: usize = 100;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Result<Response<'a>, Hangup> {
    let mut wanted = BTreeMap::<&str, Vec<i32>>::new();
    for topic in request.topics {
        pacing::next_part().await;
        wanted.entry(topic.name).or_default().extend(topic.partition_indexes);
    }
    for indexes in wanted.values_mut() {
        indexes.sort_unstable();
        indexes.dedup();
    }
    let (named_bytes, mut memory) =
        (wanted.values().map(Vec::len).sum::<usize>() * PARTITION_BYTES, ResponseMemory::default());
    if !memory.has_room_within_limit(call, named_bytes) {
        let reason = "a response may take 100 MiB, and a sixteenth of a memory limit; ask for fewer partitions";
        return Err(Hangup::fault("refused a large Kafka DescribeProducers", reason));
    }
    memory.wait_for(call, named_bytes).await?;
    call.prepare(wanted.keys().map(|name| Resource::Topic(name))).await;
    let mut topics = Vec::new();
    for (name, indexes) in wanted {
        let copy = call.topic(&TopicRef::Name(name.into()), Freshness::Confirmed).await;
        let mut partitions = Vec::with_capacity(indexes.len());
        for partition_index in indexes {
            pacing::next_part().await;
            let producers = match &copy {
                Ok(copy) => read(call, copy, partition_index, &mut memory).await,
                Err(error) => Err(error.code.into()),
            };
            let (active_producers, KafkaError { code, message }) =
                producers.map_or_else(|error| (Vec::new(), error), |producers| (producers, KafkaError::default()));
            partitions.push(ResponsePartition {
                partition_index,
                error_code: code,
                error_message: message,
                active_producers,
            });
        }
        topics.push(ResponseTopic { name: name.into(), partitions });
    }
    Ok(Response { throttle_time_ms: 0, topics })
}

async fn read(
    call: Call<'_, impl Host>,
    topic: &TopicCopy,
    index: i32,
    memory: &mut ResponseMemory,
) -> Result<Vec<Producer>, KafkaError> {
    let index = topic.get().index(index)?;
    if topic.get().watermarks(index).high == 0 {
        return Ok(Vec::new());
    }
    let partition = topic.get().partition(index);
    let found = call.storage_for(Resource::Topic(&partition.name))?.producers(&call.credential(), partition).await;
    let producers = found.map_err(|refusal| call.refused(refusal))?.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    // The client asks again for the partitions that do not fit.
    if !memory.try_add_within_limit(call, producers.len() * PRODUCER_BYTES) {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
    }
    Ok(producers.into_iter().map(describe).collect())
}

fn describe(ActiveProducer { producer, last_sequence, time_s, open_from }: ActiveProducer) -> Producer {
    Producer {
        producer_id: producer.id.cast_signed(),
        producer_epoch: producer.epoch.into(),
        last_sequence: last_sequence.map_or(-1, u32::cast_signed),
        last_timestamp: time_s.cast_signed() * 1000,
        // Coordinators have no epochs here.
        coordinator_epoch: -1,
        current_txn_start_offset: open_from.map_or(-1, u64::cast_signed),
    }
}
