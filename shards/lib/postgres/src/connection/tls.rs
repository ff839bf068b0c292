//! TLS to the server, by rustls.

use std::{cell::Cell, fmt, io, path::Path, pin::Pin, rc::Rc, sync::Arc};

use queen_runtime::parse_file;
use queen_wire::pem;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream as RustlsStream,
    rustls::{
        AlertDescription, ClientConfig, Error,
        crypto::CryptoProvider,
        pki_types::{CertificateDer, ServerName},
        sign::{CertifiedKey, SingleCertAndKey},
        version::{TLS12, TLS13},
    },
};

use super::{
    certificate::{self, Trust, Verifier},
    socket::WatchedSocket,
    splice::Splicer,
};
use crate::config::{SslMode, TlsConfig, TlsVersion};

/// What a handshake has to ask for if it begins without PostgreSQL's own request (ALPN).
const PROTOCOL: &[u8] = b"postgresql";

/// Why TLS could not be configured.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file of certificates or with a key is unusable.
    #[error("{setting} cannot be used: the file {path:?} {reason}")]
    File {
        /// The setting or parameter that names it.
        setting: &'static str,
        /// The file, unless the text may be a key in place of its path.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The system has no trusted certificates.
    #[error("no trusted certificates on this system: name a file of them in PG_SSLROOTCERT")]
    NoRoots,
    /// An error from rustls.
    #[error("TLS cannot be set up: {0}")]
    Rustls(#[from] Error),
}

/// The configuration of rustls. Blocks on the disk.
pub(crate) fn client_config(tls: &TlsConfig) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = queen_trust::provider();
    // As in libpq, "require" checks the server's certificate if there is a file of trusted ones.
    let trust = match (tls.mode, tls.root_cert.as_deref()) {
        (SslMode::VerifyFull | SslMode::VerifyCa, file) | (SslMode::Require, file @ Some(_)) => {
            Some(trust(file, tls.mode == SslMode::VerifyFull)?)
        }
        _ => None,
    };
    let versions = [(TlsVersion::V12, &TLS12), (TlsVersion::V13, &TLS13)].into_iter();
    let versions: Vec<_> = versions.filter(|(name, _)| tls.versions.contains(name)).map(|(_, it)| it).collect();
    let verifier = Verifier { trust, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match tls.client.as_ref().filter(|_| tls.mode != SslMode::Disable) {
        Some((chain, key)) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own_key(chain, key, &provider)?)))
        }
        None => builder.with_no_client_auth(),
    };
    config.enable_sni = tls.sends_name;
    config.alpn_protocols.extend(tls.is_direct.then(|| PROTOCOL.to_vec()));
    Ok(Arc::new(config))
}

/// Trust in the certificates of a file, or else of the system.
fn trust(file: Option<&Path>, checks_name: bool) -> Result<Trust, TlsError> {
    const SETTING: &str = "PG_SSLROOTCERT or sslrootcert";
    match file {
        Some(path) => Trust::new(certificates(SETTING, path)?, checks_name)
            .ok_or_else(|| unusable(SETTING, path, "contains no certificate that can be read")),
        None => Trust::new(queen_trust::system_authorities(), checks_name).ok_or(TlsError::NoRoots),
    }
}

/// The broker's own certificate with its key. The check of rustls that they belong together would refuse X.509 version 1.
fn own_key(chain: &Path, key_file: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    let chain = certificates("sslcert", chain)?;
    let failed = |reason: &dyn fmt::Display| unusable("sslkey", key_file, reason);
    let key = parse_file(key_file, pem::private_key).map_err(|reason| failed(&reason))?;
    let key = provider.key_provider.load_private_key(key);
    let key =
        key.map_err(|_| failed(&"holds no key of the kinds RSA with 2048 bits or more, P-256, P-384 or Ed25519"))?;
    if key.public_key().is_some_and(|public| !certificate::has_key(&chain[0], &public)) {
        return Err(failed(&"does not hold the key of the first certificate in sslcert"));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn certificates(setting: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_file(path, pem::certificates).map_err(|reason| unusable(setting, path, reason))
}

fn unusable(setting: &'static str, path: &Path, reason: impl fmt::Display) -> TlsError {
    TlsError::File { setting, path: pem::shown_path(path), reason: reason.to_string() }
}

/// Does the TLS handshake of a connection.
pub(crate) struct Connector {
    pub(crate) config: Arc<ClientConfig>,
    pub(crate) host: String,
    /// Set once the server has agreed to a handshake.
    pub(crate) has_begun: Rc<Cell<bool>>,
}

impl TlsConnect<Splicer<WatchedSocket>> for Connector {
    type Stream = Encrypted;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Encrypted>>>>;

    fn connect(self, plain: Splicer<WatchedSocket>) -> Self::Future {
        self.has_begun.set(true);
        Box::pin(async move {
            let name = ServerName::try_from(self.host).map_err(io::Error::other)?;
            let stream = TlsConnector::from(self.config).connect(name, plain.stream).await.map_err(explain)?;
            Ok(Splicer::new(Box::new(stream)))
        })
    }
}

/// Adds the remedy to the error of a handshake in which the server's certificate was refused.
fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(fault)) => io::Error::other(format!("{error}; {}", certificate::remedy(fault))),
        Some(Error::AlertReceived(AlertDescription::HandshakeFailure)) => io::Error::other(format!(
            "{error}; the server's key may be on the curve P-521 or of the type RSA-PSS, which the broker cannot verify: \
             issue its certificate again with `openssl req -newkey rsa:2048`, or on P-256"
        )),
        _ => error,
    }
}

/// An encrypted stream.
pub(crate) type Encrypted = Splicer<Box<RustlsStream<WatchedSocket>>>;

impl TlsStream for Encrypted {
    fn channel_binding(&self) -> ChannelBinding {
        let certificate = self.stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        certificate
            .and_then(certificate::end_point)
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}
