//! The configuration of Rembus, with the files that it names.

use std::sync::Arc;

use queen_data::{PinDigest, RembusConfig};
use queen_runtime::parse_file;
use queen_wire::pem;
use rustls::{crypto::ring::sign, sign::SigningKey};

use super::mesh::{self, ClusterError};
use crate::settings::{self, Settings};

/// Why Rembus cannot be configured.
#[derive(Debug, thiserror::Error)]
pub(super) enum RembusError {
    /// The private key cannot be used.
    #[error(
        "QUEEN_REMBUS_KEY={path:?} {reason}; set it to a PEM file with a private key, not encrypted: RSA, or on the curve P-256"
    )]
    Key {
        /// The file.
        path: String,
        /// What is wrong.
        reason: String,
    },
    /// An address of a broker above is no URL.
    #[error(
        "QUEEN_REMBUS_LINKS={links:?}: must be URLs of brokers without user, path or query, such as ws://queen-1:8338 or wss://queen-1:6632"
    )]
    Link {
        /// What may be shown of the setting.
        links: String,
    },
    /// The authorities that verify brokers above cannot be used.
    #[error(transparent)]
    Authorities(#[from] ClusterError),
}

pub(super) fn config(settings: &Settings) -> Result<RembusConfig, RembusError> {
    let rembus = &settings.rembus;
    let links: Vec<Vec<String>> = rembus
        .links
        .iter()
        .flat_map(|links| links.split_whitespace())
        .map(|urls| urls.split(',').map(str::to_owned).collect())
        .collect();
    if links.iter().flatten().any(|url| url.contains('@') || !RembusConfig::is_link(url)) {
        // A password may have a comma or a space, so no single address can be shown.
        return Err(RembusError::Link { links: settings::redacted(rembus.links.as_deref().unwrap_or_default()) });
    }
    let is_encrypted = links.iter().flatten().any(|url| url.starts_with("wss:"));
    let admins = rembus.admins.iter().flat_map(|names| names.split(','));
    Ok(RembusConfig {
        listen: rembus.listen,
        name: rembus.name.clone().expect("it has a default"),
        policy: rembus.policy,
        overwrites: rembus.overwrites,
        relays: rembus.relays,
        links,
        tls: is_encrypted.then(|| mesh::tls_to_peers(settings)).transpose()?,
        admins: admins.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect(),
        needs_proof: rembus.authenticated.unwrap_or(settings.jwt.enabled || settings.users.enabled),
        is_loopback_open: rembus.loopback_open,
        pin: rembus.pin.as_ref().map(|pin| PinDigest::of(pin.reveal())),
        key: key(rembus)?,
    })
}

fn key(rembus: &settings::Rembus) -> Result<Option<Arc<dyn SigningKey>>, RembusError> {
    let Some(path) = &rembus.key else { return Ok(None) };
    let wrong = |reason: String| RembusError::Key { path: pem::shown_path(path), reason };
    let der = parse_file(path.as_ref(), pem::private_key).map_err(wrong)?;
    sign::any_supported_type(&der).map(Some).map_err(|error| wrong(format!("cannot be used: {error}")))
}
