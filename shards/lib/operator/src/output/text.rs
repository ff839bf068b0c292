//! Keeps the text of others from controlling a terminal, or from passing for another text.

use std::{borrow::Cow, fmt::Write as _};

use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

/// Control characters (C0, DEL, C1), those that change the direction of writing or break lines, and invisible spaces.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
        )
}

/// The text on one line, with its control characters spelled out, such as `\n` and `\u001b`.
#[must_use]
pub fn safe(text: &str) -> Cow<'_, str> {
    replace_controls(text, |character| match character {
        '\n' => Some("\\n"),
        '\r' => Some("\\r"),
        '\t' => Some("\\t"),
        _ => None,
    })
}

/// Valid JSON with the same value, in whose strings the control characters that JSON allows are escaped too.
#[must_use]
pub fn safe_json(json: &str) -> Cow<'_, str> {
    // In valid JSON these three stand only between values.
    replace_controls(json, |character| match character {
        '\n' => Some("\n"),
        '\r' | '\t' => Some(" "),
        _ => None,
    })
}

/// Replaces each control character by its `special` text, or else by JSON's escape.
fn replace_controls(text: &str, special: fn(char) -> Option<&'static str>) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut replaced = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        match special(character) {
            Some(text) => replaced.push_str(text),
            None if is_control(character) => {
                write!(replaced, "\\u{:04x}", u32::from(character)).expect("a string takes everything");
            }
            None => replaced.push(character),
        }
    }
    Cow::Owned(replaced)
}

/// The [`safe`] text, cut to a number of columns with an ellipsis.
#[must_use]
pub fn shortened(text: &str, columns_max: usize) -> String {
    let text = safe(text);
    if text.width() <= columns_max {
        return text.into_owned();
    }
    let mut columns = 0;
    let fits = |character: &char| {
        columns += character.width().unwrap_or(0);
        columns < columns_max
    };
    text.chars().take_while(fits).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{1b}[2J\u{9b}b\u{202e}c\u{7f}\n\\é";

    #[test]
    fn control_characters_are_spelled_out() {
        assert_eq!(safe(HOSTILE), r"a\u001b[2J\u009bb\u202ec\u007f\n\é");
    }

    #[test]
    fn safe_json_has_the_same_value() {
        let json = format!("[\r\t{}]", serde_json::to_string(HOSTILE).unwrap());
        let safe = safe_json(&json);
        assert!(!safe.contains(is_control), "{safe:?}");
        assert_eq!(serde_json::from_str::<[String; 1]>(&safe).unwrap(), [HOSTILE]);
    }

    #[test]
    fn a_text_is_cut_by_columns() {
        assert_eq!(shortened("日本語", 6), "日本語");
        assert_eq!(shortened("日本語", 5), "日本…");
        assert_eq!(shortened("日本語", 4), "日…");
    }
}
