//! Deliveries to pops: messages that are read in place, and the claim on them.

use crate::partition::PushTime;
use crate::payload::{Chunks, Request, SharedPayloads, Span};
use crate::queue::{Contents, Partition};
use crate::sequence;
use crate::types::WaiterId;

/// Receives deliveries and replies.
pub trait Sink {
    /// Answers a pop. The engine calls it synchronously, within the call that made the messages available. The delivery
    /// is empty when a parked pop ends without messages, for example at its timeout. If the claim is not taken, the
    /// engine assumes that the answer was written.
    fn deliver(&mut self, waiter: WaiterId, delivery: Delivery<'_>);

    /// Answers a request with what was pushed to its one-time inbox, or with `None` when nothing came in time. The
    /// engine calls it synchronously, within the call that pushed the reply or ended the wait. By then the inbox is
    /// closed. An engine without inboxes never calls it.
    fn reply(&mut self, waiter: WaiterId, reply: Option<&[u8]>) {
        let _ = (waiter, reply);
    }

    /// Ends a parked [look](crate::Engine::look), because a message is available that was pushed at this time.
    fn wake(&mut self, waiter: WaiterId, pushed_us: i64, woken: Option<crate::WokenPops>) {
        let _ = (waiter, pushed_us, woken);
    }
}

/// The messages of one answer, borrowed from the engine for the length of the call.
pub struct Delivery<'a> {
    pub(crate) queue: &'a str,
    pub(crate) contents: Option<&'a Contents>,
    pub(crate) entries: &'a [DeliveryEntry],
    pub(crate) now_us: u64,
    pub(crate) claim: &'a mut Option<Claim>,
}

impl<'a> Delivery<'a> {
    /// The queue's name.
    pub const fn queue(&self) -> &'a str {
        self.queue
    }

    /// The number of messages.
    pub const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no messages: a parked pop has ended without any.
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The messages, in order within each partition.
    pub fn messages(&self) -> impl ExactSizeIterator<Item = Message<'a>> + use<'a> {
        let (contents, now_us) = (self.contents, self.now_us);
        let mut name = "";
        let mut cached = crate::slab::NONE;
        let mut chunks: Option<&'a Chunks> = None;
        self.entries.iter().map(move |entry| {
            let contents = contents.expect("a delivery with messages has contents");
            if entry.partition != cached {
                cached = entry.partition;
                name = Partition::name(contents.partition(cached));
            }
            let chunks = *chunks.get_or_insert(&contents.chunks);
            entry.message(name, chunks.get(entry.span), chunks.request(entry.span), now_us)
        })
    }

    /// The total length of the payloads and of the inboxes' names. It adds `each` for a message, by the name of its
    /// partition, and `each_inbox` for an inbox.
    pub fn bytes(&self, each: impl Fn(&str) -> usize, each_inbox: usize) -> usize {
        let Some(contents) = self.contents else { return 0 };
        let of_entry = |&DeliveryEntry { span, .. }: &DeliveryEntry| {
            span.payload_bytes() as usize + contents.chunks.inbox_bytes(span).map_or(0, |bytes| each_inbox + bytes)
        };
        let of_run = |run: &[DeliveryEntry]| {
            run.iter().map(of_entry).sum::<usize>() + run.len() * each(contents.partition(run[0].partition).name())
        };
        self.entries.chunk_by(|one, next| one.partition == next.partition).map(of_run).sum()
    }

    /// For how many microseconds the messages on their first attempt have waited, each time with their number.
    pub fn first_waits(&self) -> impl Iterator<Item = (u64, u64)> {
        first_waits(self.entries, self.now_us)
    }

    /// The messages for use after the call. That copies few of their bytes.
    pub fn detach(&self) -> DetachedDelivery {
        let Some(contents) = self.contents else { return DetachedDelivery::default() };
        let (mut entries, mut partitions) = (self.entries.to_vec(), Vec::new());
        for run in entries.chunk_by_mut(|one, next| one.partition == next.partition) {
            let name = Partition::name(contents.partition(run[0].partition));
            run.iter_mut().for_each(|entry| entry.partition = partitions.len() as u32);
            partitions.push(name.into());
        }
        let payloads = contents.chunks.share(entries.iter().map(|entry| entry.span));
        DetachedDelivery { entries, partitions, payloads, now_us: self.now_us }
    }

    /// Takes the claim on the messages. `None` when the delivery is empty or the claim was already taken.
    pub const fn take_claim(&mut self) -> Option<Claim> {
        self.claim.take()
    }
}

/// The messages of a [`Delivery`] that no longer borrow the engine.
#[derive(Default)]
pub struct DetachedDelivery {
    /// Their `partition` is an index into `partitions`.
    entries: Vec<DeliveryEntry>,
    partitions: Vec<Box<str>>,
    payloads: SharedPayloads,
    now_us: u64,
}

impl DetachedDelivery {
    /// What [`Delivery::messages`] gave.
    pub fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        let contents = self.payloads.payloads().zip(self.payloads.requests());
        self.entries.iter().zip(contents).map(|(entry, (payload, request))| {
            entry.message(&self.partitions[entry.partition as usize], payload, request, self.now_us)
        })
    }
}

impl std::fmt::Debug for DetachedDelivery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DetachedDelivery").field("messages", &self.entries.len()).finish()
    }
}

/// One delivered message.
#[derive(Copy, Clone, Debug, Eq, PartialEq)]
pub struct Message<'a> {
    /// The name of the message's partition.
    pub partition: &'a str,
    /// The message's sequence number, in the form that ids have.
    pub sequence: u64,
    /// Which delivery of the message to this group this is, from 1.
    pub attempts: u32,
    /// Microseconds since it was pushed.
    pub waited_us: u64,
    /// The bytes that were pushed.
    pub payload: &'a [u8],
    /// The inbox that the reply goes to, if the message is a request.
    pub reply_to: Option<&'a str>,
    /// The time that is left, if it is a request with a deadline.
    pub deadline_ms: Option<u64>,
}

/// One message of a delivery.
#[derive(Copy, Clone)]
pub(crate) struct DeliveryEntry {
    pub(crate) sequence: u64,
    pub(crate) span: Span,
    pub(crate) pushed_at: PushTime,
    pub(crate) partition: u32,
    pub(crate) attempts: u32,
}

/// See [`Delivery::first_waits`].
pub(crate) fn first_waits(entries: &[DeliveryEntry], now_us: u64) -> impl Iterator<Item = (u64, u64)> {
    let runs = entries.chunk_by(|one, next| (one.pushed_at, one.attempts) == (next.pushed_at, next.attempts));
    runs.filter(|run| run[0].attempts == 1).map(move |run| (run[0].pushed_at.age_us(now_us), run.len() as u64))
}

impl DeliveryEntry {
    #[inline]
    fn message<'a>(
        &self,
        partition: &'a str,
        payload: &'a [u8],
        request: Option<Request<'a>>,
        now_us: u64,
    ) -> Message<'a> {
        let (sequence, waited_us) = (sequence::to_id(self.sequence), self.pushed_at.age_us(now_us));
        let (reply_to, terms) = request.unzip();
        let deadline_ms =
            terms.filter(|it| it.has_deadline).map(|it| u64::from(it.wait_ms).saturating_sub(waited_us / 1000));
        Message { partition, sequence, attempts: self.attempts, waited_us, payload, reply_to, deadline_ms }
    }
}

/// The claim on the messages of one delivery. Pass it to [`settle`](crate::Engine::settle) once the answer is written,
/// or to [`requeue`](crate::Engine::requeue) if it could not be written. Dropping an autoAck claim keeps its payloads
/// in memory until the queue is reset or deleted.
#[must_use = "pass the claim to `settle` or `requeue`"]
pub struct Claim(pub(crate) Box<ClaimData>);

impl Claim {
    /// Notes that the answer may have been written after all. Then a requeue drops the calls with a deadline that autoAck has
    /// consumed, so that they do not run twice.
    pub fn set_in_doubt(&mut self) {
        self.0.is_in_doubt = true;
    }
}

impl std::fmt::Debug for Claim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Claim").field("queue", &self.0.queue).field("runs", &self.0.runs.len()).finish()
    }
}

/// The contents of a claim. They refer to messages by sequence and to the group by its uid, which are not reused. So a
/// claim that outlives its queue, partition or group matches nothing.
#[derive(Default)]
pub(crate) struct ClaimData {
    pub(crate) queue: u32,
    pub(crate) group_uid: u32,
    pub(crate) group: u16,
    pub(crate) leased: bool,
    pub(crate) is_in_doubt: bool,
    pub(crate) runs: Vec<Run>,
}

/// Consecutive messages of one partition that were delivered together, on the same attempt.
#[derive(Copy, Clone)]
pub(crate) struct Run {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) partition: u32,
    pub(crate) attempts: u32,
}

impl Run {
    pub(crate) const fn of_one(sequence: u64, partition: u32, attempts: u32) -> Self {
        Self { first: sequence, last: sequence, partition, attempts }
    }
}
