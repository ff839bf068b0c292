//! Who the batches of a produce request are from, as far as their appends have to know of Kafka's transactions.

use std::{collections::BTreeMap, sync::Arc};

use queen_model::{
    id::QueueId,
    kafka::{
        participation::{Marker, Transaction},
        request::{ProduceRequest, TopicPartition},
        transactions::TransactionalId,
    },
    store::{Load, Work},
};

use crate::{Core, Feature, Job, OpKey, Wait};

/// Who the batches of an operation are from.
#[derive(Debug)]
pub(crate) enum Sender {
    /// A client that has named no transaction.
    Plain,
    Transactional(Box<Admissions>),
    /// The log itself: they are markers.
    Finisher(Box<Markers>),
}

/// The transactions that the batches of a request are admitted to.
#[derive(Debug)]
pub(crate) struct Admissions {
    pub(crate) id: TransactionalId,
    pub(crate) adds_partitions: bool,
    /// For each batch that is admitted, its transaction and whether the row was fresh.
    pub(crate) parts: Vec<Option<(Transaction, bool)>>,
    /// Whether a cached row has proved to be out of date.
    pub(crate) needs_fresh_row: bool,
}

/// The state of an operation whose batches are markers.
#[derive(Debug)]
pub(crate) struct Markers {
    pub(crate) id: TransactionalId,
    pub(crate) marker: Marker,
    /// The topics that the store was asked for, and whether they exist.
    pub(crate) checked: BTreeMap<QueueId, bool>,
}

impl Admissions {
    /// Those of a request that names a transaction.
    pub(crate) fn of(request: &ProduceRequest) -> Option<Self> {
        let transaction = request.transaction.as_ref()?;
        Some(Self {
            id: TransactionalId { tenant: request.tenant, name: Arc::clone(&transaction.id) },
            adds_partitions: transaction.adds_partitions,
            parts: vec![None; request.parts.len()],
            needs_fresh_row: false,
        })
    }

    /// The transaction of a batch, once it is admitted.
    pub(crate) fn of_part(&self, index: usize) -> Option<Transaction> {
        self.parts[index].map(|(transaction, _)| transaction)
    }

    /// Notes that the transaction of a batch is over. Returns whether a fresh row may admit it to another one.
    pub(crate) fn revoke(&mut self, index: usize) -> bool {
        let is_revoked = self.parts[index].take_if(|(_, is_fresh)| !*is_fresh).is_some();
        self.needs_fresh_row |= is_revoked;
        is_revoked
    }
}

impl<F: Feature> Core<F> {
    /// Whether a partition that was not found is certainly gone, and needs no marker. If that is not known yet, the
    /// operation waits. The cache may have an older topic of that name, or lack a partition that another broker has
    /// made.
    pub(crate) fn confirm_gone(&mut self, key: OpKey, markers: &Markers, of: &TopicPartition) -> bool {
        let tenant = markers.id.tenant;
        let is_cached = self.cache.queue(tenant, &of.name).is_some_and(|it| self.cache[it].row.id == of.key.topic);
        if markers.checked.get(&of.key.topic).is_some_and(|&exists| !exists || is_cached) {
            return true;
        }
        if self.ops.wait(key, Wait::Own(key)) {
            let load = Load::Queue { tenant, name: Arc::clone(&of.name) };
            self.start(Job::Topic(key, of.key.topic), Work::Load(load));
        }
        false
    }
}
