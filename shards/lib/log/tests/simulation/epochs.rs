//! Leader epochs: what Kafka's consumers are told after the store has lost messages.

use std::sync::Arc;

use queen_model::{
    compaction::{Limits, Policy, Progress, Reason, Run, Step},
    kafka::{
        batch::RecordBatch,
        epochs::{EpochEnd, LeaderEpochs},
        request::{
            ConsumeEntry, ConsumeRequest, ConsumerState, PartitionBatches, PartitionError, PartitionKey,
            TopicPartition, TopicRequest, TopicWait,
        },
    },
    options::{CLEANUP_POLICY, Indexing, QueueOptions, TopicPatch},
    request::{Answer, Request},
    store::{Admin, StoreFailure, Work},
};

use crate::{
    directed::{Node, TENANT},
    store::compaction::{PartitionRows, at_once},
};

/// Brokers with the topic `q`, whose only partition is `p`. The first one has written offsets 0 to 9.
fn ten_records(brokers: usize) -> Node {
    let mut node = Node::new(brokers);
    let patch = Box::new(TopicPatch { indexing: Some(Indexing::Ranked), ..TopicPatch::default() }.into());
    node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch });
    write(&mut node, 0, 10);
    node
}

/// Writes a segment for each record.
fn write(node: &mut Node, broker: usize, records: u64) {
    for _ in 0..records {
        node.now_us += 1;
        node.push(broker, &[&node.now_us.to_string()]);
    }
}

/// Where each epoch ends, as a broker says.
fn ends(node: &mut Node, broker: usize) -> Vec<u64> {
    let request = TopicRequest { tenant: TENANT, name: "q".into(), seen: 0, wait: TopicWait::Refresh };
    let Answer::Topic(Some(topic)) = node.ask(broker, Request::Topic(request)) else { panic!("the topic exists") };
    let head = &topic.heads[0];
    (0..).map_while(|epoch| head.epochs.end_of(epoch, head.watermarks.high)).map(|end| end.offset).collect()
}

fn consume_request(node: &Node, offset: u64, consumer: ConsumerState) -> Request {
    let key = PartitionKey { topic: node.store.queue(TENANT, "q").expect("the queue exists").id, index: 0 };
    let entry = ConsumeEntry { from: TopicPartition { name: "q".into(), key }, offset, max_bytes: 1 << 20, consumer };
    Request::Consume(ConsumeRequest { tenant: TENANT, entries: vec![entry], max_bytes: 1 << 20 })
}

fn consume(
    node: &mut Node,
    broker: usize,
    offset: u64,
    consumer: ConsumerState,
) -> Result<PartitionBatches, PartitionError> {
    match node.ask(broker, consume_request(node, offset, consumer)) {
        Answer::Consumed(mut results) => results.remove(0),
        other => panic!("{other:?}"),
    }
}

/// The epoch of each batch in the log.
fn batch_epochs(node: &mut Node, broker: usize) -> Vec<i32> {
    let found = consume(node, broker, 0, ConsumerState::default()).expect("batches");
    found.slices.iter().flat_map(|slice| RecordBatch::all(slice)).map(RecordBatch::leader_epoch).collect()
}

fn stored_epochs(node: &Node) -> LeaderEpochs {
    node.store.partition(TENANT, "q", "p").expect("the partition exists").epochs.clone()
}

const IN_EPOCH_0: ConsumerState = ConsumerState {
    current_epoch: Some(0),
    last_epoch: None,
    connected_for_us: 0,
    delivered_until: 0,
    reads_committed: false,
};

#[test]
fn a_loss_starts_one_epoch_whoever_writes_after_it_and_however_much() {
    for case in 0..18 {
        let (writer, records, asked_first) = (case % 3, [2, 5, 8][case / 3 % 3], case / 9);
        let mut node = ten_records(3);
        // The second broker knows of the lost records too, and the third does not.
        assert_eq!(batch_epochs(&mut node, 1), [0; 10]);
        node.lose(5);
        write(&mut node, writer, records);
        batch_epochs(&mut node, writer);
        for broker in [asked_first, 1 - asked_first, 2] {
            assert_eq!(ends(&mut node, broker), [5, 5 + records], "at {broker}, after {records} from {writer}");
            assert_eq!(batch_epochs(&mut node, broker), [vec![0; 5], vec![1; records as usize]].concat());
        }
    }
}

#[test]
fn a_consumer_gets_nothing_from_behind_a_loss_that_its_own_read_uncovers() {
    for (consumer, expected) in [
        (IN_EPOCH_0, Err(PartitionError::OldLeaderEpoch)),
        (ConsumerState { last_epoch: Some(0), ..ConsumerState::default() }, Ok(Some(EpochEnd { epoch: 0, offset: 5 }))),
    ] {
        let mut node = ten_records(2);
        node.lose(5);
        write(&mut node, 1, 8);
        node.brokers[0].look_again(node.now_us);
        node.holds = Some((0, |work| matches!(work, Work::Admin(Admin::BeginEpochs(..)))));
        node.run_until_idle();
        let token = node.start(0, consume_request(&node, 10, consumer));
        assert!(node.answer(token).is_none(), "it waits for the epoch");
        node.release();
        let Some(Answer::Consumed(mut results)) = node.answer(token) else { panic!("it is answered") };
        assert_eq!(
            results.remove(0).inspect(|found| assert!(found.slices.is_empty())).map(|found| found.divergence),
            expected
        );
    }
}

#[test]
fn a_second_loss_starts_another_epoch_even_if_it_takes_the_first_one_with_it() {
    for (from, expected) in [(9, [5, 9, 10]), (5, [5, 5, 6]), (3, [3, 3, 4])] {
        for loses_epochs in [false, true] {
            let mut node = ten_records(1);
            node.lose(5);
            write(&mut node, 0, 8);
            node.lose(from);
            if loses_epochs {
                node.store.partitions.values_mut().for_each(|row| row.epochs = LeaderEpochs::default());
            }
            write(&mut node, 0, 1);
            assert_eq!(ends(&mut node, 0), expected);
        }
    }
}

#[test]
fn a_failover_shows_a_loss_to_a_waiting_consumer_before_anybody_writes() {
    let mut node = ten_records(1);
    ends(&mut node, 0);
    let request = TopicRequest { tenant: TENANT, name: "q".into(), seen: u64::MAX - 1, wait: TopicWait::Watermarks };
    node.start(0, Request::Topic(request));
    node.lose(5);
    node.brokers[0].store_was_replaced();
    node.run_until_idle();
    assert_eq!(stored_epochs(&node).end_of(0, 9), Some(EpochEnd { epoch: 0, offset: 5 }));
}

#[test]
fn a_partition_whose_row_is_lost_goes_on_in_a_new_epoch() {
    for writer in [0, 1] {
        let mut node = ten_records(2);
        ends(&mut node, 0);
        node.lose(0);
        node.store.partitions.clear();
        write(&mut node, writer, 12);
        assert_eq!(ends(&mut node, 0), [0, 12]);
    }
}

#[test]
fn an_epoch_that_cannot_be_stored_is_tried_again() {
    let mut node = ten_records(2);
    node.lose(5);
    write(&mut node, 1, 8);
    let log = &mut node.brokers[0];
    log.look_again(node.now_us);
    let mut has_failed = false;
    while !has_failed {
        log.turn(node.now_us);
        let work = log.take_work();
        assert!(!work.is_empty(), "the loss is noticed");
        for (job, work) in work {
            let fails = matches!(work, Work::Admin(Admin::BeginEpochs(..)));
            let failure = fails.then(|| StoreFailure::Unavailable("test".into()));
            log.done(job, failure.map_or_else(|| Ok(node.store.work(&work, node.now_us as i64)), Err), node.now_us);
            has_failed |= fails;
        }
    }
    node.run_until_idle();
    assert_eq!(stored_epochs(&node).current(), 0);
    node.now_us = node.brokers[0].next_time_us().expect("a time for the next attempt");
    node.run_until_idle();
    assert_eq!(stored_epochs(&node).current(), 1);
}

#[test]
fn a_loss_is_noticed_although_compaction_has_merged_the_rows_around_it() {
    for is_lost in [false, true] {
        let mut node = ten_records(2);
        if is_lost {
            node.lose(5);
        }
        write(&mut node, 1, 8);
        let mut options = QueueOptions { dedup_window_s: 0, ..QueueOptions::default() };
        Arc::make_mut(&mut options.topic).configs.insert(CLEANUP_POLICY.into(), "compact".into());
        let policy = Policy::of(&options).expect("it is compacted");
        let (id, now_us) = (node.store.partition(TENANT, "q", "p").expect("it exists").id, i64::MAX / 2);
        let mut rows = PartitionRows { store: &mut node.store, id, rows_per_read: 50 };
        let mut run = Run::new(policy, Progress::default(), rows.head(now_us), Reason::Records, Limits::new(0, 1));
        while at_once(run.step(&mut rows, now_us)) == Ok(Step::More) {}
        assert_eq!(node.store.segments.len(), 2, "all but the newest are merged");
        write(&mut node, 0, 1);
        assert_eq!(stored_epochs(&node).current(), i32::from(is_lost));
    }
}
