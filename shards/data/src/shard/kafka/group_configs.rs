//! Stores the configs of Kafka's groups: a key for each group that has any, with a JSON object of names and values.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_listener::kafka::storage::GroupConfigs;
use queen_model::{
    key::{Change, Expiry, KeyName, KeyOp, KeyRange, KeyResult},
    request::{Answer, Failure, Request},
    transaction::{TransactionOutcome, TransactionRequest},
};

use crate::shard::{Shard, protocol::payload_of};

/// No client can name this namespace.
const NAMESPACE: &str = "$kafka";
const PREFIX: &str = "group-configs/";

/// The most groups of a tenant that have configs. No quota counts their keys.
pub(super) const GROUPS_MAX: usize = 10_000;

/// How many are read at a time.
const PAGE_KEYS: u32 = 1000;

pub(super) async fn read(shard: &Shard, tenant: TenantId, group: &str) -> Result<GroupConfigs, Failure> {
    let Some(row) = payload_of!(KeyResult::Found, run(shard, tenant, KeyOp::Get(key_of(group))).await?) else {
        return Ok(GroupConfigs::default());
    };
    let values = serde_json::from_slice(&row.value).map_err(|error| Failure::Unavailable(error.to_string().into()))?;
    Ok(GroupConfigs { values, version: row.version })
}

/// Returns `false` if they have changed since they were read.
pub(super) async fn write(
    shard: &Shard,
    tenant: TenantId,
    group: &str,
    configs: GroupConfigs,
) -> Result<bool, Failure> {
    let expect = Some(configs.version);
    let change = if configs.values.is_empty() {
        Change::Delete { expect }
    } else {
        let value = serde_json::to_vec(&configs.values).expect("a map of strings is JSON").into();
        Change::Put { value, expiry: Expiry::Never, expect }
    };
    let write = KeyOp::Write { name: key_of(group), change, required: false };
    Ok(payload_of!(KeyResult::Written, run(shard, tenant, write).await?).refusal.is_none())
}

/// The names of the groups that have any.
pub(super) async fn list(shard: &Shard, tenant: TenantId) -> Result<Vec<Arc<str>>, Failure> {
    let (mut names, mut after) = (Vec::new(), None);
    loop {
        let range =
            KeyRange { namespace: NAMESPACE.into(), prefix: PREFIX.into(), after, limit: PAGE_KEYS, keys_only: true };
        let KeyResult::Page { rows, next_after, .. } = run(shard, tenant, KeyOp::GetPrefix(range)).await? else {
            unreachable!("a range is answered with a page")
        };
        names.extend(rows.iter().map(|row| row.key[PREFIX.len()..].into()));
        after = next_after;
        if after.is_none() || names.len() >= GROUPS_MAX {
            return Ok(names);
        }
    }
}

fn key_of(group: &str) -> KeyName {
    KeyName { namespace: NAMESPACE.into(), key: format!("{PREFIX}{group}").into() }
}

/// Runs an operation on keys that is not required.
async fn run(shard: &Shard, tenant: TenantId, operation: KeyOp) -> Result<KeyResult, Failure> {
    let request = TransactionRequest { tenant, keys: vec![operation], ..TransactionRequest::default() };
    let outcome = payload_of!(Answer::Transaction, shard.store.request(Request::Transaction(Box::new(request))).await?);
    Ok(payload_of!(TransactionOutcome::Committed, outcome).keys.pop().expect("each operation has a result"))
}
