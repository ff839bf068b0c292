//! What it takes to be let in at a broker: TLS, a token or a password, and a tenant.

use std::{fmt, io, sync::Arc};

use rustls::{ClientConfig, ClientConnection, RootCertStore, pki_types::ServerName};

/// The longest token that a broker takes.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Whom to trust, and which name the broker's certificate has to have.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Tls {
    /// TLS 1.3 or 1.2 to a server with this name, whose certificate comes from one of `roots`.
    #[must_use]
    pub fn new(roots: RootCertStore, name: ServerName<'static>) -> Self {
        let config = ClientConfig::builder_with_provider(queen_trust::provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports them")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Self { config: Arc::new(config), name }
    }

    /// The same for another server.
    pub(crate) fn with_name(&self, name: ServerName<'static>) -> Self {
        Self { config: Arc::clone(&self.config), name }
    }

    /// The session of a new connection.
    pub(crate) fn session(&self) -> io::Result<ClientConnection> {
        ClientConnection::new(Arc::clone(&self.config), self.name.clone()).map_err(io::Error::other)
    }
}

/// A token or a password. It has no `Display`, and its `Debug` hides it, so that it cannot reach a report or an error.
#[derive(Clone)]
pub struct Secret(Arc<str>);

impl Secret {
    /// `None` unless the text can be sent in a header. White space around it does not count.
    #[must_use]
    pub fn token(text: &str) -> Option<Self> {
        let text = text.trim_start_matches('\u{feff}').trim();
        is_header_word(text).then(|| Self(text.into()))
    }

    /// `None` unless the text is one line. Its spaces count, but not the end of that line.
    #[must_use]
    pub fn password(text: &str) -> Option<Self> {
        let text = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        is_one_line(text).then(|| Self(text.into()))
    }

    /// Its text, for the wire.
    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(not shown)")
    }
}

/// Whether a text is one word of printable ASCII, and short enough for a header.
pub(crate) fn is_header_word(text: &str) -> bool {
    (1..=TOKEN_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Whether a text can be a user's name or a password.
pub(crate) fn is_one_line(text: &str) -> bool {
    (1..=TOKEN_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

/// Who the load generator is to the broker.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// Sent with each request over HTTP, with the upgrade to a WebSocket, or by SASL.
    pub token: Option<Secret>,
    /// The value of the header `x-queen-tenant`.
    pub tenant: Option<String>,
    /// The user's name, for Kafka, NATS and Redis.
    pub user: Option<String>,
    /// Its password. There is no token beside it.
    pub password: Option<Secret>,
    /// How Kafka's driver may log in. It uses the first, and the preparation of a run removes those that fail.
    pub mechanisms: Vec<Mechanism>,
}

/// A mechanism of SASL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// The password or the token is sent as it is.
    Plain,
    /// RFC 7677.
    ScramSha256,
    /// The same with SHA-512.
    ScramSha512,
    /// RFC 7628.
    OauthBearer,
}
