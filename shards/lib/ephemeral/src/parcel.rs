//! Partition snapshots, which carry a partition from one engine to another.
//!
//! [`Engine::take_out`](crate::Engine::take_out) makes a [`PartitionSnapshot`] and
//! [`Engine::put_in`](crate::Engine::put_in) adopts it. A [`SnapshotBuilder`] collects a snapshot that arrives over the
//! network. It takes any input, but builds only snapshots that an engine can adopt. The engines share the payloads'
//! chunks with it, so each copies at most 64 KiB. The list of messages moves in and out, and is changed in place.

use queen_ids::{CallTerms, TenantId};

use crate::Millis;
use crate::engine::{GROUP_BYTES, MESSAGE_BYTES, PARTITION_BYTES, QUEUE_BYTES};
use crate::inbox::is_inbox;
use crate::paged::Paged;
use crate::partition::{PushTime, Slot};
use crate::payload::{PAYLOAD_MAX_BYTES, SharedChunks, reply_to_bytes};

/// A partition snapshot: the messages of one partition, and what each consumer group of the queue has consumed of them.
/// There is at least one message. Each message is one that at least one group has not consumed, unless the queue has no
/// groups.
#[derive(Clone, Debug)]
pub struct PartitionSnapshot {
    tenant: TenantId,
    queue: Box<str>,
    partition: Box<str>,
    messages: SnapshotMessages,
    groups: Vec<GroupPosition>,
    is_in_doubt: bool,
}

/// The messages of a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotMessages {
    /// Only their spans and times count.
    pub(crate) slots: Paged<Slot>,
    pub(crate) chunks: SharedChunks,
    /// The present time, on the clock of the slots.
    pub(crate) now_ms: Millis,
    pub(crate) sizes: Sizes,
}

impl SnapshotMessages {
    fn none() -> Self {
        Self { slots: Paged::new(), chunks: SharedChunks::default(), now_ms: 0, sizes: Sizes::default() }
    }
}

/// What messages take in all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sizes {
    payload_bytes: u64,
    /// How many have an inbox, and the length of their names.
    inboxes: u64,
    inbox_bytes: u64,
}

impl Sizes {
    pub(crate) const fn add(&mut self, payload_bytes: u64, reply_to: Option<&str>) {
        self.payload_bytes += payload_bytes;
        if let Some(name) = reply_to {
            self.inboxes += 1;
            self.inbox_bytes += name.len() as u64;
        }
    }
}

impl PartialEq for PartitionSnapshot {
    fn eq(&self, other: &Self) -> bool {
        (self.tenant, &self.queue, &self.partition, &self.groups)
            == (other.tenant, &other.queue, &other.partition, &other.groups)
            && self.messages().eq(other.messages())
    }
}

impl Eq for PartitionSnapshot {}

/// One message of a snapshot.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct SnapshotMessage<'a> {
    /// Milliseconds since it was pushed.
    pub age_ms: u64,
    /// The bytes that were pushed.
    pub payload: &'a [u8],
    /// The inbox that the reply goes to, if the message is a request.
    pub reply_to: Option<&'a str>,
    /// The terms of that request.
    pub terms: CallTerms,
}

/// A consumer group's position. The group has consumed every message before `fresh_from`, except those in `returned`.
#[derive(Clone, Eq, PartialEq, Debug)]
pub struct GroupPosition {
    /// The group's name; [`QUEUE_MODE`](crate::QUEUE_MODE) for pops without a group.
    pub name: Box<str>,
    /// The index of the first message that was never delivered to the group. If all were, the number of messages.
    pub fresh_from: u32,
    /// Earlier messages that the group has still to consume, in order.
    pub returned: Vec<Redelivery>,
}

/// A message that is to be delivered to a group again.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct Redelivery {
    /// Its index in the snapshot.
    pub message: u32,
    /// The attempts made so far. The next delivery has this number plus one.
    pub attempts: u32,
}

impl PartitionSnapshot {
    /// The queue's tenant.
    pub const fn tenant(&self) -> TenantId {
        self.tenant
    }

    /// The queue's name.
    pub const fn queue(&self) -> &str {
        &self.queue
    }

    /// The partition's name.
    pub const fn partition(&self) -> &str {
        &self.partition
    }

    /// The messages, in order.
    pub fn messages(&self) -> impl ExactSizeIterator<Item = SnapshotMessage<'_>> + DoubleEndedIterator {
        (0..self.messages.slots.len()).map(|at| self.message(at))
    }

    /// One of them.
    pub fn message(&self, at: usize) -> SnapshotMessage<'_> {
        let SnapshotMessages { slots, chunks, now_ms, .. } = &self.messages;
        let Slot { pushed_at, span, .. } = slots[at];
        let (reply_to, terms) = chunks.request(span).unzip();
        let terms = self.terms_in_force(terms.unwrap_or_default());
        SnapshotMessage { age_ms: pushed_at.age_ms(*now_ms), payload: chunks.get(span), reply_to, terms }
    }

    /// Notes that an engine may have adopted it already. That ends its calls with a deadline, so that they do not run twice.
    pub const fn set_in_doubt(&mut self) {
        self.is_in_doubt = true;
    }

    pub(crate) fn terms_in_force(&self, terms: CallTerms) -> CallTerms {
        CallTerms { wait_ms: if self.is_in_doubt && terms.has_deadline { 0 } else { terms.wait_ms }, ..terms }
    }

    /// How many of its messages are requests.
    pub const fn requests(&self) -> u64 {
        self.messages.sizes.inboxes
    }

    /// Leaves it without messages.
    pub(crate) fn take_messages(&mut self) -> SnapshotMessages {
        std::mem::replace(&mut self.messages, SnapshotMessages::none())
    }

    /// Every group of the queue, in no particular order.
    pub fn groups(&self) -> &[GroupPosition] {
        &self.groups
    }

    /// The total length of the payloads.
    pub const fn payload_bytes(&self) -> u64 {
        self.messages.sizes.payload_bytes
    }

    /// The total length of the names of the messages' inboxes.
    pub const fn inbox_bytes(&self) -> u64 {
        self.messages.sizes.inbox_bytes
    }

    /// The maximum amount by which [`Engine::memory_bytes`](crate::Engine::memory_bytes) grows when an engine adopts
    /// the snapshot.
    pub fn memory_bytes(&self) -> u64 {
        QUEUE_BYTES + PARTITION_BYTES + self.groups.len() as u64 * GROUP_BYTES + self.message_bytes()
    }

    /// What the messages add to the engine's memory.
    pub(crate) fn message_bytes(&self) -> u64 {
        let Sizes { payload_bytes, inboxes, inbox_bytes } = self.messages.sizes;
        let names_bytes = inbox_bytes + inboxes * reply_to_bytes(Some("")) as u64;
        payload_bytes + names_bytes + self.messages.slots.len() as u64 * MESSAGE_BYTES
    }

    /// Adds the time that the snapshot spent between two engines to the age of its messages.
    pub const fn advance_age(&mut self, by_ms: Millis) {
        self.messages.now_ms = self.messages.now_ms.saturating_add(by_ms);
    }

    fn check(&self) -> Result<(), MalformedSnapshot> {
        let named = [&self.queue, &self.partition].into_iter().chain(self.groups.iter().map(|group| &group.name));
        if named.into_iter().any(|name| name.is_empty()) || is_inbox(&self.queue) {
            return Err(MalformedSnapshot::Name);
        }
        if self.messages.slots.is_empty() {
            return Err(MalformedSnapshot::NoMessages);
        }
        let count = u32::try_from(self.messages.slots.len()).map_err(|_| MalformedSnapshot::TooLarge)?;
        if self.groups.len() > usize::from(u16::MAX) {
            return Err(MalformedSnapshot::TooLarge);
        }
        let mut names: Vec<&str> = self.groups.iter().map(|group| &*group.name).collect();
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(MalformedSnapshot::Name);
        }
        if !self.groups.iter().all(|group| group.is_valid(count)) {
            return Err(MalformedSnapshot::Position);
        }
        // A message that is fresh for one group has still to be consumed. Each message before the first fresh one must
        // have been returned to at least one group.
        if let Some(first_fresh) = self.groups.iter().map(|group| group.fresh_from).min() {
            let mut is_pending = vec![false; first_fresh as usize];
            for redelivery in self.groups.iter().flat_map(|group| &group.returned) {
                if let Some(is_pending) = is_pending.get_mut(redelivery.message as usize) {
                    *is_pending = true;
                }
            }
            if !is_pending.into_iter().all(|is_pending| is_pending) {
                return Err(MalformedSnapshot::Consumed);
            }
        }
        Ok(())
    }
}

impl GroupPosition {
    fn is_valid(&self, messages: u32) -> bool {
        let in_order = self.returned.is_sorted_by(|one, other| one.message < other.message);
        let in_range = |redelivery: &Redelivery| {
            redelivery.message < self.fresh_from && redelivery.attempts <= Redelivery::ATTEMPTS_MAX
        };
        self.fresh_from <= messages && in_order && self.returned.iter().all(in_range)
    }
}

impl Redelivery {
    /// Leaves room for the number of the next delivery.
    pub(crate) const ATTEMPTS_MAX: u32 = u32::MAX - 1;
}

/// Builds a snapshot, from what arrives over the network or from an engine.
///
/// ```
/// use queen_ephemeral::{MalformedSnapshot, SnapshotBuilder, GroupPosition, QUEUE_MODE, Redelivery};
/// use queen_ids::TenantId;
///
/// let mut builder = SnapshotBuilder::new(TenantId::DEFAULT, "jobs", "Default");
/// builder.message(1500, b"42", None);
/// builder.message(20, b"43", None);
/// // The first message was delivered once and returned, the second was never delivered.
/// let returned = vec![Redelivery { message: 0, attempts: 1 }];
/// builder.group(GroupPosition { name: QUEUE_MODE.into(), fresh_from: 1, returned });
/// let parcel = builder.build()?;
/// assert_eq!(parcel.messages().map(|message| message.age_ms).collect::<Vec<_>>(), [1500, 20]);
/// assert_eq!(SnapshotBuilder::new(TenantId::DEFAULT, "jobs", "p").build(), Err(MalformedSnapshot::NoMessages));
/// # Ok::<(), MalformedSnapshot>(())
/// ```
#[derive(Debug)]
pub struct SnapshotBuilder {
    snapshot: PartitionSnapshot,
    is_too_large: bool,
}

impl SnapshotBuilder {
    /// An empty snapshot of a partition.
    pub fn new(tenant: TenantId, queue: &str, partition: &str) -> Self {
        let (queue, partition, messages) = (queue.into(), partition.into(), SnapshotMessages::none());
        let snapshot = PartitionSnapshot { tenant, queue, partition, messages, groups: Vec::new(), is_in_doubt: false };
        Self { snapshot, is_too_large: false }
    }

    /// Adds the next message, and spends as it copies it.
    pub fn message(&mut self, age_ms: u64, payload: &[u8], reply_to: Option<&str>) {
        self.is_too_large |=
            payload.len() as u64 > PAYLOAD_MAX_BYTES || reply_to.map_or(0, str::len) > usize::from(u16::MAX);
        if !self.is_too_large {
            let SnapshotMessages { slots, chunks, now_ms, sizes } = &mut self.snapshot.messages;
            let request = reply_to.map(|inbox| (inbox, CallTerms::default()));
            let (span, pushed_at) = (chunks.push(payload, request), PushTime::ago(*now_ms, age_ms));
            slots.reserve(1);
            slots.push_back(Slot { sequence: 0, pushed_at, span, consumed: 0, pins: 0 });
            sizes.add(span.payload_bytes(), reply_to);
        }
    }

    /// Gives the requests so far their terms, in order, for as long as `next` has some.
    pub fn set_terms(&mut self, mut next: impl FnMut() -> Option<CallTerms>) {
        let SnapshotMessages { slots, chunks, .. } = &mut self.snapshot.messages;
        for slot in slots.iter().filter(|slot| slot.is_call()) {
            let Some(terms) = next() else { return };
            chunks.set_terms(slot.span, terms);
        }
    }

    /// Adds a group. Its position may refer to messages that are added later.
    pub fn group(&mut self, group: GroupPosition) {
        self.snapshot.groups.push(group);
    }

    /// Builds the snapshot.
    ///
    /// # Errors
    /// See [`MalformedSnapshot`].
    pub fn build(self) -> Result<PartitionSnapshot, MalformedSnapshot> {
        if self.is_too_large {
            return Err(MalformedSnapshot::TooLarge);
        }
        self.snapshot.check()?;
        Ok(self.snapshot)
    }

    /// Builds the snapshot of an engine's messages. Only debug builds check it.
    pub(crate) fn build_with(self, messages: SnapshotMessages) -> PartitionSnapshot {
        let snapshot = PartitionSnapshot { messages, ..self.snapshot };
        debug_assert_eq!(snapshot.check(), Ok(()), "an engine takes out only what another one can adopt");
        snapshot
    }
}

/// Why no engine can adopt a snapshot. The sender breaks the rules of the format, so there is no use in sending it
/// again.
#[derive(Copy, Clone, Eq, PartialEq, Debug, thiserror::Error)]
pub enum MalformedSnapshot {
    /// A name is empty, two groups have the same name, or the queue is an inbox.
    #[error("a name is empty or duplicate, or the queue is an inbox")]
    Name,
    /// There are no messages.
    #[error("the snapshot holds no messages")]
    NoMessages,
    /// There are too many messages or groups, or a payload or the name of an inbox is too long.
    #[error("the snapshot has too many messages or groups, or a payload or name is too long")]
    TooLarge,
    /// A group's position, the index of a redelivery or its attempts are out of range, or redeliveries are out of
    /// order.
    #[error("a group's position does not fit the messages")]
    Position,
    /// Every group has already consumed one of the messages, so it should not have been sent.
    #[error("every group has already consumed one of the messages")]
    Consumed,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(name: &str, fresh_from: u32, returned: &[(u32, u32)]) -> GroupPosition {
        let returned = returned.iter().map(|&(message, attempts)| Redelivery { message, attempts }).collect();
        GroupPosition { name: name.into(), fresh_from, returned }
    }

    fn build(queue: &str, messages: usize, groups: &[GroupPosition]) -> Result<PartitionSnapshot, MalformedSnapshot> {
        let mut builder = SnapshotBuilder::new(TenantId::DEFAULT, queue, "p");
        for group in groups {
            builder.group(group.clone());
        }
        for n in 0..messages {
            builder.message(n as u64, &[n as u8; 3], None);
        }
        builder.build()
    }

    #[test]
    fn a_snapshot_reads_back_as_it_was_built() {
        let mut builder = SnapshotBuilder::new(TenantId([3; 16]), "q", "p");
        builder.message(7, b"", None);
        builder.message(5, b"ask", Some("_inbox.mine"));
        builder.message(1 << 50, b"x", None);
        let mut parcel = builder.build().expect("well-formed");
        parcel.advance_age(2);
        let seen: Vec<_> = parcel.messages().map(|m| (m.age_ms, m.payload, m.reply_to)).collect();
        let expected: [(u64, &[u8], Option<&str>); 3] =
            [(9, b"", None), (7, b"ask", Some("_inbox.mine")), ((1 << 50) + 2, b"x", None)];
        assert_eq!(seen, expected);
        assert_eq!((parcel.tenant(), parcel.queue(), parcel.partition()), (TenantId([3; 16]), "q", "p"));
        assert_eq!(
            (parcel.payload_bytes(), parcel.message_bytes()),
            (4, 4 + 2 + 11 + CallTerms::BYTES as u64 + 3 * MESSAGE_BYTES)
        );
    }

    #[test]
    fn a_snapshot_that_no_engine_could_adopt_is_malformed() {
        use MalformedSnapshot::{Consumed, Name, NoMessages, Position, TooLarge};
        assert!(build("q", 2, &[]).is_ok());
        assert!(build("q", 2, &[group("a", 2, &[(0, 3)]), group("b", 1, &[])]).is_ok());
        for (queue, messages, groups, error) in [
            ("", 1, vec![], Name),
            ("_inbox.mine", 1, vec![], Name),
            ("q", 1, vec![group("", 0, &[])], Name),
            ("q", 1, vec![group("a", 0, &[]), group("a", 0, &[])], Name),
            ("q", 0, vec![], NoMessages),
            ("q", 0, vec![group("a", 0, &[])], NoMessages),
            ("q", 2, vec![group("a", 3, &[])], Position),
            ("q", 2, vec![group("a", 1, &[(1, 1)])], Position),
            ("q", 3, vec![group("a", 3, &[(1, 1), (0, 1), (2, 1)])], Position),
            ("q", 2, vec![group("a", 2, &[(0, 1), (0, 1), (1, 1)])], Position),
            ("q", 1, vec![group("a", 1, &[(0, u32::MAX)])], Position),
            ("q", 2, vec![group("a", 1, &[])], Consumed),
            ("q", 2, vec![group("a", 2, &[(0, 1)]), group("b", 2, &[(0, 0)])], Consumed),
        ] {
            assert_eq!(build(queue, messages, &groups), Err(error), "{queue:?} {messages} {groups:?}");
        }
        let mut builder = SnapshotBuilder::new(TenantId::DEFAULT, "q", "p");
        builder.message(0, b"", Some(&"x".repeat(65_536)));
        assert_eq!(builder.build(), Err(TooLarge));
    }
}
