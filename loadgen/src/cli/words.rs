//! The keywords and numbers of a plan, as the command line and TOML files write them.

use std::{
    collections::BTreeSet, fmt::Display, io::Write as _, ops::Deref, path::PathBuf, str::FromStr, time::Duration,
};

use queen_input::{QuantityError, Reading, Unit};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    access::Mechanism,
    plan::{Arrivals, DriverKind, LeaseMode, Scenario, Size, Spread, Style, TopicConfigs},
};

/// The text of a value is invalid. The message completes a sentence that has named the flag.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// An enumeration whose variants have a keyword each.
pub trait Keyword: Copy + PartialEq + 'static {
    /// What it enumerates, for error messages.
    const KIND: &'static str;
    /// All keywords with their variants.
    const KEYWORDS: &'static [(&'static str, Self)];

    /// The keyword of this variant.
    fn keyword(self) -> &'static str {
        let known = Self::KEYWORDS.iter().find(|(_, variant)| *variant == self);
        known.expect("every variant has a keyword").0
    }

    /// The variant of a keyword.
    ///
    /// # Errors
    ///
    /// An error that lists all keywords.
    fn from_keyword(text: &str) -> Result<Self, ParseError> {
        let known = Self::KEYWORDS.iter().find(|(keyword, _)| *keyword == text);
        known.map(|(_, variant)| *variant).ok_or_else(|| {
            let keywords: Vec<_> = Self::KEYWORDS.iter().map(|(keyword, _)| *keyword).collect();
            ParseError(format!("unknown {} `{text}`; expected one of {}", Self::KIND, keywords.join(", ")))
        })
    }
}

impl Keyword for Scenario {
    const KIND: &'static str = "scenario";
    const KEYWORDS: &'static [(&'static str, Self)] = &[
        ("push", Self::Push),
        ("pop", Self::Pop),
        ("push-pop", Self::PushPop),
        ("request-reply", Self::RequestReply),
        ("fan-out", Self::FanOut),
        ("parked", Self::Parked),
        ("churn", Self::Churn),
        ("mixed", Self::Mixed),
        ("durable-push", Self::DurablePush),
        ("durable-pop", Self::DurablePop),
        ("durable-pipe", Self::DurablePipe),
        ("jobs", Self::Jobs),
    ];
}

impl Keyword for DriverKind {
    const KIND: &'static str = "driver";
    const KEYWORDS: &'static [(&'static str, Self)] = &[
        ("queen", Self::Queen),
        ("durable", Self::Durable),
        ("kafka", Self::Kafka),
        ("nats", Self::Nats),
        ("jetstream", Self::JetStream),
        ("redis", Self::Redis),
        ("rembus", Self::Rembus),
    ];
}

impl Keyword for Mechanism {
    const KIND: &'static str = "mechanism";
    const KEYWORDS: &'static [(&'static str, Self)] = &[
        ("plain", Self::Plain),
        ("scram-sha-256", Self::ScramSha256),
        ("scram-sha-512", Self::ScramSha512),
        ("oauthbearer", Self::OauthBearer),
    ];
}

impl FromStr for Mechanism {
    type Err = ParseError;

    /// Kafka writes them in capitals.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        Self::from_keyword(&text.to_ascii_lowercase())
    }
}

impl Keyword for Arrivals {
    const KIND: &'static str = "arrival distribution";
    const KEYWORDS: &'static [(&'static str, Self)] = &[("constant", Self::Constant), ("poisson", Self::Poisson)];
}

impl Keyword for LeaseMode {
    const KIND: &'static str = "lease mode";
    const KEYWORDS: &'static [(&'static str, Self)] = &[("partition", Self::Partition), ("message", Self::Message)];
}

impl Keyword for Style {
    const KIND: &'static str = "style";
    const KEYWORDS: &'static [(&'static str, Self)] =
        &[("push-pop", Self::PushPop), ("verbs", Self::Verbs), ("pipelined", Self::Pipelined)];
}

/// A check of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// No message is lost.
    Lost,
    /// No message is delivered twice.
    Duplicated,
    /// The messages of a partition arrive in order.
    Reordered,
    /// Messages arrive unchanged.
    Corrupted,
    /// No request fails.
    Errors,
}

impl Keyword for Check {
    const KIND: &'static str = "check";
    const KEYWORDS: &'static [(&'static str, Self)] = &[
        ("lost", Self::Lost),
        ("duplicated", Self::Duplicated),
        ("reordered", Self::Reordered),
        ("corrupted", Self::Corrupted),
        ("errors", Self::Errors),
    ];
}

/// Checks that may fail without failing the run, as in `lost,errors`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedFailures(BTreeSet<Check>);

impl AllowedFailures {
    /// Whether `check` may fail.
    pub fn contains(&self, check: Check) -> bool {
        self.0.contains(&check)
    }
}

/// A share: a number from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Share(pub f64);

/// A rate in messages per second: a number above zero.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rate(pub f64);

/// A duration with its unit, such as `10s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Time(pub Duration);

/// A number of bytes, such as `128MiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bytes(pub u64);

/// The value that was read from a text. If it has two readings, stderr is told which one that is.
fn told<T>(text: &str, read: Result<Reading<T>, QuantityError>) -> Result<T, ParseError> {
    let Reading { value, warning } = read.map_err(|error| ParseError(error.to_string()))?;
    if let Some(warning) = warning {
        let _ = writeln!(std::io::stderr(), "loadgen: {text} {warning}");
    }
    Ok(value)
}

impl FromStr for Time {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        told(text, queen_input::duration(text)).map(Self)
    }
}

impl Deref for Time {
    type Target = Duration;

    fn deref(&self) -> &Duration {
        &self.0
    }
}

impl FromStr for Bytes {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        told(text, queen_input::number(text.strip_prefix('+').unwrap_or(text), Unit::Bytes)).map(Self)
    }
}

macro_rules! from_str_by_keyword {
    ($($kind:ty),*) => {$(
        impl FromStr for $kind {
            type Err = ParseError;

            fn from_str(text: &str) -> Result<Self, ParseError> {
                Self::from_keyword(text)
            }
        }
    )*};
}

from_str_by_keyword!(Scenario, DriverKind, Arrivals, LeaseMode, Style, Check);

impl FromStr for AllowedFailures {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.split(',').map(|keyword| keyword.trim().parse()).collect::<Result<_, _>>().map(Self)
    }
}

impl FromStr for Rate {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let rate = told(text, queen_input::decimal(text.strip_suffix("/s").unwrap_or(text)));
        let rate = rate.ok().filter(|rate| rate.is_finite() && *rate > 0.0);
        rate.map(Self).ok_or_else(|| {
            ParseError("a rate is a number above zero, in messages per second, such as 500 or 10k".into())
        })
    }
}

impl FromStr for Share {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
        share.map(Self).ok_or_else(|| ParseError("a share is a number from 0 to 1".into()))
    }
}

impl FromStr for Spread {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let exponent = match text {
            "uniform" => return Ok(Self::Uniform),
            "turns" => return Ok(Self::Turns),
            "own" => return Ok(Self::Own),
            "zipf" => Some(1.0),
            _ => text.strip_prefix("zipf:").and_then(|exponent| exponent.parse().ok()),
        };
        exponent.filter(|exponent: &f64| exponent.is_finite() && *exponent > 0.0).map(Self::Zipf).ok_or_else(|| {
            ParseError("a spread is uniform, turns, own, zipf, or zipf:EXPONENT with an exponent above zero".into())
        })
    }
}

impl FromStr for Size {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong =
            || ParseError("a size is a number of bytes such as 256 or 1KiB, a range such as 64-1024, or @FILE".into());
        if let Some(path) = text.strip_prefix('@') {
            return if path.is_empty() { Err(wrong()) } else { Ok(Self::File(PathBuf::from(path))) };
        }
        let bytes = |size: &str| size.parse().ok().and_then(|Bytes(bytes)| bytes.try_into().ok()).ok_or_else(wrong);
        match text.split_once('-') {
            None => bytes(text).map(Self::Fixed),
            Some((min, max)) => match (bytes(min)?, bytes(max)?) {
                (min, max) if min <= max => Ok(Self::Uniform { min, max }),
                _ => Err(ParseError(format!("the range {text} runs backwards: put the smaller size first"))),
            },
        }
    }
}

impl FromStr for TopicConfigs {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let pair = |config: &str| config.split_once('=').map(|(name, value)| (name.trim().into(), value.trim().into()));
        let configs: Option<_> = text.split(',').map(pair).collect();
        configs.map(Self).ok_or_else(|| ParseError("configs are NAME=VALUE, separated by commas".into()))
    }
}

/// Parses a value of a TOML file like the flag of the same name. It may be text, a number or a boolean.
pub fn as_flag<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: Display>,
{
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected text, a number or a boolean")]
    enum Value {
        Text(String),
        Integer(i64),
        Float(f64),
        Boolean(bool),
    }
    let text = match Value::deserialize(deserializer)? {
        Value::Text(text) => text,
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Boolean(boolean) => boolean.to_string(),
    };
    text.parse().map(Some).map_err(|error| D::Error::custom(format!("`{text}`: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_keyword_names_one_variant() {
        for (keyword, scenario) in Scenario::KEYWORDS {
            assert_eq!(keyword.parse(), Ok(*scenario));
            assert_eq!(scenario.keyword(), *keyword);
        }
    }

    #[test]
    fn an_unknown_keyword_lists_the_known_ones() {
        let error = "redys".parse::<DriverKind>().unwrap_err().to_string();
        assert_eq!(
            error,
            "unknown driver `redys`; expected one of queen, durable, kafka, nats, jetstream, redis, rembus"
        );
    }

    #[test]
    fn a_size_is_bytes_a_range_or_a_file() {
        assert_eq!("256".parse(), Ok(Size::Fixed(256)));
        assert_eq!("64-1024".parse(), Ok(Size::Uniform { min: 64, max: 1024 }));
        assert_eq!("1KiB-2KiB".parse(), Ok(Size::Uniform { min: 1024, max: 2048 }));
        assert_eq!("@sizes.txt".parse(), Ok(Size::File("sizes.txt".into())));
        for wrong in ["", "@", "-1", "64-", "1024-64", "1,024"] {
            assert!(wrong.parse::<Size>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_spread_has_an_exponent_above_zero() {
        assert_eq!("uniform".parse(), Ok(Spread::Uniform));
        assert_eq!("turns".parse(), Ok(Spread::Turns));
        assert_eq!("own".parse(), Ok(Spread::Own));
        assert_eq!("zipf".parse(), Ok(Spread::Zipf(1.0)));
        assert_eq!("zipf:1.2".parse(), Ok(Spread::Zipf(1.2)));
        for wrong in ["", "zipf:", "zipf:0", "zipf:-1", "zipf:inf", "zipf:NaN", "pareto"] {
            assert!(wrong.parse::<Spread>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_rate_is_above_zero() {
        assert_eq!("0.5".parse(), Ok(Rate(0.5)));
        for wrong in ["", "0", "-1", "inf", "NaN", "fast"] {
            assert!(wrong.parse::<Rate>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_share_is_from_0_to_1() {
        for (text, share) in [("0", 0.0), ("0.25", 0.25), ("1", 1.0)] {
            assert_eq!(text.parse(), Ok(Share(share)));
        }
        for wrong in ["", "-0.1", "1.1", "NaN", "half"] {
            assert!(wrong.parse::<Share>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn allowed_failures_are_a_list_of_checks() {
        let allowed_failures: AllowedFailures = "lost, errors".parse().unwrap();
        assert!(allowed_failures.contains(Check::Lost) && allowed_failures.contains(Check::Errors));
        assert!(!allowed_failures.contains(Check::Duplicated));
        assert!("lost,".parse::<AllowedFailures>().is_err());
    }
}
