//! Stores the state that survives a restart: the router's, and which durable subscriptions exist.
//!
//! Each part is a key in a namespace that no client can name. Several brokers may share the store, so the namespace
//! contains the broker's name.

use std::{cell::RefCell, collections::BTreeMap, mem, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use queen_contracts::store::store_id_ops;
use queen_ids::TenantId;
use queen_model::{
    key::{Change, Expiry, KeyName, KeyOp, KeyRange, KeyResult},
    request::{Answer, Failure, Request},
    transaction::{TransactionOutcome, TransactionRequest},
};
use queen_rembus::router::{LinkId, StatePart};
use queen_runtime::{self as rt, Notify};

use crate::shard::Shard;

/// The parts that wait to be stored, and the responses to send afterwards.
#[derive(Default)]
pub(super) struct Persister {
    /// The latest content of each part.
    parts: RefCell<BTreeMap<String, Option<Vec<u8>>>>,
    responses: RefCell<Vec<(LinkId, Bytes)>>,
    changed: Notify,
}

/// The maximum number of waiting responses. Further callers get none, and time out.
const RESPONSES_MAX: usize = 1000;

/// Parts that are written or read together.
const PARTS_AT_ONCE: usize = 100;

/// The pause after the store could not be reached.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Every key begins like this.
const PREFIX: &str = "kept/";

impl Persister {
    /// Queues parts to be stored.
    pub(super) fn add(&self, parts: impl IntoIterator<Item = StatePart>) {
        self.parts.borrow_mut().extend(parts.into_iter().map(|part| (part.name, part.value)));
        self.changed.notify();
    }

    /// The same with a response to send afterwards.
    pub(super) fn persist(&self, parts: Vec<StatePart>, link: LinkId, response: Bytes) {
        self.add(parts);
        let mut responses = self.responses.borrow_mut();
        if responses.len() < RESPONSES_MAX {
            responses.push((link, response));
        }
    }

    /// Waits for queued parts and stores them. Returns the responses that can be sent now.
    pub(super) async fn store(&self, shard: &Shard) -> Vec<(LinkId, Bytes)> {
        while self.parts.borrow().is_empty() && self.responses.borrow().is_empty() {
            self.changed.wait().await;
        }
        let parts: Vec<_> = mem::take(&mut *self.parts.borrow_mut()).into_iter().collect();
        let responses = self.responses.take();
        let namespace = namespace(shard);
        for some in parts.chunks(PARTS_AT_ONCE) {
            let ops = some.iter().map(|(name, value)| {
                let change = match value {
                    Some(value) => Change::Put {
                        value: format!("\"{}\"", STANDARD.encode(value)).into_bytes().into(),
                        expiry: Expiry::Never,
                        expect: None,
                    },
                    None => Change::Delete { expect: None },
                };
                let name = KeyName { namespace: Arc::clone(&namespace), key: format!("{PREFIX}{name}").into() };
                KeyOp::Write { name, change, required: false }
            });
            run_with_retries(shard, &ops.collect::<Vec<_>>()).await;
        }
        responses
    }
}

/// Reads all parts. Waits for as long as the store cannot be reached.
pub(super) async fn load(shard: &Shard) -> Vec<Vec<u8>> {
    let (mut parts, mut after) = (Vec::new(), None);
    loop {
        let limit = PARTS_AT_ONCE as u32;
        let range = KeyRange { namespace: namespace(shard), prefix: PREFIX.into(), after, limit, keys_only: false };
        let results = run_with_retries(shard, &[KeyOp::GetPrefix(range)]).await;
        let Some(KeyResult::Page { rows, next_after, .. }) = results.into_iter().next() else {
            unreachable!("asked for a page")
        };
        parts.extend(rows.iter().filter_map(|row| decode(&row.value)));
        after = next_after;
        if after.is_none() {
            return parts;
        }
    }
}

/// Runs operations, and retries until the store has committed them.
async fn run_with_retries(shard: &Shard, ops: &[KeyOp]) -> Vec<KeyResult> {
    let mut is_reported = false;
    loop {
        match run(shard, ops.to_vec()).await {
            Ok(results) => return results,
            Err(why) if !mem::replace(&mut is_reported, true) => {
                tracing::warn!("rembus: cannot read or write keys and private topics, trying again: {why}");
            }
            Err(_) => {}
        }
        rt::sleep(RETRY_INTERVAL).await;
    }
}

async fn run(shard: &Shard, keys: Vec<KeyOp>) -> Result<Vec<KeyResult>, Failure> {
    let request = TransactionRequest { keys, ..TransactionRequest::default() };
    match shard.store.request(Request::Transaction(Box::new(request))).await? {
        Answer::Transaction(TransactionOutcome::Committed(committed)) => Ok(committed.keys),
        other => unreachable!("no operation can fail the transaction, got {other:?}"),
    }
}

/// The namespace that all brokers on the store share.
const SHARED: &str = "$rembus";

/// The id of the database. The first broker that uses the database chooses it.
pub(super) async fn store_id(shard: &Shard) -> String {
    match run_with_retries(shard, &store_id_ops(shard.node.boot_epoch)).await.pop() {
        Some(KeyResult::Found(Some(row))) => String::from_utf8_lossy(&row.value).into_owned(),
        other => unreachable!("the key was just written, found {other:?}"),
    }
}

/// The key that marks a durable subscription. Its prefix `place/` is part of the stored format.
fn subscription_key((tenant, queue): &(TenantId, Arc<str>), name: &str) -> KeyName {
    KeyName { namespace: SHARED.into(), key: format!("place/{tenant}/{}/{queue}/{name}", queue.len()).into() }
}

/// Whether a name has a durable subscription to a queue. False while the store cannot be reached.
pub(super) async fn has_subscription(shard: &Shard, queue: &(TenantId, Arc<str>), name: &str) -> bool {
    let found = run(shard, vec![KeyOp::Get(subscription_key(queue, name))]).await;
    matches!(found.as_deref(), Ok([KeyResult::Found(Some(_))]))
}

/// Stores whether a name has a durable subscription to a queue.
pub(super) async fn set_subscription(shard: &Shard, queue: &(TenantId, Arc<str>), name: &str, is_subscribed: bool) {
    let change = if is_subscribed {
        Change::Put { value: b"true"[..].into(), expiry: Expiry::Never, expect: None }
    } else {
        Change::Delete { expect: None }
    };
    run_with_retries(shard, &[KeyOp::Write { name: subscription_key(queue, name), change, required: false }]).await;
}

fn namespace(shard: &Shard) -> Arc<str> {
    format!("$rembus/{}", shard.node.config.rembus.name).into()
}

/// The content of a part, which is a JSON text in base64.
fn decode(value: &[u8]) -> Option<Vec<u8>> {
    STANDARD.decode(value.strip_prefix(b"\"")?.strip_suffix(b"\"")?).ok()
}
