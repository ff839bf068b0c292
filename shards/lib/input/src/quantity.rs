//! Numbers, sizes, durations and booleans, as in `10k`, `1GiB`, `7d` and `True`.

use std::time::Duration;

/// What a number without a unit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Things. `k` is a thousand and `M` a million.
    Count,
    /// Bytes. `GB` is 10⁹, and `GiB` and `G` are 2³⁰.
    Bytes,
    /// Microseconds.
    Micros,
    /// Milliseconds.
    Millis,
    /// Seconds.
    Seconds,
    /// Minutes.
    Minutes,
}

/// A value as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading<T> {
    /// The value.
    pub value: T,
    /// If the text has another reading: which one was taken, to be read after the text.
    pub warning: Option<String>,
}

/// Why a text is no quantity. The message says what to write instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// It may separate thousands or a fraction.
    #[error("a comma has two readings: write 1000 or 1.5")]
    Comma,
    /// It is no number.
    #[error("a number looks like 1000 or 10k")]
    Count,
    /// It is no size.
    #[error("a size looks like 512, 64MiB or 1GB")]
    Bytes,
    /// It is no duration.
    #[error("a duration needs a unit, as in 500ms, 30s, 5m, 2h or 7d")]
    Duration,
    /// It has a fraction of these.
    #[error("it takes whole {0}")]
    Fraction(&'static str),
    /// It does not fit into 64 bits.
    #[error("it is too large")]
    TooLarge,
}

const DECIMAL_POINT: &str = "the dot is a decimal point";

/// Reads one of eight words, in any letter case.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Reads a whole number of `unit`. The text may have a unit of its own, and underscores between its digits.
///
/// # Errors
/// [`QuantityError`].
pub fn number(text: &str, unit: Unit) -> Result<Reading<u64>, QuantityError> {
    let (step_ns, steps) = match unit {
        Unit::Count => return count(text),
        Unit::Bytes => return bytes(text),
        _ if Numeral::split(text).is_some_and(|(_, suffix)| suffix.is_empty()) => return count(text),
        Unit::Micros => (1_000, "microseconds"),
        Unit::Millis => (1_000_000, "milliseconds"),
        Unit::Seconds => (1_000_000_000, "seconds"),
        Unit::Minutes => (60_000_000_000, "minutes"),
    };
    let Reading { value: time, warning } = duration(text)?;
    if !time.as_nanos().is_multiple_of(step_ns) {
        return Err(QuantityError::Fraction(steps));
    }
    Ok(Reading { value: fit(time.as_nanos() / step_ns)?, warning })
}

/// Reads a number that may have a fraction, such as a rate.
///
/// # Errors
/// [`QuantityError`].
pub fn decimal(text: &str) -> Result<Reading<f64>, QuantityError> {
    match text.parse::<f64>() {
        Ok(value) => {
            let warning = looks_like_thousands(text).then(|| format!("is read as {value}: {DECIMAL_POINT}"));
            Ok(Reading { value, warning })
        }
        Err(_) => count(text).map(|Reading { value, warning }| Reading { value: value as f64, warning }),
    }
}

/// Reads a duration, such as `30s`, `1.5h` or `1h 30m`. Only 0 needs no unit.
///
/// # Errors
/// [`QuantityError`].
pub fn duration(text: &str) -> Result<Reading<Duration>, QuantityError> {
    let (value, has_months) = match humantime::parse_duration(text) {
        Ok(value) => (value, text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M")),
        Err(_) => match humantime::parse_duration(&text.to_ascii_lowercase()) {
            Ok(value) => (value, false),
            Err(_) => return Err(comma_or(text, QuantityError::Duration)),
        },
    };
    let words: Vec<_> = text.split_whitespace().collect();
    let is_digit = |c: char| c.is_ascii_digit();
    let reason = if has_months {
        Some("M is months, and m is minutes")
    } else if text.split(|c: char| !is_digit(c) && c != '.').any(looks_like_thousands) {
        Some(DECIMAL_POINT)
    } else {
        let is_joined = |pair: &[&str]| pair[0].ends_with(is_digit) && pair[1].starts_with(is_digit);
        words.windows(2).any(is_joined).then_some("a space does not end a number")
    };
    let warning = reason.map(|reason| format!("is read as {}: {reason}", humantime::format_duration(value)));
    Ok(Reading { value, warning })
}

fn count(text: &str) -> Result<Reading<u64>, QuantityError> {
    let wrong = || comma_or(text, QuantityError::Count);
    let (numeral, suffix) = Numeral::split(text).ok_or_else(wrong)?;
    let factor = match suffix {
        // 1.000 may be a thousand.
        "" if numeral.text.contains('.') => return Err(QuantityError::Fraction("numbers")),
        "" => 1,
        "k" | "K" => 1_000,
        "M" => 1_000_000,
        _ => return Err(wrong()),
    };
    let scaled = numeral.digits.checked_mul(factor).ok_or(QuantityError::TooLarge)?;
    if !scaled.is_multiple_of(numeral.divisor) {
        return Err(QuantityError::Fraction("numbers"));
    }
    let value = fit(scaled / numeral.divisor)?;
    let warning = looks_like_thousands(numeral.text).then(|| format!("is read as {value}: {DECIMAL_POINT}"));
    Ok(Reading { value, warning })
}

fn bytes(text: &str) -> Result<Reading<u64>, QuantityError> {
    let wrong = || comma_or(text, QuantityError::Bytes);
    let (numeral, suffix) = Numeral::split(text).ok_or_else(wrong)?;
    let suffix = suffix.to_ascii_uppercase();
    if matches!(&*suffix, "" | "B" | "BYTES") {
        return count(numeral.text);
    }
    let (prefix, rest) = suffix.split_at_checked(1).ok_or_else(wrong)?;
    let power = "KMGTP".find(prefix).ok_or_else(wrong)? as u32 + 1;
    let base: u128 = match rest {
        "B" => 1000,
        "" | "I" | "IB" => 1024,
        _ => return Err(wrong()),
    };
    let value = fit(numeral.digits.checked_mul(base.pow(power)).ok_or(QuantityError::TooLarge)? / numeral.divisor)?;
    let reason = if looks_like_thousands(numeral.text) {
        Some(DECIMAL_POINT.to_owned())
    } else {
        let bases = || format!("{prefix}B counts in thousands, and {prefix}iB and {prefix} in 1024s");
        (value > 0 && !rest.starts_with('I')).then(bases)
    };
    Ok(Reading { value, warning: reason.map(|reason| format!("is read as {value} bytes: {reason}")) })
}

/// A decimal number, exactly: `digits / divisor`.
struct Numeral<'a> {
    text: &'a str,
    digits: u128,
    divisor: u128,
}

impl<'a> Numeral<'a> {
    /// The number at the start of a text, and the rest. One space may stand between the number and a unit.
    fn split(text: &'a str) -> Option<(Self, &'a str)> {
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_').unwrap_or(text.len());
        let (text, suffix) = text.split_at(end);
        if text.split(['.', '_']).any(str::is_empty) {
            return None;
        }
        let plain = text.replace('_', "");
        let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
        let digits = [whole, fraction].concat().parse().ok()?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let suffix = suffix.strip_prefix(' ').filter(|unit| !unit.is_empty()).unwrap_or(suffix);
        Some((Self { text, digits, divisor }, suffix))
    }
}

/// Whether the dot of a number may separate thousands, as it does in much of Europe.
fn looks_like_thousands(number: &str) -> bool {
    number.split_once('.').is_some_and(|(whole, fraction)| {
        (1..=3).contains(&whole.len()) && !whole.starts_with('0') && fraction.len() == 3
    })
}

fn comma_or(text: &str, other: QuantityError) -> QuantityError {
    if text.contains(',') { QuantityError::Comma } else { other }
}

fn fit(number: u128) -> Result<u64, QuantityError> {
    number.try_into().map_err(|_| QuantityError::TooLarge)
}

#[cfg(test)]
mod tests {
    use super::{Unit::*, *};

    #[test]
    fn a_value_with_one_reading_has_no_warning() {
        for (text, unit, value) in [
            ("18446744073709551615", Count, u64::MAX),
            ("1_000", Count, 1000),
            ("2.5k", Count, 2500),
            ("1GiB", Bytes, 1 << 30),
            ("1.5 mib", Bytes, 3 << 19),
            ("512Mi", Bytes, 512 << 20),
            ("100B", Bytes, 100),
            ("30", Seconds, 30),
            ("7d", Seconds, 604_800),
            ("1H30M", Minutes, 90),
            ("0.250s", Millis, 250),
            ("1ms", Micros, 1000),
        ] {
            assert_eq!(number(text, unit), Ok(Reading { value, warning: None }), "{text}");
        }
    }

    #[test]
    fn a_value_with_two_readings_says_which_was_taken() {
        for (text, unit, value, warning) in [
            ("1GB", Bytes, 1_000_000_000, "1000000000 bytes"),
            ("512m", Bytes, 512 << 20, "536870912 bytes"),
            ("1.000KiB", Bytes, 1024, "decimal point"),
            ("5M", Seconds, 13_150_080, "5months"),
            ("1.500s", Millis, 1500, "1s 500ms"),
            ("1 5s", Seconds, 15, "15s"),
        ] {
            let read = number(text, unit).unwrap();
            assert_eq!(read.value, value, "{text}");
            assert!(read.warning.is_some_and(|given| given.contains(warning)), "{text}");
        }
        assert!(decimal("1.000").unwrap().warning.is_some());
    }

    #[test]
    fn anything_else_is_refused_with_its_cause() {
        for (text, unit, error) in [
            ("1,000", Count, QuantityError::Comma),
            ("1,5GB", Bytes, QuantityError::Comma),
            ("1,5s", Millis, QuantityError::Comma),
            ("1.000", Seconds, QuantityError::Fraction("numbers")),
            ("1500ms", Seconds, QuantityError::Fraction("seconds")),
            ("30s", Count, QuantityError::Count),
            ("-1", Count, QuantityError::Count),
            ("1 ", Count, QuantityError::Count),
            ("7d", Bytes, QuantityError::Bytes),
            ("1é", Bytes, QuantityError::Bytes),
            ("1GB", Seconds, QuantityError::Duration),
            ("99999PiB", Bytes, QuantityError::TooLarge),
        ] {
            assert_eq!(number(text, unit), Err(error), "{text}");
        }
    }
}
