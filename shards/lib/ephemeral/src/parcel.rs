//! Partition snapshots, which carry a partition from one engine to another.
//!
//! [`Engine::take_out`](crate::Engine::take_out) makes a [`PartitionSnapshot`] and
//! [`Engine::put_in`](crate::Engine::put_in) adopts it. A [`SnapshotBuilder`] collects a snapshot that arrives over the
//! network. It takes any input, but builds only snapshots that an engine can adopt. All payloads are in one buffer, so
//! a million small ones do not need a million allocations.

use queen_ids::TenantId;

use crate::Millis;
use crate::engine::{GROUP_BYTES, MESSAGE_BYTES, PARTITION_BYTES, QUEUE_BYTES};
use crate::inbox::is_inbox;
use crate::payload::{PAYLOAD_MAX_BYTES, reply_to_bytes};

/// A partition snapshot: the messages of one partition, and what each consumer group of the queue has consumed of them.
/// There is at least one message. Each message is one that at least one group has not consumed, unless the queue has no
/// groups.
#[derive(Clone, Eq, PartialEq, Debug)]
pub struct PartitionSnapshot {
    tenant: TenantId,
    queue: Box<str>,
    partition: Box<str>,
    messages: Vec<Item>,
    payloads: Vec<u8>,
    groups: Vec<GroupPosition>,
}

#[derive(Clone, Eq, PartialEq, Debug)]
struct Item {
    age_ms: u64,
    /// The end of its payload in the buffer. The payload begins where the previous one ends.
    end: usize,
    reply_to: Option<Box<str>>,
}

/// One message of a snapshot.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct SnapshotMessage<'a> {
    /// Milliseconds since it was pushed.
    pub age_ms: u64,
    /// The bytes that were pushed.
    pub payload: &'a [u8],
    /// The inbox that the reply goes to, if the message is a request.
    pub reply_to: Option<&'a str>,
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

    /// The messages, in order. Skipping ahead with `messages().skip(n)` costs nothing.
    pub fn messages(&self) -> impl ExactSizeIterator<Item = SnapshotMessage<'_>> + DoubleEndedIterator {
        (0..self.messages.len()).map(|at| self.message(at))
    }

    fn message(&self, at: usize) -> SnapshotMessage<'_> {
        let start = at.checked_sub(1).map_or(0, |before| self.messages[before].end);
        let Item { age_ms, end, reply_to } = &self.messages[at];
        SnapshotMessage { age_ms: *age_ms, payload: &self.payloads[start..*end], reply_to: reply_to.as_deref() }
    }

    /// Every group of the queue, in no particular order.
    pub fn groups(&self) -> &[GroupPosition] {
        &self.groups
    }

    /// The total length of the payloads.
    pub const fn payload_bytes(&self) -> u64 {
        self.payloads.len() as u64
    }

    /// The maximum amount by which [`Engine::memory_bytes`](crate::Engine::memory_bytes) grows when an engine adopts
    /// the snapshot.
    pub fn memory_bytes(&self) -> u64 {
        QUEUE_BYTES + PARTITION_BYTES + self.groups.len() as u64 * GROUP_BYTES + self.message_bytes()
    }

    /// What the messages add to the engine's memory.
    pub(crate) fn message_bytes(&self) -> u64 {
        let names: usize = self.messages.iter().map(|item| reply_to_bytes(item.reply_to.as_deref())).sum();
        self.payload_bytes() + names as u64 + self.messages.len() as u64 * MESSAGE_BYTES
    }

    /// Adds the time that the snapshot spent between two engines to the age of its messages.
    pub fn advance_age(&mut self, by_ms: Millis) {
        for item in &mut self.messages {
            item.age_ms = item.age_ms.saturating_add(by_ms);
        }
    }

    fn check(&self) -> Result<(), MalformedSnapshot> {
        let named = [&self.queue, &self.partition].into_iter().chain(self.groups.iter().map(|group| &group.name));
        if named.into_iter().any(|name| name.is_empty()) || is_inbox(&self.queue) {
            return Err(MalformedSnapshot::Name);
        }
        if self.messages.is_empty() {
            return Err(MalformedSnapshot::NoMessages);
        }
        let count = u32::try_from(self.messages.len()).map_err(|_| MalformedSnapshot::TooLarge)?;
        let fits = |message: SnapshotMessage<'_>| {
            let name_bytes = message.reply_to.map_or(0, str::len);
            message.payload.len() as u64 <= PAYLOAD_MAX_BYTES && name_bytes <= usize::from(u16::MAX)
        };
        if self.groups.len() > usize::from(u16::MAX) || !self.messages().all(fits) {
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
pub struct SnapshotBuilder(PartitionSnapshot);

impl SnapshotBuilder {
    /// An empty snapshot of a partition.
    pub fn new(tenant: TenantId, queue: &str, partition: &str) -> Self {
        Self(PartitionSnapshot {
            tenant,
            queue: queue.into(),
            partition: partition.into(),
            messages: Vec::new(),
            payloads: Vec::new(),
            groups: Vec::new(),
        })
    }

    /// Reserves memory for more messages and payload bytes.
    pub fn reserve(&mut self, messages: usize, payload_bytes: usize) {
        self.0.messages.reserve_exact(messages);
        self.0.payloads.reserve_exact(payload_bytes);
    }

    /// Adds the next message.
    pub fn message(&mut self, age_ms: u64, payload: &[u8], reply_to: Option<&str>) {
        self.0.payloads.extend_from_slice(payload);
        let end = self.0.payloads.len();
        self.0.messages.push(Item { age_ms, end, reply_to: reply_to.map(Into::into) });
    }

    /// The number of messages so far.
    pub const fn messages(&self) -> usize {
        self.0.messages.len()
    }

    /// The total length of their payloads.
    pub const fn payload_bytes(&self) -> u64 {
        self.0.payload_bytes()
    }

    /// Adds a group. Its position may refer to messages that are added later.
    pub fn group(&mut self, group: GroupPosition) {
        self.0.groups.push(group);
    }

    /// Builds the snapshot.
    ///
    /// # Errors
    /// See [`MalformedSnapshot`].
    pub fn build(self) -> Result<PartitionSnapshot, MalformedSnapshot> {
        self.0.check()?;
        Ok(self.0)
    }

    /// Builds a snapshot that an engine made. Only debug builds check it.
    pub(crate) fn build_unchecked(self) -> PartitionSnapshot {
        debug_assert_eq!(self.0.check(), Ok(()), "an engine takes out only what another one can adopt");
        self.0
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
        builder.message(u64::MAX, b"x", None);
        let mut parcel = builder.build().expect("well-formed");
        parcel.advance_age(2);
        let seen: Vec<_> = parcel.messages().map(|m| (m.age_ms, m.payload, m.reply_to)).collect();
        let expected: [(u64, &[u8], Option<&str>); 3] =
            [(9, b"", None), (7, b"ask", Some("_inbox.mine")), (u64::MAX, b"x", None)];
        assert_eq!(seen, expected);
        assert_eq!((parcel.tenant(), parcel.queue(), parcel.partition()), (TenantId([3; 16]), "q", "p"));
        assert_eq!((parcel.payload_bytes(), parcel.message_bytes()), (4, 4 + 2 + 11 + 3 * MESSAGE_BYTES));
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
