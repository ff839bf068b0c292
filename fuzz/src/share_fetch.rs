//! A ShareFetch behind its codec. Its acks ascend and cover the offsets that it names, and its session is a set.

use std::collections::BTreeSet;

use queen_kafka::share_session::{ShareSession, forgotten_keys, partition_key, read_acks};
use queen_wire::kafka::{decode_request, share_fetch::Request};

/// Reads the body of a request of version 2.
pub fn share_fetch(data: &[u8]) {
    let Ok(request) = decode_request::<Request>(data, 2) else { return };
    let mut expected = BTreeSet::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            expected.insert(partition_key(topic.topic_id, partition.partition_index));
            let batches = &partition.acknowledgement_batches;
            let Ok(acks) = read_acks(batches, request.is_renew_ack) else { continue };
            assert!(acks.iter().flat_map(|(offsets, _)| [offsets.start, offsets.end]).is_sorted());
            let named: u64 = batches.iter().map(|batch| batch.last_offset.abs_diff(batch.first_offset) + 1).sum();
            assert_eq!(acks.iter().map(|(offsets, _)| offsets.end - offsets.start).sum::<u64>(), named);
        }
    }
    let forgotten = BTreeSet::from_iter(forgotten_keys(&request.forgotten_topics_data));
    if let Ok(session) = ShareSession::default().after(0, &request.topics, &request.forgotten_topics_data) {
        assert!(session.partitions().iter().eq(expected.difference(&forgotten)));
    }
}
