//! The end of a range of keys that begin with the same text.

/// The first text in byte order that is after all texts with this prefix. `None` if there is none.
pub fn end_of_prefix(prefix: &str) -> Option<String> {
    let mut end = prefix.to_owned();
    while let Some(last) = end.pop() {
        // Skips the surrogates, which are no characters.
        if let Some(next) = (u32::from(last) + 1..=u32::from(char::MAX)).find_map(char::from_u32) {
            end.push(next);
            return Some(end);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::end_of_prefix;

    #[test]
    fn the_end_is_after_every_text_with_the_prefix() {
        for (prefix, end) in [("a", Some("b")), ("a\u{d7ff}", Some("a\u{e000}")), ("a\u{10ffff}", Some("b"))] {
            assert_eq!(end_of_prefix(prefix).as_deref(), end);
            assert!(end.is_none_or(|end| *format!("{prefix}\u{10ffff}\u{10ffff}") < *end));
        }
        assert_eq!(end_of_prefix("\u{10ffff}"), None);
    }
}
