//! The TLS certificate of a port. The broker reads it at boot and again at SIGHUP.
//!
//! A reload applies to new connections. Open ones keep the certificate that they began with, so none is dropped.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arc_swap::ArcSwap;
use queen_runtime::parse_file;
use queen_wire::pem::{self, shown_path};
use rustls::{
    ServerConfig, ServerConnection,
    crypto::ring::{self, Ticketer},
    pki_types::{CertificateDer, PrivateKeyDer},
    server::NoServerSessionStorage,
};

const LOG_TARGET: &str = "queen_data::net::tls";

/// A certificate that expires within this time is logged as a warning.
const EXPIRES_SOON_S: i64 = 14 * 24 * 3600;

/// Why the certificate or its key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The certificate chain cannot be read.
    #[error(
        "{prefix}_CERT: {:?} {reason}; set it to a PEM file that begins with the broker's certificate",
        shown_path(path)
    )]
    Certificate {
        /// How the names of the port's settings begin.
        prefix: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The private key cannot be read.
    #[error(
        "{prefix}_KEY: {:?} {reason}; set it to a PEM file with the certificate's private key, not encrypted",
        shown_path(path)
    )]
    Key {
        /// How the names of the port's settings begin.
        prefix: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// Both can be read, but the key does not belong to the certificate, or TLS does not support its type.
    #[error("{prefix}_CERT, {prefix}_KEY: {certificate:?} and {key:?} cannot be used together: {reason}")]
    Pair {
        /// How the names of the port's settings begin.
        prefix: &'static str,
        /// The file of the certificate.
        certificate: PathBuf,
        /// The file of the key.
        key: PathBuf,
        /// The error from rustls.
        reason: Box<rustls::Error>,
    },
}

/// A port that can speak TLS. Each has a certificate of its own.
#[derive(Clone, Copy, Debug)]
pub struct TlsPort {
    name: &'static str,
    settings_prefix: &'static str,
    alpn: Option<&'static [u8]>,
}

impl TlsPort {
    /// The HTTP port.
    pub const HTTP: Self = Self { name: "HTTP", settings_prefix: "QUEEN_TLS", alpn: Some(b"http/1.1") };
    /// The Kafka port.
    pub const KAFKA: Self = Self { name: "Kafka", settings_prefix: "QUEEN_KAFKA_TLS", alpn: None };
}

/// The certificate and key for new connections.
pub struct Tls {
    port: TlsPort,
    certificate: PathBuf,
    key: PathBuf,
    config: ArcSwap<ServerConfig>,
    /// When the certificate expires, in seconds since 1970.
    expires_s: AtomicI64,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("certificate", &self.certificate).field("key", &self.key).finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads a certificate chain, the server's own first, and its private key. Both files are PEM. Blocks on the disk.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load(port: TlsPort, certificate: PathBuf, key: PathBuf) -> Result<Self, TlsError> {
        let LoadedCertificate { config, expires_s } = read(port, &certificate, &key)?;
        Ok(Self { port, certificate, key, config: ArcSwap::from_pointee(config), expires_s: AtomicI64::new(expires_s) })
    }

    /// Reads the files again, for new connections. Blocks on the disk.
    ///
    /// # Errors
    /// See [`TlsError`]. The old certificate stays in use then.
    pub fn reload(&self) -> Result<(), TlsError> {
        let LoadedCertificate { config, expires_s } = read(self.port, &self.certificate, &self.key)?;
        self.config.store(Arc::new(config));
        self.expires_s.store(expires_s, Ordering::Relaxed);
        Ok(())
    }

    /// Logs when the certificate expires: as a warning if that is soon or past.
    pub fn log_expiry(&self) {
        let (port, expires_s) = (self.port.name, self.expires_s());
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let left_s = expires_s - i64::try_from(since_1970.as_secs()).unwrap_or(i64::MAX);
        let at = UNIX_EPOCH + Duration::from_secs(u64::try_from(expires_s).unwrap_or(0));
        let at = humantime::format_rfc3339_seconds(at);
        if left_s <= 0 {
            tracing::warn!(target: LOG_TARGET, "TLS certificate of the {port} port expired at {at}: clients refuse it");
        } else if left_s < EXPIRES_SOON_S {
            tracing::warn!(target: LOG_TARGET, "TLS certificate of the {port} port expires soon, at {at}");
        } else {
            tracing::info!(target: LOG_TARGET, "TLS certificate of the {port} port is valid until {at}");
        }
    }

    /// When the certificate expires, in seconds since 1970.
    pub fn expires_s(&self) -> i64 {
        self.expires_s.load(Ordering::Relaxed)
    }

    /// Starts the TLS session of a new connection.
    pub fn accept(&self) -> io::Result<ServerConnection> {
        ServerConnection::new(self.config.load_full()).map_err(io::Error::other)
    }
}

/// A certificate and the key that belongs to it.
struct LoadedCertificate {
    config: ServerConfig,
    expires_s: i64,
}

fn read(port: TlsPort, certificate: &Path, key: &Path) -> Result<LoadedCertificate, TlsError> {
    let prefix = port.settings_prefix;
    let bad_certificate = |reason: String| TlsError::Certificate { prefix, path: certificate.to_owned(), reason };
    let chain = parse_file(certificate, pem::certificates).map_err(bad_certificate)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&chain[0])
        .map_err(|_| bad_certificate("contains an invalid certificate".to_owned()))?;
    let expires_s = parsed.validity().not_after.timestamp();
    let private =
        parse_file(key, pem::private_key).map_err(|reason| TlsError::Key { prefix, path: key.to_owned(), reason })?;
    let config = config(port, chain, private).map_err(|reason| TlsError::Pair {
        prefix,
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        reason: reason.into(),
    })?;
    Ok(LoadedCertificate { config, expires_s })
}

/// TLS 1.3 and 1.2. Clients resume sessions by tickets, which they keep themselves. So the broker
/// stores no sessions, and all that the shards share is the key of the tickets.
fn config(
    port: TlsPort,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = port.alpn.into_iter().map(<[u8]>::to_vec).collect();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(config)
}
