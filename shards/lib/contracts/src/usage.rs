//! What tenants ask of durable queues.

use std::ops::{AddAssign, Sub};

use queen_model::{kafka::request::ProducePart, request::PushPart};

/// What a tenant has asked of durable queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableUsage {
    /// Pushes, pops, fetches, acks and transactions.
    pub requests: u64,
    /// Pushed messages, duplicates included.
    pub messages: u64,
    /// Their bytes: payloads, transaction ids, and some bytes more for each message.
    pub bytes: u64,
}

impl DurableUsage {
    /// The records in Kafka's batches, and their bytes as they were sent.
    #[must_use]
    pub fn of_batches(parts: &[ProducePart]) -> Self {
        Self {
            requests: 0,
            messages: parts.iter().map(|part| part.batch().offsets()).sum(),
            bytes: parts.iter().map(|part| part.bytes.len() as u64).sum(),
        }
    }

    /// The messages that a transaction pushes or schedules.
    #[must_use]
    pub fn of_transaction(transaction: &queen_model::transaction::TransactionRequest) -> Self {
        let mut usage = Self::of_messages(&transaction.pushes);
        for op in &transaction.timers.ops {
            if let queen_model::timer::TimerOp::Schedule { message, .. } = op {
                usage += Self { requests: 0, messages: 1, bytes: message.bytes() };
            }
        }
        let changes = transaction.cycle().into_iter().flat_map(|cycle| &*cycle.changes);
        usage.bytes += changes.map(|change| change.bytes.cast_unsigned()).sum::<u64>();
        usage
    }

    /// The messages of a request, without the request itself.
    #[must_use]
    pub fn of_messages(parts: &[PushPart]) -> Self {
        Self {
            requests: 0,
            messages: parts.iter().map(|part| part.records.len() as u64).sum(),
            bytes: parts.iter().map(|part| part.records.bytes.len() as u64).sum(),
        }
    }
}

impl AddAssign for DurableUsage {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

impl Sub for DurableUsage {
    type Output = Self;

    /// The difference, or 0 where `other` has more.
    fn sub(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_sub(other.requests),
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}
