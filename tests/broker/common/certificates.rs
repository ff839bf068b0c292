//! A certificate authority for one test and the broker certificate that it issues, as PEM files.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use queen_testing::Connection;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;

/// A certificate authority, and the broker's certificate for `localhost` and 127.0.0.1.
pub struct Certificates {
    directory: TempDir,
    authority: CertifiedIssuer<'static, KeyPair>,
}

impl Certificates {
    /// Creates the authority and a first certificate.
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let authority = CertifiedIssuer::self_signed(params, key).expect("an authority");
        let directory = TempDir::with_prefix("queen-tls-").expect("a temporary directory");
        fs::write(directory.path().join("ca.pem"), authority.pem()).expect("a file");
        let certificates = Self { directory, authority };
        certificates.renew();
        certificates
    }

    /// Replaces the certificate and its key with new ones.
    pub fn renew(&self) {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec!["localhost".into(), "127.0.0.1".into()]).expect("names");
        let certificate = params.signed_by(&key, &self.authority).expect("a certificate");
        fs::write(self.file("certificate.pem"), certificate.pem()).expect("a file");
        self.write_key(&key.serialize_pem());
    }

    /// Overwrites the key file.
    pub fn write_key(&self, pem: &str) {
        fs::write(self.file("key.pem"), pem).expect("a file");
    }

    /// The path of the authority's certificate.
    pub fn authority_file(&self) -> PathBuf {
        self.file("ca.pem")
    }

    /// The broker settings that name the certificate and the key.
    pub fn settings(&self) -> [(&'static str, String); 2] {
        let path = |name| self.file(name).display().to_string();
        [("QUEEN_TLS_CERT", path("certificate.pem")), ("QUEEN_TLS_KEY", path("key.pem"))]
    }

    /// A client configuration that trusts only this authority.
    pub fn client(&self) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.der().clone()).expect("an authority");
        let config = ClientConfig::builder_with_provider(queen_trust::provider())
            .with_safe_default_protocol_versions()
            .expect("TLS 1.2 and 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Arc::new(config)
    }

    /// Connects with TLS to a broker that has the certificate.
    pub fn connect(&self, address: SocketAddr) -> io::Result<Connection> {
        let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
        let session = ClientConnection::new(self.client(), name).map_err(io::Error::other)?;
        Connection::open_session(address, |tcp| Ok(StreamOwned::new(session, tcp)))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}
