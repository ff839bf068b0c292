//! The queue option `sla`. It is one text, so that it is the same in JSON, on a command line and as a topic config.

use std::fmt;

use serde::{Deserialize, Serialize};

const MILLION: u64 = 1_000_000;
const PPM_PER_PERCENT: u64 = 10_000;
const WITHIN_MAX_US: u64 = 24 * 3600 * MILLION;

/// The units of a time in microseconds. Of those that are equal, the first is written.
const UNITS: [(&str, u64); 7] = [
    ("h", 3600 * MILLION),
    ("min", 60 * MILLION),
    ("m", 60 * MILLION),
    ("s", MILLION),
    ("ms", 1000),
    ("us", 1),
    ("µs", 1),
];

/// The share of messages that has to be delivered within a time, written like `99.9% within 5ms`. With `replied` before `within`,
/// it is the share of calls that has to get a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    share_ppm: u64,
    within_us: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_on_replies: bool,
}

impl Target {
    /// What [`parse`](Self::parse) takes, for errors.
    pub const EXPECTED: &str = "a target like \"99.9% within 5ms\": from 0.0001% to 99.9999%, and from 1us to 24h \
        in us, ms, s, min or h. Only an ephemeral queue takes one on calls, like \"99.9% replied within 20ms\"";

    /// Reads a target. Spaces between its parts do not matter.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (percent, rest) = text.split_once('%')?;
        let after_replied = rest.trim().strip_prefix("replied");
        let time = after_replied.unwrap_or(rest).trim().strip_prefix("within")?;
        let (number, unit) = time.split_at(time.find(char::is_alphabetic)?);
        let &(_, unit_us) = UNITS.iter().find(|(name, _)| *name == unit)?;
        Some(Self {
            share_ppm: scaled(percent, PPM_PER_PERCENT).filter(|ppm| (1..MILLION).contains(ppm))?,
            within_us: scaled(number, unit_us).filter(|us| (1..=WITHIN_MAX_US).contains(us))?,
            is_on_replies: after_replied.is_some(),
        })
    }

    /// The same for a queue that takes no calls.
    #[must_use]
    pub fn parse_on_deliveries(text: &str) -> Option<Self> {
        Self::parse(text).filter(|target| !target.is_on_replies)
    }

    /// Whether it counts calls instead of deliveries.
    #[must_use]
    pub fn is_on_replies(self) -> bool {
        self.is_on_replies
    }

    /// The longest wait that is in time.
    #[must_use]
    pub fn within_us(self) -> u64 {
        self.within_us
    }

    /// The share that has to be in time, between 0 and 1.
    #[must_use]
    pub fn ratio(self) -> f64 {
        self.share_ppm as f64 / MILLION as f64
    }

    /// How many times as many messages have missed it as may.
    pub(crate) fn burn_rate(self, missed: u64, messages: u64) -> f64 {
        // Without fractions, so that a budget which is exactly used up gives exactly 1.
        missed as f64 * MILLION as f64 / (messages.max(1) as f64 * (MILLION - self.share_ppm) as f64)
    }
}

/// A decimal number times `scale`, if that is whole.
fn scaled(number: &str, scale: u64) -> Option<u64> {
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    let append = |sum: u64, digit: char| sum.checked_mul(10)?.checked_add(digit.to_digit(10)?.into());
    let product = whole.chars().chain(fraction.chars()).try_fold(0, append)?.checked_mul(scale)?;
    let divisor = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;
    product.is_multiple_of(divisor).then_some(product / divisor)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, unit_us) = UNITS.iter().find(|(_, us)| self.within_us.is_multiple_of(*us)).expect("one unit is 1");
        let (percent, replied) =
            (self.share_ppm as f64 / PPM_PER_PERCENT as f64, self.is_on_replies.then_some(" replied"));
        write!(f, "{percent}%{} within {}{unit}", replied.unwrap_or_default(), self.within_us / unit_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_has_many_spellings_and_is_written_in_one() {
        for (given, written) in [
            (" 99.90 % within 5 ms ", "99.9% within 5ms"),
            ("99.9999%within0.25ms", "99.9999% within 250us"),
            ("50% within 1.5h", "50% within 90min"),
            ("99 %replied  within 20 ms", "99% replied within 20ms"),
            ("0.0001% within 1µs", "0.0001% within 1us"),
        ] {
            assert_eq!(Target::parse(given).expect(given).to_string(), written);
        }
    }

    #[test]
    fn nothing_is_rounded_or_guessed() {
        for percent in ["100", "0", "", "99.99999", "99,9", "-1", "1e1", "NaN"] {
            assert_eq!(Target::parse(&format!("{percent}% within 5ms")), None, "{percent}");
        }
        for time in ["5", "ms", "0ms", "0.5us", "25h", "5ms or so", "1 0s", "99999999999999999999s"] {
            assert_eq!(Target::parse(&format!("99% within {time}")), None, "{time}");
        }
    }
}
