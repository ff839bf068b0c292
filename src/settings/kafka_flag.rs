//! `--kafka HOST:PORT`: what the flag means for the settings. It wins over the variables that it stands for.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use queen_kafka::{cluster::Address, topic::DefaultWidth};

use super::{SettingError, Settings, redacted, table::TABLE};

/// The address at which Kafka's clients reach the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaFlag(Address);

/// A value that clients cannot dial.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("--kafka {shown:?}: must be HOST:PORT, such as localhost:9092; {fault}")]
pub struct BadKafkaFlag {
    shown: String,
    fault: &'static str,
}

impl KafkaFlag {
    /// Reads the flag's value.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, BadKafkaFlag> {
        // Resolvers read such a name as an address, each in its own way.
        let is_mistyped = |host: &str| {
            host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') && host.parse::<IpAddr>().is_err()
        };
        let address = Address::parse(text).filter(|address| !is_mistyped(&address.host));
        address.map(Self).ok_or_else(|| BadKafkaFlag { shown: redacted(text), fault: fault(text) })
    }

    /// The address to bind: the host if it is loopback, and otherwise all addresses of its family. No name is resolved,
    /// because it may mean something else where the clients run.
    fn listen(&self) -> SocketAddr {
        let name = self.0.host.trim_end_matches('.').to_ascii_lowercase();
        let ip = match name.parse().map(|ip: IpAddr| ip.to_canonical()) {
            Ok(ip) if ip.is_loopback() => ip,
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ => match &*name {
                "localhost" | "localhost4" | "localhost.localdomain" => Ipv4Addr::LOCALHOST.into(),
                "localhost6" | "ip6-localhost" | "ip6-loopback" => Ipv6Addr::LOCALHOST.into(),
                _ if name.ends_with(".localhost") => Ipv4Addr::LOCALHOST.into(),
                _ => Ipv4Addr::UNSPECIFIED.into(),
            },
        };
        SocketAddr::new(ip, self.0.port)
    }

    /// Reads the settings as [`Settings::from_env`] does, with this flag.
    ///
    /// # Errors
    /// Those of the variables that it does not override.
    pub fn settings(&self, lookup: impl Fn(&str) -> Option<String>) -> Result<Settings, Vec<SettingError>> {
        let values = [
            ("QUEEN_KAFKA", "true".to_owned()),
            ("QUEEN_KAFKA_ADDR", self.listen().to_string()),
            ("QUEEN_KAFKA_ADVERTISED_ADDR", self.0.to_string()),
        ];
        let own = |name: &str| values.iter().find(|(own, _)| *own == name).map(|(_, value)| value.clone());
        let mut settings = Settings::from_env(|name| own(name).or_else(|| lookup(name)))?;
        let overridden = TABLE.iter().filter_map(|row| {
            let (own, set) = (own(row.name)?, lookup(row.name).filter(|value| !value.trim().is_empty())?);
            let mut with_variable = settings.clone();
            let agrees = row.kind.fill(&mut with_variable, &set).is_some()
                && row.kind.show(&with_variable) == row.kind.show(&settings);
            (!agrees).then(|| format!("{}={:?} is ignored: --kafka sets it to {own}", row.name, row.kind.shown(&set)))
        });
        settings.kafka.overridden = overridden.collect();
        let kafka = &mut settings.kafka;
        kafka.is_by_flag = true;
        if kafka.default_width == DefaultWidth::Wide {
            (kafka.default_width, kafka.default_partitions) = (DefaultWidth::Narrow, DefaultWidth::NARROW.into());
        }
        Ok(settings)
    }
}

/// What is wrong with a value that is no address.
pub(super) fn fault(text: &str) -> &'static str {
    let is_wildcard = |host: &str| host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    match text.rsplit_once(':') {
        _ if text.contains("://") => "leave out the protocol",
        _ if text.contains(',') => "name one address, that of this broker",
        None if text.parse::<u16>().is_ok() => "the host is missing",
        None | Some((_, "")) => "the port is missing",
        Some(_) if text.ends_with(']') => "the port is missing",
        Some(("", _)) => "the host is missing",
        Some((host, _)) if is_wildcard(host) => {
            "clients are told to dial HOST, so give a name or an address of this machine: any but a loopback one opens the \
             port on all addresses"
        }
        Some((host, _)) if host.contains(':') && !host.starts_with('[') => {
            "an IPv6 address needs brackets, as in [::1]:9092"
        }
        Some((_, port)) if !port.parse().is_ok_and(|port: u16| port > 0) => "the port is a number from 1 to 65535",
        Some(_) => "the host is neither a name nor an IP address",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(flag: &str, vars: &[(&str, &str)]) -> Settings {
        let lookup = |name: &str| vars.iter().find(|(var, _)| *var == name).map(|(_, value)| (*value).to_owned());
        KafkaFlag::parse(flag).unwrap().settings(lookup).unwrap()
    }

    #[test]
    fn only_a_loopback_host_keeps_the_port_on_loopback() {
        for (flag, listen) in [
            ("localhost:1", "127.0.0.1:1"),
            ("LocalHost.:1", "127.0.0.1:1"),
            ("kafka.localhost:1", "127.0.0.1:1"),
            ("127.0.0.2:1", "127.0.0.2:1"),
            ("[::1]:1", "[::1]:1"),
            ("[::ffff:127.0.0.1]:1", "127.0.0.1:1"),
            ("localhost.example.com:1", "0.0.0.0:1"),
            ("192.0.2.1:1", "0.0.0.0:1"),
            ("[2001:db8::1]:1", "[::]:1"),
        ] {
            let kafka = settings(flag, &[]).kafka;
            assert!(kafka.enabled);
            assert_eq!([kafka.listen.unwrap().to_string(), kafka.advertised.unwrap().to_string()], [listen, flag]);
        }
    }

    #[test]
    fn a_wrong_value_is_told_what_it_lacks() {
        for (flag, fault) in [
            ("localhost", "port is missing"),
            ("localhost:", "port is missing"),
            ("[::1]", "port is missing"),
            ("9092", "host is missing"),
            (":9092", "host is missing"),
            ("localhost:0", "1 to 65535"),
            ("localhost:65536", "1 to 65535"),
            ("0.0.0.0:9092", "dial HOST"),
            ("[::]:9092", "dial HOST"),
            ("::1:9092", "brackets"),
            ("PLAINTEXT://localhost:9092", "protocol"),
            ("a:1,b:2", "one address"),
            ("127.1:9092", "neither a name"),
            ("a b:9092", "neither a name"),
        ] {
            let error = KafkaFlag::parse(flag).unwrap_err().to_string();
            assert!(error.contains(fault), "{error}");
        }
    }

    #[test]
    fn the_number_of_partitions_is_narrow_unless_the_variable_is_set() {
        for (value, width) in [("", DefaultWidth::Narrow), ("1024", DefaultWidth::Set(1024))] {
            let kafka = settings("localhost:1", &[("QUEEN_KAFKA_DEFAULT_PARTITIONS", value)]).kafka;
            assert_eq!((kafka.default_width, kafka.default_partitions), (width, width.of_new().into()));
        }
        let kafka = Settings::default().kafka;
        assert_eq!((kafka.default_width, kafka.default_partitions), (DefaultWidth::Wide, DefaultWidth::WIDE.into()));
    }

    #[test]
    fn only_variables_that_say_something_else_are_named_as_ignored() {
        let vars = [("QUEEN_KAFKA", "1"), ("QUEEN_KAFKA_ADDR", "0.0.0.0:2"), ("QUEEN_KAFKA_ADVERTISED_ADDR", " ")];
        let overridden = settings("localhost:1", &vars).kafka.overridden;
        assert_eq!(overridden, ["QUEEN_KAFKA_ADDR=\"0.0.0.0:2\" is ignored: --kafka sets it to 127.0.0.1:1"]);
    }
}
