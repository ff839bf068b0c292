//! What each parameter of libpq means here. It takes effect, or makes no difference to the broker, or is refused by name.

use std::{
    net::{IpAddr, Ipv6Addr},
    path::PathBuf,
    time::Duration,
};

use queen_storage::random;
use tokio_postgres::config::ChannelBinding;

use super::{Host, PostgresConfig, PostgresConfigError, SYSTEM_ROOTS, SslMode, TlsVersion, conninfo::Parameter};
use crate::connection::settings::UserOptions;

const DEFAULT_PORT: u16 = 5432;
const DEFAULT_USER: &str = "postgres";

/// Parameters that the broker does not have, each with what to do instead.
const UNSUPPORTED: [(&[&str], &str); 9] = [
    (&["passfile", "scram_client_key", "scram_server_key"], "give the password itself"),
    (&["service", "servicefile"], "give the parameters of the service themselves"),
    (&["require_auth"], "channel_binding=require allows only SCRAM"),
    (&["requirepeer"], "protect the directory of the socket by its permissions"),
    (&["sslpassword"], "decrypt the key with `openssl pkey`"),
    (&["sslcrl", "sslcrldir"], "the broker reads no revocation lists"),
    (&["sslkeylogfile"], "the broker logs no keys"),
    (&["oauth_issuer", "oauth_client_id", "oauth_client_secret"], "log in with a password or a certificate"),
    (&["oauth_scope", "oauth_ca_file"], "log in with a password or a certificate"),
];

/// Parameters that change nothing here, each with the values that ask for nothing else than what the broker does.
const WITHOUT_EFFECT: [(&str, &[&str]); 9] = [
    // Whichever it is, the broker takes only a server that can write.
    ("target_session_attrs", &["any", "read-write", "primary"]),
    ("client_encoding", &["UTF8", "UTF-8", "UNICODE", "auto"]),
    ("replication", &["0", "false", "off", "no"]),
    ("gssencmode", &["disable", "prefer"]),
    ("gssdelegation", &["0", "1"]),
    ("gsslib", &["gssapi", "sspi"]),
    // No supported server compresses.
    ("sslcompression", &["0", "1"]),
    ("min_protocol_version", &["3.0"]),
    ("max_protocol_version", &["3.0", "3.2", "latest"]),
];

const SWITCH: [(&str, bool); 2] = [("0", false), ("1", true)];

/// Applies parameters to a configuration.
pub(crate) fn apply(config: &mut PostgresConfig, parameters: Vec<Parameter>) -> Result<(), PostgresConfigError> {
    let given = Parameters(parameters);
    for (names, instead) in UNSUPPORTED {
        if let Some(name) = names.iter().find(|name| given.bytes(name).is_some()) {
            return Err(PostgresConfigError::Unsupported { name, instead });
        }
    }
    for (name, values) in WITHOUT_EFFECT {
        given.choice(name, &values.iter().map(|value| (*value, ())).collect::<Vec<_>>())?;
    }
    config.hosts = hosts(&given)?;
    if given.choice("load_balance_hosts", &[("disable", false), ("random", true)])? == Some(true) {
        config.hosts.sort_by_cached_key(|_| random::number());
    }
    config.password = given.bytes("password").map(<[u8]>::to_vec);
    config.user = given.text("user")?.unwrap_or(DEFAULT_USER).to_owned();
    if config.user.contains(':') && config.password.is_none() {
        return Err(invalid("user", "a name without a password in it"));
    }
    config.database = given.text("dbname")?.unwrap_or(&config.user).to_owned();
    config.options = given.text("options")?.map(UserOptions::new).unwrap_or_default();
    config.application_name =
        given.text("application_name")?.or(given.text("fallback_application_name")?).map(str::to_owned);
    apply_timeouts(config, &given)?;
    apply_tls(config, &given)
}

fn apply_timeouts(config: &mut PostgresConfig, given: &Parameters) -> Result<(), PostgresConfigError> {
    let seconds = |name| Ok::<_, PostgresConfigError>(given.positive(name)?.map(|n| Duration::from_secs(n.into())));
    // Linux refuses larger values for keepalives.
    let at_most = |name, max: u32| match given.positive(name)? {
        Some(number) if number > max => Err(invalid(name, &format!("at most {max}"))),
        number => Ok(number),
    };
    config.connect_timeout = seconds("connect_timeout")?.unwrap_or(config.connect_timeout);
    let tcp = &mut config.tcp;
    tcp.keepalives = given.bytes("keepalives").is_none() || given.positive("keepalives")?.is_some();
    tcp.idle_s = at_most("keepalives_idle", 32_767)?.unwrap_or(tcp.idle_s);
    tcp.interval_s = at_most("keepalives_interval", 32_767)?.unwrap_or(tcp.interval_s);
    tcp.count = at_most("keepalives_count", 127)?.or(at_most("keepalives_retries", 127)?).unwrap_or(tcp.count);
    tcp.user_timeout_ms = given.positive("tcp_user_timeout")?;
    Ok(())
}

fn apply_tls(config: &mut PostgresConfig, given: &Parameters) -> Result<(), PostgresConfigError> {
    let tls = &mut config.tls;
    let is_required = given.choice("ssl", &[("true", true)])?.or(given.choice("requiressl", &SWITCH)?) == Some(true);
    let mode = given.choice("sslmode", &SslMode::WORDS)?.or(is_required.then_some(SslMode::Require));
    tls.mode = mode.unwrap_or(tls.mode);
    tls.root_cert = given.path("sslrootcert")?.or(tls.root_cert.take());
    if tls.root_cert.take_if(|path| path.as_os_str() == SYSTEM_ROOTS).is_some() {
        // Anybody gets a certificate from these authorities, so only the name in it proves anything.
        if mode.is_some_and(|mode| mode != SslMode::VerifyFull) {
            return Err(invalid("sslmode", "verify-full where sslrootcert is system"));
        }
        tls.mode = SslMode::VerifyFull;
    }
    tls.client = match (given.path("sslcert")?, given.path("sslkey")?) {
        _ if given.choice("sslcertmode", &[("disable", false), ("allow", true)])? == Some(false) => None,
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (Some(_), None) => return Err(invalid("sslkey", "given together with sslcert")),
        (None, Some(_)) => return Err(invalid("sslcert", "given together with sslkey")),
        (None, None) => None,
    };
    tls.is_direct = given.choice("sslnegotiation", &[("postgres", false), ("direct", true)])? == Some(true);
    if tls.is_direct && matches!(tls.mode, SslMode::Disable | SslMode::Allow | SslMode::Prefer) {
        return Err(invalid("sslmode", "require or stricter where sslnegotiation is direct"));
    }
    tls.sends_name = given.choice("sslsni", &SWITCH)? != Some(false);
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    tls.channel_binding = given.choice("channel_binding", &bindings)?.unwrap_or(tls.channel_binding);
    if tls.channel_binding == ChannelBinding::Require && tls.mode == SslMode::Disable {
        return Err(invalid("channel_binding", "disable or prefer where sslmode is disable"));
    }
    let (older, newer) = (TlsVersion::V12, TlsVersion::V13);
    let versions = [("TLSv1", older), ("TLSv1.1", older), ("TLSv1.2", older), ("TLSv1.3", newer)];
    let min = given.choice("ssl_min_protocol_version", &versions)?.unwrap_or(older);
    let max = given.choice("ssl_max_protocol_version", &versions[2..])?.unwrap_or(newer);
    if min > max {
        return Err(invalid("ssl_max_protocol_version", "at least ssl_min_protocol_version"));
    }
    tls.versions = min..=max;
    Ok(())
}

/// The hosts from the lists `host`, `hostaddr` and `port`.
fn hosts(given: &Parameters) -> Result<Vec<Host>, PostgresConfigError> {
    let (mut names, addresses, mut ports) = (given.list("host")?, given.list("hostaddr")?, given.list("port")?);
    // SQLAlchemy writes a list as `host=a&host=b`.
    let repeated = given.all("host")?;
    if repeated.len() > 1 && repeated.iter().all(|name| !name.contains(',')) {
        names = repeated;
        ports = Some(given.all("port")?).filter(|all| all.len() == names.len()).unwrap_or(ports);
    }
    let count = names.len().max(addresses.len());
    if !names.is_empty() && !addresses.is_empty() && names.len() != addresses.len() {
        return Err(invalid("hostaddr", "one address for each host"));
    }
    if count == 0 {
        return Err(invalid("host", "given"));
    }
    if ports.len() > 1 && ports.len() != count {
        return Err(invalid("port", "one number, or one for each host"));
    }
    let host = |at: usize| {
        let port = match ports.get(at).or(ports.first()).map(|port| port.trim()) {
            None | Some("") => DEFAULT_PORT,
            Some(port) => {
                port.parse().ok().filter(|port| *port > 0).ok_or_else(|| invalid("port", "from 1 to 65535"))?
            }
        };
        let address = addresses.get(at).filter(|address| !address.is_empty()).map(|address| address.parse::<IpAddr>());
        let address = address.transpose().map_err(|_| invalid("hostaddr", "an IP address"))?;
        let name = match (names.get(at).filter(|name| !name.is_empty()), address) {
            (Some(name), _) if is_host(name) => (*name).to_owned(),
            (None, Some(address)) => address.to_string(),
            _ => return Err(invalid("host", "a name, an IP address, or the absolute path of a socket's directory")),
        };
        Ok(Host { name, address, port })
    };
    (0..count).map(host).collect()
}

fn is_host(name: &str) -> bool {
    let is_ipv6 = name.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    name.starts_with('/') || is_ipv6 || name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c))
}

fn invalid(name: &'static str, expected: &str) -> PostgresConfigError {
    PostgresConfigError::Invalid { name, expected: expected.to_owned() }
}

/// Parameters by name. An empty value is the same as none.
struct Parameters(Vec<Parameter>);

impl Parameters {
    fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().rfind(|(other, _)| *other == name).map(|(_, value)| &value[..]).filter(|value| !value.is_empty())
    }

    fn text(&self, name: &'static str) -> Result<Option<&str>, PostgresConfigError> {
        self.bytes(name).map(|value| loggable(name, value)).transpose()
    }

    /// Each value of a parameter that is repeated.
    fn all(&self, name: &'static str) -> Result<Vec<&str>, PostgresConfigError> {
        self.0.iter().filter(|(other, _)| *other == name).map(|(_, value)| loggable(name, value)).collect()
    }

    fn list(&self, name: &'static str) -> Result<Vec<&str>, PostgresConfigError> {
        Ok(self.text(name)?.map(|text| text.split(',').collect()).unwrap_or_default())
    }

    fn path(&self, name: &'static str) -> Result<Option<PathBuf>, PostgresConfigError> {
        Ok(self.text(name)?.map(PathBuf::from))
    }

    /// A whole number. Zero and less ask for the default.
    fn positive(&self, name: &'static str) -> Result<Option<u32>, PostgresConfigError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let number: i32 = text.trim().parse().map_err(|_| invalid(name, "a whole number"))?;
        Ok(u32::try_from(number).ok().filter(|number| *number > 0))
    }

    fn choice<T: Copy>(&self, name: &'static str, choices: &[(&str, T)]) -> Result<Option<T>, PostgresConfigError> {
        let Some(value) = self.bytes(name) else { return Ok(None) };
        let found = choices.iter().find(|(word, _)| word.as_bytes().eq_ignore_ascii_case(value));
        found.map(|(_, choice)| Some(*choice)).ok_or_else(|| {
            let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
            invalid(name, &format!("{}{}", if words.len() > 1 { "one of " } else { "" }, words.join(", ")))
        })
    }
}

/// A value that may appear in the log, since the broker shows it or the server quotes it. With a wrong separator, a
/// password ends up in the value before it.
fn loggable<'a>(name: &'static str, value: &'a [u8]) -> Result<&'a str, PostgresConfigError> {
    let text = str::from_utf8(value).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| invalid(name, "text in UTF-8"))?;
    let lower = text.to_ascii_lowercase().replace(' ', "");
    if ["password=", "pwd=", "://", "-----begin"].iter().any(|sign| lower.contains(sign)) {
        return Err(invalid(name, "a value of its own, without a password, a URL or a key in it"));
    }
    Ok(text)
}
