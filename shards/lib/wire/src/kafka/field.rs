//! The types that a message's fields can have, and how each is read and written.

use std::borrow::Cow;

use queen_coop as coop;

use super::{DecodeError, ErrorCode, api::Format, reader::Reader, writer::Writer};

/// Reading or writing an element of an array takes as much of the budget as this many bytes.
const ELEMENT_WORK_BYTES: usize = 32;

/// A request of up to this many array elements is decoded within one budget.
pub const QUICK_ELEMENTS: usize = coop::BUDGET_UNITS * coop::UNIT_BYTES / ELEMENT_WORK_BYTES;

/// The id of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(pub u128);

impl Uuid {
    /// Stands for "no id".
    pub const ZERO: Self = Self(0);
}

/// A floating-point number. Two are equal if their bits are, so a message with a NaN equals itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Float(pub f64);

impl PartialEq for Float {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Float {}

/// The record batches of one partition in a Fetch response. They are never sent as null, which librdkafka rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Records<'a> {
    /// Batches inside the frame. Decoding always gives this variant.
    Inline(&'a [u8]),
    /// The length in bytes of batches that the caller sends itself. See [`super::append_fetch_response`].
    External(usize),
}

impl Default for Records<'_> {
    #[inline]
    fn default() -> Self {
        Self::Inline(&[])
    }
}

/// A value with an encoding in Kafka's protocol.
pub trait Field<'a>: Sized {
    const IS_INTEGER: bool = false;

    /// The size of the shortest encoding.
    fn bytes_min(format: Format) -> usize;
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError>;
    fn write(&self, writer: &mut Writer<'_>);

    /// About what writing it spends of the budget. The count ends soon after it has exceeded one budget.
    #[inline]
    fn work_bytes(&self) -> usize {
        0
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Field<'_> for $type {
            const IS_INTEGER: bool = true;

            #[inline]
            fn bytes_min(_: Format) -> usize {
                size_of::<Self>()
            }

            #[inline]
            fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                reader.fixed().map(Self::from_be_bytes)
            }

            #[inline]
            fn write(&self, writer: &mut Writer<'_>) {
                writer.raw(&self.to_be_bytes());
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, u128);

/// Implements [`Field`] for types that are encoded like another type.
macro_rules! conversions {
    ($($type:ty as $wire:ty: |$value:ident| read $from_wire:expr, write $to_wire:expr;)*) => {$(
        impl<'a> Field<'a> for $type {
            #[inline]
            fn bytes_min(format: Format) -> usize {
                <$wire>::bytes_min(format)
            }

            #[inline]
            fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
                let $value = <$wire>::read(reader)?;
                $from_wire
            }

            #[inline]
            fn write(&self, writer: &mut Writer<'_>) {
                let $value = self;
                <$wire>::write(&$to_wire, writer);
            }

            #[inline]
            fn work_bytes(&self) -> usize {
                let $value = self;
                <$wire>::work_bytes(&$to_wire)
            }
        }
    )*};
}

conversions! {
    bool as i8: |flag| read Ok(flag != 0), write i8::from(*flag);
    ErrorCode as i16: |code| read Ok(Self(code)), write code.0;
    Float as i64: |bits| read Ok(Self(f64::from_bits(bits.cast_unsigned()))), write bits.0.to_bits().cast_signed();
    Uuid as u128: |id| read Ok(Self(id)), write id.0;
    &'a str as Option<&str>: |text| read text.ok_or(DecodeError::UnexpectedNull), write Some(*text);
    &'a [u8] as Option<&[u8]>: |bytes| read bytes.ok_or(DecodeError::UnexpectedNull), write Some(*bytes);
    Cow<'a, str> as &str: |text| read Ok(text.into()), write text.as_ref();
    Cow<'a, [u8]> as &[u8]: |bytes| read Ok(bytes.into()), write bytes.as_ref();
    Option<Cow<'a, str>> as Option<&str>: |text| read Ok(text.map(Cow::Borrowed)), write text.as_deref();
}

impl<'a> Field<'a> for Option<&'a str> {
    #[inline]
    fn bytes_min(format: Format) -> usize {
        length_bytes_min::<i16>(format)
    }

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        reader.string()
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.string(*self);
    }
}

impl<'a> Field<'a> for Option<&'a [u8]> {
    #[inline]
    fn bytes_min(format: Format) -> usize {
        length_bytes_min::<i32>(format)
    }

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        reader.bytes()
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes(*self);
    }

    #[inline]
    fn work_bytes(&self) -> usize {
        self.map_or(0, <[u8]>::len)
    }
}

impl<'a> Field<'a> for Records<'a> {
    #[inline]
    fn bytes_min(format: Format) -> usize {
        length_bytes_min::<i32>(format)
    }

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self::Inline(reader.bytes()?.unwrap_or_default()))
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        match *self {
            Self::Inline(batches) => writer.bytes(Some(batches)),
            Self::External(len) => writer.gap(len),
        }
    }
}

impl<'a, T: Field<'a>> Field<'a> for Option<Vec<T>> {
    #[inline]
    fn bytes_min(format: Format) -> usize {
        length_bytes_min::<i32>(format)
    }

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let Some(len) = reader.array_length(T::bytes_min(reader.format), T::IS_INTEGER)? else { return Ok(None) };
        let mut elements = Vec::with_capacity(len);
        for _ in 0..len {
            elements.push(T::read(reader)?);
            coop::spend_bytes(ELEMENT_WORK_BYTES);
        }
        Ok(Some(elements))
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        match self {
            Some(elements) => elements.write(writer),
            None => writer.length(None),
        }
    }

    #[inline]
    fn work_bytes(&self) -> usize {
        self.as_ref().map_or(0, Vec::work_bytes)
    }
}

impl<'a, T: Field<'a>> Field<'a> for Vec<T> {
    #[inline]
    fn bytes_min(format: Format) -> usize {
        length_bytes_min::<i32>(format)
    }

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        match Option::<Self>::read(reader)? {
            Some(elements) => Ok(elements),
            None if reader.reads_null_array_as_empty => Ok(Vec::new()),
            None => Err(DecodeError::UnexpectedNull),
        }
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.length(Some(self.len()));
        for element in self {
            writer.make_room();
            element.write(writer);
            coop::spend_bytes(ELEMENT_WORK_BYTES);
        }
    }

    #[inline]
    fn work_bytes(&self) -> usize {
        let (mut bytes, mut elements) = (self.len() * ELEMENT_WORK_BYTES, self.iter());
        while bytes <= 2 * QUICK_ELEMENTS * ELEMENT_WORK_BYTES
            && let Some(element) = elements.next()
        {
            bytes += element.work_bytes();
        }
        bytes
    }
}

/// The shortest encoding of a length, which is a varint in flexible versions and an `Integer` before them.
fn length_bytes_min<Integer>(format: Format) -> usize {
    if format.is_flexible { 1 } else { size_of::<Integer>() }
}
