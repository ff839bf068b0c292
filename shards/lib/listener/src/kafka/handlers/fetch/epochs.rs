//! The leader epochs of a fetch, by which a consumer finds out that it has read records that are lost.

use queen_kafka::topic::Topic;
use queen_model::kafka::{epochs::EpochEnd, request::ConsumerState};
use queen_wire::kafka::fetch::{EpochEndOffset, RequestPartition};

/// What a request says of its consumer, in the epochs of the partition's log.
pub(super) fn consumer_of(
    request: &RequestPartition,
    topic: &Topic,
    index: u32,
    reads_committed: bool,
) -> ConsumerState {
    let [current_epoch, last_epoch] = [request.current_leader_epoch, request.last_fetched_epoch]
        .map(|epoch| (epoch >= 0).then(|| topic.log_epoch(index, epoch)));
    ConsumerState { reads_committed, current_epoch, last_epoch, ..ConsumerState::default() }
}

/// Whether a consumer with nothing left to read may have come there over records that are lost. Only storage can tell.
pub(super) fn may_have_diverged(consumer: &ConsumerState, topic: &Topic, index: u32, offset: u64, high: u64) -> bool {
    consumer.last_epoch.is_some() && consumer.divergence(offset, &topic.epochs(index), high) != Ok(None)
}

/// The field of the response.
pub(super) fn diverging_epoch(divergence: Option<EpochEnd>) -> EpochEndOffset {
    divergence.map(|end| EpochEndOffset { epoch: end.epoch, end_offset: end.offset.cast_signed() }).unwrap_or_default()
}
