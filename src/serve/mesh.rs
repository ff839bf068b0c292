//! The configuration of the mesh role, and what operators should know about it.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use arc_swap::ArcSwap;
use queen_contracts::mesh::Alone;
use queen_data::Cluster;
use queen_mesh::{Config, MeshConfig};
use queen_runtime::parse_file;
use queen_store::DatabaseConfig;
use queen_wire::{
    mesh::{Identity, Secret},
    pem,
};
use rustls::{ClientConfig, RootCertStore};

use crate::settings::Settings;

/// Why this broker has no mesh, if it has none.
pub(super) fn alone(settings: &Settings) -> Option<Alone> {
    let no_peers = settings.mesh.peers().is_ok_and(|peers| peers.is_empty());
    match (settings.mesh.enabled, no_peers) {
        (_, true) => Some(Alone::NoPeers),
        (false, false) => Some(Alone::SyncDisabled),
        (true, false) => None,
    }
}

/// The role's configuration. `listen` is the address that peers connect to, `http` the one for clients.
pub(super) fn config(
    settings: &Settings,
    server_id: String,
    epoch: u64,
    listen: SocketAddr,
    http: SocketAddr,
) -> MeshConfig {
    let mesh = &settings.mesh;
    let alone = alone(settings);
    let peers = if alone.is_some() { Vec::new() } else { mesh.peers().unwrap_or_default() };
    MeshConfig {
        alone,
        node: Config {
            me: Identity {
                server_id,
                http_addr: http_addr(settings, http),
                epoch,
                lacks_users: !settings.users.enabled,
            },
            peers,
            secret: mesh.secrets(),
            legacy: mesh.is_legacy(),
            heartbeat_ms: mesh.heartbeat_ms,
            dead_ms: mesh.dead_threshold_ms,
            member_ttl_ms: settings.ephemeral.member_ttl_ms,
        },
        listen,
    }
}

/// Why this broker cannot be part of a cluster.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClusterError {
    /// The file of trusted authorities cannot be used.
    #[error("QUEEN_PEER_TLS_CA={path:?} {reason}; set it to a file of PEM certificates")]
    Authorities {
        /// The file.
        path: String,
        /// What is wrong.
        reason: String,
    },
    /// TLS cannot be set up.
    #[error("cannot set up TLS to peers: {0}")]
    Tls(#[from] rustls::Error),
}

/// What this broker needs to be part of a cluster. Returns `None` if there are no peers that authenticate.
pub(super) fn cluster(
    settings: &Settings,
    config: &MeshConfig,
    secret: Option<Arc<ArcSwap<Secret>>>,
) -> Result<Option<Cluster>, ClusterError> {
    let (None, Some(secret)) = (config.alone, secret) else { return Ok(None) };
    Ok(Some(Cluster {
        me: config.node.me.clone(),
        secret,
        is_store_shared: matches!(settings.storage.config(), DatabaseConfig::Postgres(_)),
        member_ttl_ms: settings.ephemeral.member_ttl_ms,
        tls: tls_to_peers(settings)?,
    }))
}

/// How to verify brokers whose port speaks TLS.
pub(super) fn tls_to_peers(settings: &Settings) -> Result<Arc<ClientConfig>, ClusterError> {
    let roots = authorities(settings.mesh.peer_tls_ca.as_deref())?;
    let tls = ClientConfig::builder_with_provider(queen_trust::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(tls))
}

fn authorities(file: Option<&str>) -> Result<RootCertStore, ClusterError> {
    let mut roots = RootCertStore::empty();
    let Some(path) = file else {
        roots.add_parsable_certificates(queen_trust::system_authorities());
        return Ok(roots);
    };
    let wrong = |reason: String| ClusterError::Authorities { path: pem::shown_path(path), reason };
    let found = parse_file(path.as_ref(), pem::certificates).map_err(wrong)?;
    match roots.add_parsable_certificates(found) {
        (0, _) => Err(wrong("holds no certificate".to_owned())),
        _ => Ok(roots),
    }
}

/// The base address of the HTTP port for peers. An unspecified host stands for the address that they see.
fn http_addr(settings: &Settings, http: SocketAddr) -> String {
    let scheme = if settings.listen.tls().is_some() { "https" } else { "http" };
    match &settings.mesh.advertise_host {
        None => format!("{scheme}://{http}"),
        Some(host) => match host.parse::<IpAddr>() {
            Ok(address) => format!("{scheme}://{}", SocketAddr::new(address, http.port())),
            Err(_) => format!("{scheme}://{host}:{}", http.port()),
        },
    }
}

/// Logs at boot what an operator has to know about the mesh.
pub(super) fn log(settings: &Settings, config: &MeshConfig, is_shared: bool) {
    let id = &config.node.me.server_id;
    match config.alone {
        Some(Alone::NoPeers) => return,
        Some(Alone::SyncDisabled) => {
            tracing::warn!("mesh: QUEEN_SYNC_ENABLED is off: the configured peers are ignored");
            return;
        }
        None => {}
    }
    let peers: Vec<_> = config.node.peers.iter().map(ToString::to_string).collect();
    tracing::info!("mesh: this broker is {id}, listens for peers on {}, and dials {}", config.listen, peers.join(", "));
    tracing::warn!(
        "mesh: let only the other brokers reach port {}: its traffic is not encrypted",
        config.listen.port()
    );
    if config.node.secret.is_none() {
        tracing::warn!(
            "mesh: WITHOUT QUEEN_SYNC_SECRET peers are not authenticated: anyone who reaches the port can switch \
             on maintenance and reset ephemeral queues, and each broker serves its ephemeral queues alone"
        );
    } else if config.node.legacy {
        tracing::warn!(
            "mesh: QUEEN_MESH_LEGACY_HELLO is on: the handshake of queen-engine can be captured and replayed"
        );
    }
    if settings.mesh.secret.is_some() && settings.mesh.secret == settings.mesh.previous_secret {
        tracing::warn!(
            "mesh: QUEEN_SYNC_SECRET_PREVIOUS is the same as QUEEN_SYNC_SECRET: no other secret is accepted"
        );
    }
    if !is_shared {
        tracing::warn!(
            "mesh: without PostgreSQL, each broker has its own durable queues, grants and switches; set DATABASE_URL or PG_HOST to share them"
        );
    }
    if !is_shared && settings.users.enabled {
        tracing::warn!(
            "mesh: without PostgreSQL, each broker has its own users and rules, but lets its users reach the ephemeral queues of all: make every change, and every revocation, at each broker"
        );
    }
    if settings.mesh.bind_addr.is_loopback() && config.node.peers.iter().any(|peer| !is_local(&peer.host)) {
        tracing::warn!("mesh: QUEEN_MESH_BIND_ADDR={} cannot be reached from other hosts", settings.mesh.bind_addr);
    }
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(vars: &[(&str, &str)]) -> Settings {
        let lookup = |name: &str| vars.iter().find(|(var, _)| *var == name).map(|(_, value)| (*value).to_owned());
        Settings::from_env(lookup).expect("valid settings")
    }

    #[test]
    fn a_broker_is_alone_without_peers_or_with_the_mesh_switched_off() {
        let two = ("QUEEN_MESH_PEERS", "queen-1,queen-2");
        assert_eq!(alone(&settings(&[])), Some(Alone::NoPeers));
        assert_eq!(alone(&settings(&[("QUEEN_MESH_PEERS", " , ")])), Some(Alone::NoPeers));
        assert_eq!(alone(&settings(&[two, ("QUEEN_SYNC_ENABLED", "0")])), Some(Alone::SyncDisabled));
        assert_eq!(alone(&settings(&[two])), None);
        assert_eq!(alone(&settings(&[("QUEEN_UDP_PEERS", "queen-1")])), None);
    }

    #[test]
    fn peers_are_told_where_the_http_port_is() {
        let http = "0.0.0.0:6632".parse().expect("an address");
        let listen = "0.0.0.0:6633".parse().expect("an address");
        for (vars, expected) in [
            (vec![], "http://0.0.0.0:6632"),
            (vec![("QUEEN_MESH_ADVERTISE_HOST", "queen-1.internal")], "http://queen-1.internal:6632"),
            (vec![("QUEEN_MESH_ADVERTISE_HOST", "[fe80::1]")], "http://[fe80::1]:6632"),
            (vec![("QUEEN_TLS_CERT", "c"), ("QUEEN_TLS_KEY", "k")], "https://0.0.0.0:6632"),
        ] {
            let config = config(&settings(&vars), "queen-1".to_owned(), 7, listen, http);
            assert_eq!(config.node.me.http_addr, expected);
        }
    }
}
