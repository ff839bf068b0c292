//! DescribeTopicPartitions: what Metadata says of topics, in pages. Java's admin client prefers it.

use queen_auth::Resource;
use queen_kafka::topic::{topic_id, width};
use queen_wire::kafka::{
    describe_topic_partitions::{Cursor, Request, Response, ResponsePartition, ResponseTopic},
    metadata::RequestTopic,
};

use super::{Call, Hangup, Host, metadata::find_topics, pacing};

/// The maximum number of partitions on a page.
const PARTITIONS_MAX: i32 = 2000;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Result<Response<'a>, Hangup> {
    let start = request.cursor.unwrap_or_default();
    let mut named: Vec<_> =
        request.topics.iter().map(|topic| RequestTopic { name: Some(topic.name), ..Default::default() }).collect();
    named.retain(|topic| topic.name >= Some(&start.topic_name));
    pacing::sliced(named.len(), || named.sort_by_key(|topic| topic.name.inspect(|_| pacing::count_part()))).await;
    let (mut response, mut room) = (Response::default(), request.response_partition_limit.clamp(1, PARTITIONS_MAX));
    for found in find_topics(call, (!request.topics.is_empty()).then_some(named), false).await?.iter() {
        pacing::next_part().await;
        let row = match found {
            Ok(row) if *row.queue.name < *start.topic_name => continue,
            Ok(row) => row,
            Err(refusal) => {
                response.topics.push(ResponseTopic {
                    error_code: refusal.error_code,
                    name: refusal.name.clone(),
                    ..Default::default()
                });
                continue;
            }
        };
        let (name, view) = (&*row.queue.name, call.kafka.view());
        let width = width(row, call.kafka.config.default_partitions).cast_signed();
        let first = if name == start.topic_name { start.partition_index.clamp(0, width) } else { 0 };
        let end = width.min(first + room);
        let cluster = view.leading();
        let leaders = cluster.leaders(name, width.cast_unsigned()).skip(first as usize);
        let partitions = (first..end).zip(leaders).map(|(partition_index, leader_id)| {
            let (replica_nodes, isr_nodes) = (vec![leader_id], vec![leader_id]);
            ResponsePartition {
                partition_index,
                leader_id,
                leader_epoch: row.leader_epoch(partition_index.cast_unsigned()),
                replica_nodes,
                isr_nodes,
                ..Default::default()
            }
        });
        response.topics.extend((room > 0).then(|| ResponseTopic {
            name: Some(name.to_owned().into()),
            topic_id: topic_id(&row.queue),
            partitions: partitions.collect(),
            topic_authorized_operations: call.operations(Resource::Topic(name), true),
            ..Default::default()
        }));
        room -= end - first;
        if end < width {
            response.next_cursor = Some(Cursor { topic_name: name.to_owned().into(), partition_index: end });
            break;
        }
    }
    Ok(response)
}
