//! OffsetCommit: moves a group's cursors. The coordinator checks the member and writes.

use std::rc::Rc;

use queen_auth::Resource;
use queen_kafka::topic::{Topic, TopicRef};
use queen_model::kafka::{
    groups::{CommittedOffset, OffsetWrite},
    request::TopicPartition,
};
use queen_wire::kafka::{
    ErrorCode,
    offset_commit::{Request, RequestPartition, RequestTopic, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, Host, for_each, membership::member, pacing};
use crate::kafka::{
    groups::{GroupRequest, UNAVAILABLE, refusal_code},
    storage::Storage,
    topics::{Freshness, TopicCopy},
};

/// The longest metadata, in the units of UTF-16. That is how Apache Kafka counts.
const METADATA_CHARS_MAX: usize = 4096;

/// How many partitions get their rows at a time. The writes of other clients wait behind them.
const ROWS_PER_STEP: usize = 256;

/// The offsets of a request that have passed their checks.
#[derive(Default)]
pub(super) struct Commit {
    offsets: Vec<OffsetWrite>,
    /// Those that need a cursor in a partition without a row.
    rowless: Vec<(TopicPartition, OffsetWrite)>,
}

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let allowed = call.own_group(request.group_id).await.map(drop);
    call.prepare(request.topics.iter().map(|topic| Resource::Topic(topic.name))).await;
    let generation = request.generation_id_or_member_epoch;
    let (mut commit, mut topics) = (Commit::default(), Vec::new());
    let copies = for_each(&request.topics, async |topic| match allowed {
        Ok(()) => find_topic(call, topic, generation).await,
        Err(code) => Err(code),
    })
    .await;
    for (RequestTopic { name, partitions }, copy) in request.topics.iter().zip(copies) {
        pacing::next_part().await;
        let partitions = partitions.iter().map(|partition| {
            let added = copy.clone().and_then(|copy| commit.add(&copy.get(), partition));
            ResponsePartition {
                partition_index: partition.partition_index,
                error_code: added.err().unwrap_or_default(),
            }
        });
        topics.push(ResponseTopic { name: (*name).into(), partitions: pacing::collect(partitions).await });
    }
    let sent = commit.send(call, request.group_id, |offsets| GroupRequest::Commit {
        member: member(request.member_id, request.group_instance_id),
        generation,
        offsets,
    });
    if let Err(code) = sent.await {
        topics.iter_mut().for_each(|topic| refuse_accepted(topic, code));
    }
    Response { throttle_time_ms: 0, topics }
}

/// Gives this code to the partitions that have no error yet.
pub(super) fn refuse_accepted(topic: &mut ResponseTopic<'_>, code: ErrorCode) {
    let accepted = topic.partitions.iter_mut().filter(|partition| partition.error_code == ErrorCode::NONE);
    accepted.for_each(|partition| partition.error_code = code);
}

/// The topic of offsets that a client commits in this generation.
async fn find_topic(
    call: Call<'_, impl Host>,
    topic: &RequestTopic<'_>,
    generation: i32,
) -> Result<Rc<TopicCopy>, ErrorCode> {
    let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
    // A member has read what it commits. A tool may have seen the topic only through another broker.
    if generation < 0 {
        return call.confirmed_topic(topic.name, indexes).await;
    }
    let found = call.topic_with(&TopicRef::Name(topic.name.into()), indexes.max(), Freshness::Cached).await;
    let copy = found.map_err(|error| error.code)?;
    call.store_use(&copy).await;
    Ok(copy)
}

impl Commit {
    pub(super) fn add(&mut self, topic: &Topic, request: &RequestPartition<'_>) -> Result<(), ErrorCode> {
        let (index, metadata) = (topic.index(request.partition_index)?, request.committed_metadata.unwrap_or_default());
        if metadata.len() > METADATA_CHARS_MAX && metadata.encode_utf16().count() > METADATA_CHARS_MAX {
            return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
        }
        let offset = CommittedOffset {
            next: request.committed_offset,
            leader_epoch: request.committed_leader_epoch,
            metadata: metadata.to_owned(),
        };
        let is_bare_zero = offset.next == 0 && offset.metadata.is_empty();
        match topic.offset_write(index, Some(offset)) {
            write if is_bare_zero || write.partition.is_some() => self.offsets.push(write),
            write => self.rowless.push((topic.partition(index), write)),
        }
        Ok(())
    }

    /// Sends the offsets to the group's coordinator, in what `request` makes of them.
    pub(super) async fn send<H: Host>(
        self,
        call: Call<'_, H>,
        group: &str,
        request: impl Fn(Vec<OffsetWrite>) -> GroupRequest,
    ) -> Result<(), ErrorCode> {
        let Self { mut offsets, mut rowless } = self;
        if !H::Storage::OFFSETS_NEED_ROWS {
            offsets.extend(rowless.drain(..).map(|(_, write)| write));
        }
        let commit = |offsets| call.ask_group(group, request(offsets));
        for step in rowless.chunks(ROWS_PER_STEP) {
            // Rows are only created for a client that may commit.
            commit(Vec::new()).await?;
            let (partitions, writes): (_, Vec<_>) = step.iter().cloned().unzip();
            let storage = call.storage_for(Resource::Group(group))?;
            let ids = storage.create_partitions(&call.credential(), partitions).await.map_err(refusal_code)?;
            for (write, id) in writes.into_iter().zip(ids) {
                // If the topic is gone, the client's next attempt is told so.
                offsets.push(OffsetWrite { partition: Some(id.ok_or(UNAVAILABLE)?), ..write });
            }
        }
        if offsets.is_empty() { Ok(()) } else { commit(offsets).await.map(drop) }
    }
}
