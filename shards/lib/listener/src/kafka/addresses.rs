//! Tells the other brokers of a cluster the addresses of this one's extra listeners, and learns theirs.
//!
//! Each such listener is registered as a cluster of its own, named `CLUSTER/LISTENER`. No real cluster has such a name, so
//! releases without several listeners never read these rows. Only their addresses count: leases and fences are those of
//! the real cluster.

use std::collections::BTreeMap;

use queen_kafka::cluster::{Address, Cluster};
use queen_model::kafka::groups::NodeRow;

use super::{KafkaConfig, Storage, storage::Refusal};

/// The extra listeners of this broker, in their order.
pub(super) struct ExtraAddresses(Vec<Registered>);

struct Registered {
    cluster: String,
    own: NodeRow,
    by_node: BTreeMap<i32, Address>,
}

impl ExtraAddresses {
    /// `row` is the broker's own in the real cluster.
    pub(super) fn new(config: &KafkaConfig, row: &NodeRow) -> Self {
        let listeners =
            config.extra_names().zip(&config.node.extra_addresses).map(|(name, Address { host, port })| Registered {
                cluster: format!("{}/{name}", config.cluster_id),
                own: NodeRow { host: host.clone(), port: *port, ..row.clone() },
                by_node: BTreeMap::new(),
            });
        Self(listeners.collect())
    }

    /// Sends a heartbeat for each. It comes before the real one, so the addresses of a broker are there when it joins, and
    /// its rows have expired when its successor needs them. After a refusal, what was known stays.
    pub(super) async fn renew(&mut self, storage: &impl Storage) -> Result<(), Refusal> {
        for Registered { cluster, own, by_node } in &mut self.0 {
            let rows = storage.renew_node(cluster, own.clone()).await?;
            // While another process has this one's row, the answer may lack the others.
            if rows.iter().any(|row| (row.id, row.incarnation) == (own.id, own.incarnation)) {
                by_node.clear();
            }
            let others = rows.into_iter().filter(|row| row.id != own.id);
            by_node.extend(others.map(|row| (row.id, Address { host: row.host, port: row.port })));
        }
        Ok(())
    }

    /// Adds the addresses to the brokers. For one that lacks a listener, clients are given this broker's address, which can
    /// serve its partitions.
    pub(super) fn add_to(&self, cluster: Cluster) -> Cluster {
        cluster.with_extra_addresses(|id| {
            let address = |Registered { own, by_node, .. }: &Registered| {
                by_node.get(&id).cloned().unwrap_or_else(|| Address { host: own.host.clone(), port: own.port })
            };
            self.0.iter().map(address).collect()
        })
    }

    /// Removes those of the broker that has this row in the real cluster.
    pub(super) async fn remove(&self, storage: &impl Storage, row: &NodeRow) -> Result<(), Refusal> {
        for Registered { cluster, .. } in &self.0 {
            storage.remove_node(cluster, row.clone()).await?;
        }
        Ok(())
    }
}
