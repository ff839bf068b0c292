//! The settings of authentication: whether tokens are required, and how they are verified.

use std::fmt;
use std::path::PathBuf;

use queen_auth::{Verifier, VerifierConfig};
use ureq::http::Uri;

use super::storage::Secret;

/// The settings of authentication.
#[derive(Clone, Debug, Default)]
pub struct Jwt {
    /// `JWT_ENABLED`: whether requests need a token.
    pub enabled: bool,
    /// `JWT_SECRET`: the secret that signs HS256 tokens.
    pub secret: Option<Secret>,
    /// `JWT_SECRET_PREVIOUS`: the secret before it. Only set together with it.
    pub previous_secret: Option<Secret>,
    /// `JWT_JWKS_URL`: where the issuer publishes its keys; http or https, with a host and without user info.
    pub jwks_url: Option<Uri>,
    /// `JWT_PUBLIC_KEY`: the key of RS256 or ES256 tokens.
    pub public_key: Option<PublicKeySource>,
    /// `JWT_ISSUER`: what `iss` must be.
    pub issuer: Option<String>,
    /// `JWT_AUDIENCE`: what `aud` must be or contain.
    pub audience: Option<String>,
    /// `JWT_TENANT_CLAIM`: the claim that binds a token to a tenant.
    pub tenant_claim: String,
    /// `JWT_ROLE_CLAIM`: the claim that has the roles, in place of `role` and `roles`.
    pub role_claim: Option<String>,
    /// `JWT_SKIP_PATHS`: the exact paths that need no token.
    pub skip_paths: Vec<String>,
}

impl Jwt {
    /// Whether there is a key of any kind to verify tokens with.
    #[must_use]
    pub fn has_key(&self) -> bool {
        self.secret.is_some() || self.jwks_url.is_some() || self.public_key.is_some()
    }
}

/// Where a public key is.
#[derive(Clone, PartialEq, Eq)]
pub enum PublicKeySource {
    /// The key itself, which has been checked.
    Pem(String),
    /// The file of the key, which has not been read yet.
    File(PathBuf),
}

impl PublicKeySource {
    /// The beginning of PEM, which is no realistic path.
    const PEM_BEGIN: &str = "-----BEGIN ";

    /// Accepts PEM if it is a key that can verify tokens. Any text that is not PEM is a path.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if !text.trim_start_matches('\u{feff}').trim_start().starts_with(Self::PEM_BEGIN) {
            return Some(Self::File(PathBuf::from(text)));
        }
        let config = VerifierConfig { public_key_pem: Some(text.to_owned()), ..VerifierConfig::default() };
        Verifier::new(config).ok().map(|_| Self::Pem(text.to_owned()))
    }
}

impl fmt::Debug for PublicKeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Secret::HIDDEN)
    }
}

/// Parses a URL to fetch from: http or https, with a host and without user info.
pub(super) fn web_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let right_scheme = matches!(url.scheme_str(), Some("http" | "https"));
    let host = url.host().is_some_and(|host| !host.is_empty());
    let user_info = url.authority().is_some_and(|authority| authority.as_str().contains('@'));
    (right_scheme && host && !user_info).then_some(url)
}

/// Parses paths that are separated by commas. White space around them is ignored.
pub(super) fn paths(text: &str) -> Option<Vec<String>> {
    text.split(',').map(str::trim).map(|path| path.starts_with('/').then(|| path.to_owned())).collect()
}
