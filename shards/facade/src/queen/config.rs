//! Where Queen is and how to reach it, checked once at boot.

use std::{fmt, sync::Arc};

use hyper::Uri;
use queen_fabric::budget::Pool;
use rustls::{
    ClientConfig, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::ServerName,
};

use super::{notices::Notices, request::is_token};

/// The memory for the answers that the process is reading or still uses.
const ANSWERS_BYTES_MAX: u64 = 256 << 20;

/// The largest answer that counts against that.
const ANSWER_BYTES_MAX: u64 = 128 << 20;

/// Why the facade cannot call Queen with these settings. No text quotes a value, because a URL may have a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueenConfigError {
    /// What is wrong with the URL.
    #[error("QUEEN_URL {0}; set it to an http or https URL such as http://localhost:6632")]
    Url(&'static str),
    /// The token cannot be sent in a header.
    #[error("QUEEN_TOKEN must be at most 16 KiB of printable ASCII, on one line")]
    Token,
    /// Nothing could verify Queen's certificate.
    #[error("QUEEN_URL is an https URL, but the system trusts no certificate; set SSL_CERT_FILE to a PEM file")]
    NoRoots,
}

/// Where Queen is, the token of the process, and what the executors share about their calls.
pub struct QueenConfig {
    url: String,
    /// A name or an address, without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// The `Host` of a call without a server name.
    pub(super) authority: String,
    /// What comes before the path of each call.
    pub(super) prefix: String,
    pub(super) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    pub(super) token: Option<Box<str>>,
    forwards_server_name: bool,
    pub(super) answers: Pool,
    pub(super) answer_bytes_max: usize,
    pub(super) notices: Notices,
}

impl fmt::Debug for QueenConfig {
    /// Leaves the token out, so that it cannot reach a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueenConfig").field("url", &self.url).finish_non_exhaustive()
    }
}

impl QueenConfig {
    /// Checks `QUEEN_URL` and `QUEEN_TOKEN`. For an https URL it reads the certificates that the system trusts, or those
    /// of `SSL_CERT_FILE` and `SSL_CERT_DIR`, and blocks on the disk.
    ///
    /// # Errors
    /// See [`QueenConfigError`].
    pub fn new(url: &str, token: Option<&str>, forwards_server_name: bool) -> Result<Self, QueenConfigError> {
        Self::verifying(system_verifier, url, token, forwards_server_name)
    }

    /// The same for a child that calls the listener of its own broker, whose certificate need not name that address.
    ///
    /// # Errors
    /// See [`QueenConfigError`].
    pub fn of_parent(url: &str, token: Option<&str>, forwards_server_name: bool) -> Result<Self, QueenConfigError> {
        Self::verifying(|| Ok(super::parent::verifier()), url, token, forwards_server_name)
    }

    fn verifying(
        verifier: fn() -> Result<Arc<dyn ServerCertVerifier>, QueenConfigError>,
        url: &str,
        token: Option<&str>,
        forwards_server_name: bool,
    ) -> Result<Self, QueenConfigError> {
        use QueenConfigError::Url;
        let (url, token) = (url.trim().trim_end_matches('/'), token.map(str::trim));
        let uri: Uri = url.parse().map_err(|_| Url("is not a URL"))?;
        let (is_tls, authority) = match (uri.scheme_str(), uri.authority()) {
            (Some(scheme @ ("http" | "https")), Some(authority)) => (scheme == "https", authority),
            _ => return Err(Url("does not begin with http:// or https://")),
        };
        if authority.as_str().contains('@') {
            return Err(Url("has a user, but a token belongs in QUEEN_TOKEN"));
        }
        if url.contains(['?', '#']) {
            return Err(Url("has a query or a fragment"));
        }
        let port = match authority.port_u16() {
            Some(port @ 1..) => port,
            _ if authority.as_str() != authority.host() => return Err(Url("has a port that is not 1 to 65535")),
            _ if is_tls => 443,
            _ => 80,
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host.clone()).map_err(|_| Url("has no valid host"))?;
        if token.is_some_and(|token| !is_token(token)) {
            return Err(QueenConfigError::Token);
        }
        Ok(Self {
            url: url.to_owned(),
            host,
            port,
            authority: authority.to_string(),
            prefix: uri.path().trim_end_matches('/').to_owned(),
            tls: if is_tls { Some((tls_config(verifier()?), name)) } else { None },
            token: token.map(Into::into),
            forwards_server_name,
            answers: Pool::new(ANSWERS_BYTES_MAX),
            answer_bytes_max: ANSWER_BYTES_MAX as usize,
            notices: Notices::default(),
        })
    }

    /// The same for a process that may use this much memory. Queen's answers get an eighth of it at most.
    #[must_use]
    pub fn within(self, memory_limit_bytes: Option<u64>) -> Self {
        self.answers.resize(memory_limit_bytes.map_or(ANSWERS_BYTES_MAX, |bytes| ANSWERS_BYTES_MAX.min(bytes / 8)));
        Self { answer_bytes_max: ANSWER_BYTES_MAX.min(self.answers.total()) as usize, ..self }
    }

    /// The URL, without a slash at its end.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Whether the process has a token of its own.
    #[must_use]
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Whether the name that a client has dialled becomes the `Host` of its calls (`QUEEN_KAFKA_FORWARD_SNI_HOST`).
    #[must_use]
    pub fn forwards_server_name(&self) -> bool {
        self.forwards_server_name
    }
}

fn system_verifier() -> Result<Arc<dyn ServerCertVerifier>, QueenConfigError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(queen_trust::system_authorities());
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), queen_trust::provider()).build();
    Ok(verifier.map_err(|_| QueenConfigError::NoRoots)?)
}

fn tls_config(verifier: Arc<dyn ServerCertVerifier>) -> Arc<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(queen_trust::provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports them")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Arc::new(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_the_address_the_host_and_the_prefix() {
        for (url, expected) in [
            ("http://queen", ("queen", 80, "queen", "")),
            ("HTTP://queen:6632/", ("queen", 6632, "queen:6632", "")),
            (" http://[::1]:1/cell/a// ", ("::1", 1, "[::1]:1", "/cell/a")),
            ("http://my_queen_1:2", ("my_queen_1", 2, "my_queen_1:2", "")),
        ] {
            let config = QueenConfig::new(url, None, false).expect(url);
            assert_eq!((&*config.host, config.port, &*config.authority, &*config.prefix), expected);
        }
    }

    #[test]
    fn a_wrong_url_or_token_is_refused_without_being_quoted() {
        let urls = "queen:6632 ftp://queen http:// http://:1 http://queen:0 http://queen:65536 http://queen:x \
                    http://ann:secret@queen http://queen/?secret http://queen#secret";
        for url in urls.split(' ') {
            let message = QueenConfig::new(url, None, false).expect_err(url).to_string();
            assert!(message.starts_with("QUEEN_URL ") && !message.contains("secret"), "{message}");
        }
        assert_eq!(QueenConfig::new("http://queen", Some("a\r\nb: c"), false).err(), Some(QueenConfigError::Token));
    }
}
