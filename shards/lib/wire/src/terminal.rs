//! Cuts what a process writes for a terminal into short lines of plain text.

/// The size at which a line is cut.
pub const LINE_BYTES_MAX: usize = 4096;

const ESC: u8 = 0x1b;
const BEL: u8 = 0x07;

/// Where in a line the next byte is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum EscapeState {
    #[default]
    Text,
    /// Behind an `ESC`.
    Escape,
    /// In a sequence that ends with its first letter or sign, such as a colour.
    Sequence,
    /// In one that has a text of its own, such as a window's title.
    Command,
    /// In the part of a line that is cut off.
    Excess,
}

/// The line that is being written. It never holds more than [`LINE_BYTES_MAX`].
#[derive(Default)]
pub struct Lines {
    line: Vec<u8>,
    place: EscapeState,
}

impl Lines {
    /// Takes a byte, and returns the line that it completes, unless that is blank. A long line is complete when it is cut.
    pub fn push(&mut self, byte: u8) -> Option<String> {
        self.place = match (self.place, byte) {
            (_, b'\n') => return self.end(EscapeState::Text),
            (EscapeState::Excess, _) => EscapeState::Excess,
            (_, ESC) | (EscapeState::Escape, b' '..=b'/') => EscapeState::Escape,
            (EscapeState::Escape, b'[') => EscapeState::Sequence,
            (EscapeState::Escape, b']' | b'P' | b'X' | b'^' | b'_') => EscapeState::Command,
            (EscapeState::Escape, _) | (EscapeState::Sequence, b'@'..=b'~') | (EscapeState::Command, BEL) => {
                EscapeState::Text
            }
            (EscapeState::Text, b'\t') => return self.push(b' '),
            (EscapeState::Text, _) if !byte.is_ascii_control() => {
                self.line.push(byte);
                return if self.line.len() < LINE_BYTES_MAX { None } else { self.end(EscapeState::Excess) };
            }
            (place, _) => place,
        };
        None
    }

    fn end(&mut self, next: EscapeState) -> Option<String> {
        self.place = next;
        let mut line = String::from_utf8_lossy(&self.line).replace(char::is_control, "");
        self.line.clear();
        // A byte that is not UTF-8 has become three.
        line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
        (!line.trim().is_empty()).then_some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_of(bytes: &[u8]) -> Vec<String> {
        let mut lines = Lines::default();
        bytes.iter().filter_map(|&byte| lines.push(byte)).collect()
    }

    #[test]
    fn escape_sequences_and_control_characters_are_removed() {
        let written = "\x1b[1;31ma\x1b[0m\0\x7f\u{9b}\tb\r\n\n\x1b]0;title\x07c\x1b]8;;link\x1b\\é\x1b(B\x1bcd\n";
        assert_eq!(lines_of(written.as_bytes()), ["a b", "céd"]);
    }

    #[test]
    fn a_sequence_without_an_end_does_not_swallow_the_next_line() {
        assert_eq!(lines_of(b"a\x1b]0;title\nb\x1b[1\nc\x1b\nd\n"), ["a", "b", "c", "d"]);
    }

    #[test]
    fn a_long_line_is_cut_without_waiting_for_its_end() {
        let long = "x".repeat(3 * LINE_BYTES_MAX);
        assert_eq!(lines_of(long.as_bytes()), [&long[..LINE_BYTES_MAX]]);
        assert_eq!(lines_of(format!("{long}\nnext\n").as_bytes()), [&long[..LINE_BYTES_MAX], "next"]);
    }
}
