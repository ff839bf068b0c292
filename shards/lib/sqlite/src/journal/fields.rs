//! The stored form of the rows in a frame: their fields in the order of the lists below.
//!
//! ```text
//! number := varint, of a signed one's two's complement
//! id     := 16 bytes
//! bytes  := length:varint byte*
//! option := 0 | 1 field
//! list   := count:varint field*
//! ```
//!
//! Frames outlive an upgrade, so a change here needs a store feature.

use std::sync::Arc;

use queen_model::{
    delay::Delay,
    expiries::Expiries,
    id::Uuid,
    kafka::transactions::{AbortedRange, Visibility},
    record::{Reader, put_bytes, put_varint},
    row::{DeadLetter, Failures},
    spans::{
        Spans,
        shelf::{ShelfWrite, Shelved},
    },
    store::{Append, Batch, CursorWrite, LeaseWrite},
    stored::StoredBody,
};
use queen_storage::bodies::Reference;

pub(super) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// `None` if it is cut off or has no valid value.
    fn get(from: &mut Reader<'_>) -> Option<Self>;
}

/// Stores a struct's fields. Those after `without` are read as their defaults.
macro_rules! fields {
    ($($name:ident { $($field:ident),* } $(without { $($unstored:ident),* })?;)*) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn get(from: &mut Reader<'_>) -> Option<Self> {
                Some(Self { $($field: Field::get(from)?,)* $($($unstored: Default::default(),)*)? })
            }
        }
    )*};
}

fields! {
    Batch { appends, cursors, dead } without { shelves, behind, movable, may_be_cached, is_direct, until_us };
    Append {
        partition, queue, base, next, floor_us, ahead_us, mark, follows, hashes, data, tail, time_max_ms, visibility, aborted
    } without { has_only_markers };
    Visibility { stable, data_end, aborted_end };
    AbortedRange { producer_id, first, last, stable };
    CursorWrite {
        partition, group, expect, version, needs_append, next, run_end, lease, failures, consumed
    } without { spans };
    LeaseWrite { id, floor_us, for_us, length_us };
    Failures { offset, count, since_move, expiries } without { delay };
    Delay { offset, until_us };
    ShelfWrite { shelf, put, taken };
    Shelved { offset, due_us, failures, expiries };
    DeadLetter { id, partition, offset, group, transaction_id, error, retries, record } without { encrypted_in };
}

/// Stores a type as a number or as bytes.
macro_rules! converted {
    ($($type:ty: |$it:ident| $put:ident($to:expr), $get:ident($of:expr);)*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                let $it = self;
                $put(out, $to);
            }

            fn get(from: &mut Reader<'_>) -> Option<Self> {
                from.$get().and_then(|$it| $of)
            }
        }
    )*};
}

converted! {
    u64: |it| put_varint(*it), varint(Some(it));
    i64: |it| put_varint(it.cast_unsigned()), varint(Some(it.cast_signed()));
    u32: |it| put_varint((*it).into()), varint(it.try_into().ok());
    usize: |it| put_varint(*it as u64), varint(it.try_into().ok());
    Vec<u8>: |it| put_bytes(it), bytes(Some(it.to_vec()));
    String: |it| put_bytes(it.as_bytes()), bytes(str::from_utf8(it).ok().map(Self::from));
    Arc<str>: |it| put_bytes(it.as_bytes()), bytes(str::from_utf8(it).ok().map(Self::from));
    Expiries: |it| put_bytes(&it.encode().unwrap_or_default()), bytes(Some(Self::decode(it)));
    Spans: |it| put_bytes(it.stored().unwrap_or_default()), bytes(Some(Self::from_stored((!it.is_empty()).then_some(it))));
    StoredBody: |it| put_bytes(&it.contiguous()), bytes(Some(it.to_vec().into()));
    Reference: |it| put_bytes(&it.encode()), bytes(Self::decode(it));
}

impl Field for Uuid {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn get(from: &mut Reader<'_>) -> Option<Self> {
        from.0.split_off(..16)?.try_into().ok().map(Self)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.is_some().into());
        self.iter().for_each(|field| field.put(out));
    }

    fn get(from: &mut Reader<'_>) -> Option<Self> {
        match from.byte()? {
            0 => Some(None),
            1 => T::get(from).map(Some),
            _ => None,
        }
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|field| field.put(out));
    }

    /// Each field takes at least a byte, so a wrong count allocates no more than the bytes can fill.
    fn get(from: &mut Reader<'_>) -> Option<Self> {
        (0..from.varint()?).map(|_| T::get(from)).collect()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(from: &mut Reader<'_>) -> Option<Self> {
        Some((A::get(from)?, B::get(from)?))
    }
}
