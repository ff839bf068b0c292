//! The kinds of settings: how a text is parsed, what is expected, and how the value is shown.
//!
//! A [`Kind`] knows the field that it sets, so a row of the table is all that a setting needs.

use std::{
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    path::PathBuf,
};

use queen_bucket::{Endpoint, Location, Region};
use queen_contracts::Features;
use queen_data::CallPolicy;
use queen_fabric::placement::CpuList;
use queen_input::boolean;
use queen_kafka::{cluster::Address, sasl::Mechanism};
use queen_mesh::{PEERS_MAX, parse_peers};
use queen_runtime::DriverChoice;
use queen_store::{SslMode, TierMode};
use queen_wire::{
    http::browser::{Hosts, Origins},
    pem::shown_path,
};
use ureq::http::Uri;

use super::{
    Listener, Program, Settings,
    env_file::oddity,
    facade,
    jwt::{self, PublicKeySource},
    kafka::{mechanism_names, mechanisms},
    kafka_flag, listeners,
    log_filter::{is_mistyped_level, log_targets},
    mesh,
    redact::{redacted, redacted_url},
    rembus::POLICIES,
    storage::{Secret, SubscriptionMode},
    tier::MODES,
};

/// A field of [`Settings`], to read and to write.
pub(super) struct Field<T> {
    pub get: fn(&Settings) -> &T,
    pub get_mut: fn(&mut Settings) -> &mut T,
}

/// Names a field by its path: `field!(http.max_body_bytes)`.
macro_rules! field {
    ($($path:ident).+) => {
        crate::settings::kind::Field {
            get: |settings| &settings.$($path).+,
            get_mut: |settings| &mut settings.$($path).+,
        }
    };
}
pub(super) use field;

/// The kind of a setting, with the field that it sets.
pub(super) enum Kind {
    /// A whole number within a range, both ends included.
    Integer { min: u64, max: u64, field: Field<u64> },
    /// The same, but optional. If it is absent, the broker chooses the value.
    OptionalInteger { min: u64, max: u64, field: Field<Option<u64>> },
    /// A limit from 1 on. If it is absent, or -1 as Kafka writes it, there is none.
    Limit { max: u64, field: Field<Option<u64>> },
    /// A TCP port.
    Port(Field<u16>),
    /// One of eight words, in any letter case.
    Boolean(Field<bool>),
    /// The same, but optional. If it is absent, another setting decides.
    OptionalBoolean(Field<Option<bool>>),
    /// An address to bind.
    Address(Field<IpAddr>),
    /// An address to bind, with a port.
    AddressAndPort(Field<Option<SocketAddr>>),
    /// The same, but the address may be given by a name, which is resolved.
    HostAndPort(Field<Option<SocketAddr>>),
    /// A host and a port that clients dial.
    Advertised(Field<Option<Address>>),
    /// A list of SASL mechanisms.
    Mechanisms(Field<Vec<Mechanism>>),
    /// A list of Kafka listeners.
    Listeners(Field<Vec<Listener>>),
    /// The name or address of a host.
    Host(Field<Option<String>>),
    /// A list of peers. Only their number is checked here.
    Peers(Field<Option<String>>),
    /// The id of a server.
    ServerId(Field<Option<String>>),
    /// A directory, which is created when it is missing.
    Directory(Field<PathBuf>),
    /// One core.
    Cpu(Field<Option<usize>>),
    /// A list of cores.
    Cpus(Field<Option<CpuList>>),
    /// A driver of the runtime.
    Driver(Field<DriverChoice>),
    /// A log level by its name, or a filter.
    Level(Field<String>),
    /// A filter in the syntax of `tracing-subscriber`.
    Filter(Field<Option<String>>),
    /// The path of a PEM file. It is shown only if it cannot be the content instead.
    PemFile(Field<Option<String>>),
    /// Any text.
    Text(Field<Option<String>>),
    /// Any text, which is never shown.
    Secret(Field<Option<Secret>>),
    /// The same, for a previous secret. An empty one is refused, because it most likely comes from a variable that was
    /// not set.
    PreviousSecret(Field<Option<Secret>>),
    /// The URL of PostgreSQL. It may contain a password, so it is never shown.
    PostgresUrl(Field<Option<Secret>>),
    /// How a connection is encrypted.
    Encryption(Field<SslMode>),
    /// Where new consumer groups start.
    Subscription(Field<SubscriptionMode>),
    /// Features of the store.
    Features(Field<Features>),
    /// The URL of a bucket.
    Bucket(Field<Option<Location>>),
    /// The URL of the server that has a bucket.
    Endpoint(Field<Option<Endpoint>>),
    /// The region of a bucket.
    Region(Field<Region>),
    /// A key to a bucket, which is never shown.
    AccessKey(Field<Option<Secret>>),
    /// Which way bodies move.
    TierMode(Field<TierMode>),
    /// Which component gets a call.
    Policy(Field<CallPolicy>),
    /// A URL to fetch something from.
    WebUrl(Field<Option<Uri>>),
    /// The URL of a Queen.
    QueenUrl(Field<Option<String>>),
    /// A bearer token, which is never shown.
    Token(Field<Option<Secret>>),
    /// A public key in PEM, or the file that holds it.
    PublicKey(Field<Option<PublicKeySource>>),
    /// The name of a claim.
    Claim(Field<String>),
    /// Paths of routes, separated by commas.
    Paths(Field<Vec<String>>),
    /// The origins of web pages.
    Origins(Field<Option<Origins>>),
    /// The names in the header `Host`.
    Hosts(Field<Option<Hosts>>),
}

impl Kind {
    /// What is expected, to be read after "must be".
    pub(super) fn expected(&self) -> String {
        match self {
            Self::Integer { min, max, .. } | Self::OptionalInteger { min, max, .. } => {
                format!("a whole number from {min} to {max}")
            }
            Self::Limit { max, .. } => format!("a whole number from 1 to {max}, or -1 for no limit"),
            Self::Port(_) => format!("a whole number from 0 to {}", u16::MAX),
            Self::Boolean(_) | Self::OptionalBoolean(_) => "one of true, false, 1, 0, yes, no, on, off".into(),
            Self::Address(_) => "an IPv4 or IPv6 address such as 0.0.0.0 or ::".into(),
            Self::AddressAndPort(_) => "an address with a port, such as 0.0.0.0:8338 or [::]:8338".into(),
            Self::HostAndPort(_) => {
                "an address or a name of this machine with a port, such as 0.0.0.0:9092 or [::]:9092".into()
            }
            Self::Advertised(_) => {
                "a host and a port that clients can dial, such as queen-1:9092 or [::1]:9092, and not a wildcard".into()
            }
            Self::Mechanisms(_) => "some of plain, oauthbearer, scram-sha-256 and scram-sha-512, separated by commas".into(),
            Self::Listeners(_) => "listeners such as `inside addr=0.0.0.0:19092 advertised=queen:19092`, separated by semicolons".into(),
            Self::Host(_) => "the name or address of a host, such as queen-1.internal or 10.0.0.7".into(),
            Self::Peers(_) => {
                format!("at most {PEERS_MAX} hosts such as queen-1 or queen-1:6633, separated by commas")
            }
            Self::ServerId(_) => mesh::expected_server_id(),
            Self::Directory(_) => "a path in UTF-8".into(),
            Self::Cpu(_) => format!("the number of a core, from 0 to {}", CpuList::CPU_MAX),
            Self::Cpus(_) => "a list of cores such as 0-3,6".into(),
            Self::Driver(_) => DriverChoice::EXPECTED.into(),
            Self::Level(_) => "one of error, warn, info, debug, trace, or a log filter such as info,queen_data=debug".into(),
            Self::Filter(_) => "a log filter such as info,queen_data=debug".into(),
            Self::PemFile(_) => "the path of a PEM file in UTF-8, and not the file's content".into(),
            Self::Text(_) | Self::Secret(_) => "text in UTF-8".into(),
            Self::PreviousSecret(_) => "the secret that is being replaced, or unset, but not empty".into(),
            Self::PostgresUrl(_) => {
                "a PostgreSQL URL such as postgres://user:password@host:5432/database?sslmode=verify-full".into()
            }
            Self::Encryption(_) => "one of disable, allow, prefer, require, verify-ca, verify-full".into(),
            Self::Subscription(_) => "one of new, all".into(),
            Self::Features(_) => format!("all, none, or names separated by commas, out of: {}", Features::ALL),
            Self::Bucket(_) => {
                "s3://bucket/prefix or file:///directory, without keys, port and query; a prefix has letters, digits and -_.=/"
                    .into()
            }
            Self::Endpoint(_) => {
                "an http or https URL without user, password and query, such as https://s3.example:9000".into()
            }
            Self::Region(_) => "the name of a region, such as eu-west-1".into(),
            Self::AccessKey(_) => "the key alone, in printable ASCII".into(),
            Self::TierMode(_) => "one of move, hold, recall".into(),
            Self::Policy(_) => "one of first_up, round_robin, less_busy".into(),
            Self::WebUrl(_) => {
                "an http or https URL without user and password, such as https://issuer.example/jwks.json".into()
            }
            Self::QueenUrl(_) => {
                "an http or https URL without user, password and query, such as http://localhost:6632; a token belongs in \
                 QUEEN_TOKEN"
                    .into()
            }
            Self::Token(_) => "a token alone, in ASCII without spaces, and without `Bearer` in front".into(),
            Self::PublicKey(_) => {
                "an RSA public key of 2048 bits or more or a P-256 public key in PEM, or the path of a file that holds one"
                    .into()
            }
            Self::Claim(_) => "the name of a claim".into(),
            Self::Origins(_) => "origins without a path such as https://app.example, separated by commas; or none; or *".into(),
            Self::Hosts(_) => "names such as queen.example or *.queen.example, separated by commas".into(),
            Self::Paths(_) => "paths that begin with /, separated by commas".into(),
        }
    }

    /// What is wrong with a text in particular, if more can be said than what is expected.
    pub(super) fn fault(&self, text: &str) -> Option<&'static str> {
        let is_wildcard = || text.trim().parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified());
        match self {
            Self::Advertised(_) if is_wildcard() => Some("a wildcard belongs in QUEEN_KAFKA_ADDR, the address to bind"),
            Self::Advertised(_) => Some(kafka_flag::fault(text.trim())),
            Self::Listeners(_) => listeners::parse(text).err(),
            _ => None,
        }
    }

    /// Whether its value must not be shown.
    pub(super) fn is_secret(&self) -> bool {
        matches!(
            self,
            Self::Secret(_)
                | Self::PreviousSecret(_)
                | Self::PostgresUrl(_)
                | Self::PublicKey(_)
                | Self::Token(_)
                | Self::AccessKey(_)
        )
    }

    /// Whether an empty value is an error. For other kinds it counts as unset.
    pub(super) fn is_wrong_when_empty(&self) -> bool {
        matches!(self, Self::PreviousSecret(_))
    }

    /// What may be shown of a configured text, valid or not.
    pub(super) fn shown(&self, text: &str) -> String {
        match self {
            _ if self.is_secret() => Secret::HIDDEN.to_owned(),
            Self::PemFile(_) => redacted(&shown_path(text)),
            Self::Listeners(_) => redacted(&listeners::shown(text)),
            Self::WebUrl(_) | Self::QueenUrl(_) | Self::Endpoint(_) => redacted_url(&redacted(text)),
            _ => redacted(text),
        }
    }

    /// Parses `text` into the field. Returns `None`, and leaves the field unchanged, when the text is not of this kind.
    #[must_use]
    pub(super) fn fill(&self, settings: &mut Settings, text: &str) -> Option<()> {
        match self {
            Self::Integer { min, max, field } => {
                *(field.get_mut)(settings) = integer(text, *min, *max)?;
            }
            Self::OptionalInteger { min, max, field } => {
                *(field.get_mut)(settings) = Some(integer(text, *min, *max)?);
            }
            Self::Limit { max, field } => {
                *(field.get_mut)(settings) = if text == "-1" { None } else { Some(integer(text, 1, *max)?) };
            }
            Self::Port(field) => {
                let port = integer(text, 0, u64::from(u16::MAX))?;
                *(field.get_mut)(settings) = u16::try_from(port).ok()?;
            }
            Self::Boolean(field) => *(field.get_mut)(settings) = boolean(text)?,
            Self::OptionalBoolean(field) => *(field.get_mut)(settings) = Some(boolean(text)?),
            Self::Address(field) => *(field.get_mut)(settings) = text.parse().ok()?,
            Self::AddressAndPort(field) => {
                *(field.get_mut)(settings) = Some(text.replace("localhost:", "127.0.0.1:").parse().ok()?)
            }
            Self::HostAndPort(field) => *(field.get_mut)(settings) = Some(host_and_port(text.trim())?),
            Self::Advertised(field) => *(field.get_mut)(settings) = Some(Address::parse(text.trim())?),
            Self::Mechanisms(field) => *(field.get_mut)(settings) = mechanisms(text)?,
            Self::Listeners(field) => *(field.get_mut)(settings) = listeners::parse(utf8(text)?).ok()?,
            Self::Host(field) => *(field.get_mut)(settings) = Some(mesh::host(text)?),
            Self::Peers(field) => {
                parse_peers(utf8(text)?, 1).ok()?;
                *(field.get_mut)(settings) = Some(text.to_owned());
            }
            Self::ServerId(field) => *(field.get_mut)(settings) = Some(mesh::server_id(text)?),
            Self::Directory(field) => *(field.get_mut)(settings) = directory(text)?,
            Self::Cpu(field) => {
                let cpu = integer(text, 0, CpuList::CPU_MAX as u64)?;
                *(field.get_mut)(settings) = Some(usize::try_from(cpu).ok()?);
            }
            Self::Cpus(field) => *(field.get_mut)(settings) = Some(CpuList::parse(text).ok()?),
            Self::Driver(field) => *(field.get_mut)(settings) = DriverChoice::named(text)?,
            Self::Level(field) => {
                log_targets(utf8(text)?).filter(|_| !is_mistyped_level(text))?;
                *(field.get_mut)(settings) = text.to_owned();
            }
            Self::Filter(field) => {
                // A filter by span alone would silence the broker.
                let has_only_spans = text.split(',').all(|directive| directive.contains('['));
                log_targets(utf8(text)?).filter(|_| !has_only_spans || settings.program == Program::Facade)?;
                *(field.get_mut)(settings) = Some(text.to_owned());
            }
            Self::PemFile(field) => {
                let path = utf8(text).filter(|text| !text.contains("-----BEGIN"))?;
                *(field.get_mut)(settings) = Some(path.to_owned());
            }
            Self::Text(field) => *(field.get_mut)(settings) = Some(utf8(text)?.to_owned()),
            Self::Secret(field) => *(field.get_mut)(settings) = Some(Secret::new(utf8(text)?)),
            Self::PreviousSecret(field) => {
                let text = Some(utf8(text)?).filter(|text| !text.is_empty())?;
                *(field.get_mut)(settings) = Some(Secret::new(text));
            }
            Self::PostgresUrl(field) => {
                // `Storage::error` reads it, together with the settings that it depends on.
                *(field.get_mut)(settings) = Some(Secret::new(utf8(text)?));
            }
            Self::Encryption(field) => *(field.get_mut)(settings) = text.parse().ok()?,
            Self::Subscription(field) => {
                let word = SubscriptionMode::WORDS.iter().find(|(word, _)| *word == text);
                *(field.get_mut)(settings) = word?.1;
            }
            Self::Features(field) => *(field.get_mut)(settings) = features(text)?,
            Self::Bucket(field) => *(field.get_mut)(settings) = Some(Location::parse(text)?),
            Self::Endpoint(field) => *(field.get_mut)(settings) = Some(Endpoint::parse(text)?),
            Self::Region(field) => *(field.get_mut)(settings) = Region::parse(text)?,
            Self::AccessKey(field) => {
                let is_key = text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && oddity(text).is_none();
                *(field.get_mut)(settings) = Some(is_key.then(|| Secret::new(text))?);
            }
            Self::TierMode(field) => *(field.get_mut)(settings) = MODES.iter().find(|(word, _)| *word == text)?.1,
            Self::Policy(field) => {
                *(field.get_mut)(settings) = POLICIES.iter().find(|(word, _)| *word == text)?.1;
            }
            Self::WebUrl(field) => *(field.get_mut)(settings) = Some(jwt::web_url(text)?),
            Self::QueenUrl(field) => *(field.get_mut)(settings) = Some(facade::queen_url(text)?),
            Self::Token(field) => *(field.get_mut)(settings) = Some(facade::is_token(text).then(|| Secret::new(text))?),
            Self::PublicKey(field) => {
                *(field.get_mut)(settings) = Some(PublicKeySource::parse(utf8(text)?)?);
            }
            Self::Claim(field) => *(field.get_mut)(settings) = utf8(text)?.to_owned(),
            Self::Origins(field) => *(field.get_mut)(settings) = Some(Origins::parse(text)?),
            Self::Hosts(field) => *(field.get_mut)(settings) = Some(Hosts::parse(text)?),
            Self::Paths(field) => *(field.get_mut)(settings) = jwt::paths(utf8(text)?)?,
        }
        Some(())
    }

    /// The effective value, as one would set it; `None` when it is absent.
    pub(super) fn show(&self, settings: &Settings) -> Option<String> {
        self.value(settings).map(|value| self.shown(&value))
    }

    fn value(&self, settings: &Settings) -> Option<String> {
        match self {
            Self::Integer { field, .. } => Some((field.get)(settings).to_string()),
            Self::OptionalInteger { field, .. } | Self::Limit { field, .. } => {
                (field.get)(settings).map(|n| n.to_string())
            }
            Self::Port(field) => Some((field.get)(settings).to_string()),
            Self::Boolean(field) => Some((field.get)(settings).to_string()),
            Self::OptionalBoolean(field) => (field.get)(settings).map(|on| on.to_string()),
            Self::Address(field) => Some((field.get)(settings).to_string()),
            Self::AddressAndPort(field) | Self::HostAndPort(field) => {
                (field.get)(settings).map(|address| address.to_string())
            }
            Self::Advertised(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::Mechanisms(field) => mechanism_names((field.get)(settings)),
            Self::Listeners(field) => {
                (field.get)(settings).iter().map(ToString::to_string).reduce(|all, next| format!("{all}; {next}"))
            }
            Self::Directory(field) => Some((field.get)(settings).display().to_string()),
            Self::Cpu(field) => (field.get)(settings).map(|cpu| cpu.to_string()),
            Self::Cpus(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::Driver(field) => Some((field.get)(settings).to_string()),
            Self::Filter(field)
            | Self::PemFile(field)
            | Self::Text(field)
            | Self::Host(field)
            | Self::Peers(field)
            | Self::QueenUrl(field)
            | Self::ServerId(field) => (field.get)(settings).clone(),
            Self::Secret(field)
            | Self::PreviousSecret(field)
            | Self::PostgresUrl(field)
            | Self::Token(field)
            | Self::AccessKey(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::Encryption(field) => Some((field.get)(settings).to_string()),
            Self::Subscription(field) => Some((field.get)(settings).to_string()),
            Self::Features(field) => Some((field.get)(settings).to_string()),
            Self::Bucket(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::Endpoint(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::Region(field) => Some((field.get)(settings).to_string()),
            Self::TierMode(field) => {
                let mode = (field.get)(settings);
                MODES.iter().find(|(_, known)| known == mode).map(|(word, _)| (*word).to_owned())
            }
            Self::Policy(field) => {
                let policy = (field.get)(settings);
                POLICIES.iter().find(|(_, known)| known == policy).map(|(word, _)| (*word).to_owned())
            }
            Self::WebUrl(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::PublicKey(field) => (field.get)(settings).as_ref().map(|_| Secret::HIDDEN.to_owned()),
            Self::Claim(field) | Self::Level(field) => Some((field.get)(settings).clone()),
            Self::Origins(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::Hosts(field) => (field.get)(settings).as_ref().map(ToString::to_string),
            Self::Paths(field) => Some((field.get)(settings).join(",")),
        }
    }
}

/// Only digits are accepted. A value with a unit was [converted](super::readings) before.
fn integer(text: &str, min: u64, max: u64) -> Option<u64> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|_| digits)?;
    (min..=max).contains(&number).then_some(number)
}

fn features(text: &str) -> Option<Features> {
    match text {
        "all" => Some(Features::ALL),
        "none" => Some(Features::NONE),
        names => Features::of_names(names.split(',').map(str::trim)).ok(),
    }
}

/// Text that is not UTF-8 is refused, because it would name another directory.
fn directory(text: &str) -> Option<PathBuf> {
    utf8(text).map(PathBuf::from)
}

/// Refuses text that was not UTF-8: it arrives here with replacement characters.
fn utf8(text: &str) -> Option<&str> {
    (!text.contains(char::REPLACEMENT_CHARACTER)).then_some(text)
}

/// An address to bind. Of the addresses of a name it takes the first of IPv4, which more clients try.
pub(super) fn host_and_port(text: &str) -> Option<SocketAddr> {
    if let Ok(address) = text.replace("localhost:", "127.0.0.1:").parse() {
        return Some(address);
    }
    // Resolvers read a name of digits as an address, each in its own way.
    let name = Address::parse(text).filter(|name| name.host.contains(|c: char| c.is_ascii_alphabetic()))?;
    (name.host, name.port).to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6)
}
