//! The binary bodies of durable pushes and transactions, which the published clients can send instead of JSON.
//!
//! ```text
//! push        := "QPB1" flags:u8 [bytes:u32] groups     with ZSTD, `groups` is one zstd frame of `bytes`
//! transaction := "QTB1" flags:u8 length:u32 head groups `head` is its JSON without these messages, or is empty
//! groups      := count:u32 { queue:text partition:text count:u32 messages }
//! messages    := { [id:text] length:u32 payload }       `id` with IDS
//!              | length:u32 zstd({ frame })             with FRAMES, and in a transaction
//! frame       := length:u32 0:u8 message_id:16 id:text payload
//! text        := length:u16 bytes
//! ```
//!
//! Numbers are little-endian. The client's message ids are not used: the broker's follow from where a message is stored.
//!
//! [`Packed::read`] finds out how large a body will be, so that the caller can refuse it or make room for it. Only
//! [`Packed::unpack`] allocates by that size. [`Unpacked`] then gives what the parsers of JSON give. Nothing is allocated
//! by a count or a length.

mod input;
#[cfg(test)]
mod tests;
mod zstandard;

use std::{borrow::Cow, ops::Range};

use queen_coop as coop;

use self::{
    input::{Group, Input},
    zstandard::{Decoder, declared_bytes},
};
use crate::{
    body::Context,
    durable::{ITEMS_MAX, Item, Push, STEPS_MAX, Step, Transaction, TransactionFault, TransactionPush},
    headers::Headers,
    json::{JsonError, Scanner},
    name,
};

const ZSTD: u8 = 1;
const COUNTS: u8 = 1 << 1;
const IDS: u8 = 1 << 2;
const FRAMES: u8 = 1 << 3;

/// The least size of a frame, in bytes.
const FRAME_BYTES_MIN: u64 = 23;

/// A message costs as much work as this many bytes, besides its own.
const MESSAGE_WORK_BYTES: usize = 256;

/// What is wrong with a binary body, in a sentence for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(String);

impl Malformed {
    fn new(what: impl ToString) -> Self {
        Self(what.to_string())
    }

    /// The same, with the place in which it was found.
    fn within(self, part: &str, index: usize) -> Self {
        Self(format!("in {part} {index}: {self}"))
    }
}

/// What a binary body is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `QPB1`.
    Push,
    /// `QTB1`.
    Transaction,
}

impl Form {
    /// The form of a body. `None` if it is not binary. No JSON text begins like one that is.
    #[must_use]
    pub fn of(body: &[u8]) -> Option<Self> {
        match body.first_chunk()? {
            b"QPB1" => Some(Self::Push),
            b"QTB1" => Some(Self::Transaction),
            _ => None,
        }
    }

    fn messages_max(self) -> usize {
        match self {
            Self::Push => ITEMS_MAX,
            Self::Transaction => STEPS_MAX,
        }
    }
}

/// A body of which nothing is decompressed yet.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    form: Form,
    flags: u8,
    head: &'a [u8],
    /// The groups, or with [`ZSTD`] their frame.
    groups: &'a [u8],
    /// What its zstd frames declare together.
    declared_bytes: u64,
    /// The most groups and messages that it can have.
    entries_max: usize,
}

impl<'a> Packed<'a> {
    /// Reads the flags and the sizes of a body.
    ///
    /// # Errors
    /// [`Malformed`], also for a body of the other form.
    pub fn read(body: &'a [u8], form: Form) -> Result<Self, Malformed> {
        if Form::of(body) != Some(form) {
            return Err(Malformed::new("QPB1 is the body of a push, and QTB1 that of a transaction"));
        }
        let mut input = Input::new(&body[4..]);
        let [mut flags] = input.array("the flags")?;
        let known = if form == Form::Push { ZSTD | COUNTS | IDS | FRAMES } else { COUNTS };
        if flags & !known != 0 {
            return Err(Malformed(format!("the flags {} are unknown", flags & !known)));
        }
        if flags & ZSTD != 0 && flags & FRAMES != 0 {
            return Err(Malformed::new("the flags 1 and 8 exclude each other"));
        }
        let mut head = &[][..];
        if form == Form::Transaction {
            (head, flags) = (input.bytes("the head")?, flags | FRAMES);
        }
        let raw_bytes = if flags & ZSTD != 0 { input.number("the unpacked size")? } else { 0 };
        let groups = input.rest();
        // A message takes five bytes at least.
        let entries_max = raw_bytes.max(groups.len()) / 5;
        let mut packed = Self { form, flags, head, groups, declared_bytes: raw_bytes as u64, entries_max };
        if flags & FRAMES != 0 {
            packed.measure_frames()?;
        }
        Ok(packed)
    }

    fn measure_frames(&mut self) -> Result<(), Malformed> {
        self.entries_max = 0;
        Input::new(self.groups).groups(self.form.messages_max(), |input, group| {
            let bytes = declared_bytes(input.bytes("the zstd frame")?)?;
            if bytes / FRAME_BYTES_MIN < group.count as u64 {
                return Err(Malformed(format!("{} messages do not fit into {bytes} bytes", group.count)));
            }
            self.declared_bytes = self.declared_bytes.saturating_add(bytes);
            self.entries_max += 1 + group.count;
            Ok(())
        })
    }

    /// Its size in bytes once it is unpacked.
    #[must_use]
    pub fn unpacked_bytes(&self) -> u64 {
        self.declared_bytes.max(self.groups.len() as u64).saturating_add(self.head.len() as u64)
    }

    /// About the [work](coop) of unpacking it, checking it and copying its messages.
    #[must_use]
    pub fn units(&self) -> usize {
        (self.unpacked_bytes() / coop::UNIT_BYTES as u64 * 3) as usize + self.entries_max.min(STEPS_MAX) / 4
    }

    /// Decompresses it, in steps that may pause. The caller has checked [its size](Self::unpacked_bytes).
    ///
    /// # Errors
    /// [`Malformed`] if a zstd frame is damaged, or has another size than it declares.
    pub fn unpack(self) -> Result<Unpacked<'a>, Malformed> {
        // Spans have 32 bits.
        if u32::try_from(self.unpacked_bytes()).is_err() {
            return Err(Malformed::new("it is longer than 4 GiB"));
        }
        if self.flags & (ZSTD | FRAMES) == 0 {
            return Ok(Unpacked { packed: self, plain: Cow::Borrowed(self.groups) });
        }
        let (mut plain, mut decoder) = (Vec::with_capacity(self.declared_bytes as usize), Decoder::new());
        if self.flags & FRAMES != 0 {
            let append = |input: &mut Input<'a>, _| decoder.append(input.bytes("the zstd frame")?, &mut plain);
            Input::new(self.groups).groups(self.form.messages_max(), append)?;
        } else if declared_bytes(self.groups)? == self.declared_bytes {
            decoder.append(self.groups, &mut plain)?;
        } else {
            return Err(Malformed::new("the zstd frame declares another size than the body does"));
        }
        Ok(Unpacked { packed: self, plain: Cow::Owned(plain) })
    }
}

/// A body that is decompressed, and whose messages are yet to be checked.
#[derive(Debug)]
pub struct Unpacked<'a> {
    packed: Packed<'a>,
    /// The groups, or with [`FRAMES`] the frames of all groups.
    plain: Cow<'a, [u8]>,
}

/// A message that has passed all checks.
struct Message<'a> {
    group: Group<'a>,
    id: Option<&'a str>,
    payload: &'a str,
}

impl Unpacked<'_> {
    /// Whether the client wants counts instead of a result for each message and each ack.
    #[must_use]
    pub fn wants_counts(&self) -> bool {
        self.packed.flags & COUNTS != 0
    }

    /// The bytes that the spans of [`Self::push`] refer to.
    #[must_use]
    pub fn payloads(&self) -> &[u8] {
        &self.plain
    }

    /// The push that it is. A payload may be nested `depth_max` deep. In sliced work this may pause.
    ///
    /// # Errors
    /// [`Malformed`]: one invalid message is enough to refuse the whole body.
    pub fn push(&self, depth_max: u32) -> Result<Push<'_>, Malformed> {
        let mut items = Vec::new();
        self.for_each_message(ITEMS_MAX, depth_max, |Message { group, id, payload }| {
            let start = payload.as_ptr().addr() - self.plain.as_ptr().addr();
            let item = Item {
                queue: group.queue.into(),
                partition: group.partition.into(),
                transaction_id: id.map(Cow::from),
                payload: Range { start, end: start + payload.len() }.into(),
                headers: Headers::default(),
                kafka_time_ms: None,
            };
            coop::push(&mut items, item);
        })?;
        Ok(Push { items, ..Push::default() })
    }

    /// The transaction that it is: the operations of its head, then its messages. In sliced work this may pause.
    ///
    /// # Errors
    /// [`Malformed`]. The inner error is that of an operation on keys or timers, as in a JSON body.
    pub fn transaction(&self, context: impl Context) -> Result<Result<Transaction<'_>, TransactionFault>, Malformed> {
        let depth_max = context.depth_max();
        let mut transaction = match Transaction::parse_head(self.packed.head, context) {
            Ok(transaction) => transaction,
            Err(TransactionFault::Body(fault)) => return Err(Malformed(format!("in the head: {fault}"))),
            Err(fault) => return Ok(Err(fault)),
        };
        self.for_each_message(STEPS_MAX - transaction.steps.len(), depth_max, |Message { group, id, payload }| {
            let push = TransactionPush {
                queue: group.queue.into(),
                partition: group.partition.into(),
                transaction_id: id.map(Cow::from),
                trace_id: None,
                payload,
                headers: Headers::default(),
                kafka_time_ms: None,
            };
            coop::push(&mut transaction.steps, Step::Push(push));
        })?;
        Ok(Ok(transaction))
    }

    fn for_each_message<'s>(
        &'s self,
        messages_max: usize,
        depth_max: u32,
        mut each: impl FnMut(Message<'s>) + Send,
    ) -> Result<(), Malformed> {
        let Packed { flags, groups, .. } = self.packed;
        let mut read_all = |input: &mut Input<'s>, group: Group<'s>| {
            (0..group.count).try_for_each(|index| {
                let message = message(input, group, flags, depth_max);
                message.map(&mut each).map_err(|fault| fault.within("message", index))
            })
        };
        coop::pausable(|| {
            let mut plain = Input::new(&self.plain);
            if flags & FRAMES == 0 {
                return plain.groups(messages_max, read_all);
            }
            Input::new(groups).groups(messages_max, |input, group| {
                let bytes = declared_bytes(input.bytes("the zstd frame")?)?;
                let mut frames = Input::new(plain.take(bytes as usize, "the frames")?);
                read_all(&mut frames, group)?;
                frames.end("the last message")
            })
        })
    }
}

/// Reads the next message of a group.
fn message<'a>(input: &mut Input<'a>, group: Group<'a>, flags: u8, depth_max: u32) -> Result<Message<'a>, Malformed> {
    let read_id = |input: &mut Input<'a>| input.text("transactionId", name::check_transaction_id);
    let (id, payload) = if flags & FRAMES == 0 {
        (if flags & IDS == 0 { "" } else { read_id(input)? }, input.bytes("the payload")?)
    } else {
        let mut frame = Input::new(input.bytes("the frame")?);
        if frame.array("the frame's flags")? != [0] {
            return Err(Malformed::new("the flags of a frame must be 0"));
        }
        frame.take(16, "the message id")?;
        let id = read_id(&mut frame)?;
        if id.is_empty() {
            return Err(Malformed::new("the `transactionId` of a frame must not be empty"));
        }
        (id, frame.rest())
    };
    // The scanner only pays for whole units.
    coop::spend_bytes(MESSAGE_WORK_BYTES + payload.len().min(coop::UNIT_BYTES));
    let payload = json(payload, depth_max).map_err(|fault| Malformed(format!("the payload is not JSON: {fault}")))?;
    Ok(Message { group, id: Some(id).filter(|id| !id.is_empty()), payload })
}

/// The one JSON value in some bytes, without the white space around it.
fn json(bytes: &[u8], depth_max: u32) -> Result<&str, JsonError> {
    let mut scanner = Scanner::new(bytes)?;
    let span = scanner.value(depth_max)?;
    scanner.end().map(|()| scanner.text(span))
}
