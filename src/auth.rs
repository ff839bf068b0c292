//! Sets up authentication from the settings: the verifier of tokens, and the keys that are fetched for it.
//!
//! Called by `serve` before any shard starts, so that an unusable key stops the boot.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use queen_auth::{Secret, SharedKeys, Verifier, VerifierConfig, VerifierError};
use queen_wire::pem::shown_path;
use ureq::http::Uri;

use crate::jwks::Fetcher;
use crate::settings::jwt::{Jwt, PublicKeySource};
use crate::settings::{Program, Settings};

/// The size of an HMAC-SHA-256 key that RFC 7518 requires, in bytes. A shorter secret works.
const SECRET_BYTES_MIN: usize = 32;

/// What data shards need to authenticate requests.
#[derive(Debug)]
pub struct Authentication {
    /// Verifies tokens.
    pub verifier: Arc<Verifier>,
    /// The fetched keys, if keys are fetched.
    pub keys: Option<Arc<SharedKeys>>,
    /// Fetches them until it is dropped.
    pub fetcher: Option<Fetcher>,
}

/// Why authentication cannot be set up as the settings ask for it.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    /// The file of the public key cannot be read.
    #[error("JWT_PUBLIC_KEY: {} cannot be read: {source}; set it to a PEM file or to the key itself", shown_path(path))]
    PublicKeyFile {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The public key cannot be used.
    #[error("JWT_PUBLIC_KEY: {0}")]
    PublicKey(VerifierError),
    /// The secret cannot be used, or there is no key at all.
    #[error("JWT_SECRET: {0}")]
    Secret(VerifierError),
    /// The thread that fetches keys could not start.
    #[error("cannot start the thread that fetches signing keys: {0}")]
    Thread(io::Error),
}

impl AuthError {
    /// Whether the settings are wrong, and not the machine.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        !matches!(self, Self::Thread(_))
    }
}

/// Reads the configured keys, and starts to fetch the others. Returns `None` if no JWT is accepted.
///
/// # Errors
/// See [`AuthError`].
pub fn authentication(settings: &Settings) -> Result<Option<Authentication>, AuthError> {
    let jwt = &settings.jwt;
    for path in jwt.skip_paths.iter().filter(|path| needs_credentials(settings) && path.starts_with("/api/")) {
        tracing::warn!("JWT_SKIP_PATHS: {path} needs no token, whatever the method");
    }
    if !jwt.enabled {
        if jwt.has_key() || jwt.issuer.is_some() || jwt.audience.is_some() {
            let effect = if settings.users.enabled { "no JWT is accepted" } else { "requests need no token" };
            tracing::warn!("JWT_ENABLED is off: the other JWT settings have no effect, and {effect}");
        }
        return Ok(None);
    }
    if jwt.secret.as_ref().is_some_and(|secret| secret.reveal().len() < SECRET_BYTES_MIN) {
        tracing::warn!(
            "JWT_SECRET is shorter than {SECRET_BYTES_MIN} bytes: anyone who has a token can find it by brute force"
        );
    }
    if jwt.secret.is_some() && jwt.secret == jwt.previous_secret {
        tracing::warn!("JWT_SECRET_PREVIOUS is the same as JWT_SECRET: no other secret is accepted");
    }
    let verifier = verifier(jwt)?.ok_or(AuthError::Secret(VerifierError::NoKey))?;
    let fetched = jwt.jwks_url.as_ref().map(fetch).transpose()?;
    let (keys, fetcher) = fetched.unzip();
    Ok(Some(Authentication { verifier: Arc::new(verifier), keys, fetcher }))
}

/// Whether requests on the HTTP port need a token or a key.
#[must_use]
pub fn needs_credentials(settings: &Settings) -> bool {
    settings.jwt.enabled || settings.users.enabled
}

/// Warns, in one line, of the ports that other machines can reach and that need no credential.
pub fn warn_of_open_ports(settings: &Settings) {
    let is_public = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
    let (kafka, mut open) = (&settings.kafka, Vec::new());
    if settings.program == Program::Broker {
        let own = SocketAddr::new(settings.listen.bind_addr, settings.listen.port);
        for address in [own].into_iter().chain(settings.rembus.listen).filter(is_public) {
            if !needs_credentials(settings) {
                open.push(format!("{address} (JWT_ENABLED is off)"));
            } else if settings.rembus.authenticated == Some(false) {
                open.push(format!("Rembus on {address} (QUEEN_REMBUS_AUTHENTICATED is off)"));
            }
        }
    }
    for listener in kafka.listeners() {
        if listener.sasl.is_empty() && !listener.has_client_ca() && is_public(&listener.listen) {
            let cause =
                listener.name.map_or("QUEEN_KAFKA_SASL is not set".to_owned(), |name| format!("{name} has no sasl="));
            open.push(format!("{} ({cause})", listener.listen));
        }
    }
    if !open.is_empty() {
        tracing::warn!(
            "anyone who reaches {} needs no token to read and write messages; require tokens or set QUEEN_USERS, or bind 127.0.0.1",
            open.join(" or ")
        );
    }
}

/// Makes the verifier, without the keys that are fetched. Returns `None` if requests need no token.
///
/// # Errors
/// See [`AuthError`].
pub fn verifier(jwt: &Jwt) -> Result<Option<Verifier>, AuthError> {
    if !jwt.enabled {
        return Ok(None);
    }
    Verifier::new(VerifierConfig {
        secret: jwt.secret.as_ref().map(|secret| Secret::new(secret.reveal())),
        previous_secret: jwt.previous_secret.as_ref().map(|secret| Secret::new(secret.reveal())),
        public_key_pem: jwt.public_key.as_ref().map(pem).transpose()?,
        has_jwks: jwt.jwks_url.is_some(),
        issuer: jwt.issuer.clone(),
        audience: jwt.audience.clone(),
        tenant_claim: jwt.tenant_claim.clone(),
        role_claim: jwt.role_claim.clone(),
    })
    .map_err(|error| match error {
        VerifierError::PublicKey => AuthError::PublicKey(error),
        VerifierError::EmptySecret | VerifierError::NoKey => AuthError::Secret(error),
    })
    .map(Some)
}

fn pem(source: &PublicKeySource) -> Result<String, AuthError> {
    match source {
        PublicKeySource::Pem(text) => Ok(text.clone()),
        PublicKeySource::File(path) => {
            fs::read_to_string(path).map_err(|source| AuthError::PublicKeyFile { path: path.clone(), source })
        }
    }
}

fn fetch(url: &Uri) -> Result<(Arc<SharedKeys>, Fetcher), AuthError> {
    if url.scheme_str() == Some("http") && !is_loopback(url) {
        tracing::warn!("JWT_JWKS_URL is not https: anyone on the network path can sign tokens");
    }
    let keys = Arc::new(SharedKeys::default());
    let fetcher = Fetcher::start(url.clone(), Arc::clone(&keys)).map_err(AuthError::Thread)?;
    Ok((keys, fetcher))
}

/// Whether a URL names this machine, by address or as `localhost`.
fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default();
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.eq_ignore_ascii_case("localhost") || address.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use queen_testing::{eventually, free_port};

    use super::*;

    const RSA_PUBLIC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/shards/lib/auth/tests/keys/rsa-public.pem");
    const RSA_PRIVATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/shards/lib/auth/tests/keys/rsa.pem");

    fn of(vars: &[(&str, &str)]) -> Result<Option<Authentication>, AuthError> {
        let lookup = |name: &str| vars.iter().find(|(var, _)| *var == name).map(|(_, value)| (*value).to_owned());
        authentication(&Settings::from_env(lookup).expect("valid settings"))
    }

    #[test]
    fn requests_need_no_token_unless_the_settings_say_so() {
        assert!(of(&[]).expect("nothing to do").is_none());
        assert!(of(&[("JWT_SECRET", "s3cret")]).expect("nothing to do").is_none());
        let on = of(&[("JWT_ENABLED", "true"), ("JWT_SECRET", "s3cret")]).expect("a secret").expect("tokens");
        assert!(on.keys.is_none() && on.fetcher.is_none());
    }

    #[test]
    fn a_public_key_may_be_in_a_file() {
        assert!(of(&[("JWT_ENABLED", "true"), ("JWT_PUBLIC_KEY", RSA_PUBLIC)]).expect("a public key").is_some());
    }

    #[test]
    fn a_file_without_a_public_key_is_named_by_its_setting() {
        let error =
            |path| of(&[("JWT_ENABLED", "true"), ("JWT_PUBLIC_KEY", path)]).expect_err("it is not a public key");
        let missing = error("/nowhere/key.pem");
        assert!(missing.is_configuration_error());
        assert!(missing.to_string().starts_with("JWT_PUBLIC_KEY: /nowhere/key.pem cannot be read: "), "{missing}");
        let private = error(RSA_PRIVATE).to_string();
        assert!(private.starts_with("JWT_PUBLIC_KEY: it is neither an RSA public key"), "{private}");
    }

    #[test]
    fn keys_at_a_url_are_fetched() {
        // Nothing answers there. The test only shows that the broker tries.
        let url = format!("http://127.0.0.1:{}/keys", free_port());
        let on = of(&[("JWT_ENABLED", "true"), ("JWT_JWKS_URL", &url)]).expect("a URL");
        let on = on.expect("tokens");
        assert!(on.fetcher.is_some());
        let keys = on.keys.expect("they are fetched");
        eventually("a fetch", || (keys.fetches_done() > 0).then_some(()));
        assert!(keys.current().is_none());
    }

    #[test]
    fn loopback_is_known_by_its_addresses_and_by_its_name() {
        let loopback = |url: &str| is_loopback(&url.parse().expect("a URL"));
        for url in
            ["http://127.0.0.1/", "http://127.1.2.3:80/", "http://[::1]:1/", "http://localhost/", "http://LOCALHOST:1/"]
        {
            assert!(loopback(url), "{url}");
        }
        for url in ["http://10.0.0.1/", "http://issuer/", "http://localhost.example/", "http://[2001:db8::1]/"] {
            assert!(!loopback(url), "{url}");
        }
    }
}
