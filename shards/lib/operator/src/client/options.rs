//! Which broker to call, and as whom: flags, and the environment variables behind them.

use std::{
    env, fs,
    io::Read as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ValueHint;
use rustls::pki_types::CertificateDer;
use ureq::http::Uri;

use crate::error::{Error, Result};

const DEFAULT_URL: &str = "http://localhost:6632";

/// What a path follows in a URL.
pub(super) const UNIX_SCHEME: &str = "unix://";

/// More than the longest token that a broker takes.
const TOKEN_BYTES_MAX: u64 = 64 * 1024;

/// The options of every command that calls a broker. It has no `Debug`, because of the token.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The broker, also as unix:///PATH [default: QUEEN_URL, or http://localhost:6632]
    #[arg(long, global = true, value_hint = ValueHint::Url)]
    #[allow(rustdoc::bare_urls, reason = "it is a text for terminals")]
    url: Option<String>,
    /// The bearer token. Other users of this machine can see arguments [default: QUEEN_TOKEN]
    #[arg(long, global = true, conflicts_with = "token_file")]
    token: Option<String>,
    /// A file with the token [default: QUEEN_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The authorities to trust, as PEM [default: QUEEN_CA_FILE, SSL_CERT_FILE, or the system's]
    #[arg(long, global = true, alias = "ca", value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The tenant to act for [default: QUEEN_TENANT, or that of the token]
    #[arg(long, global = true, value_name = "UUID")]
    tenant: Option<String>,
    /// How long to wait for an answer or for room in a queue, and to repeat a request that is safe to repeat
    #[arg(long, global = true, value_name = "TIME", default_value = "15s", value_parser = timeout)]
    pub(super) timeout: Duration,
}

/// Reads a time with a unit, or seconds as other tools take them.
fn timeout(text: &str) -> std::result::Result<Duration, &'static str> {
    let time = text.parse().map(Duration::from_secs).or_else(|_| crate::typed::duration(text)).ok();
    time.filter(|time| !time.is_zero() && time.as_secs() <= 86_400).ok_or("it takes a time such as 5s, of up to a day")
}

/// The value of an environment variable. A blank one counts as unset.
fn variable(name: &str) -> Option<String> {
    let value = env::var_os(name)?.to_string_lossy().trim().to_owned();
    (!value.is_empty()).then_some(value)
}

/// Checks the address of a broker. No error repeats it, because it may hold a password.
pub(super) fn base_url(text: &str) -> Result<Uri> {
    let wrong = |fault| Error::Usage(format!("the broker's URL (--url or QUEEN_URL) {fault}"));
    if text.contains(['@', '?', '#']) {
        return Err(wrong("must have no user, password or query: a token goes into QUEEN_TOKEN"));
    }
    let is_usable = |url: &Uri| {
        let has_valid_port = |host: &str| url.port_u16().is_some() || url.authority().is_some_and(|all| all == host);
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.host().is_some_and(|host| !host.is_empty() && has_valid_port(host))
    };
    text.parse().ok().filter(is_usable).ok_or_else(|| wrong("must look like http://HOST:6632 or https://HOST:6632"))
}

impl Options {
    /// The URL for requests, and the Unix socket if they go there.
    pub(super) fn address(&self) -> Result<(Uri, Option<PathBuf>)> {
        let url = self.url.clone().or_else(|| variable("QUEEN_URL")).unwrap_or_else(|| DEFAULT_URL.to_owned());
        match url.strip_prefix(UNIX_SCHEME).filter(|path| !path.is_empty()) {
            Some(path) => Ok((Uri::from_static("http://127.0.0.1"), Some(path.into()))),
            None => Ok((base_url(&url)?, None)),
        }
    }

    pub(super) fn token(&self) -> Result<Option<String>> {
        let token = match (&self.token, &self.token_file) {
            (Some(token), _) => Some(token.trim().to_owned()),
            (None, Some(file)) => Some(read_token(file)?),
            (None, None) => match (variable("QUEEN_TOKEN"), variable("QUEEN_TOKEN_FILE")) {
                (Some(_), Some(_)) => {
                    return Err(Error::Usage("set only one of QUEEN_TOKEN and QUEEN_TOKEN_FILE".into()));
                }
                (None, Some(file)) => Some(read_token(file.as_ref())?),
                (token, None) => token,
            },
        };
        if token.as_ref().is_some_and(|token| !token.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(Error::Usage("the token has spaces or other odd characters: give it without `Bearer`".into()));
        }
        Ok(token.filter(|token| !token.is_empty()))
    }

    pub(super) fn tenant(&self) -> Result<Option<String>> {
        let is_uuid = |text: &str| {
            text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
                && text.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
        };
        match self.tenant.clone().or_else(|| variable("QUEEN_TENANT")) {
            Some(tenant) if !is_uuid(&tenant) => {
                Err(Error::Usage("the tenant (--tenant or QUEEN_TENANT) must be a UUID".into()))
            }
            tenant => Ok(tenant.map(|tenant| tenant.to_ascii_lowercase())),
        }
    }

    pub(super) fn ca_file(&self) -> Option<PathBuf> {
        self.ca_file.clone().or_else(|| variable("QUEEN_CA_FILE").or_else(|| variable("SSL_CERT_FILE")).map(Into::into))
    }
}

fn read_token(file: &Path) -> Result<String> {
    let mut token = String::new();
    // The name is left out: it may be the token itself.
    fs::File::open(file)
        .and_then(|file| file.take(TOKEN_BYTES_MAX).read_to_string(&mut token))
        .map_err(|error| Error::Usage(format!("cannot read the file of --token-file or QUEEN_TOKEN_FILE: {error}")))?;
    Ok(token.trim_start_matches('\u{feff}').trim().to_owned())
}

/// The certificates in a file, or else the system's.
pub(super) fn authorities(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>> {
    let Some(file) = file else { return Ok(queen_trust::system_authorities()) };
    let wrong = |fault| Error::Usage(format!("the file of --ca-file, QUEEN_CA_FILE or SSL_CERT_FILE {fault}"));
    let content = fs::read(file).map_err(|error| wrong(format!("cannot be read: {error}")))?;
    queen_wire::pem::certificates(&content).map_err(|error| wrong(error.to_string()))
}
