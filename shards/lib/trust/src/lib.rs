//! What TLS connections rely on: the provider of cryptography, and the certificate authorities of the system.

use std::{env, fs, path::PathBuf, sync::Arc};

use queen_wire::pem;
use rustls::{crypto::CryptoProvider, pki_types::CertificateDer};

/// The cryptography of all TLS connections.
#[must_use]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but compiles much faster than aws-lc")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// What a client trusts if no setting of its own names an authority.
///
/// Those of `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the system's. Logs what cannot be read. Blocks on the disk.
#[must_use]
pub fn system_authorities() -> Vec<CertificateDer<'static>> {
    let mut found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!("cannot read some of the system's certificates: {error}");
    }
    // That library skips a certificate behind a byte order mark.
    for path in named_files() {
        match fs::read(&path).map(|file| pem::certificates(&file)) {
            Ok(Ok(certificates)) => found.certs.extend(certificates),
            Ok(Err(pem::PemError::Missing(_))) => {}
            Ok(Err(error)) => tracing::warn!("the CA file {:?} {error}", pem::shown_path(&path)),
            Err(error) => tracing::warn!("the CA file {:?} cannot be read: {error}", pem::shown_path(&path)),
        }
    }
    found.certs.sort_unstable_by(|one, other| one.cmp(other));
    found.certs.dedup();
    found.certs
}

/// The files that the environment names, except for pipes, which can be read only once.
fn named_files() -> Vec<PathBuf> {
    let directories = env::var_os("SSL_CERT_DIR").unwrap_or_default();
    let entries = env::split_paths(&directories).flat_map(fs::read_dir).flatten().flatten();
    let paths = entries.map(|entry| entry.path()).chain(env::var_os("SSL_CERT_FILE").map(PathBuf::from));
    paths.filter(|path| path.is_file()).collect()
}
