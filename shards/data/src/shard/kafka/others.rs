//! What the Kafka listener learns of other brokers without the database: who is alive, and who still has that.

use std::{future::ready, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use queen_fabric::members::Member;
use queen_listener::net::upgrade::Address;
use queen_runtime as rt;

use crate::shard::{Shard, node::Cluster};

const PROBE_PATH: &str = "/readyz?for=durable";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The other brokers that the mesh hears, whether or not they own partitions.
pub(super) fn heard(shard: &Shard) -> Vec<Member> {
    let Some(members) = &*shard.mesh.members() else { return Vec::new() };
    members.members.iter().chain(&members.leaving).filter(|member| !members.is_me(member)).cloned().collect()
}

/// Asks them as a load balancer would, which works with every release.
pub(super) async fn any_has_store(shard: &Shard) -> bool {
    let Some(cluster) = &shard.node.cluster else { return false };
    let probes: FuturesUnordered<_> = heard(shard).into_iter().map(|member| has_store(cluster, member)).collect();
    rt::timeout(PROBE_TIMEOUT, probes.any(ready)).await.unwrap_or(false)
}

async fn has_store(cluster: &Cluster, member: Member) -> bool {
    let Some(address) = Address::parse(&member.http_addr, ["http", "https"]) else { return false };
    match (address.probe(Some(&cluster.tls), PROBE_PATH).await, &member.configured_host) {
        // Its certificate may be for its name in the list of peers.
        (Err(_), Some(host)) => address.certified_as(host).probe(Some(&cluster.tls), PROBE_PATH).await.unwrap_or(false),
        (probed, _) => probed.unwrap_or(false),
    }
}
