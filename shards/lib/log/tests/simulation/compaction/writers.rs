//! Writes records with few keys: as batches, in transactions, and as pushes.

use queen_kafka::transaction::{self, TransactionCall};
use queen_model::{
    kafka::{
        batch::{BatchRecord, BatchWriter},
        envelope,
        request::{ProducePart, ProduceRequest},
        transactions::{Decision, ProduceTransaction, RowWrite, TransactionRequest, TransactionState, TransactionalId},
    },
    record::{Producer, Record, Records},
    request::{PushPart, PushRequest, Request},
};

use super::ledger::Ledger;
use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, partition},
};

/// The number of transactional producers.
pub const PRODUCERS: u64 = 2;

pub struct Writers {
    keys: u8,
    numbers: u64,
}

fn transactional_id(producer: u64) -> TransactionalId {
    TransactionalId { tenant: TENANT, name: format!("tx-{producer}").into() }
}

impl Writers {
    pub fn new(cluster: &mut Cluster) -> Self {
        for producer in 0..PRODUCERS {
            let init = TransactionCall::Init { timeout_ms: 60_000, given: None };
            let Ok(transaction::Step::Write(mut row)) = transaction::step(None, &init, producer) else {
                panic!("a new row")
            };
            row.written_us = cluster.now_us.cast_signed();
            cluster.store.transactions.rows.insert(transactional_id(producer), row);
        }
        Self { keys: cluster.random.pick(&[3, 12, 40]), numbers: 0 }
    }

    fn new_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Calls `each` with some new records.
    fn new_records(&mut self, cluster: &mut Cluster, mut each: impl FnMut(&BatchRecord<'_>)) {
        for _ in 0..=cluster.random.below(4_u32) {
            let value = self.new_number().to_string();
            let random = &mut cluster.random;
            let (key, value) =
                ([random.below(u32::from(self.keys)) as u8], random.chance(75).then_some(value.as_bytes()));
            each(&BatchRecord { key: Some(&key), value, ..BatchRecord::default() });
        }
    }

    /// Sends a batch, which may be part of a producer's transaction. The ledger will tell what has become of it.
    pub fn produce(&mut self, cluster: &mut Cluster, ledger: &Ledger, at: usize, producer: Option<u64>) {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        self.new_records(cluster, |record| writer.push(record));
        if let Some(id) = producer {
            let epoch = cluster.store.transactions.rows[&transactional_id(id)].producer.epoch;
            let sequence = ledger.sequences.get(&(id, epoch)).copied().unwrap_or(0);
            writer.finish_transactional(Producer { id, epoch, sequence });
        } else {
            writer.finish(None);
        }
        let transaction =
            producer.map(|id| ProduceTransaction { id: transactional_id(id).name, adds_partitions: true });
        let parts = vec![ProducePart { to: partition(ledger.index), bytes: bytes.into(), has_predecessor: false }];
        cluster.submit(at, Request::Produce(ProduceRequest { tenant: TENANT, transaction, parts }));
    }

    /// Pushes envelopes, with or without ids, and now and then a message without a key.
    pub fn push(&mut self, cluster: &mut Cluster, index: usize, at: usize) {
        let (mut records, mut payloads) = (Records::default(), Vec::new());
        self.new_records(cluster, |record| {
            let mut payload = Vec::new();
            envelope::write(&mut payload, record);
            payloads.push(payload);
        });
        if cluster.random.chance(10) {
            payloads.push(b"[]".into());
        }
        for payload in &payloads {
            let id = format!("id-{}", self.new_number());
            let id = cluster.random.chance(50).then_some(id.as_bytes());
            records.push(&Record { id, payload, ..Record::default() });
        }
        let parts = vec![PushPart::new(QUEUE.into(), index.to_string().into(), records)];
        cluster.submit(at, Request::Push(PushRequest { tenant: TENANT, parts }));
    }
}

pub fn end_transaction(cluster: &mut Cluster, at: usize, producer: u64) {
    let id = transactional_id(producer);
    let stored = &cluster.store.transactions.rows[&id];
    let decision = cluster.random.pick(&[Decision::Commit, Decision::Abort]);
    let end = TransactionCall::End { producer: stored.producer, decision, raises_epoch: true };
    if stored.state == TransactionState::Open
        && let Ok(transaction::Step::Write(row)) = transaction::step(Some(stored), &end, 0)
    {
        let write = RowWrite { id, expect: Some(stored.version), row };
        cluster.submit(at, Request::KafkaTransaction(Box::new(TransactionRequest::Write(write))));
    }
}
