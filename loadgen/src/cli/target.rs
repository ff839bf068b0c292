//! Resolves the URLs of the brokers to [`Target`]s.

use std::path::Path;

use queen_wire::pem::HIDDEN;
use rustls::pki_types::ServerName;

use super::{access, error::CliError};
use crate::plan::{Address, DriverKind, Target};

/// The URL scheme of each driver, and the default port of its broker.
const SCHEMES: [(&str, DriverKind, u16); 7] = [
    ("http", DriverKind::Queen, 6632),
    // Durable queues have the same URLs. The scenario or --driver selects them.
    ("http", DriverKind::Durable, 6632),
    ("kafka", DriverKind::Kafka, 9092),
    ("nats", DriverKind::Nats, 4222),
    ("nats", DriverKind::JetStream, 4222),
    ("redis", DriverKind::Redis, 6379),
    ("ws", DriverKind::Rembus, 8338),
];

/// The same with TLS.
const TLS_SCHEMES: [(&str, DriverKind, u16); 6] = [
    ("https", DriverKind::Queen, 443),
    ("kafka+tls", DriverKind::Kafka, 9092),
    ("wss", DriverKind::Rembus, 443),
    ("nats+tls", DriverKind::Nats, 4222),
    ("tls", DriverKind::Nats, 4222),
    ("rediss", DriverKind::Redis, 6379),
];

const FORM: &str = "a target consists of a scheme, a host and a port, such as http://127.0.0.1:6632";

/// A broker on this machine, on its default port.
pub const DEFAULT_URL: &str = "http://127.0.0.1:6632";

/// Resolves a list with commas. The first scheme determines the driver, unless `driver` is set, and is the default for the
/// others. Its own default is http.
///
/// # Errors
///
/// [`CliError::Target`], which says what a target looks like, or an error about the certificates to trust.
pub fn resolve_all(
    list: &str,
    driver: Option<DriverKind>,
    ca_file: Option<&Path>,
) -> Result<(Vec<Target>, DriverKind), CliError> {
    // A user or a query may have a token.
    let has_secret = list.contains(['@', '?', '#']);
    let invalid =
        |why: &str| CliError::Target { url: if has_secret { HIDDEN } else { list }.to_owned(), why: why.to_owned() };
    let scheme =
        list.split(',').next().and_then(|first| first.trim().split_once("://")).map_or("http", |(scheme, _)| scheme);
    let urls: Vec<_> = match scheme {
        // A path may have a comma.
        "unix" if list.matches("://").count() == 1 => vec![list],
        _ if has_secret => return Err(invalid(&format!("{FORM}; credentials have flags of their own"))),
        _ => list.split(',').map(str::trim).collect(),
    };
    if urls.iter().filter_map(|url| url.split_once("://")).any(|(other, _)| other != scheme) {
        return Err(invalid("all targets must have the same scheme"));
    }
    let resolved = urls.iter().map(|url| resolve(url, scheme, driver, ca_file));
    let (targets, drivers): (_, Vec<_>) = resolved.collect::<Result<_, _>>()?;
    Ok((targets, drivers[0]))
}

fn resolve(
    url: &str,
    scheme: &str,
    driver: Option<DriverKind>,
    ca_file: Option<&Path>,
) -> Result<(Target, DriverKind), CliError> {
    let invalid = |why: &str| CliError::Target { url: url.to_owned(), why: why.to_owned() };
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    if scheme == "unix" {
        let driver = driver.unwrap_or(DriverKind::Queen);
        if rest.is_empty()
            || ca_file.is_some()
            || !matches!(driver, DriverKind::Queen | DriverKind::Durable | DriverKind::Rembus)
        {
            return Err(invalid(
                "a Unix socket has a path, such as unix:///run/queen/queen.sock, and speaks HTTP or Rembus without TLS",
            ));
        }
        let (address, host) = (Address::Unix(rest.into()), "localhost".to_owned());
        return Ok((Target { url: url.to_owned(), address, host, tls: None }, driver));
    }
    let is_tls = TLS_SCHEMES.iter().any(|(known, ..)| *known == scheme);
    let &(_, of_scheme, port) = SCHEMES.iter().chain(&TLS_SCHEMES).find(|(known, ..)| *known == scheme).ok_or_else(|| {
        invalid("a target must begin with http://, https://, kafka://, kafka+tls://, ws://, wss://, unix://, nats://, nats+tls://, redis:// or rediss://")
    })?;
    let driver = match (of_scheme, driver.unwrap_or(of_scheme)) {
        (DriverKind::Nats, DriverKind::Durable | DriverKind::JetStream) => DriverKind::JetStream,
        // Another driver would send Queen's token there.
        (DriverKind::Nats | DriverKind::Redis, driver) if driver != of_scheme => {
            return Err(invalid("this scheme does not fit --driver: leave that out"));
        }
        (_, driver) => driver,
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.is_empty() || authority.contains('/') {
        return Err(invalid(FORM));
    }
    let plain_port = SCHEMES.iter().find(|(_, kind, _)| *kind == driver).expect("every driver has a scheme").2;
    // A colon within brackets belongs to an IPv6 address.
    let (name, host) = match authority.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((name, _)) => (name, authority.to_owned()),
        None => (authority, format!("{authority}:{}", if is_tls { port } else { plain_port })),
    };
    let address = Address::resolve(&host).map_err(|error| invalid(&error.to_string()))?;
    let tls = match ServerName::try_from(name.trim_matches(['[', ']']).to_owned()) {
        _ if !is_tls && ca_file.is_some() => {
            return Err(invalid("--ca-file needs a scheme with TLS, such as https://"));
        }
        _ if !is_tls => None,
        Ok(name) => Some(access::tls(name, ca_file)?),
        Err(_) => return Err(invalid("no certificate can have this host name")),
    };
    Ok((Target { url: url.to_owned(), address, host, tls }, driver))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(
        url: &str,
        driver: Option<DriverKind>,
        ca_file: Option<&Path>,
    ) -> Result<(Target, DriverKind), CliError> {
        resolve_all(url, driver, ca_file).map(|(mut targets, driver)| (targets.remove(0), driver))
    }

    #[test]
    fn the_targets_of_a_list_share_the_first_scheme() {
        let (targets, driver) = resolve_all("kafka://127.0.0.1, 127.0.0.2,kafka://127.0.0.3:1", None, None).unwrap();
        let hosts: Vec<_> = targets.iter().map(|target| target.host.as_str()).collect();
        assert_eq!((driver, hosts), (DriverKind::Kafka, vec!["127.0.0.1:9092", "127.0.0.2:9092", "127.0.0.3:1"]));
        for list in ["127.0.0.1,", "127.0.0.1,nats://127.0.0.1", "nats://me:secret,word@127.0.0.1"] {
            assert!(!resolve_all(list, None, None).unwrap_err().to_string().contains("secret"), "{list}");
        }
    }

    #[test]
    fn the_scheme_determines_the_driver_and_the_port() {
        for (url, driver, address) in [
            ("http://127.0.0.1:8080", DriverKind::Queen, "127.0.0.1:8080"),
            ("http://127.0.0.1/", DriverKind::Queen, "127.0.0.1:6632"),
            ("127.0.0.1", DriverKind::Queen, "127.0.0.1:6632"),
            ("kafka://127.0.0.1", DriverKind::Kafka, "127.0.0.1:9092"),
            ("nats://127.0.0.1", DriverKind::Nats, "127.0.0.1:4222"),
            ("redis://[::1]", DriverKind::Redis, "[::1]:6379"),
            ("redis://[::1]:7000", DriverKind::Redis, "[::1]:7000"),
        ] {
            let (target, found) = resolve(url, None, None).unwrap();
            let Address::Tcp(resolved) = target.address else { panic!("{url} is no port") };
            assert_eq!((found, resolved.to_string().as_str()), (driver, address), "{url}");
            assert_eq!(target.url, url);
        }
    }

    #[test]
    fn an_explicit_driver_overrides_the_scheme() {
        let (target, driver) = resolve("127.0.0.1", Some(DriverKind::Nats), None).unwrap();
        assert_eq!((driver, target.host.as_str()), (DriverKind::Nats, "127.0.0.1:4222"));
    }

    #[test]
    fn invalid_targets_are_refused() {
        for url in ["", "http://", "smtp://127.0.0.1", "http://127.0.0.1:80/queue", "http://u@127.0.0.1", "127.0.0.1:x"]
        {
            assert!(resolve(url, None, None).is_err(), "{url}");
        }
    }
}
