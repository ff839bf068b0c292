//! Dials a peer's HTTP port and upgrades the connection to the protocol of peer links. [`link`](super::link) calls it.
//!
//! The request names the middle of the dialer's slice, and the link ends at the shard that owns that hash. Clients' connections move
//! to the shard of their queue. So between brokers with equally many shards, a forwarded request crosses no lane.

use std::io;

use queen_fabric::{ShardId, members::Member, slice};
use queen_listener::net::{stream::Stream, upgrade::Address};
use queen_wire::{http::Request, peer::LABEL};
use rustls::CertificateError::{NotValidForName, NotValidForNameContext};

use super::{PATH, Peers};
use crate::shard::node::Cluster;

const SLICE: &str = "slice=";

impl Peers {
    /// The shard that serves the link which a request opens. `None` for any other request, and on a node without a cluster.
    pub(crate) fn shard_of_link(&self, request: &Request<'_>) -> Option<ShardId> {
        let is_link = self.node.cluster.is_some()
            && request.path == PATH
            && request.upgrade.is_some_and(|upgrade| upgrade.eq_ignore_ascii_case(LABEL.as_bytes()));
        // During a stop the other shard may be done already.
        let hash = || request.query.filter(|_| !self.node.is_stopping())?.strip_prefix(SLICE)?.parse().ok();
        is_link.then(|| hash().map_or(self.id(), |hash| slice::owner(hash, self.lanes.shards())))
    }
}

/// Connects to a peer's HTTP port and upgrades the connection. Returns it with the bytes that arrived after the
/// response head. The peer's certificate may be for the host that it advertises, or for the one in the list of peers.
pub(super) async fn dial(peers: &Peers, cluster: &Cluster, member: &Member) -> io::Result<(Stream, Vec<u8>)> {
    let http_addr = &*member.http_addr;
    let Some(address) = Address::parse(http_addr, ["http", "https"]) else {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{http_addr:?} is not http://host:port or https://host:port"),
        ));
    };
    let (lines, shards) = (format!("Upgrade: {LABEL}\r\n"), peers.lanes.shards() as u64);
    let path = format!("{PATH}?{SLICE}{}", u64::MAX / (2 * shards) * (2 * u64::from(peers.id()) + 1));
    match (address.upgrade(Some(&cluster.tls), &path, &lines).await, &member.configured_host) {
        (Err(error), Some(host)) if is_for_another_name(&error) => {
            address.certified_as(host).upgrade(Some(&cluster.tls), &path, &lines).await
        }
        (upgraded, _) => upgraded,
    }
}

fn is_for_another_name(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|error| error.downcast_ref()),
        Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
    )
}
