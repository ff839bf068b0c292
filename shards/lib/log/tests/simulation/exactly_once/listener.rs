//! What the handlers of a broker do with the requests of transactional producers.
//!
//! Any broker serves any call here. Real ones refuse those for an id that they do not own, but may disagree on the owner.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use queen_kafka::transaction::{Accepted, Exchange, Next, Refusal, TransactionCall};
use queen_model::{
    kafka::{
        groups::{GroupId, GroupJob, GroupOutcome, OffsetWrite},
        request::{BatchOffsets, PartitionError, ProducePart, ProduceRequest},
        transactions::{ProduceTransaction, StagedOffsets, TransactionAnswer, TransactionRequest, TransactionalId},
    },
    request::{Answer, Request},
};

use super::{Scene, events::Event, ledger::GROUP_PREFIX};
use crate::{
    clients::TENANT,
    cluster::{Token, partition},
};

/// The group whose offsets the transactions of an id commit.
pub fn group_of(id: &TransactionalId) -> Arc<str> {
    format!("{GROUP_PREFIX}{}", id.name).into()
}

/// A request as it travels to a broker.
#[derive(Clone, Debug)]
pub enum Message {
    Call(TransactionCall),
    /// TxnOffsetCommit.
    Offset(TransactionCall, OffsetWrite),
    Produce {
        adds_partitions: bool,
        parts: Vec<Part>,
    },
}

#[derive(Clone, Debug)]
pub struct Part {
    pub index: usize,
    pub bytes: Bytes,
    pub has_predecessor: bool,
}

#[derive(Debug)]
pub enum Reply {
    Accepted(Accepted),
    Refused(Refusal),
    Produced(Vec<Result<BatchOffsets, PartitionError>>),
    /// The store has failed.
    Failed,
}

/// A request that a broker works on.
struct Handler {
    /// The token of its first request to the log, by which its client knows it.
    first: Token,
    id: TransactionalId,
    broker: usize,
    task: Task,
    /// Whether it has acted on an answer of the log.
    has_begun: bool,
}

enum Task {
    /// With the offset to stage afterwards.
    Coordinate(Box<Exchange>, Option<OffsetWrite>),
    Stage(Accepted),
    Produce,
}

/// The handlers of all brokers, by the token that each waits for.
#[derive(Default)]
pub struct Listener(BTreeMap<Token, Handler>);

impl Listener {
    pub fn accept(&mut self, scene: &mut Scene, broker: usize, id: &TransactionalId, message: Message) -> Token {
        let entropy = scene.cluster.random.next_u64();
        let mut coordinate = |call, offset| {
            let is_rival = |other: &Handler| other.id == *id && other.broker != broker;
            let mut calls = self.0.values().filter(|other| matches!(other.task, Task::Coordinate(..)));
            scene.events.note_if(calls.any(is_rival), Event::TwoCoordinators);
            let exchange = Box::new(Exchange::new(id.clone(), call, entropy));
            (Request::KafkaTransaction(Box::new(exchange.first_request())), Task::Coordinate(exchange, offset))
        };
        let (request, task) = match message {
            Message::Call(call) => coordinate(call, None),
            Message::Offset(call, offset) => coordinate(call, Some(offset)),
            Message::Produce { adds_partitions, parts } => {
                let transaction = Some(ProduceTransaction { id: Arc::clone(&id.name), adds_partitions });
                let part = |Part { index, bytes, has_predecessor }| ProducePart {
                    to: partition(index),
                    bytes: bytes.into(),
                    has_predecessor,
                };
                let parts = parts.into_iter().map(part).collect();
                (Request::Produce(ProduceRequest { tenant: TENANT, transaction, parts }), Task::Produce)
            }
        };
        let first = scene.cluster.submit(broker, request);
        self.0.insert(first, Handler { first, id: id.clone(), broker, task, has_begun: false });
        first
    }

    /// Drops a call that has not read its row yet.
    pub fn drop_if_unread(&mut self, first: Token) {
        self.0.retain(|_, handler| handler.first != first || handler.has_begun);
    }

    pub fn crash(&mut self, broker: usize) {
        self.0.retain(|_, handler| handler.broker != broker);
    }

    /// Takes an answer of the log. If that ends a request, returns its first token and the reply.
    pub fn advance(&mut self, scene: &mut Scene, token: Token, answer: Answer) -> Option<(Token, Reply)> {
        let mut handler = self.0.remove(&token)?;
        let done = |reply| Some((handler.first, reply));
        let request = match (&mut handler.task, answer) {
            (Task::Coordinate(exchange, offset), Answer::KafkaTransaction(answer)) => {
                scene.events.note_if(*answer == TransactionAnswer::Conflict, Event::RowConflict);
                let next = exchange.advance(*answer);
                handler.has_begun |= !matches!(next, Next::Ask(TransactionRequest::Read(_)));
                match next {
                    Next::Ask(request) => Request::KafkaTransaction(Box::new(request)),
                    Next::Done(Err(refusal)) => return done(Reply::Refused(refusal)),
                    Next::Done(Ok(accepted)) => {
                        let Some(offset) = offset.take() else { return done(Reply::Accepted(accepted)) };
                        handler.task = Task::Stage(accepted);
                        Request::KafkaGroups(GroupJob::Stage(StagedOffsets {
                            group: GroupId { tenant: TENANT, name: group_of(&handler.id) },
                            fence: None,
                            id: Arc::clone(&handler.id.name),
                            serial: accepted.serial,
                            offsets: vec![offset],
                        }))
                    }
                }
            }
            (Task::Stage(accepted), Answer::KafkaGroups(GroupOutcome::Staged(is_staged))) => {
                return done(if is_staged { Reply::Accepted(*accepted) } else { Reply::Refused(Refusal::Fenced) });
            }
            (Task::Produce, Answer::Produced(results)) => return done(Reply::Produced(results)),
            (_, Answer::Failed(_)) => return done(Reply::Failed),
            (_, other) => panic!("an answer of the wrong kind: {other:?}"),
        };
        self.0.insert(scene.cluster.submit(handler.broker, request), handler);
        None
    }
}
