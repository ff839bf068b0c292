//! Decodes a chunked body as its bytes arrive. The state machine takes one byte of framing at a time and can pause
//! after any of them.
//!
//! Chunk extensions and trailers are checked and dropped. The head limit applies to all extensions of a body together,
//! and again to all its trailers together.

use super::{HttpError, Limits};

/// The maximum number of hexadecimal digits in a chunk size, which has 64 bits.
const SIZE_DIGITS_MAX: u8 = 16;

/// The memory for a body of which `bytes` have arrived. It doubles, but not beyond the largest body.
pub(super) fn capacity_for(bytes: usize, limits: &Limits) -> usize {
    (bytes.next_power_of_two() as u64).min(limits.body_bytes_max) as usize
}

/// The position in the grammar of RFC 9112, section 7.1, before the next byte.
#[derive(Clone, Copy, Debug)]
enum Position {
    /// Inside a size, after this many digits of it.
    Size {
        digits: u8,
    },
    /// White space after a size, which only an extension may follow.
    SpaceBeforeExtension,
    Extension,
    SizeLineFeed,
    Data {
        left_bytes: u64,
    },
    DataReturn,
    DataLineFeed,
    TrailerStart,
    TrailerName,
    TrailerValue,
    TrailerLineFeed,
    LastLineFeed,
    End,
}

/// The progress of decoding a chunked body.
#[derive(Debug)]
pub(super) struct ChunkDecoder {
    at: Position,
    /// The size of the chunk whose size line is being read.
    size_bytes: u64,
    extension_bytes: usize,
    trailer_bytes: usize,
}

impl ChunkDecoder {
    pub(super) fn new() -> Self {
        Self { at: Position::Size { digits: 0 }, size_bytes: 0, extension_bytes: 0, trailer_bytes: 0 }
    }

    /// True once the empty line after the last chunk has been read.
    pub(super) fn is_ended(&self) -> bool {
        matches!(self.at, Position::End)
    }

    /// Appends the part of the body that is in `input` to `body`. Returns how many bytes of `input` were read: all of
    /// them, unless the body ends earlier.
    pub(super) fn feed(&mut self, input: &[u8], body: &mut Vec<u8>, limits: &Limits) -> Result<usize, HttpError> {
        let mut read = 0;
        while read < input.len() && !self.is_ended() {
            if let Position::Data { left_bytes } = self.at {
                let rest = &input[read..];
                let taken = usize::try_from(left_bytes).map_or(rest.len(), |n| n.min(rest.len()));
                if body.len() + taken > body.capacity() {
                    let capacity = capacity_for(body.len() + taken, limits);
                    queen_coop::pausable(|| queen_coop::grow(body, capacity));
                }
                body.extend_from_slice(&rest[..taken]);
                read += taken;
                let left_bytes = left_bytes - taken as u64;
                self.at = if left_bytes == 0 { Position::DataReturn } else { Position::Data { left_bytes } };
            } else {
                self.at = self.step(input[read], body.len() as u64, limits)?;
                read += 1;
            }
        }
        Ok(read)
    }

    /// Reads one byte of framing.
    fn step(&mut self, byte: u8, body_bytes: u64, limits: &Limits) -> Result<Position, HttpError> {
        match (self.at, byte) {
            (Position::Size { digits }, b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                self.take_digit(byte, digits, body_bytes, limits)
            }
            (Position::Size { digits: 1.. }, b'\r') => Ok(Position::SizeLineFeed),
            (Position::Size { digits: 1.. } | Position::SpaceBeforeExtension, b' ' | b'\t') => {
                self.count_extension_byte(limits)?;
                Ok(Position::SpaceBeforeExtension)
            }
            (Position::Size { digits: 1.. } | Position::SpaceBeforeExtension, b';') => Ok(Position::Extension),
            (Position::Extension, b'\r') => Ok(Position::SizeLineFeed),
            (Position::Extension, _) if is_text(byte) => {
                self.count_extension_byte(limits)?;
                Ok(Position::Extension)
            }
            (Position::SizeLineFeed, b'\n') => Ok(match std::mem::take(&mut self.size_bytes) {
                0 => Position::TrailerStart,
                left_bytes => Position::Data { left_bytes },
            }),
            (Position::DataReturn, b'\r') => Ok(Position::DataLineFeed),
            (Position::DataLineFeed, b'\n') => Ok(Position::Size { digits: 0 }),
            (Position::TrailerStart, b'\r') => Ok(Position::LastLineFeed),
            (Position::LastLineFeed, b'\n') => Ok(Position::End),
            (
                Position::TrailerStart | Position::TrailerName | Position::TrailerValue | Position::TrailerLineFeed,
                _,
            ) => self.trailer_step(byte, limits),
            (Position::LastLineFeed, _) => Err(HttpError::Trailer),
            _ => Err(HttpError::Chunk),
        }
    }

    fn take_digit(&mut self, byte: u8, digits: u8, body_bytes: u64, limits: &Limits) -> Result<Position, HttpError> {
        if digits == SIZE_DIGITS_MAX {
            return Err(HttpError::Chunk);
        }
        let digit = (byte as char).to_digit(16).expect("the caller matched a hexadecimal digit");
        // Sixteen digits fill 64 bits exactly, so the shift loses nothing.
        self.size_bytes = (self.size_bytes << 4) | u64::from(digit);
        // A chunk that is too large is refused while its size is read, before any of its data.
        match body_bytes.checked_add(self.size_bytes) {
            Some(sum) if sum <= limits.body_bytes_max => Ok(Position::Size { digits: digits + 1 }),
            _ => Err(HttpError::BodyTooLarge),
        }
    }

    fn count_extension_byte(&mut self, limits: &Limits) -> Result<(), HttpError> {
        self.extension_bytes += 1;
        if self.extension_bytes > limits.head_bytes_max {
            return Err(HttpError::HeadTooLarge);
        }
        Ok(())
    }

    fn trailer_step(&mut self, byte: u8, limits: &Limits) -> Result<Position, HttpError> {
        self.trailer_bytes += 1;
        if self.trailer_bytes > limits.head_bytes_max {
            return Err(HttpError::HeadTooLarge);
        }
        match (self.at, byte) {
            (Position::TrailerStart | Position::TrailerName, _) if is_token(byte) => Ok(Position::TrailerName),
            (Position::TrailerName, b':') => Ok(Position::TrailerValue),
            (Position::TrailerValue, b'\r') => Ok(Position::TrailerLineFeed),
            (Position::TrailerValue, _) if is_text(byte) => Ok(Position::TrailerValue),
            (Position::TrailerLineFeed, b'\n') => Ok(Position::TrailerStart),
            _ => Err(HttpError::Trailer),
        }
    }
}

/// True if a field value may have this byte: anything but control characters, of which only tab is allowed.
fn is_text(byte: u8) -> bool {
    byte == b'\t' || (byte >= 0x20 && byte != 0x7f)
}

/// True for a `tchar` of RFC 9110, section 5.6.2.
fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::{ChunkDecoder, HttpError, Limits};

    fn limits() -> Limits {
        Limits { head_bytes_max: 64, headers_max: 100, body_bytes_max: 1000 }
    }

    /// The body and the number of bytes read, or the error.
    fn decode(input: &[u8]) -> Result<(Vec<u8>, usize), HttpError> {
        let (mut chunks, mut body) = (ChunkDecoder::new(), Vec::new());
        let read = chunks.feed(input, &mut body, &limits())?;
        assert!(chunks.is_ended(), "{:?} is incomplete", String::from_utf8_lossy(input));
        Ok((body, read))
    }

    #[test]
    fn chunks_are_joined_and_the_next_request_is_left_alone() {
        assert_eq!(decode(b"0\r\n\r\nrest"), Ok((vec![], 5)));
        assert_eq!(decode(b"3\r\nabc\r\n00A\r\n0123456789\r\n0\r\n\r\n!"), Ok((b"abc0123456789".into(), 30)));
    }

    #[test]
    fn extensions_and_trailers_are_dropped() {
        assert_eq!(decode(b"1;a=b\r\nx\r\n1 \t;c\r\ny\r\n0;\r\n\r\n").map(|(body, _)| body), Ok(b"xy".into()));
        assert_eq!(decode(b"0\r\na: b\r\nC:\r\n\r\n"), Ok((vec![], 15)));
    }

    #[test]
    fn malformed_framing_is_refused() {
        let cases: [&[u8]; 13] = [
            b"\r\n",
            b"g\r\n",
            b"1\n",
            b"1 \r\n",
            b"1\rx",
            b"1\r\nxy",
            b"1\r\nx\n",
            b"1\r\nx\ry",
            b" 1\r\n",
            b"+1\r\n",
            b"0x1\r\n",
            b"1;a\n",
            b"00000000000000001\r\n",
        ];
        for input in cases {
            assert_eq!(decode(input), Err(HttpError::Chunk), "{:?}", String::from_utf8_lossy(input));
        }
        let cases: [&[u8]; 7] = [
            b"0\r\n\n",
            b"0\r\n\rx",
            b"0\r\n a: b\r\n",
            b"0\r\na\r\n",
            b"0\r\na: b\n",
            b"0\r\na: b\r\n\n",
            b"0\r\na: \0\r\n",
        ];
        for input in cases {
            assert_eq!(decode(input), Err(HttpError::Trailer), "{:?}", String::from_utf8_lossy(input));
        }
    }

    #[test]
    fn sizes_beyond_the_limit_are_refused_before_the_data() {
        assert_eq!(decode(b"3e9"), Err(HttpError::BodyTooLarge));
        assert_eq!(decode(b"ffffffffffffffff"), Err(HttpError::BodyTooLarge));
        let mut sum = b"3e8\r\n".to_vec();
        sum.extend([b'x'; 1000]);
        sum.extend(b"\r\n1");
        assert_eq!(decode(&sum), Err(HttpError::BodyTooLarge));
    }

    #[test]
    fn extensions_and_trailers_stay_below_the_head_limit() {
        let long = "x".repeat(65);
        assert_eq!(decode(format!("1;{long}").as_bytes()), Err(HttpError::HeadTooLarge));
        assert_eq!(decode(format!("0\r\n{long}").as_bytes()), Err(HttpError::HeadTooLarge));
        let many = "1;xxxxxxxx\r\ny\r\n".repeat(9);
        assert_eq!(decode(many.as_bytes()), Err(HttpError::HeadTooLarge));
    }
}
