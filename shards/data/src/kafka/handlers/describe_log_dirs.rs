//! DescribeLogDirs: the stored bytes of the partitions that this broker leads. Its one directory is the database.

use std::collections::HashSet;

use queen_kafka::topic::width;
use queen_wire::kafka::{
    ErrorCode,
    describe_log_dirs::{LogDir, Request, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, Host, metadata::all_topics};
use crate::kafka::storage::{Refusal, Storage};

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response<'static> {
    if let Err(error) = call.authorize() {
        return Response { error_code: error.code, ..Response::default() };
    }
    let directory = LogDir { log_dir: call.kafka.config.store.into(), ..LogDir::default() };
    let directory = match describe(call, &request).await {
        Ok(topics) => LogDir { topics, ..directory },
        Err(_) => LogDir { error_code: ErrorCode::KAFKA_STORAGE_ERROR, ..directory },
    };
    Response { results: vec![directory], ..Response::default() }
}

async fn describe(call: Call<'_, impl Host>, request: &Request<'_>) -> Result<Vec<ResponseTopic<'static>>, Refusal> {
    let named = request
        .topics
        .iter()
        .flatten()
        .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic, index.cast_unsigned())));
    let (named, view, config) = (named.collect::<HashSet<_>>(), call.kafka.view(), &call.kafka.config);
    let mut topics = Vec::new();
    for row in all_topics(call).await?.iter() {
        let name = &*row.queue.name;
        let wanted = (0..width(row, config.default_partitions))
            .filter(|&index| request.topics.is_none() || named.contains(&(name, index)));
        let own: Vec<_> = wanted.filter(|&index| view.cluster.leader(name, index).id == config.node.id).collect();
        if own.is_empty() {
            continue;
        }
        let sizes = call.storage().partition_bytes(&call.credential(), row).await?;
        let partitions = own.iter().map(|index| ResponsePartition {
            partition_index: index.cast_signed(),
            partition_size: sizes.get(index).map_or(0, |bytes| bytes.cast_signed()),
            ..ResponsePartition::default()
        });
        topics.push(ResponseTopic { name: name.to_owned().into(), partitions: partitions.collect() });
    }
    Ok(topics)
}
