//! The responses to ShareFetch and ShareAcknowledge.

use bytes::Bytes;
use queen_kafka::topic::as_topic_id;
use queen_wire::kafka::{ErrorCode, Records, Uuid, share_acknowledge, share_fetch};

use super::exchange::{Outcome, Outcomes};
use crate::kafka::{
    Host,
    handlers::{Call, Frame, fetch},
    pacing,
};

/// Also returns the size of its batches.
pub(super) async fn of_fetch(call: Call<'_, impl Host>, lock_ms: i32, outcomes: Outcomes) -> (Frame, usize) {
    use share_fetch::{Response, ResponsePartition, ResponseTopic};
    let (mut records, mut records_bytes, mut fields_bytes) = (Vec::new(), 0, 64);
    let topics = by_topic(call, outcomes, |partition_index, outcome| {
        let bytes = outcome.batches.iter().map(Bytes::len).sum();
        records.extend((bytes > 0).then_some(outcome.batches));
        records_bytes += bytes;
        fields_bytes += 48 + 20 * outcome.acquired.len();
        ResponsePartition {
            partition_index,
            error_code: outcome.fetch_error,
            acknowledge_error_code: outcome.ack_error.code,
            acknowledge_error_message: outcome.ack_error.message,
            records: if bytes > 0 { Records::External(bytes) } else { Records::default() },
            acquired_records: outcome.acquired,
            ..ResponsePartition::default()
        }
    });
    let responses = topics.await.into_iter().map(|(topic_id, partitions)| ResponseTopic { topic_id, partitions });
    let response = Response {
        throttle_time_ms: call.throttle_time_ms(),
        acquisition_lock_timeout_ms: lock_ms,
        responses: responses.collect(),
        ..Response::default()
    };
    let chunks = fetch::encode(call, &response, fields_bytes, records).await;
    (call.charged(Frame { chunks, charge: None }), records_bytes)
}

pub(super) async fn of_acknowledge(
    call: Call<'_, impl Host>,
    lock_ms: i32,
    outcomes: Outcomes,
) -> share_acknowledge::Response<'static> {
    use share_acknowledge::{Response, ResponsePartition, ResponseTopic};
    let topics = by_topic(call, outcomes, |partition_index, outcome| ResponsePartition {
        partition_index,
        error_code: outcome.ack_error.code,
        error_message: outcome.ack_error.message,
        ..ResponsePartition::default()
    });
    let responses = topics.await.into_iter().map(|(topic_id, partitions)| ResponseTopic { topic_id, partitions });
    Response { acquisition_lock_timeout_ms: lock_ms, responses: responses.collect(), ..Response::default() }
}

/// Describes each partition, and counts its errors.
async fn by_topic<P>(
    call: Call<'_, impl Host>,
    outcomes: Outcomes,
    mut describe: impl FnMut(i32, Outcome) -> P,
) -> Vec<(Uuid, Vec<P>)> {
    let mut topics = Vec::<(Uuid, Vec<P>)>::new();
    for (key, outcome) in outcomes {
        pacing::next_part().await;
        let codes = [outcome.fetch_error, outcome.ack_error.code];
        codes.into_iter().filter(|code| *code != ErrorCode::NONE).for_each(|code| call.count_error(code));
        let (id, partition) = (as_topic_id(key.topic), describe(key.index.cast_signed(), outcome));
        match topics.last_mut() {
            Some((last, partitions)) if *last == id => partitions.push(partition),
            _ => topics.push((id, vec![partition])),
        }
    }
    topics
}
