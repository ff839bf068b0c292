//! Reads the token, the tenant and the certificates to trust from flags and the environment, under the names that the
//! `queen` command has for them.

use std::{
    env,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use queen_runtime::parse_file;
use queen_wire::pem;
use rustls::{RootCertStore, pki_types::ServerName};

use super::error::CliError;
use crate::{
    access::{Credentials, TOKEN_BYTES_MAX, Tls, Token, is_header_word},
    plan::DriverKind,
};

/// The TLS for a host, which trusts the authorities in `ca_file`, or else those of the system.
///
/// # Errors
///
/// [`CliError::Conflict`] if there are none.
pub fn tls(name: ServerName<'static>, ca_file: Option<&Path>) -> Result<Tls, CliError> {
    let mut roots = RootCertStore::empty();
    let fault = match ca_file.map(Path::to_owned).or_else(|| variable("QUEEN_CA_FILE").map(PathBuf::from)) {
        Some(path) => {
            let invalid = |why: &str| format!("the CA file {:?} {why}", pem::shown_path(&path));
            let certificates = parse_file(&path, pem::certificates).map_err(|why| CliError::Conflict(invalid(&why)))?;
            roots.add_parsable_certificates(certificates);
            invalid("has no valid certificate")
        }
        None => {
            roots.add_parsable_certificates(queen_trust::system_authorities());
            "this system trusts no certificate authority: name the broker's with --ca-file".to_owned()
        }
    };
    if roots.is_empty() { Err(CliError::Conflict(fault)) } else { Ok(Tls::new(roots, name)) }
}

/// The credentials for a driver. Those of the environment are Queen's, and never go to another kind of broker.
///
/// # Errors
///
/// [`CliError::Conflict`], which quotes neither the token nor the name of its file: that may be the token by mistake.
pub fn credentials(
    driver: DriverKind,
    token_file: Option<&Path>,
    tenant: Option<&str>,
) -> Result<Credentials, CliError> {
    let refuse = |text: &str| Err(CliError::Conflict(text.to_owned()));
    if matches!(driver, DriverKind::Nats | DriverKind::Redis) {
        return match token_file.is_some() || tenant.is_some() {
            true => refuse("--token-file and --tenant are for Queen, not for NATS or Redis"),
            false => Ok(Credentials::default()),
        };
    }
    let tenant = tenant.map(str::to_owned).or_else(|| variable("QUEEN_TENANT"));
    match &tenant {
        Some(_) if driver == DriverKind::Kafka => {
            return refuse("over Kafka's protocol only the token names a tenant: leave out --tenant and QUEEN_TENANT");
        }
        Some(tenant) if !is_header_word(tenant) => return refuse("--tenant or QUEEN_TENANT must be a tenant's id"),
        _ => {}
    }
    let token = match (token_file, variable("QUEEN_TOKEN"), variable("QUEEN_TOKEN_FILE")) {
        (Some(path), ..) => Some(read_token("the file of --token-file", path)?),
        (None, Some(_), Some(_)) => return refuse("QUEEN_TOKEN and QUEEN_TOKEN_FILE are both set: unset one"),
        (None, Some(text), None) => Some(token("QUEEN_TOKEN", &text)?),
        (None, None, Some(path)) => Some(read_token("the file of QUEEN_TOKEN_FILE", Path::new(&path))?),
        (None, None, None) => None,
    };
    Ok(Credentials { token, tenant, ..Credentials::default() })
}

fn read_token(source: &str, path: &Path) -> Result<Token, CliError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(2 * TOKEN_BYTES_MAX as u64).read_to_end(&mut bytes))
        .map_err(|error| CliError::Conflict(format!("can't read {source}: {error}")))?;
    token(source, &String::from_utf8_lossy(&bytes))
}

fn token(source: &str, text: &str) -> Result<Token, CliError> {
    Token::new(text).ok_or_else(|| {
        CliError::Conflict(format!("{source} must have one token: at most 16 KiB of printable ASCII, without spaces"))
    })
}

/// The value of an environment variable, unless it is blank.
fn variable(name: &str) -> Option<String> {
    env::var_os(name).map(|value| value.to_string_lossy().trim().to_owned()).filter(|value| !value.is_empty())
}
