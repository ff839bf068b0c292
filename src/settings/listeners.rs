//! Kafka's listeners: the syntax of `QUEEN_KAFKA_EXTRA_LISTENERS`, and what every listener needs to be safe.

use std::{fmt, net::SocketAddr};

use queen_kafka::{cluster::Address, sasl::Mechanism};
use queen_listener::net::tls::TlsFiles;
use queen_wire::pem::shown_path;

use super::{
    Contradiction, SettingError, Settings,
    kafka::{mechanism_names, mechanisms},
    kind::host_and_port,
};

const SETTING: &str = "QUEEN_KAFKA_EXTRA_LISTENERS";

pub(super) const CLIENT_CA_NEEDS_USERS: &str =
    "unset, or QUEEN_USERS true: only users and rules give a certificate any rights";

/// In a cluster, each has a heartbeat of its own.
const EXTRA_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 32;

/// A port for Kafka's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// Its name, which is the same on all brokers. The first listener has none.
    pub name: Option<String>,
    /// The address to bind.
    pub listen: SocketAddr,
    /// The address that its clients dial.
    pub advertised: Address,
    /// How they authenticate.
    pub sasl: Vec<Mechanism>,
    /// Its certificate, if it speaks TLS.
    pub tls: Option<TlsFiles>,
}

impl Listener {
    /// Whether clients may show a certificate.
    #[must_use]
    pub fn has_client_ca(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some())
    }

    /// Reads `NAME addr=… advertised=…`, with more such words.
    fn parse(text: &str) -> Result<Self, &'static str> {
        const KEYS: [&str; 6] = ["addr", "advertised", "sasl", "cert", "key", "client_ca"];
        let mut words = text.split_whitespace();
        let is_name = |name: &&str| {
            name.len() <= NAME_BYTES_MAX
                && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'))
        };
        let name = words.next().filter(is_name).ok_or("each begins with its name: at most 32 of a-z, 0-9, _ and -")?;
        let mut values = [None; KEYS.len()];
        for word in words {
            let found = word
                .split_once('=')
                .and_then(|(key, value)| Some((KEYS.iter().position(|known| *known == key)?, value)));
            let (index, value) = found.ok_or("behind the name come only addr=, advertised=, sasl=, cert=, key= and client_ca=, and no value has a space")?;
            if values[index].replace(value).is_some() || value.is_empty() {
                return Err("a word comes twice, or has no value");
            }
        }
        let [listen, advertised, sasl, certificate, key, client_ca] = values;
        let tls = match (certificate, key, client_ca) {
            (None, None, None) => None,
            (Some(certificate), Some(key), _) => Some(TlsFiles {
                certificate: certificate.into(),
                key: key.into(),
                client_ca: client_ca.map(Into::into),
            }),
            _ => return Err("TLS needs both cert= and key="),
        };
        Ok(Self {
            name: Some(name.to_owned()),
            listen: listen.and_then(host_and_port).ok_or("each needs addr=, an address of this machine with a port")?,
            advertised: advertised
                .and_then(Address::parse)
                .ok_or("each needs advertised=, a host and a port that clients can dial")?,
            sasl: sasl.map_or(Some(Vec::new()), mechanisms).ok_or("sasl= takes the values of QUEEN_KAFKA_SASL")?,
            tls,
        })
    }

    /// Whether both would get the connections of one port.
    fn overlaps(&self, other: &Self) -> bool {
        let [one, other] = [self.listen, other.listen];
        let share_ip = one.ip().to_canonical() == other.ip().to_canonical()
            || one.ip().is_unspecified()
            || other.ip().is_unspecified();
        one.port() != 0 && one.port() == other.port() && share_ip
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} addr={} advertised={}", self.name.as_deref().unwrap_or_default(), self.listen, self.advertised)?;
        mechanism_names(&self.sasl).map_or(Ok(()), |names| write!(f, " sasl={names}"))?;
        let Some(TlsFiles { certificate, key, client_ca }) = &self.tls else { return Ok(()) };
        write!(f, " cert={} key={}", shown_path(certificate), shown_path(key))?;
        client_ca.as_ref().map_or(Ok(()), |path| write!(f, " client_ca={}", shown_path(path)))
    }
}

/// Reads listeners, separated by `;`. The error never quotes the text.
pub(super) fn parse(text: &str) -> Result<Vec<Listener>, &'static str> {
    let entries = Vec::from_iter(text.split(';').filter(|entry| !entry.trim().is_empty()));
    if !(1..=EXTRA_MAX).contains(&entries.len()) {
        return Err("there may be 1 to 8");
    }
    let listeners = entries.into_iter().map(Listener::parse).collect::<Result<Vec<_>, _>>()?;
    let is_repeated = |at: usize| listeners[..at].iter().any(|earlier| earlier.name == listeners[at].name);
    if (0..listeners.len()).any(is_repeated) { Err("two have the same name") } else { Ok(listeners) }
}

/// The text, valid or not, without a key that was pasted in place of its path.
pub(super) fn shown(text: &str) -> String {
    let shown = |word: &str| match word.split_once('=') {
        Some((name @ ("cert" | "key" | "client_ca"), path)) => format!("{name}={}", shown_path(path)),
        _ => word.to_owned(),
    };
    Vec::from_iter(text.split_whitespace().map(shown)).join(" ")
}

/// What is wrong with the listeners, given the other settings.
pub(super) fn contradictions(settings: &Settings) -> Vec<Contradiction> {
    let (listeners, mut found) = (settings.kafka.listeners(), Vec::new());
    for (at, listener) in listeners.iter().enumerate() {
        let (name, value, expected) = match (&listener.name, flaw(settings, listener)) {
            _ if listeners[..at].iter().any(|earlier| earlier.overlaps(listener)) => (
                SETTING,
                listener.to_string(),
                "on another port than the listeners before it, and than QUEEN_KAFKA_ADDR".to_owned(),
            ),
            (_, None) => continue,
            (Some(_), Some(Flaw::Sasl(expected))) => {
                (SETTING, listener.to_string(), format!("a listener whose sasl= is {expected}"))
            }
            (Some(_), Some(Flaw::ClientCa(expected))) => {
                (SETTING, listener.to_string(), format!("a listener whose client_ca= is {expected}"))
            }
            (None, Some(Flaw::Sasl(expected))) => {
                ("QUEEN_KAFKA_SASL", mechanism_names(&listener.sasl).unwrap_or_default(), expected.to_owned())
            }
            (None, Some(Flaw::ClientCa(expected))) => {
                let path = settings.kafka.tls_client_ca.as_ref().map(shown_path);
                ("QUEEN_KAFKA_TLS_CLIENT_CA", path.unwrap_or_default(), expected.to_owned())
            }
        };
        let others = vec!["JWT_ENABLED", "QUEEN_USERS", "QUEEN_KAFKA_TLS_CLIENT_CA"];
        found.push(Contradiction { error: SettingError { name, value, expected }, others });
    }
    found
}

/// The part of a listener that does not fit, with what it must be.
enum Flaw {
    Sasl(&'static str),
    ClientCa(&'static str),
}

fn flaw(settings: &Settings, listener: &Listener) -> Option<Flaw> {
    let (has_users, has_jwt) = (settings.users.enabled, settings.jwt.enabled);
    let (has_sasl, has_client_ca) = (!listener.sasl.is_empty(), listener.has_client_ca());
    let has_scram = listener.sasl.iter().any(|mechanism| matches!(mechanism, Mechanism::Scram(_)));
    Some(if settings.has_facade() {
        // It leaves tokens to the Queen that it calls.
        match (has_scram, has_client_ca) {
            (true, _) => Flaw::Sasl(
                "plain or oauthbearer for a facade: SCRAM gives it no token to pass on; QUEEN_KAFKA=true serves it on the broker",
            ),
            (_, true) => Flaw::ClientCa(
                "unset for a facade: a certificate gives it no token to pass on; QUEEN_KAFKA=true serves it on the broker",
            ),
            // It could not tell that a group of clients with tokens is the same as one of clients without.
            _ if has_sasl == settings.kafka.sasl.is_empty() => {
                Flaw::Sasl("set exactly if QUEEN_KAFKA_SASL is: in a facade, all listeners have SASL or none has")
            }
            _ => return None,
        }
    } else if has_scram && !has_users {
        Flaw::Sasl("without SCRAM, or QUEEN_USERS true: the passwords are those of stored users")
    } else if has_client_ca && !has_users {
        Flaw::ClientCa(CLIENT_CA_NEEDS_USERS)
    } else if has_users && !has_sasl && !has_client_ca {
        Flaw::Sasl(
            "set where QUEEN_USERS is true, unless there is a client CA: clients need a way to show a credential",
        )
    } else if has_jwt && !has_users && !has_sasl {
        Flaw::Sasl("plain where JWT_ENABLED is true: clients need SASL to show a token")
    } else if has_sasl && !has_jwt && !has_users {
        Flaw::Sasl("unset, or JWT_ENABLED true, or QUEEN_USERS: the passwords are tokens")
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_shown_as_one_would_set_them() {
        let shown = [
            "in addr=0.0.0.0:1 advertised=queen:1",
            "out addr=[::]:2 advertised=a:2 sasl=plain,scram-sha-512 cert=/c key=/k client_ca=/a",
        ];
        let parsed = parse(&format!(" {};\n{};", shown[0], shown[1].replace(' ', " \t"))).unwrap();
        assert_eq!(Vec::from_iter(parsed.iter().map(ToString::to_string)), shown);
    }

    #[test]
    fn a_wrong_listener_is_told_what_it_lacks() {
        let right = "in addr=0.0.0.0:1 advertised=queen:1";
        for (text, fault) in [
            (";".to_owned(), "1 to 8"),
            (format!("{right};").repeat(9), "1 to 8"),
            (format!("{right};{right}"), "same name"),
            (right.replace("in ", ""), "its name"),
            (right.replace("in ", "a/b "), "its name"),
            (right.replace("queen", "0.0.0.0"), "advertised="),
            (right.replace("addr=0.0.0.0:1", ""), "needs addr="),
            (format!("{right} tls=true"), "come only"),
            (format!("{right} sasl=plain sasl=plain"), "twice"),
            (format!("{right} sasl=gssapi"), "QUEEN_KAFKA_SASL"),
            (format!("{right} client_ca=a"), "both cert= and key="),
        ] {
            assert!(parse(&text).unwrap_err().contains(fault), "{text}");
        }
    }
}
