//! AddPartitionsToTxn: writes partitions to the row of a transaction, all or none.

use std::{collections::BTreeMap, sync::Arc};

use queen_auth::Resource;
use queen_kafka::{
    topic::Topic,
    transaction::{TransactionCall, producer_of},
};
use queen_model::kafka::{
    request::{PartitionKey, TopicPartition},
    transactions::TRANSACTION_PARTITIONS_MAX,
};
use queen_wire::kafka::{
    ErrorCode,
    add_partitions_to_txn::{Request, RequestTopic, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, Host, for_each, pacing};

/// The partitions of a request that exist, each with the name of its topic.
#[derive(Default)]
struct Partitions(BTreeMap<PartitionKey, Arc<str>>);

impl Partitions {
    fn add(&mut self, topic: &Topic, index: i32) -> Result<(), ErrorCode> {
        let TopicPartition { name, key } = topic.partition(topic.index(index)?);
        // One too many is enough for the coordinator to refuse them.
        if self.0.len() <= TRANSACTION_PARTITIONS_MAX {
            self.0.insert(key, name);
        }
        Ok(())
    }
}

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let id = call.own_transactional_id(request.v3_and_below_transactional_id).await;
    call.prepare(request.v3_and_below_topics.iter().map(|topic| Resource::Topic(topic.name))).await;
    let (mut partitions, mut topics) = (Partitions::default(), Vec::new());
    let copies = for_each(&request.v3_and_below_topics, async |topic| match &id {
        Ok(_) => call.confirmed_topic(topic.name, topic.partitions.iter().copied()).await,
        Err(code) => Err(*code),
    })
    .await;
    for (RequestTopic { name, partitions: indexes }, copy) in request.v3_and_below_topics.into_iter().zip(copies) {
        pacing::next_part().await;
        let results = indexes.into_iter().map(|partition_index| {
            let added = copy.clone().and_then(|copy| partitions.add(&copy.get(), partition_index));
            ResponsePartition { partition_index, partition_error_code: added.err().unwrap_or_default() }
        });
        topics.push(ResponseTopic { name: name.into(), results_by_partition: pacing::collect(results).await });
    }
    let are_known = codes(&mut topics).all(|code| *code == ErrorCode::NONE);
    let outcome = match id {
        Ok(id) if are_known => {
            let producer = producer_of(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
            let add = TransactionCall::AddPartitions(producer, partitions.0.into_iter().collect());
            call.transact(id, add).await.err().unwrap_or_default()
        }
        _ => ErrorCode::OPERATION_NOT_ATTEMPTED,
    };
    codes(&mut topics).filter(|code| **code == ErrorCode::NONE).for_each(|code| *code = outcome);
    Response { throttle_time_ms: 0, results_by_topic_v3_and_below: topics }
}

fn codes<'t>(topics: &'t mut [ResponseTopic<'_>]) -> impl Iterator<Item = &'t mut ErrorCode> {
    topics.iter_mut().flat_map(|topic| &mut topic.results_by_partition).map(|result| &mut result.partition_error_code)
}
