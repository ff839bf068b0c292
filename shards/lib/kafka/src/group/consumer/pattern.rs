//! The regular expressions by which members subscribe. They have the syntax of RE2, without classes of Unicode, and take
//! time in proportion to their size and that of the name.

use std::fmt;

use queen_wire::kafka::ErrorCode;
use regex_lite::{Regex, RegexBuilder};

use crate::KafkaError;

/// The longest expression, and the most memory that it may take once it is compiled.
const TEXT_BYTES_MAX: usize = 8 * 1024;
const COMPILED_BYTES_MAX: usize = 128 * 1024;

/// An expression that has to match the whole name of a topic.
#[derive(Debug)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles an expression.
    ///
    /// # Errors
    /// `INVALID_REGULAR_EXPRESSION`
    pub fn new(text: &str) -> Result<Self, KafkaError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(invalid(format_args!("it is longer than {TEXT_BYTES_MAX} bytes")));
        }
        let compile = |text: &str| RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build().map_err(invalid);
        let text = in_library_syntax(text);
        // By itself first, because `a)|(b` is valid inside the parentheses.
        compile(&text)?;
        compile(&format!("^(?:{text})$")).map(Self)
    }

    /// Whether a topic belongs to the subscription.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}

fn invalid(reason: impl fmt::Display) -> KafkaError {
    let message = format_args!("SubscribedTopicRegex is not a valid regular expression: {reason}");
    KafkaError::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message)
}

/// Spells out what RE2 knows and the library does not: `\Q…\E`, which Java's `Pattern.quote` produces, and the plain hyphen
/// of `[\w-.]`.
fn in_library_syntax(mut text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    while let Some((before, escaped)) = text.split_once('\\') {
        plain.push_str(before);
        if let Some(quoted) = escaped.strip_prefix('Q') {
            let (literal, rest) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            plain.push_str(&regex_lite::escape(literal));
            text = rest;
        } else {
            let (letter, rest) = escaped.split_at(escaped.chars().next().map_or(0, char::len_utf8));
            plain.extend(["\\", letter]);
            if matches!(letter, "d" | "s" | "w" | "D" | "S" | "W") && rest.starts_with('-') {
                plain.push('\\');
            }
            text = rest;
        }
    }
    plain + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        let names = ["orders", "orders.eu", "ordersXeu", "old-orders"];
        let matched = |text| {
            let pattern = Pattern::new(text).unwrap();
            Vec::from_iter(names.into_iter().filter(|name| pattern.matches(name)))
        };
        assert_eq!(matched("orders"), ["orders"]);
        assert_eq!(matched("orders|old-.*"), ["orders", "old-orders"]);
        assert_eq!(matched(r"(^orders\..*)|(^x)"), ["orders.eu"]);
        assert_eq!(matched(r"\Qorders.\E\w+"), ["orders.eu"]);
        assert_eq!(matched(r"[\w-.]+u|\w\w\w-.*"), ["orders.eu", "ordersXeu", "old-orders"]);
        assert_eq!(matched(r"(?i)[[:alpha:]]{1,249}"), ["orders", "ordersXeu"]);
    }

    #[test]
    fn what_is_malformed_or_too_large_is_refused() {
        for text in ["(", "a)|(b", "a\\", "(?=a)", r"(a)\1", "(a{1000}){1000}", &"a".repeat(TEXT_BYTES_MAX + 1)] {
            assert_eq!(Pattern::new(text).unwrap_err().code, ErrorCode::INVALID_REGULAR_EXPRESSION, "{text}");
        }
    }
}
