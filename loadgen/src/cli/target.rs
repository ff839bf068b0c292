//! Resolves the URL of the broker to a [`Target`].

use std::{
    net::{SocketAddr, ToSocketAddrs},
    path::Path,
};

use queen_wire::pem::HIDDEN;
use rustls::pki_types::ServerName;

use super::{access, error::CliError};
use crate::{
    access::Credentials,
    plan::{Address, DriverKind, Target},
};

/// The URL scheme of each driver, and the default port of its broker.
const SCHEMES: [(&str, DriverKind, u16); 6] = [
    ("http", DriverKind::Queen, 6632),
    // Durable queues have the same URLs. The scenario or --driver selects them.
    ("http", DriverKind::Durable, 6632),
    ("kafka", DriverKind::Kafka, 9092),
    ("nats", DriverKind::Nats, 4222),
    ("redis", DriverKind::Redis, 6379),
    ("ws", DriverKind::Rembus, 8338),
];

/// The same with TLS.
const TLS_SCHEMES: [(&str, DriverKind, u16); 3] =
    [("https", DriverKind::Queen, 443), ("kafka+tls", DriverKind::Kafka, 9092), ("wss", DriverKind::Rembus, 443)];

/// A broker on this machine, on its default port.
pub const DEFAULT_URL: &str = "http://127.0.0.1:6632";

/// Resolves `url`, to a target without credentials. Its scheme determines the driver, unless `driver` is set. The default
/// scheme is http.
///
/// # Errors
///
/// [`CliError::Target`], which says what a target looks like, or an error about the certificates to trust.
pub fn resolve(
    url: &str,
    driver: Option<DriverKind>,
    ca_file: Option<&Path>,
) -> Result<(Target, DriverKind), CliError> {
    // A user or a query may have a token.
    let shown = if url.contains(['@', '?', '#']) { HIDDEN } else { url };
    let invalid = |why: &str| CliError::Target { url: shown.to_owned(), why: why.to_owned() };
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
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
        return Ok((
            Target { url: url.to_owned(), address, host, tls: None, credentials: Credentials::default() },
            driver,
        ));
    }
    let is_tls = TLS_SCHEMES.iter().any(|(known, ..)| *known == scheme);
    let &(_, of_scheme, port) = SCHEMES.iter().chain(&TLS_SCHEMES).find(|(known, ..)| *known == scheme).ok_or_else(|| {
        invalid("a target must begin with http://, https://, kafka://, kafka+tls://, ws://, wss://, unix://, nats:// or redis://")
    })?;
    let driver = driver.unwrap_or(of_scheme);
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.is_empty() || authority.contains(['/', '@', '?', '#']) {
        return Err(invalid("a target consists of a scheme, a host and a port, such as http://127.0.0.1:6632"));
    }
    let plain_port = SCHEMES.iter().find(|(_, kind, _)| *kind == driver).expect("every driver has a scheme").2;
    // A colon within brackets belongs to an IPv6 address.
    let (name, host) = match authority.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((name, _)) => (name, authority.to_owned()),
        None => (authority, format!("{authority}:{}", if is_tls { port } else { plain_port })),
    };
    let addresses = host.to_socket_addrs().map_err(|error| invalid(&error.to_string()))?;
    let address = preferred(addresses).map(Address::Tcp).ok_or_else(|| invalid("the host name has no address"))?;
    let tls = match ServerName::try_from(name.trim_matches(['[', ']']).to_owned()) {
        _ if !is_tls && ca_file.is_some() => return Err(invalid("--ca-file needs https://, wss:// or kafka+tls://")),
        _ if !is_tls => None,
        Ok(name) => Some(access::tls(name, ca_file)?),
        Err(_) => return Err(invalid("no certificate can have this host name")),
    };
    Ok((Target { url: url.to_owned(), address, host, tls, credentials: Credentials::default() }, driver))
}

/// Prefers IPv4 to IPv6: a broker that binds 0.0.0.0 is not reachable at ::1, to which `localhost` may resolve.
fn preferred(addresses: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    addresses.min_by_key(|address| !address.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;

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
