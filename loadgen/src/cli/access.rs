//! Reads the credentials and the certificates to trust from flags and the environment. Queen's have the names that the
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

use super::{error::CliError, settings::Settings};
use crate::{
    access::{Credentials, Mechanism, Secret, TOKEN_BYTES_MAX, Tls, is_header_word, is_one_line},
    plan::DriverKind,
};

const PASSWORD_VARIABLE: &str = "LOADGEN_PASSWORD";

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

/// The credentials for a driver. Queen's token never goes to NATS or Redis, nor to a Kafka that gets a password.
///
/// # Errors
///
/// [`CliError::Conflict`], which quotes neither a secret nor the name of its file: that may be the secret by mistake.
pub fn credentials(driver: DriverKind, settings: &Settings) -> Result<Credentials, CliError> {
    let Settings { user, password_file, token_file, tenant, sasl, .. } = settings;
    let is_kafka = driver == DriverKind::Kafka;
    let is_rival = matches!(driver, DriverKind::Nats | DriverKind::JetStream | DriverKind::Redis);
    if !is_kafka && !is_rival && (user.is_some() || password_file.is_some()) {
        return refuse(
            "--user and --password-file are for Kafka, NATS and Redis: give the user's API key as the token",
        );
    }
    if !is_kafka && sasl.is_some() {
        return refuse("only Kafka has SASL: leave out --sasl");
    }
    if user.as_deref().is_some_and(|user| !is_one_line(user)) {
        return refuse("--user must be a name on one line");
    }
    let password = match (password_file, env::var(PASSWORD_VARIABLE)) {
        (Some(path), _) => Some(password("the file of --password-file", &read("the file of --password-file", path)?)?),
        (None, Ok(text)) if !text.is_empty() && (is_rival || user.is_some()) => {
            Some(password(PASSWORD_VARIABLE, &text)?)
        }
        (None, _) => None,
    };
    let mut credentials = match &password {
        None if !is_rival => of_queen(driver, token_file.as_deref(), tenant.as_deref())?,
        _ if token_file.is_none() && tenant.is_none() => Credentials { password, ..Credentials::default() },
        _ if is_rival => return refuse("--token-file and --tenant are for Queen, not for NATS or Redis"),
        _ => return refuse("a password needs neither --token-file nor --tenant: leave them out"),
    };
    credentials.user.clone_from(user);
    if user.is_some() && credentials.password.is_none() && token_file.is_none() {
        return refuse("--user needs a password: pass --password-file, or set LOADGEN_PASSWORD");
    }
    if is_kafka {
        credentials.mechanisms = mechanisms(&credentials, *sasl)?;
    }
    Ok(credentials)
}

/// A password is only sent as it is if the user asks for that.
fn mechanisms(credentials: &Credentials, chosen: Option<Mechanism>) -> Result<Vec<Mechanism>, CliError> {
    use Mechanism::{OauthBearer, Plain, ScramSha256, ScramSha512};
    match (chosen, &credentials.password) {
        (_, Some(_)) if credentials.user.is_none() => refuse("Kafka needs a name with the password: pass --user"),
        (None, Some(_)) => Ok(vec![ScramSha512, ScramSha256]),
        (None, None) => Ok(vec![Plain, OauthBearer]),
        (Some(chosen @ (Plain | ScramSha256 | ScramSha512)), Some(_)) => Ok(vec![chosen]),
        (Some(chosen @ (Plain | OauthBearer)), None) if credentials.token.is_some() => Ok(vec![chosen]),
        (Some(OauthBearer), _) => refuse("--sasl oauthbearer needs a token and no password: pass --token-file"),
        (Some(_), None) => refuse("this --sasl needs --user and --password-file"),
    }
}

fn refuse<T>(text: &str) -> Result<T, CliError> {
    Err(CliError::Conflict(text.to_owned()))
}

fn of_queen(driver: DriverKind, token_file: Option<&Path>, tenant: Option<&str>) -> Result<Credentials, CliError> {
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

fn read_token(source: &str, path: &Path) -> Result<Secret, CliError> {
    token(source, &read(source, path)?)
}

fn read(source: &str, path: &Path) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(2 * TOKEN_BYTES_MAX as u64).read_to_end(&mut bytes))
        .map_err(|error| CliError::Conflict(format!("can't read {source}: {error}")))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn password(source: &str, text: &str) -> Result<Secret, CliError> {
    Secret::password(text)
        .ok_or_else(|| CliError::Conflict(format!("{source} must have one line of UTF-8, of at most 16 KiB")))
}

fn token(source: &str, text: &str) -> Result<Secret, CliError> {
    Secret::token(text).ok_or_else(|| {
        CliError::Conflict(format!("{source} must have one token: at most 16 KiB of printable ASCII, without spaces"))
    })
}

/// The value of an environment variable, unless it is blank.
fn variable(name: &str) -> Option<String> {
    env::var_os(name).map(|value| value.to_string_lossy().trim().to_owned()).filter(|value| !value.is_empty())
}
