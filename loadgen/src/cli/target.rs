//! Resolves the URL of the broker to a [`Target`].

use std::net::{SocketAddr, ToSocketAddrs};

use super::error::CliError;
use crate::plan::{DriverKind, Target};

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

/// A broker on this machine, on its default port.
pub const DEFAULT_URL: &str = "http://127.0.0.1:6632";

/// Resolves `url`. Its scheme determines the driver, unless `driver` is set. The default scheme is http.
///
/// # Errors
///
/// [`CliError::Target`], which says what a target looks like.
pub fn resolve(url: &str, driver: Option<DriverKind>) -> Result<(Target, DriverKind), CliError> {
    let invalid = |why: &str| CliError::Target { url: url.to_owned(), why: why.to_owned() };
    let (scheme, rest) = url.split_once("://").map_or((None, url), |(scheme, rest)| (Some(scheme), rest));
    let of_scheme = match scheme {
        None => None,
        Some(scheme) => Some(
            SCHEMES
                .iter()
                .find(|(known, ..)| *known == scheme)
                .ok_or_else(|| invalid("a target must begin with http://, kafka://, nats://, redis:// or ws://"))?
                .1,
        ),
    };
    let driver = driver.or(of_scheme).unwrap_or(DriverKind::Queen);
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.is_empty() || authority.contains(['/', '@', '?', '#']) {
        return Err(invalid("a target consists of a scheme, a host and a port, such as http://127.0.0.1:6632"));
    }
    let port = SCHEMES.iter().find(|(_, kind, _)| *kind == driver).expect("every driver has a scheme").2;
    // A colon within brackets belongs to an IPv6 address.
    let names_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
    let host = if names_port { authority.to_owned() } else { format!("{authority}:{port}") };
    let addresses = host.to_socket_addrs().map_err(|error| invalid(&error.to_string()))?;
    let address = preferred(addresses).ok_or_else(|| invalid("the host name has no address"))?;
    Ok((Target { url: url.to_owned(), address, host }, driver))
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
            let (target, found) = resolve(url, None).unwrap();
            assert_eq!((found, target.address.to_string().as_str()), (driver, address), "{url}");
            assert_eq!(target.url, url);
        }
    }

    #[test]
    fn an_explicit_driver_overrides_the_scheme() {
        let (target, driver) = resolve("127.0.0.1", Some(DriverKind::Nats)).unwrap();
        assert_eq!((driver, target.host.as_str()), (DriverKind::Nats, "127.0.0.1:4222"));
    }

    #[test]
    fn invalid_targets_are_refused() {
        for url in
            ["", "http://", "https://127.0.0.1", "http://127.0.0.1:80/queue", "http://u@127.0.0.1", "127.0.0.1:x"]
        {
            assert!(resolve(url, None).is_err(), "{url}");
        }
    }
}
