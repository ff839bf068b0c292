//! Tells the requests of web pages from those of programs, and has the lists of the origins and hosts that are allowed.
//!
//! A browser lets any page send some requests to any address that its reader can reach. It marks them with
//! `Sec-Fetch-Site` or `Origin`, which a page cannot change. With DNS rebinding a page has the broker's origin, but its own
//! name in `Host`.

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
};

/// What a request's headers say about where it comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Provenance<'a> {
    /// The value of `Host`.
    pub host: Option<&'a [u8]>,
    /// The value of `Origin`.
    pub origin: Option<&'a [u8]>,
    /// Whether a page of another origin has sent it, if `Sec-Fetch-Site` or the live page's `X-Queen-Page` tells.
    pub is_cross_origin: Option<bool>,
    /// Whether it has a header that proxies add.
    pub is_forwarded: bool,
    /// Whether it has an `Origin` and the type `application/json`. Across origins, that takes a successful preflight.
    pub is_json: bool,
}

impl Provenance<'_> {
    /// Whether a page of another origin has sent the request. Browsers send `Sec-Fetch-Site` only to https and to their
    /// own machine, so `Origin` decides without it.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        let is_own = |origin: &[u8]| {
            let authority = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
            authority.zip(self.host).is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host))
        };
        self.is_cross_origin.unwrap_or_else(|| self.origin.is_some_and(|origin| !is_own(origin)))
    }
}

/// Whether the value of `Authorization` is a token. A browser never adds one by itself, as it does a password.
#[must_use]
pub fn is_bearer(authorization: &[u8]) -> bool {
    let mut words = authorization.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    match (words.next(), words.next()) {
        (Some(scheme), Some(_)) => scheme.eq_ignore_ascii_case(b"bearer"),
        (token, _) => token.is_some_and(|token| token.contains(&b'.')),
    }
}

/// The origins whose pages may use the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origins {
    /// All of them.
    Any,
    /// These, each as a browser writes it.
    Listed(Vec<String>),
}

impl Origins {
    /// Reads `*`, `none`, or origins that are separated by commas. `null` is none of them: any page can have it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "*" => Some(Self::Any),
            "none" => Some(Self::Listed(Vec::new())),
            list => list.split(',').map(origin).collect::<Option<_>>().map(Self::Listed),
        }
    }

    /// The value of `Access-Control-Allow-Origin` for a request with this `Origin`. `None` if it is not allowed.
    #[must_use]
    pub fn grant(&self, origin: Option<&[u8]>) -> Option<&str> {
        match self {
            Self::Any => Some("*"),
            Self::Listed(all) => all.iter().map(String::as_str).find(|listed| Some(listed.as_bytes()) == origin),
        }
    }
}

impl fmt::Display for Origins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Listed(all) if all.is_empty() => f.write_str("none"),
            Self::Listed(all) => f.write_str(&all.join(",")),
        }
    }
}

/// An origin as a browser writes it: in lower case, without a slash at its end and without its scheme's default port.
fn origin(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let (scheme, authority) = text.strip_suffix('/').unwrap_or(&text).split_once("://")?;
    let (host, port) = split_port(authority)?;
    if !is_name(scheme) || !is_name(host) && !is_address(host) {
        return None;
    }
    Some(match (scheme, port) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    })
}

/// The names under which the broker may be asked. Addresses and `localhost` always pass: no page can rebind them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hosts(Vec<String>);

impl Hosts {
    /// Reads names that are separated by commas. `*.example.com` stands for all below that name, and `*` for any. Ports
    /// do not count.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let entry = |text: &str| {
            let host = bare_host(text.trim())?;
            let is_valid = host == "*" || is_name(host.strip_prefix("*.").unwrap_or(host)) || is_address(host);
            is_valid.then(|| host.to_ascii_lowercase())
        };
        text.split(',').map(entry).collect::<Option<_>>().map(Self)
    }

    /// Whether a request may have this `Host`.
    #[must_use]
    pub fn allow(&self, host: &[u8]) -> bool {
        let Some(host) = std::str::from_utf8(host).ok().and_then(bare_host) else { return false };
        let fits = |entry: &String| match entry.strip_prefix('*') {
            Some(end) => host.as_bytes()[host.len().saturating_sub(end.len())..].eq_ignore_ascii_case(end.as_bytes()),
            None => host.eq_ignore_ascii_case(entry),
        };
        self.0.iter().any(fits) || host.is_empty() || host.eq_ignore_ascii_case("localhost") || is_address(host)
    }
}

impl fmt::Display for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

/// The host of an authority, without its port and the dot of the root.
fn bare_host(authority: &str) -> Option<&str> {
    split_port(authority).map(|(host, _)| host.trim_end_matches('.'))
}

/// `None` if the port is no number.
fn split_port(authority: &str) -> Option<(&str, Option<u16>)> {
    match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => Some((host, Some(port.parse().ok()?))),
        _ => Some((authority, None)),
    }
}

fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.split('.').all(is_label)
}

fn is_address(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => host.parse::<Ipv4Addr>().is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_read_as_a_browser_writes_it() {
        let read = |text| Origins::parse(text).map(|origins| origins.to_string());
        let written = "HTTPS://App.example:443/, http://[::1]:80,http://localhost:5173,tauri://localhost";
        assert_eq!(
            read(written).as_deref(),
            Some("https://app.example,http://[::1],http://localhost:5173,tauri://localhost")
        );
        for wrong in [
            "null",
            "app.example",
            "https://a/b",
            "https://*.a",
            "https://u@a",
            "https://a:x",
            "*,http://a",
            "http://a,",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_host_is_listed_or_cannot_be_rebound() {
        let hosts = Hosts::parse("Queen.example:6632, *.svc.local").expect("two names");
        for host in
            ["queen.example", "QUEEN.example.:1", "a.b.svc.local", "localhost:1", "10.0.0.1:1", "[::1]:1", "[::1]"]
        {
            assert!(hosts.allow(host.as_bytes()), "{host}");
        }
        for host in
            ["a.queen.example", "svc.local", "xsvc.local", "localhost.example", "10.0.0.1.example", "queen.example:x"]
        {
            assert!(!hosts.allow(host.as_bytes()), "{host}");
        }
        assert!(Hosts::parse("*").is_some_and(|any| any.allow(b"a.example")));
        assert_eq!(["http://a", "a,", "*a", "a b"].map(Hosts::parse), [const { None }; 4]);
    }
}
