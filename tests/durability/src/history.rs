//! What the clients did and how the broker responded. [`crate::judge`] checks this history.
//!
//! Times are nanoseconds since the start of the run, all from one clock. Messages are identified by their index in
//! [`History::messages`], which their payload contains.

use std::{
    collections::{HashMap, HashSet},
    net::SocketAddr,
};

use crate::{
    produce::{pad, partition_name},
    wire::PoppedMessage,
};

/// The index of a message in its history.
pub type MessageNumber = usize;

/// Everything that was recorded.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All consumer groups. Each must get every message.
    pub groups: Vec<Group>,
    /// How many retries a message has before it becomes a dead letter. `None` if messages never do.
    pub retry_limit: Option<u32>,
    /// All messages, whether their push succeeded or not.
    pub messages: Vec<Message>,
    /// Responses to pushes.
    pub pushes: Vec<PushRecord>,
    /// Messages that consumers received.
    pub deliveries: Vec<Delivery>,
    /// Acks that consumers sent.
    pub acks: Vec<Ack>,
    /// Transactions that moved messages to another queue.
    pub moves: Vec<Move>,
    /// Auto-ack pops without a response: for each, how many messages it may have acked.
    pub lost_pops: Vec<usize>,
    /// Auto-ack pops with an empty response from a broker that was stopping: the time, and how many messages each may
    /// have acked.
    pub interrupted_pops: Vec<(u64, usize)>,
    /// Valid requests that the broker rejected.
    pub rejections: Vec<String>,
    /// Requests without a response, or with one that leaves open whether they had an effect.
    pub unanswered: u64,
}

/// A message that was or will be pushed.
#[derive(Clone, Debug)]
pub struct Message {
    /// The number of its partition.
    pub partition: usize,
    /// The number of its producer.
    pub producer: usize,
    /// Its sequence number within its partition and producer.
    pub sequence: u64,
    /// Its transaction id.
    pub transaction_id: String,
}

/// The response to a push, for one message.
#[derive(Clone, Debug)]
pub struct PushRecord {
    /// The message.
    pub message: MessageNumber,
    /// What the broker did with it.
    pub status: PushStatus,
    /// The message id, if the response has one.
    pub message_id: Option<String>,
    /// The offset, if the response has one.
    pub offset: Option<u64>,
    /// Whether an earlier push of the message may have succeeded, by the client or by its broker.
    pub is_retry: bool,
}

/// What the broker did with a pushed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushStatus {
    /// Stored it.
    Queued,
    /// Found that it was stored already.
    Duplicate,
    /// Buffered it until it can be stored.
    Buffered,
}

/// Messages of one partition from one pop.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The consumer group.
    pub group: Group,
    /// The number of the partition.
    pub partition: usize,
    /// The id of the partition.
    pub partition_id: String,
    /// The lease, or `None` for an auto-ack pop.
    pub lease: Option<Lease>,
    /// When the pop was sent.
    pub sent_ns: u64,
    /// When the response arrived.
    pub answered_ns: u64,
    /// The messages in the order of the response.
    pub messages: Vec<DeliveredMessage>,
}

/// A lease, with its id from the response and its duration from the request.
#[derive(Clone, Debug)]
pub struct Lease {
    /// The lease id.
    pub id: String,
    /// Its duration.
    pub lasts_ns: u64,
}

/// A message as a consumer received it.
#[derive(Clone, Debug)]
pub struct DeliveredMessage {
    /// The message, or `None` if payload, transaction id and partition do not match a pushed message.
    pub message: Option<MessageNumber>,
    /// The message id from the broker.
    pub message_id: String,
    /// The offset, if the response has one.
    pub offset: Option<u64>,
}

/// A consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Group {
    /// A group whose consumers lease and ack messages.
    Leased(usize),
    /// A group with one consumer whose pops ack the messages.
    AutoAck,
    /// A group whose consumers move messages to another queue, in transactions that also ack them.
    Moving,
}

/// An ack of messages of one partition under one lease.
#[derive(Clone, Debug)]
pub struct Ack {
    /// The consumer group.
    pub group: Group,
    /// The number of the partition.
    pub partition: usize,
    /// The lease id.
    pub lease_id: String,
    /// When the ack was sent.
    pub sent_ns: u64,
    /// When the response arrived, or `None` without a response.
    pub answered_ns: Option<u64>,
    /// The broker that it was sent to.
    pub broker: SocketAddr,
    /// The acked messages.
    pub items: Vec<AckItem>,
}

impl Ack {
    /// Whether the broker has refused one of its items.
    pub fn has_rejected_item(&self) -> bool {
        self.items.iter().any(|item| item.outcome.as_ref().is_some_and(AckOutcome::is_rejected))
    }

    /// Leaves it open whether it was applied.
    pub fn forget_response(&mut self) {
        self.answered_ns = None;
        self.items.iter_mut().for_each(|item| item.outcome = None);
    }
}

/// The part of an ack for one message.
#[derive(Clone, Debug)]
pub struct AckItem {
    /// The message.
    pub message: MessageNumber,
    /// The status that the consumer reported.
    pub status: AckStatus,
    /// The result, or `None` without a response.
    pub outcome: Option<AckOutcome>,
}

/// The result of an ack for one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AckOutcome {
    /// The ack was applied.
    Accepted,
    /// It has succeeded and changed nothing, as when it was applied before.
    Repeated,
    /// The message has used up its retries and is now a dead letter. It is not redelivered.
    DeadLetter,
    /// The ack was not applied, usually because the lease has expired. Contains the broker's error.
    Rejected(String),
}

impl AckOutcome {
    /// Whether the ack was not applied.
    pub fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }
}

/// The index of a transaction in its history.
pub type MoveNumber = usize;

/// A transaction that acks messages, pushes each to another queue and adds their number to a counter.
#[derive(Clone, Debug)]
pub struct Move {
    /// The messages.
    pub messages: Vec<MessageNumber>,
    /// Whether it was committed, or `None` without a response.
    pub is_committed: Option<bool>,
    /// How many times it was sent.
    pub sent: u32,
}

/// The status that a consumer reports for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckStatus {
    /// The message was processed.
    Completed,
    /// Processing failed. The message is to be redelivered.
    Failed,
    /// The consumer returns the message. It is to be redelivered.
    Retry,
}

impl AckStatus {
    /// The value on the wire.
    pub fn text(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Retry => "retry",
        }
    }
}

/// If there is a retry limit, every message whose number is a multiple of this fails each time.
const FAILURE_INTERVAL: usize = 100;

/// The final log as a new group reads it from the beginning.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The messages of each partition in order.
    pub partitions: Vec<Vec<DeliveredMessage>>,
    /// For each partition of the queue with the moved messages, in order: the message and the transaction that moved it,
    /// or `None` for an unknown message.
    pub moved: Vec<Vec<Option<(MessageNumber, MoveNumber)>>>,
    /// The counter of moved messages.
    pub counter: u64,
}

impl History {
    /// The number of messages in committed transactions.
    pub fn moved(&self) -> usize {
        self.moves.iter().filter(|by| by.is_committed == Some(true)).map(|by| by.messages.len()).sum()
    }

    /// Whether every group has got every message, except for those that auto-ack pops may have lost.
    pub fn is_consumed(&self) -> bool {
        let delivered = |group: Group| {
            let messages = self.deliveries.iter().filter(|to| to.group == group).flat_map(|to| &to.messages);
            messages.filter_map(|seen| seen.message).collect::<HashSet<_>>().len()
        };
        let consumed = |group: Group| match group {
            Group::Leased(_) => delivered(group),
            Group::AutoAck => delivered(group) + self.lost_pops.iter().sum::<usize>(),
            Group::Moving => self.moved(),
        };
        self.groups.iter().all(|&group| consumed(group) >= self.messages.len())
    }

    /// Whether consumers let this message fail until it becomes a dead letter. If there is a retry limit, no other
    /// message fails.
    pub fn always_fails(&self, message: MessageNumber) -> bool {
        self.retry_limit.is_some() && message.is_multiple_of(FAILURE_INTERVAL)
    }

    /// Identifies a received message. `None` if its payload, transaction id and partition were not pushed together.
    pub fn identify(&self, popped: &PoppedMessage) -> Option<MessageNumber> {
        let number = usize::try_from(popped.payload["message"].as_u64()?).ok()?;
        let message = self.messages.get(number)?;
        let is_it = message.transaction_id == popped.transaction_id
            && partition_name(message.partition) == popped.partition
            && popped.payload["pad"] == pad(number);
        is_it.then_some(number)
    }

    /// Identifies a message that was moved. `None` if no transaction pushed its payload, transaction id and partition
    /// together.
    pub fn identify_moved(&self, popped: &PoppedMessage) -> Option<(MessageNumber, MoveNumber)> {
        let number = |key: &str| usize::try_from(popped.payload[key].as_u64()?).ok();
        let (message, by) = (number("message")?, number("move")?);
        let original = self.messages.get(message)?;
        let is_it = self.moves.get(by)?.messages.contains(&message)
            && moved_id(&original.transaction_id) == popped.transaction_id
            && partition_name(original.partition) == popped.partition;
        is_it.then_some((message, by))
    }
}

/// The transaction id that a message has after its move.
pub fn moved_id(transaction_id: &str) -> String {
    format!("moved {transaction_id}")
}

impl Log {
    /// The position of each message in its partition. A duplicated message has its first position.
    pub fn positions(&self) -> HashMap<MessageNumber, usize> {
        let mut positions = HashMap::new();
        for partition in &self.partitions {
            for (position, seen) in partition.iter().enumerate() {
                if let Some(message) = seen.message {
                    positions.entry(message).or_insert(position);
                }
            }
        }
        positions
    }
}
