//! Parses `QUEEN_MESH_PEERS`, the peers to dial, tolerantly, and its file strictly.

use std::{fmt, net::IpAddr};

/// The maximum number of peers that a node may have. A mesh has three to five nodes, and every node dials every other.
pub const PEERS_MAX: usize = 64;

/// A configured peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// A name, an IPv4 address, or an IPv6 address without brackets.
    pub host: String,
    /// Its mesh port.
    pub port: u16,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Why a list of peers is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeersError {
    /// It has too many peers.
    #[error("{0} peers are too many: {PEERS_MAX} are allowed")]
    TooMany(usize),
    /// This line of a file, counted from 1, has something else than peers. It is not shown: the file may be that of a secret.
    #[error("line {0} is not host or host:port, or several of them with commas")]
    Line(usize),
    /// This line has a semicolon beside white space, which may begin a comment or separate peers.
    #[error("line {0} has a semicolon; use # before a comment, and a comma between peers")]
    Semicolon(usize),
    /// A file has no peers.
    #[error("there is no peer in it")]
    Empty,
}

/// Parses a list of `host` and `host:port`, separated by commas. A host without a port, or with a port that is not a
/// number, has the default port. `http://`, `https://`, everything after a `/`, and white space are ignored, and so are
/// duplicates.
///
/// # Errors
/// See [`PeersError`].
pub fn parse_peers(text: &str, default_port: u16) -> Result<Vec<Peer>, PeersError> {
    let mut peers = Vec::new();
    for entry in text.split(',') {
        let (host, port) = split(authority(entry));
        let port = port.and_then(port_number).unwrap_or(default_port);
        if host.is_empty() {
            continue;
        }
        let peer = Peer { host: host.to_owned(), port };
        if !peers.contains(&peer) {
            peers.push(peer);
        }
    }
    if peers.len() > PEERS_MAX { Err(PeersError::TooMany(peers.len())) } else { Ok(peers) }
}

/// Checks a file of peers, and returns them as a list for [`parse_peers`]. Line ends, commas and semicolons separate them,
/// quotes are ignored, and `#` begins a comment, as does a semicolon at the start of a line. Any other text is refused, so
/// that a wrong file cannot replace the peers of a running broker.
///
/// # Errors
/// See [`PeersError`].
pub fn parse_peers_file(text: &str) -> Result<String, PeersError> {
    let is_padding = |sign: char| sign.is_whitespace() || matches!(sign, '"' | '\'' | '\u{feff}');
    let mut entries = Vec::new();
    for (line, number) in text.lines().flat_map(|line| line.split('\r')).zip(1..) {
        let line = line.split('#').next().unwrap_or_default().trim_matches(is_padding);
        if line.starts_with(';') {
            continue;
        }
        // A spreadsheet writes no white space around its separators.
        let mut parts = line.trim_end_matches(|sign| sign == ';' || is_padding(sign)).split(';');
        if parts.any(|part| part.trim() != part) {
            return Err(PeersError::Semicolon(number));
        }
        for entry in line.split([',', ';']).map(|entry| entry.trim_matches(is_padding)).filter(|it| !it.is_empty()) {
            let (host, port) = split(authority(entry));
            // As in `host // comment` and `[section]`.
            let is_other_text = entry.contains(char::is_whitespace) || entry.starts_with('[') && !host.contains(':');
            if is_other_text || !is_host(host) || port.is_some_and(|port| port_number(port).is_none()) {
                return Err(PeersError::Line(number));
            }
            entries.push(entry);
        }
    }
    let list = entries.join(",");
    if parse_peers(&list, 1)?.is_empty() { Err(PeersError::Empty) } else { Ok(list) }
}

fn is_host(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(fits) && !label.starts_with('-');
    let is_name = text.len() <= 253 && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label);
    // Digits alone are a port, or a part of an address.
    text.parse::<IpAddr>().is_ok() || (is_name && text.bytes().any(|byte| byte.is_ascii_alphabetic()))
}

/// An entry without its scheme and its path.
fn authority(entry: &str) -> &str {
    let entry = entry.trim();
    let entry = entry.strip_prefix("http://").or_else(|| entry.strip_prefix("https://")).unwrap_or(entry);
    entry.split('/').next().unwrap_or_default().trim()
}

fn port_number(text: &str) -> Option<u16> {
    text.trim().parse().ok().filter(|&port| port != 0)
}

/// The host, and what stands for the port if anything follows the host.
fn split(entry: &str) -> (&str, Option<&str>) {
    if let Some((host, rest)) = entry.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return (host.trim(), (!rest.is_empty()).then(|| rest.strip_prefix(':').unwrap_or_default()));
    }
    match entry.split_once(':') {
        None => (entry, None),
        // An IPv6 address without brackets: the whole entry is the host.
        Some((_, rest)) if rest.contains(':') => (entry, None),
        Some((host, port)) => (host.trim(), Some(port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<String> {
        parse_peers(text, 6633).expect("a list").iter().map(Peer::to_string).collect()
    }

    #[test]
    fn hosts_have_the_port_that_they_name_or_the_default_one() {
        assert_eq!(read("queen-1,queen-2:7000, 10.0.0.3 "), ["queen-1:6633", "queen-2:7000", "10.0.0.3:6633"]);
    }

    #[test]
    fn schemes_paths_and_white_space_around_a_host_are_ignored() {
        assert_eq!(
            read(" http://queen-1:7000/ , https://queen-2 ,queen-3:x,queen-4:"),
            ["queen-1:7000", "queen-2:6633", "queen-3:6633", "queen-4:6633",]
        );
        assert_eq!(read(""), Vec::<String>::new());
        assert_eq!(read(" , ,http://,:7000"), Vec::<String>::new());
        assert_eq!(read("a:70000,b:0,c:-1"), ["a:6633", "b:6633", "c:6633"]);
    }

    #[test]
    fn addresses_of_version_six_are_hosts() {
        assert_eq!(read("[::1]:7000,[fe80::1],::2"), ["[::1]:7000", "[fe80::1]:6633", "[::2]:6633"]);
    }

    #[test]
    fn duplicates_are_ignored() {
        assert_eq!(read("a,a:6633,http://a,b"), ["a:6633", "b:6633"]);
    }

    #[test]
    fn a_file_is_read_as_people_save_it() {
        for text in [
            "a\n[::1]:7\n",
            "\u{feff}a \r\n\r\n\t[::1]:7",
            "a\r[::1]:7",
            ";old\na;\n ; older, oldest\n[::1]:7",
            "# brokers, all\na, # one\n[::1]:7,",
            "\"a\";\"[::1]:7\"",
        ] {
            assert_eq!(parse_peers_file(text).as_deref(), Ok("a,[::1]:7"), "{text:?}");
        }
    }

    #[test]
    fn a_file_with_anything_else_is_refused_by_its_line() {
        for line in ["b c", "b:x", "b:", "b:70000", "b,6633", "10.0.0", "PEERS=b", "- b", "[::1]7", &"ab".repeat(32)] {
            assert_eq!(parse_peers_file(&format!("a\r\n\r\n{line}")), Err(PeersError::Line(3)), "{line}");
        }
        for line in ["b // old, older", "--old", "[peers]"] {
            assert_eq!(parse_peers_file(line), Err(PeersError::Line(1)), "{line}");
        }
        for line in ["b ;old", "b; old"] {
            assert_eq!(parse_peers_file(line), Err(PeersError::Semicolon(1)), "{line}");
        }
        assert_eq!(parse_peers_file("# nobody\n"), Err(PeersError::Empty));
    }

    #[test]
    fn a_list_has_a_limit() {
        let many = (0..65).map(|n| format!("host-{n}")).collect::<Vec<_>>().join(",");
        assert_eq!(parse_peers(&many, 6633), Err(PeersError::TooMany(65)));
    }
}
