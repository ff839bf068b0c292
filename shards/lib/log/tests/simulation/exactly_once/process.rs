//! A process with a transactional producer, which behaves like the Java client in either protocol.
//!
//! It repeats a request until that is accepted or refused for good, and checks that no refusal is without cause.

use std::{
    fmt::Debug,
    ops::{ControlFlow, Range},
};

use queen_kafka::transaction::{Accepted, EPOCH_MAX, Refusal, TransactionCall};
use queen_model::{
    id::Uuid,
    kafka::{
        groups::{CommittedOffset, OffsetWrite},
        request::{BatchOffsets, PartitionError, PartitionKey},
        transactions::{Decision, ProducerEpoch, TransactionalId},
    },
    record::Producer,
};

use super::{
    PARTITIONS, Scene,
    events::Event,
    ledger::{self, RecordNumber, TransactionNumber},
    listener::{Message, Part, Reply, group_of},
    producers::TIMEOUT_MAX_US,
};
use crate::cluster::{Cluster, QUEUE, QUEUE_ID, Token, partition};

/// A transaction has fewer batches for a partition than that remembers of a producer.
const BATCHES_MAX: usize = 4;

/// A partition of a topic that was deleted after a transaction had added it.
const DELETED: PartitionKey = PartitionKey { topic: Uuid([9; 16]), index: 0 };

pub struct Process {
    pub id: TransactionalId,
    pub broker: usize,
    /// Whether it speaks the protocol of KIP-890.
    is_v2: bool,
    timeout_ms: u32,
    producer: ProducerEpoch,
    sequences: [u32; PARTITIONS],
    transaction: Option<Transaction>,
    /// It sends nothing else until this is answered.
    call: Option<Call>,
    /// Whether it has been refused, and tries to go on.
    is_recovering: bool,
    /// Whether it only commits for a process that has died.
    is_heir: bool,
    paused_until_us: u64,
}

struct Transaction {
    number: TransactionNumber,
    added: [bool; PARTITIONS],
    has_group: bool,
    has_offset: bool,
    batches: Vec<Batch>,
}

struct Batch {
    index: usize,
    sequence: u32,
    records: Range<RecordNumber>,
    /// Whether an earlier one was not acknowledged when this one was last sent.
    has_predecessor: bool,
    state: BatchState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchState {
    Unsent,
    /// It is in the message that is about to be sent.
    Leaving,
    Sent(Token),
    Acknowledged,
}

struct Call {
    message: Message,
    token: Option<Token>,
    tries: u32,
}

impl Transaction {
    fn is_acknowledged(&self) -> bool {
        self.batches.iter().all(|batch| batch.state == BatchState::Acknowledged)
    }

    /// Takes the oldest unsent batch of each partition.
    fn take_parts(&mut self, producer: ProducerEpoch) -> Vec<Part> {
        let (mut parts, mut is_pending) = (Vec::<Part>::new(), [false; PARTITIONS]);
        for batch in self.batches.iter_mut().filter(|batch| batch.state != BatchState::Acknowledged) {
            let (index, has_predecessor) = (batch.index, std::mem::replace(&mut is_pending[batch.index], true));
            if batch.state == BatchState::Unsent && parts.iter().all(|part| part.index != index) {
                (batch.state, batch.has_predecessor) = (BatchState::Leaving, has_predecessor);
                let producer = Producer { id: producer.id, epoch: producer.epoch, sequence: batch.sequence };
                let bytes = ledger::batch(batch.records.clone(), |writer| writer.finish_transactional(producer));
                parts.push(Part { index, bytes, has_predecessor });
            }
        }
        parts
    }
}

impl Process {
    pub fn start(cluster: &mut Cluster, id: TransactionalId) -> Self {
        let mut process = Self {
            id,
            broker: cluster.any_broker(),
            is_v2: cluster.random.chance(50),
            timeout_ms: (cluster.random.within(TIMEOUT_MAX_US / 10..=TIMEOUT_MAX_US) / 1000) as u32,
            producer: ProducerEpoch::default(),
            sequences: [0; PARTITIONS],
            transaction: None,
            call: None,
            is_recovering: false,
            is_heir: false,
            paused_until_us: 0,
        };
        process.init(None);
        process
    }

    pub fn pause_until(&mut self, until_us: u64) {
        self.paused_until_us = until_us;
    }

    /// If it is committing, it dies. Another process has its id and epoch from a checkpoint, as in Flink.
    pub fn leave_commit_to_heir(&mut self, cluster: &mut Cluster) {
        if let Some(Call { message: Message::Call(call), .. }) = &mut self.call
            && let TransactionCall::End { decision: Decision::Commit, raises_epoch, .. } = call
        {
            self.is_v2 &= cluster.random.chance(50);
            (self.is_heir, *raises_epoch) = (true, self.is_v2);
        }
    }

    /// Whether a broker can tell that a copy of this message is out of date. If an end or an offset of the first protocol
    /// arrives in the next transaction, Apache Kafka takes it for a part of that too. This is why there is a second.
    pub fn may_arrive_late(&self, message: &Message) -> bool {
        self.is_v2 || !matches!(message, Message::Call(TransactionCall::End { .. }) | Message::Offset(..))
    }

    /// Connects to a broker, where it sends everything again. Returns the token of a call that must not arrive late.
    pub fn reconnect(&mut self, broker: usize) -> Option<Token> {
        self.broker = broker;
        for batch in self.batches().filter(|batch| batch.state != BatchState::Acknowledged) {
            batch.state = BatchState::Unsent;
        }
        let token = self.call.as_mut()?.token.take();
        token.filter(|_| self.call.as_ref().is_some_and(|call| !self.may_arrive_late(&call.message)))
    }

    fn batches(&mut self) -> impl Iterator<Item = &mut Batch> {
        self.transaction.iter_mut().flat_map(|transaction| &mut transaction.batches)
    }

    fn call(&mut self, call: TransactionCall) {
        self.call = Some(Call { message: Message::Call(call), token: None, tries: 0 });
    }

    fn init(&mut self, given: Option<ProducerEpoch>) {
        self.transaction = None;
        self.call(TransactionCall::Init { timeout_ms: self.timeout_ms, given });
    }

    fn end(&mut self, decision: Decision) {
        self.call(TransactionCall::End { producer: self.producer, decision, raises_epoch: self.is_v2 });
    }

    /// What it sends next. The caller reports the token to [`sent`](Self::sent).
    pub fn next_message(&mut self, scene: &mut Scene) -> Option<Message> {
        if scene.cluster.now_us < self.paused_until_us {
            return None;
        }
        if self.call.is_none() && self.batches().all(|batch| batch.state != BatchState::Unsent) {
            self.plan(scene);
        }
        if let Some(call) = &self.call {
            return call.token.is_none().then(|| call.message.clone());
        }
        let parts = self.transaction.as_mut()?.take_parts(self.producer);
        (!parts.is_empty()).then_some(Message::Produce { adds_partitions: self.is_v2, parts })
    }

    pub fn sent(&mut self, token: Token) {
        if let Some(call) = &mut self.call {
            (call.token, call.tries) = (Some(token), call.tries + 1);
        }
        for batch in self.batches().filter(|batch| batch.state == BatchState::Leaving) {
            batch.state = BatchState::Sent(token);
        }
    }

    /// The application writes, commits an offset, or ends its transaction.
    fn plan(&mut self, scene: &mut Scene) {
        let transaction = self.transaction.get_or_insert_with(|| Transaction {
            number: scene.ledger.begin(),
            added: [false; PARTITIONS],
            has_group: false,
            has_offset: false,
            batches: Vec::new(),
        });
        let has_begun = transaction.has_group || transaction.added.contains(&true);
        let is_acknowledged = transaction.is_acknowledged();
        match scene.cluster.random.below(100) {
            0..40 if is_acknowledged => self.write(scene),
            0..15 => self.write(scene),
            40..55 if !transaction.has_offset => self.commit_offset(scene),
            55..88 if is_acknowledged && (transaction.has_offset || !transaction.batches.is_empty()) => {
                scene.ledger.ask_to_commit(transaction.number);
                self.end(Decision::Commit);
            }
            88..98 if is_acknowledged && has_begun => self.end(Decision::Abort),
            98.. if self.is_v2 || has_begun => self.end(Decision::Abort),
            _ => {}
        }
    }

    fn write(&mut self, Scene { cluster, ledger, .. }: &mut Scene) {
        let (transaction, mut new) = (self.transaction.as_mut().expect("it has begun"), Vec::new());
        for index in 0..PARTITIONS {
            let count = transaction.batches.iter().filter(|batch| batch.index == index).count();
            if count == BATCHES_MAX || cluster.random.chance(50) {
                continue;
            }
            if !std::mem::replace(&mut transaction.added[index], true) {
                new.push((partition(index).key, QUEUE.into()));
            }
            // A partition that is added gets a marker even without records.
            if cluster.random.chance(90) {
                let records = ledger.new_records(Some(transaction.number), index, 1 + cluster.random.below(3));
                let sequence = self.sequences[index];
                self.sequences[index] += records.len() as u32;
                transaction.batches.push(Batch {
                    index,
                    sequence,
                    records,
                    has_predecessor: false,
                    state: BatchState::Unsent,
                });
            }
        }
        if !self.is_v2 && !new.is_empty() {
            new.extend(cluster.random.chance(5).then(|| (DELETED, "deleted".into())));
            self.call(TransactionCall::AddPartitions(self.producer, new));
        }
    }

    fn commit_offset(&mut self, Scene { cluster, ledger, .. }: &mut Scene) {
        let (transaction, group) = (self.transaction.as_mut().expect("it has begun"), group_of(&self.id));
        let index = cluster.random.below(PARTITIONS);
        let Some(row) = cluster.row(index) else { return };
        if !std::mem::replace(&mut transaction.has_group, true) && !self.is_v2 {
            return self.call(TransactionCall::AddGroup(self.producer, group));
        }
        transaction.has_offset = true;
        let offset = Some(CommittedOffset::bare(ledger.new_offset(transaction.number)));
        let write = OffsetWrite { queue: QUEUE_ID, index: index as u32, partition: Some(row.id), offset };
        let call = TransactionCall::commit_offsets(self.producer, group, if self.is_v2 { 5 } else { 3 });
        self.call = Some(Call { message: Message::Offset(call, write), token: None, tries: 0 });
    }

    pub fn awaits(&self, token: Token) -> bool {
        let mut batches = self.transaction.iter().flat_map(|transaction| &transaction.batches);
        self.call.as_ref().is_some_and(|call| call.token == Some(token))
            || batches.any(|batch| batch.state == BatchState::Sent(token))
    }

    /// Takes a reply. Breaks if the process ends.
    pub fn receive(&mut self, scene: &mut Scene, token: Token, reply: Reply) -> ControlFlow<()> {
        let Some(call) = self.call.take_if(|call| call.token == Some(token)) else {
            let results = if let Reply::Produced(results) = reply { results } else { Vec::new() };
            self.produced(scene, token, results);
            return ControlFlow::Continue(());
        };
        match reply {
            Reply::Accepted(accepted) => self.accepted(scene, &call, accepted),
            Reply::Failed | Reply::Refused(Refusal::Busy | Refusal::TooManyOpen) => {
                scene.events.note_if(matches!(reply, Reply::Refused(Refusal::TooManyOpen)), Event::TooManyOpen);
                self.call = Some(Call { token: None, ..call });
                ControlFlow::Continue(())
            }
            Reply::Refused(refusal) => self.refused(scene, &call, refusal),
            Reply::Produced(_) => unreachable!("it is a call"),
        }
    }

    fn produced(&mut self, scene: &mut Scene, token: Token, results: Vec<Result<BatchOffsets, PartitionError>>) {
        use PartitionError::{InDoubt, OutOfOrder, TransactionBusy, Unavailable};
        let is_ending = matches!(&self.call, Some(Call { message: Message::Call(TransactionCall::End { .. }), .. }));
        let (mut results, mut fatal) = (results.into_iter(), None);
        for batch in self.batches().filter(|batch| batch.state == BatchState::Sent(token)) {
            batch.state = BatchState::Unsent;
            match results.next() {
                Some(Ok(BatchOffsets { base, is_duplicate, .. })) => {
                    scene.ledger.check_acknowledged_batch(batch.records.start, base);
                    scene.events.note_if(is_duplicate, Event::DuplicateBatch);
                    batch.state = BatchState::Acknowledged;
                }
                None | Some(Err(Unavailable | InDoubt | TransactionBusy)) => {}
                Some(Err(OutOfOrder)) if batch.has_predecessor => {}
                Some(Err(error)) => fatal = Some(error),
            }
        }
        // Its own abort may have overtaken the batch.
        if let Some(error) = fatal.filter(|_| !is_ending) {
            self.check_fenced(scene, &error, Event::ZombieBatchRefused);
            // A call that is in flight will be refused too.
            if self.call.is_none() {
                self.recover(scene);
            }
        }
    }

    fn accepted(&mut self, scene: &mut Scene, call: &Call, Accepted { producer, .. }: Accepted) -> ControlFlow<()> {
        let (Message::Call(asked) | Message::Offset(asked, _)) = &call.message else { unreachable!("it is a call") };
        let is_new_epoch = match *asked {
            TransactionCall::Init { .. } => true,
            TransactionCall::End { decision, raises_epoch, .. } => {
                let transaction = self.transaction.take().expect("it has begun");
                scene.ledger.check_acknowledged_end(transaction.number, decision);
                scene.events.note(match (decision, raises_epoch) {
                    (Decision::Commit, false) => Event::CommitV1,
                    (Decision::Commit, true) => Event::CommitV2,
                    (Decision::Abort, false) => Event::AbortV1,
                    (Decision::Abort, true) => Event::AbortV2,
                });
                scene.events.note_if(call.tries > 1, Event::RepeatedEnd);
                if self.is_heir {
                    scene.events.note(Event::CommitByHeir);
                    return ControlFlow::Break(());
                }
                // Only a new epoch keeps the batches that it has given up out of the next transaction.
                if !raises_epoch && !transaction.is_acknowledged() {
                    self.init(Some(self.producer));
                }
                raises_epoch
            }
            _ => false,
        };
        if is_new_epoch {
            assert!(
                producer.epoch <= EPOCH_MAX
                    && (producer.id != self.producer.id || producer.epoch > self.producer.epoch)
            );
            scene.events.note_if(self.producer.epoch == EPOCH_MAX, Event::NewProducerId);
            scene.events.note_if(std::mem::take(&mut self.is_recovering), Event::Recovery);
            (self.producer, self.sequences) = (producer, [0; PARTITIONS]);
        }
        ControlFlow::Continue(())
    }

    fn refused(&mut self, scene: &mut Scene, call: &Call, refusal: Refusal) -> ControlFlow<()> {
        // In the first protocol, a late request may begin a transaction between an end and its repeat.
        let is_overtaken = !self.is_v2 && refusal == Refusal::NotOpen && (call.tries > 1 || self.is_heir);
        if !is_overtaken {
            self.check_fenced(scene, &(refusal, &call.message), Event::ZombieCallRefused);
        }
        if self.is_heir || matches!(call.message, Message::Call(TransactionCall::Init { .. })) {
            return ControlFlow::Break(());
        }
        if matches!(call.message, Message::Call(TransactionCall::End { .. })) {
            self.is_recovering = true;
            self.init(Some(self.producer));
        } else {
            self.recover(scene);
        }
        ControlFlow::Continue(())
    }

    /// A producer is only refused for good if it has lost its epoch.
    fn check_fenced(&self, scene: &mut Scene, error: &dyn Debug, as_zombie: Event) {
        let row = &scene.cluster.store.transactions.rows[&self.id];
        assert_ne!(row.producer, self.producer, "{error:?} for the producer of {row:?}");
        let has_timed_out = row.has_timed_out && row.previous == Some(self.producer);
        scene.events.note(if has_timed_out { Event::Timeout } else { as_zombie });
    }

    /// Asks for a new epoch, which it gets unless another process has taken its place.
    fn recover(&mut self, scene: &mut Scene) {
        self.is_recovering = true;
        if self.is_v2 && scene.cluster.random.chance(50) {
            self.end(Decision::Abort);
        } else {
            self.init(Some(self.producer));
        }
    }
}
