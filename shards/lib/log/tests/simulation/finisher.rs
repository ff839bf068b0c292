//! What Kafka's transactions cost, and how they end where the usual way is barred. The store works in rounds: in each,
//! it does all the work that the brokers have asked for.

use std::collections::HashMap;

use queen_kafka::transaction::{Step, TransactionCall, step};
use queen_model::{
    id::Uuid,
    kafka::{
        batch::{BatchRecord, BatchWriter},
        request::{PartitionError, ProducePart, ProduceRequest, TopicPartition},
        transactions::{
            Decision, ProduceTransaction, RowWrite, TransactionAnswer, TransactionJob, TransactionRequest,
            TransactionRow, TransactionState, TransactionalId, Visibility,
        },
    },
    options::QueueOptions,
    record::Producer,
    request::{Answer, Request},
    store::{Admin, Create, StoreFailure, Work},
};

use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, SECOND_US, Setup, Token, partition},
    store::visibility,
};

const ROUND_US: u64 = 1000;

struct Rig {
    cluster: Cluster,
    answers: HashMap<Token, Answer>,
    /// The number of jobs that have written batches or rows.
    commits: usize,
    /// Whether batches with messages fail.
    is_full: bool,
}

fn id(number: u64) -> TransactionalId {
    TransactionalId { tenant: TENANT, name: format!("tx-{number}").into() }
}

fn batch(to: TopicPartition, finish: impl FnOnce(BatchWriter<'_>)) -> ProducePart {
    let mut bytes = Vec::new();
    let mut writer = BatchWriter::new(&mut bytes);
    writer.push(&BatchRecord::default());
    finish(writer);
    ProducePart { to, bytes: bytes.into(), has_predecessor: false }
}

fn plain() -> Request {
    let parts = vec![batch(partition(0), |writer| writer.finish(None))];
    Request::Produce(ProduceRequest { tenant: TENANT, transaction: None, parts })
}

impl Rig {
    /// Brokers, and a row for each of some producers.
    fn new(setup: Setup, producers: u64) -> Self {
        let mut cluster = Cluster::new(1, Setup { may_be_cramped: false, ..setup });
        for number in 0..producers {
            let init = TransactionCall::Init { timeout_ms: 60_000, given: None };
            let Ok(Step::Write(row)) = step(None, &init, number) else { panic!("a new row") };
            cluster.store.transactions.rows.insert(id(number), row);
        }
        let mut rig = Self { cluster, answers: HashMap::new(), commits: 0, is_full: false };
        rig.wait(10 * ROUND_US);
        rig
    }

    fn row(&self, number: u64) -> &TransactionRow {
        &self.cluster.store.transactions.rows[&id(number)]
    }

    fn visibility(&self, index: usize) -> Visibility {
        visibility(self.cluster.row(index).expect("the partition"))
    }

    fn round(&mut self) {
        let Cluster { brokers, store, now_us, .. } = &mut self.cluster;
        *now_us += ROUND_US;
        for log in brokers.iter_mut().map(|broker| &mut broker.log) {
            log.turn(*now_us);
            log.check_invariants();
            self.answers.extend(log.take_answers());
            for (job, work) in log.take_work() {
                self.commits += usize::from(match &work {
                    Work::Admin(Admin::KafkaTransactions(job)) => matches!(**job, TransactionJob::Write(_)),
                    work => matches!(work, Work::Commit(_)),
                });
                let outcome = match &work {
                    Work::Commit(batch) if self.is_full && batch.appends.iter().any(|it| !it.has_only_markers) => {
                        Err(StoreFailure::Unavailable("the disk is full".into()))
                    }
                    work => Ok(store.work(work, now_us.cast_signed())),
                };
                log.done(job, outcome, *now_us);
            }
        }
    }

    fn wait(&mut self, for_us: u64) {
        (0..for_us / ROUND_US).for_each(|_| self.round());
    }

    fn answer(&mut self, token: Token) -> Answer {
        loop {
            if let Some(answer) = self.answers.remove(&token) {
                return answer;
            }
            self.round();
        }
    }

    /// Sends a batch to each partition, as the first request of a transaction of the second protocol.
    fn produce(&mut self, at: usize, number: u64, to: impl Iterator<Item = TopicPartition>) -> Token {
        let producer = Producer { id: number, epoch: self.row(number).producer.epoch, sequence: 0 };
        let parts = to.map(|to| batch(to, |writer| writer.finish_transactional(producer))).collect();
        let transaction = Some(ProduceTransaction { id: id(number).name, adds_partitions: true });
        self.cluster.submit(at, Request::Produce(ProduceRequest { tenant: TENANT, transaction, parts }))
    }

    fn produced(&mut self, token: Token) -> Result<(), PartitionError> {
        let Answer::Produced(results) = self.answer(token) else { panic!("an answer to a produce") };
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    fn begin(&mut self, at: usize, number: u64) -> Result<(), PartitionError> {
        let token = self.produce(at, number, (0..1).map(partition));
        self.produced(token)
    }

    fn commit(&mut self, at: usize, number: u64) -> Token {
        let stored = self.row(number);
        let end = TransactionCall::End { producer: stored.producer, decision: Decision::Commit, raises_epoch: true };
        let Ok(Step::Write(row)) = step(Some(stored), &end, 0) else { panic!("a decision") };
        let write = RowWrite { id: id(number), expect: Some(stored.version), row };
        self.cluster.submit(at, Request::KafkaTransaction(Box::new(TransactionRequest::Write(write))))
    }

    fn committed(&mut self, token: Token) {
        let Answer::KafkaTransaction(answer) = self.answer(token) else { panic!("the commit has failed") };
        let TransactionAnswer::Row(Some(row)) = *answer else { panic!("{answer:?}") };
        assert_eq!(row.state, TransactionState::Ended(Decision::Commit));
    }

    fn end(&mut self, at: usize, number: u64) {
        let token = self.commit(at, number);
        self.committed(token);
    }
}

#[test]
fn a_transaction_takes_four_commits_which_producers_share() {
    for (brokers, producers) in [(1, 1), (1, 16), (2, 1), (2, 16)] {
        let mut rig = Rig::new(Setup { brokers, ..Setup::default() }, producers);
        for _ in 0..5 {
            let tokens: Vec<_> = (0..producers).map(|number| rig.produce(0, number, (0..4).map(partition))).collect();
            tokens.into_iter().for_each(|token| assert_eq!(rig.produced(token), Ok(())));
            let tokens: Vec<_> = (0..producers).map(|number| rig.commit(0, number)).collect();
            tokens.into_iter().for_each(|token| rig.committed(token));
        }
        assert_eq!(rig.commits, 5 * 4, "{brokers} brokers, {producers} producers");
        assert_eq!(rig.visibility(3).stable, 5 * 2 * producers);
        let counters = rig.cluster.brokers[0].log.counters();
        assert_eq!((counters.transactions_committed, counters.messages_in), (5 * producers, 5 * 4 * producers));
    }
}

#[test]
fn no_commit_is_skipped_where_the_batches_go_to_another_broker_than_the_end() {
    let mut rig = Rig::new(Setup::default(), 1);
    for _ in 0..5 {
        assert_eq!(rig.begin(0, 0), Ok(()));
        rig.end(1, 0);
        assert_eq!(rig.row(0).state, TransactionState::Ended(Decision::Commit));
    }
    assert_eq!(rig.commits, 5 * 5);
}

#[test]
fn a_broker_stores_the_end_of_its_last_transaction_and_is_quiet_again() {
    let mut rig = Rig::new(Setup { brokers: 1, ..Setup::default() }, 1);
    assert_eq!(rig.begin(0, 0), Ok(()));
    rig.wait(3 * SECOND_US / 2);
    let open = rig.cluster.brokers[0].log.open_transactions(rig.cluster.now_us);
    assert_eq!((open.count, open.oldest_age_us / 100_000), (1, 15));
    rig.end(0, 0);
    assert_eq!(rig.cluster.brokers[0].log.open_transactions(rig.cluster.now_us).count, 0);
    rig.wait(7 * SECOND_US);
    assert_eq!(rig.row(0).state, TransactionState::Ended(Decision::Commit));
    assert_eq!(rig.cluster.brokers[0].log.next_time_us(), None);
}

#[test]
fn transactions_that_begin_at_once_stay_within_the_limit_and_an_end_makes_room_at_once() {
    let mut rig = Rig::new(Setup { transactions_open_max: 2, ..Setup::default() }, 3);
    let tokens = [0, 1, 2].map(|number| rig.produce(0, number, (0..1).map(partition)));
    assert_eq!(tokens.map(|token| rig.produced(token)), [Ok(()), Ok(()), Err(PartitionError::TransactionBusy)]);
    rig.end(0, 0);
    assert_eq!([rig.begin(0, 2), rig.begin(0, 0)], [Ok(()), Err(PartitionError::TransactionBusy)]);
}

#[test]
fn a_write_does_not_replace_a_decision_that_was_finished_before_a_failover() {
    let mut rig = Rig::new(Setup { brokers: 1, ..Setup::default() }, 1);
    assert_eq!(rig.begin(0, 0), Ok(()));
    rig.end(0, 0);
    let mut row = rig.row(0).clone();
    row.finish();
    row.begin();
    rig.cluster.brokers[0].log.store_was_replaced();
    let write = RowWrite { id: id(0), expect: Some(row.version), row };
    let token = rig.cluster.submit(0, Request::KafkaTransaction(Box::new(TransactionRequest::Write(write))));
    assert!(matches!(rig.answer(token), Answer::KafkaTransaction(answer) if *answer == TransactionAnswer::Conflict));
}

#[test]
fn records_whose_row_is_lost_are_aborted() {
    let mut rig = Rig::new(Setup::default(), 2);
    let before = rig.row(0).clone();
    assert_eq!([rig.begin(0, 0), rig.begin(0, 1)], [Ok(()); 2]);
    rig.wait(2 * SECOND_US);
    assert_eq!(rig.visibility(0).stable, 0, "both are in their rows");
    rig.cluster.store.transactions.rows.insert(id(0), before);
    rig.end(0, 1);
    rig.wait(2 * SECOND_US);
    assert_eq!(rig.visibility(0), Visibility { stable: 4, data_end: 2, aborted_end: 4 });
}

#[test]
fn a_marker_skips_a_deleted_topic_but_not_the_one_that_has_its_name_now() {
    let mut rig = Rig::new(Setup::default(), 1);
    assert_eq!(rig.begin(0, 0), Ok(()));
    let now_us = rig.cluster.now_us.cast_signed();
    rig.cluster.store.work(&Work::Admin(Admin::Delete { tenant: TENANT, name: QUEUE.into() }), now_us);
    let (name, namespace, task, options) = (QUEUE.into(), "".into(), "".into(), QueueOptions::default());
    let queue = Create::Queue { id: Uuid([1; 16]), tenant: TENANT, name, namespace, task, options };
    rig.cluster.store.work(&Work::Create(vec![queue]), now_us);
    let mut new = partition(0);
    new.key.topic = Uuid([1; 16]);
    let token = rig.produce(1, 0, [new].into_iter());
    assert_eq!(rig.produced(token), Ok(()));
    // The first broker still has the old topic.
    rig.end(0, 0);
    assert_eq!(rig.visibility(0), Visibility { stable: 2, data_end: 1, aborted_end: 0 });
}

#[test]
fn a_broker_that_never_stops_appending_writes_the_marker_of_another() {
    let mut rig = Rig::new(Setup::default(), 1);
    assert_eq!(rig.begin(0, 0), Ok(()));
    let (token, began_us) = (rig.commit(1, 0), rig.cluster.now_us);
    while !rig.answers.contains_key(&token) {
        rig.cluster.submit(0, plain());
        rig.round();
    }
    rig.committed(token);
    let took_us = rig.cluster.now_us - began_us;
    assert!((100_000..500_000).contains(&took_us), "{took_us}");
}

#[test]
fn a_transaction_ends_on_a_full_disk_although_its_marker_was_sent_with_messages() {
    let mut rig = Rig::new(Setup::default(), 1);
    assert_eq!(rig.begin(0, 0), Ok(()));
    rig.is_full = true;
    let token = rig.commit(0, 0);
    rig.round();
    let beside = rig.cluster.submit(0, plain());
    rig.committed(token);
    assert!(rig.produced(beside).is_err());
    assert_eq!(rig.visibility(0), Visibility { stable: 2, data_end: 1, aborted_end: 0 });
}
