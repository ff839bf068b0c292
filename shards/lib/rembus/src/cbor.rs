//! Reads and writes CBOR in place, as far as frames need it.
//!
//! Payloads are checked but not decoded: [`Reader::item`] finds their end, and their bytes are passed on as they came.

/// How deep a payload may be nested.
pub const DEPTH_MAX: u32 = 256;

/// Reading the beginning of an item takes as much of the [budget](queen_coop) as this many bytes.
const HEAD_WORK_BYTES: usize = 8;

/// The input is not valid CBOR, is nested too deeply, or ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid CBOR")]
pub struct Invalid;

/// The kind of an item, from the first three bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Major {
    /// An integer of at least 0.
    Unsigned = 0,
    /// An integer below 0: -1 minus the argument.
    Negative = 1,
    /// A byte string.
    Bytes = 2,
    /// A text.
    Text = 3,
    /// A list.
    Array = 4,
    /// Pairs of a key and a value.
    Map = 5,
    /// A tag, which an item follows.
    Tag = 6,
    /// A float, a boolean, null, or the end of an item of indefinite length.
    Simple = 7,
}

/// The beginning of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Its kind.
    pub major: Major,
    /// Its argument: a number or a length. `None` if the length is indefinite or, for [`Major::Simple`], at the end of
    /// such an item.
    pub argument: Option<u64>,
    /// The number of bytes that the argument takes.
    pub width: u8,
}

const MAJORS: [Major; 8] =
    [Major::Unsigned, Major::Negative, Major::Bytes, Major::Text, Major::Array, Major::Map, Major::Tag, Major::Simple];

/// Reads items one after the other.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// A reader at the beginning of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// What has not been read.
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Invalid> {
        let (taken, rest) = self.rest.split_at_checked(bytes).ok_or(Invalid)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads the beginning of the next item.
    pub fn head(&mut self) -> Result<Head, Invalid> {
        queen_coop::spend_bytes(HEAD_WORK_BYTES);
        let first = self.take(1)?[0];
        let (major, low) = (MAJORS[usize::from(first >> 5)], first & 31);
        let width = match low {
            0..24 => return Ok(Head { major, argument: Some(low.into()), width: 0 }),
            24..28 => 1 << (low - 24),
            31 if !matches!(major, Major::Unsigned | Major::Negative | Major::Tag) => {
                return Ok(Head { major, argument: None, width: 0 });
            }
            _ => return Err(Invalid),
        };
        let argument = self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        Ok(Head { major, argument: Some(argument), width: width as u8 })
    }

    /// Looks at the beginning of the next item.
    pub fn peek(&self) -> Result<Head, Invalid> {
        self.clone().head()
    }

    /// Reads the number of elements of an array, which has to be definite.
    pub fn array(&mut self) -> Result<u64, Invalid> {
        self.expect(Major::Array)
    }

    /// Reads the number of pairs of a map, which has to be definite.
    pub fn map(&mut self) -> Result<u64, Invalid> {
        self.expect(Major::Map)
    }

    /// Reads a number of at least 0.
    pub fn unsigned(&mut self) -> Result<u64, Invalid> {
        self.expect(Major::Unsigned)
    }

    fn expect(&mut self, major: Major) -> Result<u64, Invalid> {
        self.head()?.argument_of(major)
    }

    /// Reads a text of definite length.
    pub fn text(&mut self) -> Result<&'a str, Invalid> {
        let length = self.expect(Major::Text)?;
        std::str::from_utf8(self.take_long(length)?).map_err(|_| Invalid)
    }

    /// Reads a byte string of definite length.
    pub fn bytes(&mut self) -> Result<&'a [u8], Invalid> {
        let length = self.expect(Major::Bytes)?;
        self.take_long(length)
    }

    fn take_long(&mut self, length: u64) -> Result<&'a [u8], Invalid> {
        self.take(usize::try_from(length).map_err(|_| Invalid)?)
    }

    /// Reads an item of any kind and returns its bytes.
    pub fn item(&mut self) -> Result<&'a [u8], Invalid> {
        self.item_within(DEPTH_MAX)
    }

    /// The same for an item that is nested at most `depth` deep. A scalar is 1 deep.
    pub fn item_within(&mut self, depth: u32) -> Result<&'a [u8], Invalid> {
        let before = self.rest;
        self.skip(depth)?;
        Ok(&before[..before.len() - self.rest.len()])
    }

    /// Reads an item that is nested at most `depth` deep.
    fn skip(&mut self, depth: u32) -> Result<(), Invalid> {
        let head = self.head()?;
        let inner = depth.checked_sub(1).ok_or(Invalid)?;
        match (head.major, head.argument) {
            (Major::Unsigned | Major::Negative, _) => Ok(()),
            (Major::Bytes | Major::Text, Some(length)) => self.take_long(length).map(drop),
            (Major::Bytes | Major::Text, None) => self.skip_chunks(head.major),
            (Major::Array, Some(count)) => self.skip_many(count, inner),
            (Major::Map, Some(count)) => self.skip_many(count.checked_mul(2).ok_or(Invalid)?, inner),
            (Major::Array, None) => {
                while !self.at_end_of_indefinite()? {
                    self.skip(inner)?;
                }
                Ok(())
            }
            (Major::Map, None) => {
                while !self.at_end_of_indefinite()? {
                    self.skip_many(2, inner)?;
                }
                Ok(())
            }
            (Major::Tag, _) => self.skip(inner),
            // A simple value below 32 has no second byte.
            (Major::Simple, Some(value)) if head.width == 1 && value < 32 => Err(Invalid),
            (Major::Simple, Some(_)) => Ok(()),
            (Major::Simple, None) => Err(Invalid),
        }
    }

    fn skip_many(&mut self, count: u64, depth: u32) -> Result<(), Invalid> {
        // Every item takes a byte at least, so this ends soon whatever the count says.
        for _ in 0..count {
            self.skip(depth)?;
        }
        Ok(())
    }

    /// Skips the parts of a text or byte string of indefinite length.
    fn skip_chunks(&mut self, major: Major) -> Result<(), Invalid> {
        while !self.at_end_of_indefinite()? {
            let length = self.expect(major)?;
            self.take_long(length)?;
        }
        Ok(())
    }

    /// Reads the end of an item of indefinite length, if it comes next.
    pub fn at_end_of_indefinite(&mut self) -> Result<bool, Invalid> {
        let is_end = *self.rest.first().ok_or(Invalid)? == END;
        if is_end {
            self.take(1)?;
        }
        Ok(is_end)
    }
}

const END: u8 = 0xff;

impl Head {
    /// The argument, if the item is of this kind and has one.
    pub fn argument_of(self, major: Major) -> Result<u64, Invalid> {
        self.argument.filter(|_| self.major == major).ok_or(Invalid)
    }

    /// Whether the item is null or undefined.
    #[must_use]
    pub fn is_null(self) -> bool {
        self.major == Major::Simple && self.width == 0 && matches!(self.argument, Some(22 | 23))
    }
}

/// The encoding of null.
pub const NULL: u8 = 0xf6;

/// Appends the beginning of an item in its shortest form.
pub fn append_head(major: Major, argument: u64, out: &mut Vec<u8>) {
    match encode_head(major, argument) {
        ([first, ..], 1) => out.push(first),
        (head, bytes) => out.extend_from_slice(&head[..bytes]),
    }
}

/// The beginning of an item in its shortest form, and how many of the bytes it takes.
pub(crate) fn encode_head(major: Major, argument: u64) -> ([u8; 9], usize) {
    let (low, width) = match argument {
        0..24 => (argument as u8, 0),
        24..0x100 => (24, 1),
        0x100..0x1_0000 => (25, 2),
        0x1_0000..0x1_0000_0000 => (26, 4),
        _ => (27, 8),
    };
    let mut head = [(major as u8) << 5 | low; 9];
    head[1..].copy_from_slice(&argument.unbounded_shl(64 - 8 * width).to_be_bytes());
    (head, 1 + width as usize)
}

/// Appends a text.
pub fn append_text(text: &str, out: &mut Vec<u8>) {
    append_head(Major::Text, text.len() as u64, out);
    out.extend_from_slice(text.as_bytes());
}

/// Appends a byte string.
pub fn append_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    append_head(Major::Bytes, bytes.len() as u64, out);
    queen_coop::append(out, bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_skipped_whole() {
        let items: [&[u8]; 12] = [
            &[0x00],
            &[0x3b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
            b"\x43abc",
            b"\x5f\x41a\x42bc\xff",
            b"\x7f\x61a\xff",
            &[0x82, 0x01, 0x81, 0x02],
            &[0x9f, 0x01, 0x9f, 0xff, 0xff],
            &[0xbf, 0x61, b'a', 0x01, 0xff],
            &[0xa1, 0x01, 0x02],
            &[0xd8, 0x50, 0x41, 0x00],
            &[0xfb, 0x7f, 0xf0, 0, 0, 0, 0, 0, 0],
            &[0xf8, 0x20],
        ];
        for item in items {
            let mut input = item.to_vec();
            input.push(0x17);
            let mut reader = Reader::new(&input);
            assert_eq!(reader.item(), Ok(item));
            assert_eq!(reader.unsigned(), Ok(0x17));
            // The item without its last byte is not one.
            assert_eq!(Reader::new(&item[..item.len() - 1]).item(), Err(Invalid), "{item:x?}");
        }
    }

    #[test]
    fn what_is_no_cbor_is_refused() {
        for input in [&[0x1c][..], &[0x1f], &[0xff], &[0xf8, 0x10], &[0x5f, 0x61, b'a', 0xff], &[0xbf, 0x01, 0xff]] {
            assert_eq!(Reader::new(input).item(), Err(Invalid), "{input:x?}");
        }
        let mut deep = vec![0x81; 100_000];
        deep.push(0x00);
        assert_eq!(Reader::new(&deep).item(), Err(Invalid));
        // A length allocates nothing.
        assert_eq!(Reader::new(&[0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]).item(), Err(Invalid));
    }

    #[test]
    fn numbers_are_written_in_their_shortest_form() {
        for (number, bytes) in [(23, 1), (24, 2), (255, 2), (256, 3), (65_535, 3), (65_536, 5), (u64::MAX, 9)] {
            let mut out = Vec::new();
            append_head(Major::Unsigned, number, &mut out);
            assert_eq!(out.len(), bytes);
            assert_eq!(Reader::new(&out).unsigned(), Ok(number));
        }
    }
}
