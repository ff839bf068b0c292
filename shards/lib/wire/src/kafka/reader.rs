//! Reads the primitives of a frame in place. Every length is checked here before anything is allocated for it.

use super::{api::Format, text::InvalidText};

/// The most array elements in one request, over all of its arrays.
///
/// An element can take two bytes in the frame and dozens in memory, so the frame's size alone is too weak a limit.
/// This one lets a consumer name all partitions of 500 topics with 1,024 each.
pub const REQUEST_ELEMENTS_MAX: usize = 524_288;

/// How many bytes of a string that is not UTF-8 count as one element. Its replacement may be three times as long.
const INVALID_BYTES_PER_ELEMENT: usize = 128;

/// The longest string of the protocol. Flexible versions have the same limit.
pub(super) const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// The most tagged fields in one struct. No schema has more than a few.
const TAGGED_FIELDS_MAX: u32 = 64;

/// Why a frame cannot be decoded. The connection has to be closed, unless the variant says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The length in front of a frame is not positive or exceeds the limit.
    #[error("frame length {0} is out of range")]
    FrameLength(i32),
    /// The codec does not have this API, or not this version of it. An ApiVersions request is still answered.
    #[error("version {version} of API {api_key} is not supported")]
    Unsupported {
        /// The key in the request header.
        api_key: i16,
        /// The version in the request header.
        version: i16,
        /// The id that a response has to repeat.
        correlation_id: i32,
    },
    /// A field or a declared length reaches beyond the frame.
    #[error("the frame ends in the middle of a field")]
    Truncated,
    /// A length is below -1, or too large for a string.
    #[error("the length of a field is out of range")]
    FieldLength,
    /// A field is null in a version that does not allow it.
    #[error("a required field is null")]
    UnexpectedNull,
    /// A varint is too long or too large.
    #[error("a varint does not fit in 32 bits")]
    VarintOverflow,
    /// A string has invalid bytes. The functions whose names end in `lossy` take such a request.
    #[error("a string is not valid UTF-8")]
    InvalidUtf8,
    /// The request exceeds [`REQUEST_ELEMENTS_MAX`].
    #[error("the request has more than {0} array elements")]
    TooManyElements(usize),
    /// A struct declares an implausible number of tagged fields.
    #[error("a struct has more than {TAGGED_FIELDS_MAX} tagged fields")]
    TooManyTaggedFields,
}

/// A cursor over a frame. Its methods return `None` for null.
pub struct Reader<'a> {
    pub format: Format,
    pub unread: &'a [u8],
    /// True in responses, where brokers send null and empty arrays interchangeably.
    pub reads_null_array_as_empty: bool,
    /// The number of array elements so far, and its limit.
    pub elements: usize,
    pub elements_max: usize,
    /// How many integers of an array count as one element.
    pub integers_per_element: usize,
    pub invalid_text: InvalidText<'a>,
}

impl<'a> Reader<'a> {
    pub fn for_request(unread: &'a [u8], format: Format) -> Self {
        Self {
            format,
            unread,
            reads_null_array_as_empty: false,
            elements: 0,
            elements_max: REQUEST_ELEMENTS_MAX,
            integers_per_element: 1,
            invalid_text: InvalidText::Refuse,
        }
    }

    pub fn for_response(unread: &'a [u8], format: Format) -> Self {
        Self { reads_null_array_as_empty: true, elements_max: usize::MAX, ..Self::for_request(unread, format) }
    }

    #[inline]
    pub fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, unread) = self.unread.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.unread = unread;
        Ok(*bytes)
    }

    pub fn string(&mut self) -> Result<Option<&'a str>, DecodeError> {
        let len = if self.format.is_flexible {
            self.compact_length()?
        } else {
            signed_length(i16::from_be_bytes(self.fixed()?).into())?
        };
        match len {
            None => Ok(None),
            Some(len) if len > STRING_BYTES_MAX => Err(DecodeError::FieldLength),
            Some(len) => {
                let bytes = self.take(len)?;
                str::from_utf8(bytes).or_else(|_| self.replace(bytes)).map(Some)
            }
        }
    }

    #[cold]
    fn replace(&mut self, invalid: &[u8]) -> Result<&'a str, DecodeError> {
        let replacements = match self.invalid_text {
            InvalidText::Refuse => return Err(DecodeError::InvalidUtf8),
            InvalidText::Skip => None,
            InvalidText::Replace(replacements) => Some(replacements),
        };
        self.count(invalid.len().div_ceil(INVALID_BYTES_PER_ELEMENT))?;
        let Some((text, end)) = replacements.map(|list| list.add(invalid)) else { return Ok("") };
        self.invalid_text = InvalidText::Replace(end);
        Ok(text)
    }

    #[inline]
    pub fn bytes(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        self.length()?.map(|len| self.take(len)).transpose()
    }

    /// Reads the length of an array, and checks that the frame and the budget have room for that many elements.
    #[inline]
    pub fn array_length(&mut self, element_bytes_min: usize, has_integers: bool) -> Result<Option<usize>, DecodeError> {
        let Some(len) = self.length()? else { return Ok(None) };
        if len.saturating_mul(element_bytes_min) > self.unread.len() {
            return Err(DecodeError::Truncated);
        }
        self.count(if has_integers { len.div_ceil(self.integers_per_element) } else { len })?;
        Ok(Some(len))
    }

    #[inline]
    fn count(&mut self, elements: usize) -> Result<(), DecodeError> {
        self.elements += elements;
        if self.elements > self.elements_max {
            return Err(DecodeError::TooManyElements(self.elements_max));
        }
        Ok(())
    }

    #[inline]
    pub fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        self.tagged_fields(|_, _| Ok(()))
    }

    /// Calls `each` with the tag and the bytes of every tagged field.
    #[inline]
    pub fn tagged_fields(
        &mut self,
        mut each: impl FnMut(u32, &'a [u8]) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if !self.format.is_flexible {
            return Ok(());
        }
        match self.varint()? {
            0 => Ok(()),
            count @ ..=TAGGED_FIELDS_MAX => {
                (0..count).try_for_each(|_| self.next_tagged_field().and_then(|(tag, bytes)| each(tag, bytes)))
            }
            _ => Err(DecodeError::TooManyTaggedFields),
        }
    }

    #[cold]
    fn next_tagged_field(&mut self) -> Result<(u32, &'a [u8]), DecodeError> {
        let (tag, len) = (self.varint()?, self.varint()?);
        Ok((tag, self.take(len as usize)?))
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        self.unread.split_off(..len).ok_or(DecodeError::Truncated)
    }

    #[inline]
    fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        if self.format.is_flexible { self.compact_length() } else { signed_length(i32::from_be_bytes(self.fixed()?)) }
    }

    /// A compact length is stored plus one, which leaves 0 for null.
    #[inline]
    fn compact_length(&mut self) -> Result<Option<usize>, DecodeError> {
        Ok((self.varint()? as usize).checked_sub(1))
    }

    #[inline]
    fn varint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0;
        for index in 0..5 {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                return u32::try_from(value).map_err(|_| DecodeError::VarintOverflow);
            }
        }
        Err(DecodeError::VarintOverflow)
    }
}

#[inline]
fn signed_length(len: i32) -> Result<Option<usize>, DecodeError> {
    match len {
        0.. => Ok(Some(len as usize)),
        -1 => Ok(None),
        _ => Err(DecodeError::FieldLength),
    }
}
