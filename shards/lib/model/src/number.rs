//! Decimal numbers for counters. They neither round nor wrap.

use std::{fmt, str::FromStr as _};

use bigdecimal::BigDecimal;

/// Maximum number of digits before the decimal point, and after it. A number like `1e999999999` is short, but its digits
/// would fill the memory.
const DIGITS_MAX: i64 = 1000;

/// A decimal number with up to 1,000 digits before and after the decimal point.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Number(BigDecimal);

impl Number {
    /// Parses a JSON number. `None` for other JSON values, and for numbers with too many digits.
    #[must_use]
    pub fn parse(json: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(json.trim_ascii()).ok()?;
        // The library accepts more than JSON does.
        if !text.ends_with(|last: char| last.is_ascii_digit())
            || !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'))
        {
            return None;
        }
        Self(BigDecimal::from_str(text).ok()?).bounded()
    }

    /// The sum, or `None` if it has too many digits.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Option<Self> {
        Self(&self.0 + &other.0).bounded()
    }

    fn bounded(self) -> Option<Self> {
        let after = self.0.fractional_digit_count();
        let before = i64::try_from(self.0.digits()).ok()? - after;
        (after <= DIGITS_MAX && before <= DIGITS_MAX).then_some(self)
    }
}

impl Default for Number {
    fn default() -> Self {
        Self(BigDecimal::from(0))
    }
}

impl From<i64> for Number {
    fn from(number: i64) -> Self {
        Self(BigDecimal::from(number))
    }
}

/// A JSON number without an exponent.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.to_plain_string())
    }
}

#[cfg(test)]
mod tests {
    use super::Number;

    fn sum(a: &str, b: &str) -> Option<String> {
        let number = |text: &str| Number::parse(text.as_bytes()).expect("a number");
        number(a).plus(&number(b)).map(|sum| sum.to_string())
    }

    #[test]
    fn sums_are_exact() {
        assert_eq!(sum("0.1", "0.2").as_deref(), Some("0.3"));
        assert_eq!(sum("9223372036854775807", "1").as_deref(), Some("9223372036854775808"));
        assert_eq!(sum("1e3", "-1").as_deref(), Some("999"));
        assert_eq!(sum("-5", "5").as_deref(), Some("0"));
    }

    #[test]
    fn only_json_numbers_are_numbers() {
        for bad in ["", "\"1\"", "null", "1_000", "NaN", "[1]", "true"] {
            assert_eq!(Number::parse(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(Number::parse(b" 12 "), Some(Number::from(12)));
    }

    #[test]
    fn a_number_with_too_many_digits_is_refused() {
        for bad in ["1e999999999", "1e-999999999", "1e1001"] {
            assert_eq!(Number::parse(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(sum(&"9".repeat(1000), "1"), None);
        assert!(sum("1e999", "1e-999").is_some());
    }
}
