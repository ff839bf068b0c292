//! DescribeLogDirs: the stored bytes of the partitions that this broker leads. Its one directory is the database.

use std::collections::{BTreeSet, HashMap};

use queen_auth::Resource;
use queen_kafka::topic::{NAME_BYTES_MAX, width};
use queen_model::kafka::request::{PARTITIONS_MAX, TopicRow};
use queen_wire::kafka::{
    ErrorCode,
    describe_log_dirs::{LogDir, Request, Response, ResponsePartition, ResponseTopic},
};

use super::{
    Call, Hangup, Host,
    metadata::{Listed, TopicsBudget, all_topics},
    pacing,
};
use crate::kafka::storage::{Refusal, Storage};

/// The memory that a partition takes in the response, built and encoded. A topic takes as much, and its name twice.
const PARTITION_BYTES: usize = 64;

/// The partitions that a request names, by topic. `None` stands for all.
type Named<'a> = Option<HashMap<&'a str, BTreeSet<u32>>>;

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Result<Response<'static>, Hangup> {
    if let Err(error) = call.authorize(Resource::Cluster).await {
        return Ok(Response { error_code: error.code, ..Response::default() });
    }
    let mut named: Named<'_> = request.topics.is_some().then(HashMap::new);
    for topic in request.topics.unwrap_or_default() {
        for index in topic.partitions {
            named.get_or_insert_default().entry(topic.topic).or_default().insert(index.cast_unsigned());
            pacing::next_part().await;
        }
    }
    let described = match all_topics(call).await {
        Ok(mut listed) => {
            let _memory = call.reserve_bytes(keep_what_fits(call, &mut listed, &named).await).await?;
            describe(call, &listed, &named).await
        }
        Err(refusal) => Err(refusal),
    };
    let directory = LogDir { log_dir: call.kafka.config.store.into(), ..LogDir::default() };
    let directory = match described {
        Ok(topics) => LogDir { topics, ..directory },
        Err(_) => LogDir { error_code: ErrorCode::KAFKA_STORAGE_ERROR, ..directory },
    };
    Ok(Response { results: vec![directory], ..Response::default() })
}

/// Keeps the topics that are asked for and fit into the response. Returns the memory that they take.
async fn keep_what_fits(call: Call<'_, impl Host>, listed: &mut Listed, named: &Named<'_>) -> usize {
    let size = |name_bytes: usize, partitions: usize| 2 * name_bytes + (1 + partitions) * PARTITION_BYTES;
    let (mut room, mut total_bytes) = (TopicsBudget::new(call, size(NAME_BYTES_MAX, PARTITIONS_MAX as usize)), 0);
    listed
        .retain(|row| {
            let partitions = match named {
                Some(named) => named.get(&*row.queue.name).map_or(0, BTreeSet::len),
                None => width(row, call.kafka.config.default_partitions) as usize,
            };
            let bytes = size(row.queue.name.len(), partitions);
            let is_kept = partitions > 0 && room.take(call, bytes);
            total_bytes += if is_kept { bytes } else { 0 };
            is_kept
        })
        .await;
    total_bytes
}

async fn describe(
    call: Call<'_, impl Host>,
    listed: &Listed,
    named: &Named<'_>,
) -> Result<Vec<ResponseTopic<'static>>, Refusal> {
    let mut topics = Vec::new();
    for row in listed.iter() {
        let own = own_partitions(call, row, named).await;
        if own.is_empty() {
            continue;
        }
        let sizes = call.storage_for(Resource::Cluster)?.partition_bytes(&call.credential(), row).await?;
        let partitions = own.iter().map(|index| ResponsePartition {
            partition_index: index.cast_signed(),
            partition_size: sizes.get(index).map_or(0, |bytes| bytes.cast_signed()),
            ..ResponsePartition::default()
        });
        topics.push(ResponseTopic {
            name: row.queue.name.to_string().into(),
            partitions: pacing::collect(partitions).await,
        });
    }
    Ok(topics)
}

/// The partitions of a topic that are asked for, and that this broker leads.
async fn own_partitions(call: Call<'_, impl Host>, row: &TopicRow, named: &Named<'_>) -> Vec<u32> {
    let (name, view, config) = (&*row.queue.name, call.kafka.view(), &call.kafka.config);
    let cluster = view.leading();
    let leaders = (0..).zip(cluster.leaders(name, width(row, config.default_partitions)));
    let is_named = |index: &u32| named.as_ref().is_none_or(|named| named[name].contains(index));
    let own = leaders.map(|(index, leader)| (leader == config.node.id).then_some(index).filter(is_named));
    pacing::collect(own).await.into_iter().flatten().collect()
}
