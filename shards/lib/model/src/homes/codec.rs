//! What a first broker and a home send each other, as bytes.
//!
//! Fields follow each other without names. Numbers are varints, and texts and lists begin with their lengths. Rights do not travel:
//! the first broker has checked them. Nor do failures: it then serves the request itself.

use std::{num::NonZeroU32, sync::Arc};

use queen_coop as coop;
use queen_ids::TenantId;

use super::{Pulse, Share, Terms};
use crate::{
    expiries::Expiries,
    id::Uuid,
    kafka::routing::Routing,
    leases::Holder,
    record::{self, Reader, Records, put_bytes, put_varint},
    request::{
        Ack, AckRefusal, AckRequest, AckStatus, AckSuccess, Acked, Answer, Conflation, ExtendRequest, Extended,
        FacadeRule, Leasing, PopRequest, Popped, PushPart, PushPartResult, PushRequest, Pushed, Request, Run, Scope,
        Slice, Start,
    },
    row::Failures,
    segment::Segment,
    spans::Span,
};

/// Raised by any change here, except to a [`Pulse`].
pub const FORMAT: u8 = 2;

const PULSE: u8 = 0;
const PUSH: u8 = 1;
const POP: u8 = 2;
const ACK: u8 = 3;
const EXTEND: u8 = 4;
const DECLINED: u8 = 5;

/// What a first broker asks.
#[derive(Debug)]
pub enum HomeAsk {
    /// For a [`Pulse`].
    Pulse,
    /// To serve a push, a pop, acks or an extension.
    Serve(Request, Terms),
}

/// What a home answers.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large one is the usual one")]
pub enum HomeAnswer {
    /// It can serve.
    Pulse(Pulse),
    /// The request has succeeded.
    Served(Answer),
    /// It cannot serve, or the request has failed. A push or acks may be stored all the same.
    Declined,
}

impl HomeAsk {
    /// The bytes that ask for a pulse.
    pub const PULSE: [u8; 1] = [PULSE];

    /// The bytes that ask to serve a request. It spends.
    ///
    /// # Panics
    /// If no home serves such requests.
    #[must_use]
    pub fn write(request: &Request, terms: &Terms) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        match request {
            Request::Push(push) => put_kind(&mut out, PUSH, push),
            Request::Pop(pop) => put_kind(&mut out, POP, pop),
            Request::Ack(acks) => put_kind(&mut out, ACK, acks),
            Request::Extend(extend) => put_kind(&mut out, EXTEND, extend),
            other => unreachable!("no home serves {other:?}"),
        }
        terms.put(&mut out);
        out
    }

    /// Reads it, and spends. `None` if it is invalid.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let input = &mut Reader(bytes);
        let request = match input.byte()? {
            PULSE => return Some(Self::Pulse),
            PUSH => Request::Push(get(input)?),
            POP => Request::Pop(get(input).filter(|pop: &PopRequest| pop.batch > 0 && pop.partitions > 0)?),
            ACK => Request::Ack(get(input)?),
            EXTEND => Request::Extend(get(input)?),
            _ => return None,
        };
        Some(Self::Serve(request, get(input)?))
    }
}

impl HomeAnswer {
    /// Its bytes. It spends.
    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        match self {
            Self::Pulse(pulse) => put_kind(&mut out, PULSE, pulse),
            Self::Served(Answer::Pushed(parts)) => put_kind(&mut out, PUSH, parts),
            Self::Served(Answer::Popped(popped)) if !popped.paused => put_kind(&mut out, POP, popped),
            Self::Served(Answer::Acked(acked)) => put_kind(&mut out, ACK, acked),
            Self::Served(Answer::Extended(extended)) => put_kind(&mut out, EXTEND, extended),
            Self::Served(_) | Self::Declined => out.push(DECLINED),
        }
        out
    }

    /// Reads it, and spends. `None` if it is invalid.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let input = &mut Reader(bytes);
        Some(match input.byte()? {
            PULSE => Self::Pulse(get(input)?),
            PUSH => Self::Served(Answer::Pushed(get(input)?)),
            POP => Self::Served(Answer::Popped(get(input)?)),
            ACK => Self::Served(Answer::Acked(get(input)?)),
            EXTEND => Self::Served(Answer::Extended(get(input)?)),
            DECLINED => Self::Declined,
            _ => return None,
        })
    }
}

/// A value that takes at least one byte.
trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn get(input: &mut Reader<'_>) -> Option<Self>;
}

fn get<T: Field>(input: &mut Reader<'_>) -> Option<T> {
    T::get(input)
}

fn put_kind(out: &mut Vec<u8>, kind: u8, value: &impl Field) {
    out.push(kind);
    value.put(out);
}

/// Types with an expression that writes them, and one that reads them.
macro_rules! fields {
    ($($type:ty: |$value:ident, $out:ident| $put:expr, |$input:ident| $get:expr;)*) => {$(
        impl Field for $type {
            fn put(&self, $out: &mut Vec<u8>) {
                let $value = self;
                $put;
            }

            fn get($input: &mut Reader<'_>) -> Option<Self> {
                $get
            }
        }
    )*};
}

/// Structs, with the fields that travel. Those after `..` get their defaults.
macro_rules! structs {
    ($($type:ident { $($field:ident),* $(.. $($left:ident),*)? })*) => {
        fields!($($type: |value, out| { $(value.$field.put(out);)* },
            |input| Some($type { $($field: get(input)?,)* $($($left: Default::default(),)*)? });)*);
    };
}

/// Enums, with the number of each variant.
macro_rules! enums {
    ($($type:ident { $($number:literal $variant:ident $(($($item:ident),*))? $({ $($field:ident),* })?),* })*) => {
        fields!($($type: |value, out| match value {
            $($type::$variant $(($($item),*))? $({ $($field),* })? => {
                out.push($number);
                $($($item.put(out);)*)?
                $($($field.put(out);)*)?
            })*
        }, |input| match input.byte()? {
            $($number => {
                $($(let $item = get(input)?;)*)?
                Some($type::$variant $(($($item),*))? $({ $($field: get(input)?),* })?)
            })*
            _ => None,
        };)*);
    };
}

fields! {
    bool: |flag, out| out.push(u8::from(*flag)), |input| Some(input.byte()? != 0);
    u8: |number, out| out.push(*number), |input| input.byte();
    u32: |number, out| put_varint(out, (*number).into()), |input| input.varint()?.try_into().ok();
    u64: |number, out| put_varint(out, *number), |input| input.varint();
    i64: |number, out| record::put_zigzag(out, *number), |input| input.zigzag();
    NonZeroU32: |number, out| number.get().put(out), |input| NonZeroU32::new(get(input)?);
    Uuid: |id, out| out.extend_from_slice(&id.0), |input| input.take(16)?.try_into().ok().map(Uuid);
    TenantId: |id, out| out.extend_from_slice(&id.0), |input| input.take(16)?.try_into().ok().map(TenantId);
    Arc<str>: |text, out| put_bytes(out, text.as_bytes()), |input| str::from_utf8(input.bytes()?).ok().map(Arc::from);
    Box<str>: |text, out| put_bytes(out, text.as_bytes()), |input| str::from_utf8(input.bytes()?).ok().map(Box::from);
    Arc<Holder>: |holder, out| Holder::put(holder, out), |input| get(input).map(Arc::new);
    Box<(Uuid, u64)>: |pair, out| (**pair).put(out), |input| get(input).map(Box::new);
    Expiries: |expiries, out| put_bytes(out, &expiries.encode().unwrap_or_default()), |input| input.bytes().map(Expiries::decode);
    Span: |span, out| ((span.from, span.to), (span.failures, span.expiries)).put(out), |input| {
        let ((from, to), (failures, expiries)) = get(input)?;
        Some(Span { failures, expiries, ..Span::new(from..to) })
    };
    Records: |records, out| put_bytes(out, &records.bytes), |input| {
        let (mut records, mut rest) = (Records::default(), input.bytes()?);
        while !rest.is_empty() {
            let (record, length) = record::decode(rest).filter(|(record, _)| record.only_for.is_none())?;
            records.push(&record);
            rest = &rest[length..];
        }
        (!records.is_empty()).then_some(records)
    };
    Slice: |slice, out| {
        (slice.from, slice.segment.stamp_at(slice.from)).put(out);
        put_bytes(out, slice.segment.records_between(slice.from, slice.to))
    }, |input| {
        let ((from, stamp_us), bytes): ((u64, i64), _) = (get(input)?, input.bytes()?);
        let ends = record::ends_of(bytes, 1)?;
        let to = from.checked_add(ends.len() as u64)?;
        Some(Slice { segment: Arc::new(Segment::of_records(from, stamp_us, coop::copy(bytes), ends)), from, to })
    };
}

structs! {
    Pulse { fingerprint, store_us }
    Terms { seed, sent_us, until_us, home, share, may_split, must_exist .. is_repeat }
    Share { index, count }
    PushRequest { tenant, parts }
    PushPart { queue, partition, records, queue_id, must_exist, time_max_ms .. was_encrypted, batches }
    PushPartResult { number, messages, own_ids, routing }
    PopRequest {
        tenant, scope, group, batch, bytes_max, partitions, wait_ms, auto_ack, lease_s, acks_renew, leasing, start, conflation,
        yields_to_kafka, facades, holder .. clearance
    }
    Holder { protocol, address, user, client }
    Popped { tenant, group, lease, runs, conflation, skipped, damage, is_full, share_pops .. paused }
    Run { queue, partition, partition_id, number, redelivered_below, failures, retried, plain_payloads, slices }
    Failures { offset, count, expiries .. since_move, delay }
    AckRequest { tenant, group, acks .. clearance }
    Ack { partition, transaction_id, status, lease, error, retry_after_ms }
    Acked { result, lease_released }
    AckSuccess { noop, dead, conflated }
    ExtendRequest { tenant, lease, seconds .. clearance }
    Extended { renewed, until_us }
}

type AckResult = Result<AckSuccess, AckRefusal>;

enums! {
    Pushed { 0 Queued { offset, stamp_us }, 1 Duplicate { offset, stamp_us } }
    Routing { 0 AsNamed, 1 Hidden, 2 Hashed(index) }
    Scope { 0 Queue(queue), 1 Partition(queue, partition), 2 Discover { namespace, task } }
    Leasing { 0 Partition, 1 ByQueue, 2 ByQueueSingly }
    Start { 0 All, 1 New, 2 From(stamp_us) }
    FacadeRule { 0 Ignore, 1 Follow, 2 Yield }
    Conflation { 0 No, 1 Yes, 2 Conflict }
    AckStatus { 0 Completed, 1 Failed, 2 Retry, 3 Dead }
    AckResult { 0 Ok(success), 1 Err(refusal) }
    AckRefusal { 0 NoPartitionId, 1 NoTransactionId, 2 NoConsumer, 3 Lease, 4 Unresolvable, 5 Committed, 6 Unavailable }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn get(input: &mut Reader<'_>) -> Option<Self> {
        if get(input)? { get(input).map(Some) } else { Some(None) }
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for item in self {
            coop::spend_bytes(coop::UNIT_BYTES / 8);
            item.put(out);
        }
    }

    fn get(input: &mut Reader<'_>) -> Option<Self> {
        (0..input.varint()?).inspect(|_| coop::spend_bytes(coop::UNIT_BYTES / 8)).map(|_| get(input)).collect()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Option<Self> {
        Some((get(input)?, get(input)?))
    }
}
