//! Group configs. Only share groups have any, and a config that would have no effect is refused.

use std::borrow::Cow;

use queen_model::request::Start;

use super::{Configs, Definition, Kind, Source, invalid};
use crate::KafkaError;

const OFFSET_RESET: Definition = Definition::enforced(
    "share.auto.offset.reset",
    Kind::StartAt,
    "latest",
    "Where a share group starts in a topic that is new to it.",
);
const DELIVERY_LIMIT: Definition = Definition::enforced(
    "share.delivery.count.limit",
    Kind::Int(2, 25),
    "5",
    "A record that is not accepted after this many deliveries becomes a dead letter.",
);
const ISOLATION_LEVEL: Definition = Definition::enforced(
    "share.isolation.level",
    Kind::Word(&["read_committed"]),
    "read_committed",
    "A share group never gets the records of open or aborted transactions.",
);
const LOCK_MS: Definition = Definition::enforced(
    "share.record.lock.duration.ms",
    Kind::Int(1000, 3_600_000),
    "30000",
    "How long a member has to acknowledge or renew a record.",
);

const DEFINITIONS: [Definition; 4] = [OFFSET_RESET, DELIVERY_LIMIT, ISOLATION_LEVEL, LOCK_MS];

/// The group config with this name.
///
/// # Errors
/// `INVALID_CONFIG`, with the names that exist.
pub fn named(name: &str) -> Result<Definition, KafkaError> {
    DEFINITIONS.into_iter().find(|definition| definition.name == name).ok_or_else(|| {
        let known = DEFINITIONS.map(|definition| definition.name).join(", ");
        invalid(format_args!("Unknown group config name: {name:.80}. A group has {known}"))
    })
}

/// All configs of a group on which these are set.
pub fn describe(mut configs: Configs) -> impl Iterator<Item = (Definition, Cow<'static, str>, Source)> {
    DEFINITIONS.into_iter().map(move |definition| match configs.remove(definition.name) {
        Some(value) => (definition, value.into(), Source::Group),
        None => (definition, definition.default.unwrap_or_default().into(), Source::Default),
    })
}

/// What a group's configs say about its fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareConfigs {
    /// Where it starts in a topic that is new to it.
    pub start: StartAt,
    /// The length of a lease.
    pub lock_ms: u32,
    /// The most deliveries of a record.
    pub delivery_limit: u32,
}

impl ShareConfigs {
    /// Those of a group on which these configs are set.
    #[must_use]
    pub fn of(configs: &Configs) -> Self {
        Self {
            start: StartAt::parse(OFFSET_RESET.value(configs)).unwrap_or(StartAt::Latest),
            lock_ms: LOCK_MS.number(configs) as u32,
            delivery_limit: DELIVERY_LIMIT.number(configs) as u32,
        }
    }
}

impl Default for ShareConfigs {
    fn default() -> Self {
        Self::of(&Configs::new())
    }
}

/// A value of `share.auto.offset.reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartAt {
    /// At the oldest record.
    Earliest,
    /// After the newest record.
    Latest,
    /// At the first record that was stored at most this long ago.
    AgoMs(u64),
}

impl StartAt {
    /// Reads `earliest`, `latest` or `by_duration:PnDTnHnMn.nS`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => duration_ms(&text.strip_prefix("by_duration:")?.to_ascii_uppercase()).map(Self::AgoMs),
        }
    }

    /// The position for a group that starts at this time since 1970.
    #[must_use]
    pub fn at(self, now_ms: i64) -> Start {
        match self {
            Self::Earliest => Start::All,
            Self::Latest => Start::New,
            Self::AgoMs(ago_ms) => Start::From(now_ms.saturating_sub_unsigned(ago_ms).max(0) * 1000),
        }
    }
}

/// Reads a duration of ISO 8601 in days, hours, minutes and seconds.
fn duration_ms(text: &str) -> Option<u64> {
    let text = text.strip_prefix('P').filter(|text| !text.is_empty() && !text.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let sum_s = |mut rest: &str, units: &[(char, f64)]| {
        let mut sum_s = 0.0;
        for &(letter, unit_s) in units {
            let Some((number, after)) = rest.split_once(letter) else { continue };
            let is_plain = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.' && letter == 'S');
            sum_s += number.parse::<f64>().ok().filter(|_| is_plain)? * unit_s;
            rest = after;
        }
        rest.is_empty().then_some(sum_s)
    };
    let total_s = sum_s(date, &[('D', 86_400.0)])? + sum_s(time, &[('H', 3600.0), ('M', 60.0), ('S', 1.0)])?;
    Some((total_s * 1000.0).round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_days_hours_minutes_and_seconds_in_this_order() {
        let read = |text| StartAt::parse(&format!("by_duration:{text}"));
        for (text, ms) in [("P2D", 172_800_000), ("pt1h", 3_600_000), ("P1DT1H1M1.5S", 90_061_500), ("PT0S", 0)] {
            assert_eq!(read(text), Some(StartAt::AgoMs(ms)), "{text}");
        }
        for text in ["", "P", "PT", "P1DT", "P1M", "PT1", "PT-1H", "PT1M1H", "PT1.5H", "PT1E3S", "PTS", "1h"] {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(StartAt::AgoMs(u64::MAX).at(5), Start::From(0));
    }
}
