//! Dials a peer's HTTP port and upgrades the connection to the protocol of peer links. [`link`](super::link) calls it.

use std::io;

use queen_fabric::members::Member;
use queen_listener::net::{stream::Stream, upgrade::Address};
use queen_wire::peer::LABEL;
use rustls::CertificateError::{NotValidForName, NotValidForNameContext};

use super::PATH;
use crate::shard::node::Cluster;

/// Connects to a peer's HTTP port and upgrades the connection. Returns it with the bytes that arrived after the
/// response head. The peer's certificate may be for the host that it advertises, or for the one in the list of peers.
pub(super) async fn dial(cluster: &Cluster, member: &Member) -> io::Result<(Stream, Vec<u8>)> {
    let http_addr = &*member.http_addr;
    let Some(address) = Address::parse(http_addr, ["http", "https"]) else {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{http_addr:?} is not http://host:port or https://host:port"),
        ));
    };
    let lines = format!("Upgrade: {LABEL}\r\n");
    match (address.upgrade(Some(&cluster.tls), PATH, &lines).await, &member.configured_host) {
        (Err(error), Some(host)) if is_for_another_name(&error) => {
            address.certified_as(host).upgrade(Some(&cluster.tls), PATH, &lines).await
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
