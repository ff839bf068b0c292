//! Who copies a batch, and what the cache counts for it.

use bytes::Bytes;
use queen_model::{
    kafka::{
        batch::{BatchRecord, BatchWriter, RecordBatch},
        buffer::hand_over,
        request::{
            ConsumeEntry, ConsumeRequest, ConsumerState, PartitionKey, ProducePart, ProduceRequest, TopicPartition,
        },
    },
    options::OptionsPatch,
    request::{Answer, Request},
    store::Work,
};

use crate::directed::{Node, TENANT};

/// Two brokers with this much cache, and the topics `q` and `other`.
pub fn with_topics(cache_bytes: usize) -> Node {
    let mut node = Node::with_memory(2, cache_bytes, 16 << 20);
    for queue in ["q", "other"] {
        node.ask(0, Request::Configure { tenant: TENANT, queue: queue.into(), patch: Box::<OptionsPatch>::default() });
    }
    node
}

fn partition(node: &Node, topic: &str) -> TopicPartition {
    let key = PartitionKey { topic: node.store.queue(TENANT, topic).expect("the topic exists").id, index: 0 };
    TopicPartition { name: topic.into(), key }
}

/// A request as the listener makes it, with a batch for each topic and size. Each has one record. Also returns the
/// addresses at which the batches have arrived.
pub fn produce(node: &Node, batches: &[(&str, usize)]) -> (Request, Vec<usize>) {
    let mut request = Vec::new();
    for (_, bytes) in batches {
        let mut writer = BatchWriter::new(&mut request);
        writer.push(&BatchRecord { value: Some(&vec![7; *bytes]), ..BatchRecord::default() });
        writer.finish(None);
    }
    let request = Bytes::copy_from_slice(&request);
    let parts = RecordBatch::all(&request).zip(batches).map(|(batch, (topic, _))| ProducePart {
        to: partition(node, topic),
        bytes: request.slice_ref(batch.bytes()).into(),
        has_predecessor: false,
    });
    let mut parts: Vec<_> = parts.collect();
    let addresses = parts.iter().map(|part| part.bytes.as_ptr().addr()).collect();
    hand_over(request, &mut parts);
    (Request::Produce(ProduceRequest { tenant: TENANT, transaction: None, parts }), addresses)
}

pub fn consume_request(node: &Node, topic: &str, offset: u64) -> Request {
    let (from, max_bytes) = (partition(node, topic), 1 << 20);
    let entries = vec![ConsumeEntry { from, offset, max_bytes, consumer: ConsumerState::default() }];
    Request::Consume(ConsumeRequest { tenant: TENANT, entries, max_bytes })
}

/// Up to a MiB of batches.
pub fn consume(node: &mut Node, broker: usize, topic: &str, offset: u64) -> Vec<Bytes> {
    match node.ask(broker, consume_request(node, topic, offset)) {
        Answer::Consumed(mut results) => results.remove(0).expect("batches").slices,
        other => panic!("{other:?}"),
    }
}

pub fn bases(slices: &[Bytes]) -> Vec<u64> {
    slices.iter().flat_map(|slice| RecordBatch::all(slice)).map(RecordBatch::base).collect()
}

#[test]
fn the_store_and_the_consumers_get_large_batches_in_the_buffer_in_which_they_arrived() {
    let mut node = with_topics(1 << 20);
    node.ask(0, produce(&node, &[("q", 1)]).0);
    let (request, arrived) = produce(&node, &[("q", 20_000), ("q", 10), ("q", 10), ("q", 30_000)]);
    node.holds = Some((0, |work| matches!(work, Work::Commit(_))));
    node.start(0, request);
    let [(_, Work::Commit(batch))] = &node.held[..] else { panic!("one commit") };
    let stored: Vec<_> = batch.appends[0].data.parts().skip(1).map(|part| part.as_ptr().addr()).collect();
    assert_eq!([stored[0], stored[2]], [arrived[0], arrived[3]]);
    node.release();

    let slices = consume(&mut node, 0, "q", 1);
    assert!(slices.iter().map(|slice| slice.as_ptr().addr()).eq(stored));
    assert_eq!(bases(&slices), [1, 2, 3, 4]);
    for offset in 1..5 {
        assert_eq!(consume(&mut node, 0, "q", offset).concat(), consume(&mut node, 1, "q", offset).concat());
    }
}

#[test]
fn a_large_batch_gets_another_offset_when_another_broker_has_written_first() {
    let mut node = with_topics(1 << 20);
    for broker in [0, 1, 0] {
        node.ask(broker, produce(&node, &[("q", 20_000)]).0);
    }
    assert!(node.store.conflicts > 0);
    assert_eq!(bases(&consume(&mut node, 0, "q", 0)), [0, 1, 2]);
}

#[test]
fn the_cache_counts_a_whole_request_while_it_has_any_batch_of_it() {
    let mut node = with_topics(1 << 20);
    let cached_kb = |node: &Node| node.brokers[0].usage().segment_bytes / 10_000 * 10;
    node.ask(0, produce(&node, &[("q", 20_000), ("other", 200_000)]).0);
    assert_eq!(cached_kb(&node), 220);
    node.ask(0, Request::Delete { tenant: TENANT, queue: "other".into() });
    assert_eq!(cached_kb(&node), 220);
    node.ask(0, Request::Delete { tenant: TENANT, queue: "q".into() });
    assert_eq!(node.brokers[0].usage().segment_bytes, 0);
}

#[test]
fn a_batch_does_not_keep_a_request_that_is_far_larger() {
    for bytes in [100, 20_000] {
        let mut node = with_topics(1 << 20);
        node.ask(0, produce(&node, &[("q", bytes), ("other", 500_000)]).0);
        node.ask(0, Request::Delete { tenant: TENANT, queue: "other".into() });
        assert!((bytes..bytes + 1000).contains(&node.brokers[0].usage().segment_bytes));
    }
}
