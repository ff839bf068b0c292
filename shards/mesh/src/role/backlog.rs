//! Messages of peers that wait for the roles which they are for.
//!
//! Handshakes, heartbeats and farewells come over the same connections as hints. If they waited for a busy store role,
//! brokers would disagree on the members, and two would serve one partition. So hints are dropped well before reading
//! has to stop.

use std::collections::VecDeque;

use queen_fabric::ShardId;
use queen_wire::mesh::Message;

/// While the messages hold this much memory, further hints are dropped.
const HINTS_BYTES_MAX: usize = 4 << 20;

/// While they hold this much, nothing more is to be read.
const BYTES_MAX: usize = 2 * HINTS_BYTES_MAX;

/// The most messages in a batch.
const BATCH_MAX: usize = 64;

/// A batch ends once it holds this much, which keeps the turn of its role short.
const BATCH_BYTES: usize = 64 << 10;

/// The messages in the order of their arrival, each with its role.
#[derive(Default)]
pub(super) struct Backlog {
    messages: VecDeque<(ShardId, Message)>,
    bytes: usize,
}

impl Backlog {
    /// Adds a message. False if it is a hint for which there is no room.
    pub(super) fn push(&mut self, to: ShardId, message: Message) -> bool {
        if self.bytes >= HINTS_BYTES_MAX && matches!(message, Message::Available(_) | Message::Dirty(_)) {
            return false;
        }
        self.bytes += message.held_bytes();
        self.messages.push_back((to, message));
        true
    }

    /// Whether nothing more is to be read.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Takes the oldest messages, as far as they are for the same role.
    pub(super) fn take_batch(&mut self) -> Option<(ShardId, Vec<Message>)> {
        let &(to, _) = self.messages.front()?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_MAX
            && bytes < BATCH_BYTES
            && let Some((_, message)) = self.messages.pop_front_if(|(next, _)| *next == to)
        {
            bytes += message.held_bytes();
            batch.push(message);
        }
        self.bytes -= bytes;
        Some((to, batch))
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use queen_wire::mesh::{PartitionHint, QueueName};

    use super::*;

    fn hint(name_bytes: usize) -> Message {
        Message::Available(vec![PartitionHint { queue: "q".repeat(name_bytes), ..PartitionHint::default() }])
    }

    fn change(name_bytes: usize) -> Message {
        Message::ConfigSet(QueueName { queue: "q".repeat(name_bytes), tenant: None })
    }

    #[test]
    fn hints_are_dropped_before_it_is_full_and_other_messages_never() {
        let mut backlog = Backlog::default();
        assert!(backlog.push(0, hint(HINTS_BYTES_MAX)));
        assert!(!backlog.push(0, hint(1)));
        assert!(!backlog.is_full());
        assert!(backlog.push(0, change(BYTES_MAX - HINTS_BYTES_MAX)));
        assert!(backlog.is_full());
        assert!(backlog.push(0, Message::Maintenance(true)));

        while backlog.take_batch().is_some() {}
        assert!(!backlog.is_full());
        assert!(backlog.push(0, hint(1)));
    }

    #[test]
    fn a_batch_ends_at_its_length_at_its_bytes_and_at_another_role() {
        let mut backlog = Backlog::default();
        let others = [(0, hint(BATCH_BYTES)), (0, change(1)), (1, change(2)), (0, change(3))];
        let pushed: Vec<_> = iter::repeat_n((0, hint(1)), BATCH_MAX + 1).chain(others).collect();
        for (to, message) in pushed.clone() {
            assert!(backlog.push(to, message));
        }
        let batches: Vec<_> = iter::from_fn(|| backlog.take_batch()).collect();
        let lengths: Vec<_> = batches.iter().map(|(to, batch)| (*to, batch.len())).collect();
        assert_eq!(lengths, [(0, BATCH_MAX), (0, 2), (0, 1), (1, 1), (0, 1)]);
        assert!(batches.iter().flat_map(|(_, batch)| batch).eq(pushed.iter().map(|(_, message)| message)));
    }
}
