//! Kafka's transactions, staged in memory and committed by one `POST /api/v1/transaction`.
//!
//! The handlers apply [the same rules](queen_kafka::transaction) as on the shards. The row of a transactional id is its
//! `qk:txn:` key, and every write of that key demands the version that was read:
//!
//! - The key says that a transaction is open before the first record is taken. So an open transaction whose records are
//!   not here has lost them, as it does in a restart. It is *doomed*: its producer can abort it and go on.
//! - The commit has the records, the offsets and the key. So it happens at most once, the key tells whether it has, and
//!   any other write of the key ends its chance. No producer is told of a failure before such a write.
//!
//! | part | does |
//! |---|---|
//! | `owner` | runs the requests of an id in order, on the executor that owns it |
//! | `state` | keeps the row of an id in step with its key |
//! | `batches` | checks a producer's batches, and stages them |
//! | `stage` | holds the records and offsets of a transaction, within the limits |
//! | `offsets`, `order` | find out which staged offsets still count, and which are unstable |
//! | `predecessor` | stops the commits that an earlier process has left on their way |
//! | `calls`, `key` | call Queen, and give the key its value |

mod batches;
mod calls;
mod key;
mod offsets;
mod order;
mod owner;
mod predecessor;
pub(crate) mod stage;
mod state;

use std::{rc::Rc, sync::Arc};

use futures_channel::oneshot;
use queen_fabric::slice;
use queen_listener::kafka::{
    storage::{Cause, Credential, PerPartition, Refusal},
    unix_ms,
};
use queen_model::kafka::{
    facade_keys::{TRANSACTIONS_PREFIX, transaction_key},
    request::{BatchOffsets, ProducePart},
    transactions::{
        Decision, ListedTransaction, PAGE_ROWS, ProduceTransaction, TransactionAnswer, TransactionRequest,
        TransactionRow, TransactionState, TransactionalId,
    },
};

use self::{
    batches::Batches,
    key::Stored,
    owner::{Job, Reply},
};
pub(crate) use self::{
    offsets::{overtake, stage_offsets, staged_keys, unstable_offsets},
    owner::Transactions,
    stage::StagingBudget,
};
use crate::{Backend, keys, topics};

const IN_CLUSTER: &str = "Transactions are refused in cluster mode (QUEEN_KAFKA_NODE_ID), because a facade holds them \
                          in its own memory; use a single facade, or the broker's listener";

pub(crate) async fn has_transactions(backend: &Rc<Backend>, _: &Credential) -> Result<bool, Refusal> {
    if backend.config.kafka.cluster.is_some() { Err(Refusal::new(Cause::Forbidden, IN_CLUSTER)) } else { Ok(true) }
}

pub(crate) async fn transact(
    backend: &Rc<Backend>,
    credential: &Credential,
    request: TransactionRequest,
) -> Result<TransactionAnswer, Refusal> {
    match request {
        // No row is ever left between its decision and its end.
        TransactionRequest::Read(id) | TransactionRequest::Peek(id) | TransactionRequest::Finish(id) => {
            ask(backend, credential, id.name, Job::Read).await
        }
        TransactionRequest::Write(write) => {
            ask(backend, credential, Arc::clone(&write.id.name), |reply| Job::Write(Box::new(write), reply)).await
        }
        TransactionRequest::List(..) | TransactionRequest::Producers(..) => {
            unreachable!("an exchange asks for neither")
        }
    }
}

pub(crate) async fn transaction(
    backend: &Rc<Backend>,
    credential: &Credential,
    id: TransactionalId,
) -> Result<Option<TransactionRow>, Refusal> {
    match ask(backend, credential, id.name, Job::Read).await? {
        TransactionAnswer::Row(row) => Ok(row),
        TransactionAnswer::Doomed(row) => Ok(Some(row)),
        other => unreachable!("asked for a row, got {other:?}"),
    }
}

/// The ids come in the order of their keys.
pub(crate) async fn list_transactions(
    backend: &Rc<Backend>,
    credential: &Credential,
    after: Option<Arc<str>>,
) -> Result<Vec<ListedTransaction>, Refusal> {
    let (mut listed, mut after) = (Vec::new(), after.map(|name| transaction_key(&name)));
    loop {
        let page = keys::page(backend, credential, TRANSACTIONS_PREFIX, after.as_deref()).await?;
        listed.extend(page.rows.iter().filter_map(Stored::read).map(list_entry));
        after = page.next;
        if after.is_none() || listed.len() >= PAGE_ROWS {
            listed.truncate(PAGE_ROWS);
            return Ok(listed);
        }
    }
}

fn list_entry(Stored { name, row, .. }: Stored) -> ListedTransaction {
    let now_us = now_us();
    // One that a restart has left open is aborted by the next request for its id.
    let state = if is_overdue(&row, now_us) { TransactionState::Ending(Decision::Abort) } else { row.state };
    ListedTransaction { name, producer_id: row.producer.id, state, age_us: now_us - row.started_us }
}

/// Hands batches to their transaction, at once. They have no offsets before its commit.
pub(crate) fn stage(
    backend: &Rc<Backend>,
    credential: &Credential,
    transaction: ProduceTransaction,
    parts: Vec<ProducePart>,
) -> impl Future<Output = Result<PerPartition<BatchOffsets>, Refusal>> + use<> {
    let is_of_older_queen = |part: &ProducePart| {
        topics::look_at(backend, credential, &part.to, topics::View::is_of_older_queen).unwrap_or_default()
    };
    let is_queen_older = parts.iter().any(is_of_older_queen);
    let batches = Batches { parts, adds_partitions: transaction.adds_partitions, is_queen_older };
    ask(backend, credential, transaction.id, |reply| Job::Batches(batches, reply))
}

/// Hands a job to the owner of a transactional id, at once. A job that has begun goes on if the future is dropped.
fn ask<T: Send + 'static, J: FnOnce(Reply<T>) -> Job + Send + 'static>(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: Arc<str>,
    job: J,
) -> impl Future<Output = Result<T, Refusal>> + use<T, J> {
    let credential = credential.clone();
    let owner = slice::owner(slice::slice(credential.tenant, &name), backend.shards.count());
    let answer = backend.on_shard(owner, move |backend| {
        let (reply, answer) = oneshot::channel();
        owner::submit(&backend, credential, name, job(reply));
        answer
    });
    async { answer.await?.map_err(|_| Refusal::new(Cause::Unreached, "the transactional id has too many requests"))? }
}

/// Rows outlive the process, so their times are those of the calendar.
fn now_us() -> i64 {
    unix_ms() * 1000
}

fn is_overdue(row: &TransactionRow, now_us: i64) -> bool {
    row.due_us().is_some_and(|due_us| due_us <= now_us)
}
