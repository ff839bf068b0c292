//! DescribeTransactions: the rows of transactional ids, at their coordinator.

use std::collections::BTreeMap;

use queen_auth::{Resource, ResourceType};
use queen_kafka::transaction::{check_id, state_name};
use queen_model::kafka::transactions::{TransactionRow, TransactionState, TransactionalId};
use queen_wire::kafka::{
    ErrorCode,
    describe_transactions::{Request, Response, Topic, Transaction},
};

use super::{Call, Host, memory::ResponseMemory, pacing, remove_repeats};
use crate::kafka::{groups::UNAVAILABLE, storage::Storage};

const NOT_FOUND: ErrorCode = ErrorCode::TRANSACTIONAL_ID_NOT_FOUND;

/// The memory that a topic takes while the response is built, apart from its name, and that of each partition.
const TOPIC_BYTES: usize = 100;
const INDEX_BYTES: usize = 12;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.transactional_ids, |name| *name).await;
    call.prepare(request.transactional_ids.iter().map(|name| Resource::TransactionalId(name))).await;
    let (mut memory, mut transaction_states) = (ResponseMemory::default(), Vec::new());
    for name in request.transactional_ids {
        pacing::next_part().await;
        let described = describe(call, name).await.and_then(|described| {
            let bytes = |topic: &Topic<'_>| TOPIC_BYTES + 2 * topic.topic.len() + INDEX_BYTES * topic.partitions.len();
            // The client asks again for those that do not fit.
            let fits = memory.try_add_within_limit(call, described.topics.iter().map(bytes).sum());
            fits.then_some(described).ok_or(UNAVAILABLE)
        });
        let described = described.unwrap_or_else(|error_code| Transaction { error_code, ..Transaction::default() });
        transaction_states.push(Transaction { transactional_id: name.into(), ..described });
    }
    Response { throttle_time_ms: 0, transaction_states }
}

async fn read(call: Call<'_, impl Host>, name: &str) -> Result<TransactionRow, ErrorCode> {
    call.authorize(Resource::TransactionalId(name)).await.map_err(|error| error.code)?;
    check_id(name).map_err(|_| NOT_FOUND)?;
    call.check_transaction_coordinator(name)?;
    let id = TransactionalId { tenant: call.tenant, name: name.into() };
    let found = call.storage_for(Resource::TransactionalId(name))?.transaction(&call.credential(), id).await;
    let row = found.map_err(|refusal| call.refused(refusal).code)?.ok_or(NOT_FOUND)?;
    call.expect_filter(ResourceType::Topic);
    Ok(row)
}

async fn describe(call: Call<'_, impl Host>, name: &str) -> Result<Transaction<'static>, ErrorCode> {
    let row = read(call, name).await?;
    let mut topics = BTreeMap::<&str, Vec<i32>>::new();
    for (key, name) in &row.partitions {
        topics.entry(name).or_default().push(key.index.cast_signed());
    }
    let are_shown = call.allows_each(ResourceType::Topic, topics.keys().copied()).await.map_err(|error| error.code)?;
    let shown = topics.into_iter().zip(are_shown).filter(|(_, is_shown)| *is_shown);
    let topics = shown.map(|((name, partitions), _)| Topic { topic: name.to_owned().into(), partitions });
    Ok(Transaction {
        transaction_state: state_name(row.state).into(),
        transaction_timeout_ms: row.timeout_ms.cast_signed(),
        transaction_start_time_ms: if row.state == TransactionState::Empty { -1 } else { row.started_us / 1000 },
        producer_id: row.producer.id.cast_signed(),
        producer_epoch: row.producer.epoch.cast_signed(),
        topics: topics.collect(),
        ..Transaction::default()
    })
}
