//! The TLS certificate of a port, and the authorities of its clients. The broker reads them at boot and again at SIGHUP.
//!
//! A reload applies to new connections. Open ones keep the certificate that they began with, and end only if their
//! client's authority is gone.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arc_swap::ArcSwap;
use queen_runtime::parse_file;
use queen_wire::pem::{self, shown_path};
use rustls::{
    RootCertStore, ServerConfig, ServerConnection,
    crypto::ring::Ticketer,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
};

use super::client_trust::{Authorities, CertifiedClient, CertifiedClients};

const LOG_TARGET: &str = "queen_data::net::tls";

/// A certificate that expires within this time is logged as a warning.
const EXPIRES_SOON_S: i64 = 14 * 24 * 3600;

/// Why a file of a port cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The certificate chain cannot be read.
    #[error(
        "{setting}: {:?} {reason}; set it to a PEM file that begins with the broker's certificate",
        shown_path(path)
    )]
    Certificate {
        /// What names the file.
        setting: String,
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The private key cannot be read.
    #[error(
        "{setting}: {:?} {reason}; set it to a PEM file with the certificate's private key, not encrypted",
        shown_path(path)
    )]
    Key {
        /// What names the file.
        setting: String,
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The authorities of clients cannot be read.
    #[error(
        "{setting}: {:?} {reason}; set it to a PEM file with the certificates that sign those of clients",
        shown_path(path)
    )]
    ClientCa {
        /// What names the file.
        setting: String,
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// Both can be read, but the key does not belong to the certificate, or TLS does not support its type.
    #[error("{settings}: {certificate:?} and {key:?} cannot be used together: {reason}")]
    Pair {
        /// What names the two files.
        settings: String,
        /// The file of the certificate.
        certificate: PathBuf,
        /// The file of the key.
        key: PathBuf,
        /// The error from rustls.
        reason: Box<rustls::Error>,
    },
}

/// A port that can speak TLS. Each has a certificate of its own.
#[derive(Clone, Debug)]
pub enum TlsPort {
    /// The HTTP port.
    Http,
    /// Kafka's first listener, or the extra one with this name.
    Kafka(Option<String>),
}

impl TlsPort {
    /// What names one of its files: `cert`, `key` or `client_ca`.
    fn setting(&self, file: &str) -> String {
        match self {
            Self::Http => format!("QUEEN_TLS_{}", file.to_uppercase()),
            Self::Kafka(None) => format!("QUEEN_KAFKA_TLS_{}", file.to_uppercase()),
            Self::Kafka(Some(name)) => format!("{file}= of {name} in QUEEN_KAFKA_EXTRA_LISTENERS"),
        }
    }
}

impl fmt::Display for TlsPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http => f.write_str("HTTP port"),
            Self::Kafka(None) => f.write_str("Kafka port"),
            Self::Kafka(Some(name)) => write!(f, "Kafka listener {name}"),
        }
    }
}

/// The PEM files of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// A certificate chain, the server's own first.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities that sign the certificates of clients. With them a client may show one, and need not.
    pub client_ca: Option<PathBuf>,
}

/// The certificate and key for new connections.
pub struct Tls {
    port: TlsPort,
    files: TlsFiles,
    loaded: ArcSwap<LoadedCertificate>,
    clients: Arc<CertifiedClients>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads the files of a port. Blocks on the disk.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load(port: TlsPort, files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let loaded = read(&port, &files)?;
        let clients = Arc::new(CertifiedClients::new(Arc::clone(&loaded.authorities)));
        Ok(Arc::new(Self { port, files, loaded: ArcSwap::from_pointee(loaded), clients }))
    }

    /// Reads the files again, and ends the connections whose client certificate is no longer trusted. Blocks on the disk.
    ///
    /// # Errors
    /// See [`TlsError`]. The old certificate stays in use then.
    pub fn reload(&self) -> Result<(), TlsError> {
        let (port, loaded) = (&self.port, Arc::new(read(&self.port, &self.files)?));
        self.loaded.store(Arc::clone(&loaded));
        let connections = self.clients.trust_only(&loaded.authorities);
        if connections > 0 {
            tracing::warn!(target: LOG_TARGET, connections, "closing connections of the {port}: their client CA is removed");
        }
        Ok(())
    }

    /// Whether clients may show a certificate.
    pub fn has_client_ca(&self) -> bool {
        self.files.client_ca.is_some()
    }

    /// Logs when the certificate expires: as a warning if that is soon or past.
    pub fn log_expiry(&self) {
        let (port, expires_s) = (&self.port, self.expires_s());
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let left_s = expires_s - i64::try_from(since_1970.as_secs()).unwrap_or(i64::MAX);
        let at = UNIX_EPOCH + Duration::from_secs(u64::try_from(expires_s).unwrap_or(0));
        let at = humantime::format_rfc3339_seconds(at);
        if left_s <= 0 {
            tracing::warn!(target: LOG_TARGET, "TLS certificate of the {port} expired at {at}: clients refuse it");
        } else if left_s < EXPIRES_SOON_S {
            tracing::warn!(target: LOG_TARGET, "TLS certificate of the {port} expires soon, at {at}");
        } else {
            tracing::info!(target: LOG_TARGET, "TLS certificate of the {port} is valid until {at}");
        }
    }

    /// When the certificate expires, in seconds since 1970.
    pub fn expires_s(&self) -> i64 {
        self.loaded.load().expires_s
    }

    /// Starts the TLS session of a new connection.
    pub fn accept(&self) -> io::Result<ServerSession> {
        let loaded = self.loaded.load();
        let connection = ServerConnection::new(Arc::clone(&loaded.config)).map_err(io::Error::other)?;
        let enrolment =
            || Enrolment { clients: Arc::clone(&self.clients), verified_by: Arc::clone(&loaded.authorities) };
        Ok(ServerSession { connection, enrolment: self.has_client_ca().then(enrolment) })
    }
}

/// A TLS session before its handshake.
pub struct ServerSession {
    pub(super) connection: ServerConnection,
    pub(super) enrolment: Option<Enrolment>,
}

/// What a handshake needs to enter its client among those of the port.
#[derive(Clone)]
pub(super) struct Enrolment {
    clients: Arc<CertifiedClients>,
    verified_by: Authorities,
}

impl Enrolment {
    /// Does that, if the handshake is complete and the client has shown a certificate. It locks, so it must not run on a shard.
    pub(super) fn enrol(&self, session: &rustls::Connection) -> Option<Arc<CertifiedClient>> {
        let chain = session.peer_certificates().filter(|_| !session.is_handshaking())?;
        Some(self.clients.add(chain, &self.verified_by))
    }
}

/// A certificate and the key that belongs to it.
struct LoadedCertificate {
    config: Arc<ServerConfig>,
    authorities: Authorities,
    /// When it expires, in seconds since 1970.
    expires_s: i64,
}

fn read(port: &TlsPort, TlsFiles { certificate, key, client_ca }: &TlsFiles) -> Result<LoadedCertificate, TlsError> {
    let bad_certificate =
        |reason| TlsError::Certificate { setting: port.setting("cert"), path: certificate.clone(), reason };
    let chain = parse_file(certificate, pem::certificates).map_err(bad_certificate)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&chain[0])
        .map_err(|_| bad_certificate("contains an invalid certificate".to_owned()))?;
    let expires_s = parsed.validity().not_after.timestamp();
    let private = parse_file(key, pem::private_key).map_err(|reason| TlsError::Key {
        setting: port.setting("key"),
        path: key.clone(),
        reason,
    })?;
    let authorities = match client_ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(path) => client_verifier(path).map_err(|reason| TlsError::ClientCa {
            setting: port.setting("client_ca"),
            path: path.clone(),
            reason,
        })?,
    };
    let config = config(port, chain, private, Arc::clone(&authorities)).map_err(|reason| TlsError::Pair {
        settings: format!("{}, {}", port.setting("cert"), port.setting("key")),
        certificate: certificate.clone(),
        key: key.clone(),
        reason: reason.into(),
    })?;
    Ok(LoadedCertificate { config: config.into(), authorities, expires_s })
}

/// A client without a certificate may connect, and show another credential. One with a bad certificate may not.
fn client_verifier(authorities: &Path) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_file(authorities, pem::certificates)? {
        roots.add(certificate).map_err(|_| "contains an invalid certificate")?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), queen_trust::provider());
    verifier.allow_unauthenticated().build().map_err(|error| format!("cannot be used: {error}"))
}

/// TLS 1.3 and 1.2. Clients resume sessions by tickets, which they keep themselves. So the broker
/// stores no sessions, and all that the shards share is the key of the tickets.
fn config(
    port: &TlsPort,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(queen_trust::provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = Vec::from_iter(matches!(port, TlsPort::Http).then(|| b"http/1.1".to_vec()));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(config)
}
