//! The settings of the mesh: the peers, how they authenticate, and this broker's identity.

use std::net::IpAddr;

use queen_mesh::{Peer, PeersError, parse_peers};
use queen_wire::mesh::{self as wire, SERVER_ID_BYTES_MAX, is_server_id};

use super::{SettingError, Settings, secret_file, storage::Secret, table::TABLE};

pub(super) const PEERS: &str = "QUEEN_MESH_PEERS";
pub(super) const PREVIOUS_SECRET: &str = "QUEEN_SYNC_SECRET_PREVIOUS";

/// The settings whose files are read again at SIGHUP.
const RELOADED: [&str; 3] = [PEERS, "QUEEN_SYNC_SECRET", PREVIOUS_SECRET];

/// The settings of the mesh.
#[derive(Clone, Debug)]
pub struct Mesh {
    /// `QUEEN_SYNC_ENABLED`
    pub enabled: bool,
    /// `QUEEN_MESH_PEERS`, as it was set.
    pub peers: Option<String>,
    /// `QUEEN_MESH_PORT`
    pub port: u16,
    /// `QUEEN_MESH_BIND_ADDR`
    pub bind_addr: IpAddr,
    /// `QUEEN_MESH_ADVERTISE_HOST`: the host at which peers reach the HTTP port; `None` is the address that they see.
    pub advertise_host: Option<String>,
    /// `QUEEN_SERVER_ID`; `None` uses one that is made once and stored.
    pub server_id: Option<String>,
    /// `QUEEN_SYNC_SECRET`
    pub secret: Option<Secret>,
    /// `QUEEN_SYNC_SECRET_PREVIOUS`: only set together with the secret.
    pub previous_secret: Option<Secret>,
    /// `QUEEN_MESH_LEGACY_HELLO`; `None` allows it only without a secret, see [`Mesh::is_legacy`].
    pub legacy_hello: Option<bool>,
    /// `QUEEN_PEER_TLS_CA`: a file with the authorities that verify the certificates of peers; `None` uses the
    /// system's.
    pub peer_tls_ca: Option<String>,
    /// `QUEEN_SYNC_HEARTBEAT_MS`
    pub heartbeat_ms: u64,
    /// `QUEEN_SYNC_DEAD_THRESHOLD_MS`
    pub dead_threshold_ms: u64,
}

impl Default for Mesh {
    fn default() -> Self {
        Self {
            enabled: true,
            peers: None,
            port: 0,
            bind_addr: IpAddr::from([0, 0, 0, 0]),
            advertise_host: None,
            server_id: None,
            secret: None,
            previous_secret: None,
            legacy_hello: None,
            peer_tls_ca: None,
            heartbeat_ms: 0,
            dead_threshold_ms: 0,
        }
    }
}

impl Mesh {
    /// The peers. The list was checked when the settings were read.
    ///
    /// # Errors
    /// See [`PeersError`].
    pub fn peers(&self) -> Result<Vec<Peer>, PeersError> {
        self.peers.as_deref().map_or_else(|| Ok(Vec::new()), |peers| parse_peers(peers, self.port))
    }

    /// The secret that peers share, with the previous one while it is being replaced.
    #[must_use]
    pub fn secrets(&self) -> Option<wire::Secret> {
        let secret = wire::Secret::new(self.secret.as_ref()?.reveal())?;
        Some(secret.replacing(self.previous_secret.as_ref().map_or("", Secret::reveal)))
    }

    /// Whether the peers or a secret come from a file.
    pub fn has_files(lookup: impl Fn(&str) -> Option<String>) -> bool {
        RELOADED.into_iter().filter_map(secret_file::variable_of).filter_map(lookup).any(|path| !path.is_empty())
    }

    /// These settings with the peers and secrets that their files have now.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn reread(&self, lookup: impl Fn(&str) -> Option<String>) -> Result<Self, SettingError> {
        let mut read = Settings::default();
        for row in TABLE.iter().filter(|row| RELOADED.contains(&row.name)) {
            secret_file::read(row, &lookup, &mut read)?;
        }
        let Self { peers, secret, previous_secret, .. } = read.mesh;
        Ok(Self { peers, secret, previous_secret, ..self.clone() })
    }

    /// Whether the old handshake is used and accepted.
    #[must_use]
    pub fn is_legacy(&self) -> bool {
        self.legacy_hello.unwrap_or(self.secret.is_none())
    }
}

/// Parses a server id.
pub(super) fn server_id(text: &str) -> Option<String> {
    is_server_id(text).then(|| text.to_owned())
}

/// What is expected of a server id.
pub(super) fn expected_server_id() -> String {
    format!("1 to {SERVER_ID_BYTES_MAX} ASCII letters, digits and signs, without blanks, quotes and backslashes")
}

/// Parses the name or address of a host. Brackets around an IPv6 address are removed.
pub(super) fn host(text: &str) -> Option<String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    if bare.parse::<IpAddr>().is_ok() {
        return Some(bare.to_owned());
    }
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    ((1..=253).contains(&bare.len()) && bare == text && bare.bytes().all(fits)).then(|| bare.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_a_name_or_an_address() {
        for (text, expected) in [
            ("queen-1.internal", Some("queen-1.internal")),
            ("10.0.0.7", Some("10.0.0.7")),
            ("::1", Some("::1")),
            ("[fe80::1]", Some("fe80::1")),
            ("http://queen-1", None),
            ("queen-1:6632", None),
            ("[queen-1]", None),
            ("", None),
        ] {
            assert_eq!(host(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn the_old_handshake_is_allowed_without_a_secret_or_when_it_is_switched_on() {
        let mesh = |secret: Option<&str>, legacy_hello| Mesh {
            secret: secret.map(Secret::new),
            legacy_hello,
            ..Mesh::default()
        };
        assert!(mesh(None, None).is_legacy());
        assert!(!mesh(Some("s3cret"), None).is_legacy());
        assert!(mesh(Some("s3cret"), Some(true)).is_legacy());
    }
}
