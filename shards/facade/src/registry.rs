//! The registry of a cluster's facades: one key for each, which it writes with the token of the process.
//!
//! A heartbeat puts the key and lists all of them in one call. The age of a row is its distance from the one just
//! written, so both times are from the clock of Queen's store. Every put expects the version that this process has last
//! written: it never overwrites another process's row unawares, and a late one of its own does nothing.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
    time::Duration,
};

use queen_kafka::registry::Timing;
use queen_listener::kafka::{
    storage::{Cause, Credential, Refusal},
    unix_ms,
};
use queen_model::kafka::{facade_keys, groups::NodeRow};
use queen_runtime as rt;
use serde::{Deserialize, Serialize};

use crate::{
    Backend,
    keys::{self, Conflict, Op, Row},
};

/// Node ids go up to this number.
const NODES_MAX: usize = 64;

/// How often a call is made with the version that the previous one has met.
const ATTEMPTS_MAX: usize = 3;

/// The keys with this process's node id, by the name of the cluster: each extra listener has a name of its own. Only the
/// first executor uses it.
#[derive(Default)]
pub(crate) struct Registry(RefCell<HashMap<String, Rc<OwnKey>>>);

impl Registry {
    fn of(&self, cluster: &str) -> Rc<OwnKey> {
        Rc::clone(self.0.borrow_mut().entry(cluster.to_owned()).or_default())
    }
}

/// What this process knows of one such key.
#[derive(Default)]
struct OwnKey {
    /// The version that it may replace, or 0 if there is no key.
    version: Cell<u64>,
    /// When it has first tried to register, in milliseconds since 1970.
    since: Cell<Option<i64>>,
    /// The version of another process's row, and when that was first seen.
    watched: Cell<Option<(u64, u64)>>,
}

/// The value of a key. Only `node_id`, `host` and `port` are needed of another's.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeValue {
    node_id: i32,
    host: String,
    port: u16,
    incarnation: serde_json::Value,
    since: serde_json::Value,
    version: serde_json::Value,
    /// How long the row is live. The key's own expiry is in whole seconds.
    ttl_ms: Option<u32>,
}

impl NodeValue {
    fn of(own: &NodeRow, since: i64) -> Self {
        Self {
            node_id: own.id,
            host: own.host.clone(),
            port: own.port,
            incarnation: incarnation(own),
            since: since.into(),
            version: env!("CARGO_PKG_VERSION").into(),
            ttl_ms: u32::try_from(own.lease_us / 1000).ok(),
        }
    }

    /// What cannot be read is nobody's row, and has no address.
    fn parse(json: &[u8]) -> Self {
        serde_json::from_slice(json).unwrap_or_default()
    }

    fn is_of(&self, own: &NodeRow) -> bool {
        self.incarnation == incarnation(own)
    }

    /// The row of another process.
    fn into_row(self, own: &NodeRow, fence: i64, age_us: i64) -> NodeRow {
        let ttl_us = self.ttl_ms.map_or(own.lease_us, |ttl_ms| i64::from(ttl_ms) * 1000);
        let drawn = self.incarnation.as_str().and_then(|text| u64::from_str_radix(text, 16).ok()).map(u64::cast_signed);
        let (id, incarnation) = (self.node_id, drawn.filter(|_| !self.is_of(own)).unwrap_or(!own.incarnation));
        // A row from the future shows that the clock was set back. That must not keep a dead node alive.
        NodeRow { id, host: self.host, port: self.port, incarnation, fence, lease_us: ttl_us - age_us.abs() }
    }
}

/// As text, because not every reader of JSON keeps 64 bits.
fn incarnation(own: &NodeRow) -> serde_json::Value {
    format!("{:016x}", own.incarnation).into()
}

impl OwnKey {
    /// Learns from a conflict which version may be replaced. Returns `false` if the key is another process's.
    fn follow(&self, conflict: &Conflict, own: &NodeRow) -> bool {
        // The key has expired, or the answer to an earlier put was lost.
        let is_free = conflict.version == 0 || NodeValue::parse(conflict.json()).is_of(own);
        if is_free {
            self.version.set(conflict.version);
        }
        is_free
    }

    /// Whether another process's row has had this version for a TTL and a heartbeat. It may then be replaced.
    fn has_waited_out(&self, version: u64, timing: Timing, now_ms: u64) -> bool {
        let (_, since_ms) = self.watched.get().filter(|(seen, _)| *seen == version).unwrap_or((version, now_ms));
        self.watched.set(Some((version, since_ms)));
        now_ms >= since_ms + timing.ttl_ms + timing.heartbeat_ms
    }
}

/// Returns the live nodes. If another process has this one's id, returns only that row, with its version as the fence.
pub(crate) async fn renew_node(backend: &Backend, cluster: &str, own: NodeRow) -> Result<Vec<NodeRow>, Refusal> {
    let timing = backend.config.kafka.cluster.expect("only the node of a cluster registers");
    // A later answer would give no lease, and the next heartbeat may find a better connection.
    let renewed = rt::timeout(Duration::from_millis(timing.ttl_ms), renew(backend, cluster, &own, timing)).await;
    renewed.unwrap_or_else(|| Err(Refusal::new(Cause::Unavailable, "Queen has not answered within the TTL")))
}

async fn renew(backend: &Backend, cluster: &str, own: &NodeRow, timing: Timing) -> Result<Vec<NodeRow>, Refusal> {
    let (registry, key) = (backend.registry.of(cluster), facade_keys::node_key(cluster, own.id));
    let since = registry.since.get().unwrap_or_else(unix_ms);
    registry.since.set(Some(since));
    let value = serde_json::to_vec(&NodeValue::of(own, since)).expect("it has no maps");
    let (put, prefix) =
        (Op::put(key.clone(), value).for_s(timing.ttl_ms.div_ceil(1000)), facade_keys::node_prefix(cluster));
    for _ in 0..ATTEMPTS_MAX {
        let put = put.clone().expecting(registry.version.get());
        match keys::write_and_list(backend, &Credential::PROCESS, &put, &prefix, NODES_MAX).await? {
            Ok(rows) => {
                let written = rows.iter().find(|row| row.key == key).ok_or_else(unsettled)?;
                registry.version.set(written.version);
                return Ok(live_nodes(cluster, own, written, &rows));
            }
            Err(conflict) if registry.follow(&conflict, own) => {}
            Err(conflict) if registry.has_waited_out(conflict.version, timing, backend.shards.now_ms()) => {
                registry.version.set(conflict.version);
            }
            Err(conflict) => {
                let other = NodeValue::parse(conflict.json()).into_row(own, conflict.version.cast_signed(), 0);
                return Ok(vec![NodeRow { id: own.id, lease_us: own.lease_us, ..other }]);
            }
        }
    }
    Err(unsettled())
}

/// This node and the others that are live at the time of its write. That time is its fence, so the later view wins.
fn live_nodes(cluster: &str, own: &NodeRow, written: &Row, rows: &[Row]) -> Vec<NodeRow> {
    let others = rows.iter().filter(|row| row.key != written.key).filter_map(|row| {
        let node = NodeValue::parse(row.json()).into_row(own, row.updated_us, written.updated_us - row.updated_us);
        let is_sound = row.key == facade_keys::node_key(cluster, node.id) && !node.host.is_empty() && node.port > 0;
        (is_sound && node.lease_us > 0).then_some(node)
    });
    others.chain([NodeRow { fence: written.updated_us.max(own.fence + 1), ..own.clone() }]).collect()
}

/// Deletes this process's row, and never that of its successor.
pub(crate) async fn remove_node(backend: &Backend, cluster: &str, own: NodeRow) -> Result<(), Refusal> {
    let (registry, delete) = (backend.registry.of(cluster), Op::delete(facade_keys::node_key(cluster, own.id)));
    for _ in 0..ATTEMPTS_MAX {
        match keys::write(backend, &Credential::PROCESS, &[delete.clone().expecting(registry.version.get())]).await? {
            // The last heartbeat was dropped before its answer.
            Err(conflict) if conflict.version > 0 && registry.follow(&conflict, &own) => {}
            _ => return Ok(()),
        }
    }
    Err(unsettled())
}

fn unsettled() -> Refusal {
    Refusal::new(Cause::Unavailable, "somebody else keeps changing this node's key in the registry")
}
