//! Transactions in the simulated world. Each adds one to some counters, moves a message on, and pushes a message that
//! names the counters. At the end, every counter has the value that the stored messages account for, and every message
//! was moved once, however often its transaction was sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_model::{
    id::Uuid,
    key::{Change, Expiry, KeyName, KeyOp, KeyResult, Number},
    record::{Record, Records},
    request::{Ack, AckRequest, AckStatus, Answer, PushPart, Request},
    transaction::{Committed, TransactionOutcome, TransactionRequest},
};

use crate::clients::{Delivery, GROUPS, PendingRequest, TENANT, World};

const QUEUE: &str = "moved";
const PARTITIONS: [&str; 2] = ["Default", "p1"];
const COUNTERS: [&str; 4] = ["a", "b", "c", "d"];
const REGISTERS: [&str; 3] = ["x", "y", "z"];

/// A transaction, as its client keeps it to send it again.
#[derive(Clone)]
pub struct SentTransaction {
    number: u64,
    counters: Vec<&'static str>,
    partitions: Vec<&'static str>,
    moved: Option<(usize, Delivery)>,
    /// When it was sent first.
    sent_us: u64,
    /// Whether an earlier attempt may still be committed.
    in_doubt: bool,
}

/// Clients give up after this time: the store forgets a request after a minute.
const GIVE_UP_US: u64 = 40_000_000;

/// Whether a payload is that of a transaction's message.
pub fn is_moved(payload: &str) -> bool {
    !payload.starts_with('{')
}

/// What the clients know about transactions and keys.
#[derive(Default)]
pub struct Ledger {
    transactions: u64,
    committed: BTreeSet<u64>,
    rolled_back: BTreeSet<u64>,
    unanswered: Vec<SentTransaction>,
    /// The highest version of each register that a client has seen.
    versions: BTreeMap<&'static str, u64>,
}

fn name(key: &str) -> KeyName {
    KeyName { namespace: "sim".into(), key: key.into() }
}

impl World {
    pub fn transaction(&mut self) -> (Request, PendingRequest) {
        let unanswered = self.ledger.unanswered.pop();
        let unanswered =
            unanswered.filter(|sent| self.now_us - sent.sent_us < GIVE_UP_US && self.store.clock_is_right());
        let sent = unanswered.unwrap_or_else(|| self.new_transaction());
        Self::request_of(sent)
    }

    /// Sends a transaction twice at once, as an impatient client does. Half of them have no key that orders the two.
    pub fn send_twice(&mut self) {
        let mut sent = SentTransaction { in_doubt: true, ..self.new_transaction() };
        if self.chance(50) {
            sent.counters.clear();
        }
        for sent in [sent.clone(), sent] {
            let (broker, (request, pending)) = (self.any_broker(), Self::request_of(sent));
            self.submit(broker, request, pending);
        }
    }

    fn request_of(sent: SentTransaction) -> (Request, PendingRequest) {
        let mut request = TransactionRequest {
            tenant: TENANT,
            receipt: Some(Uuid(u128::from(sent.number).to_be_bytes())),
            ..TransactionRequest::default()
        };
        for counter in &sent.counters {
            let change = Change::Increment { delta: Number::from(1), min: None, max: None, expiry: Expiry::Never };
            request.keys.push(KeyOp::Write { name: name(counter), change, required: true });
        }
        for partition in &sent.partitions {
            let mut records = Records::default();
            let payload = format!("{} {} {}", sent.number, sent.partitions.len(), sent.counters.join(","));
            records.push(&Record { payload: payload.as_bytes(), ..Record::default() });
            request.pushes.push(PushPart::new(QUEUE.into(), (*partition).into(), records));
        }
        if let Some((group, delivery)) = &sent.moved {
            let ack = Ack {
                partition: Some(delivery.partition),
                transaction_id: Some(delivery.id.clone().into()),
                status: AckStatus::Completed,
                lease: delivery.lease.map(Some),
                error: None,
                retry_after_ms: None,
            };
            request.leases.push(delivery.lease);
            request.acks.push(AckRequest {
                tenant: TENANT,
                group: GROUPS[*group].0.into(),
                acks: vec![ack],
                clearance: Default::default(),
            });
        }
        (Request::Transaction(Box::new(request)), PendingRequest::Transaction(sent))
    }

    fn new_transaction(&mut self) -> SentTransaction {
        self.ledger.transactions += 1;
        let mut pick = |names: &[&'static str]| {
            let mut picked: Vec<_> = names.iter().copied().filter(|_| self.chance(40)).collect();
            if picked.is_empty() {
                picked.push(names[0]);
            }
            picked
        };
        let (counters, partitions) = (pick(&COUNTERS), pick(&PARTITIONS));
        let group = self.below(GROUPS.len() as u64) as usize;
        let leased = self.deliveries[group].iter().rposition(|delivery| delivery.lease.is_some());
        let moved = leased.filter(|_| self.chance(60)).map(|at| (group, self.deliveries[group].remove(at)));
        SentTransaction {
            number: self.ledger.transactions,
            counters,
            partitions,
            moved,
            sent_us: self.now_us,
            in_doubt: false,
        }
    }

    pub fn check_transaction(&mut self, mut sent: SentTransaction, answer: Answer) {
        match answer {
            Answer::Transaction(TransactionOutcome::Committed(committed)) => {
                let Committed { pushes, acks, keys, .. } = committed;
                assert_eq!((pushes.len(), acks.len()), (sent.partitions.len(), usize::from(sent.moved.is_some())));
                assert_eq!(keys.len(), sent.counters.len());
                self.ledger.committed.insert(sent.number);
                if let Some((group, delivery)) = sent.moved {
                    let done = self.done.entry((delivery.partition, group)).or_default();
                    *done = (*done).max(delivery.offset + 1);
                }
            }
            Answer::Transaction(TransactionOutcome::RolledBack(_)) => {
                if !sent.in_doubt {
                    self.ledger.rolled_back.insert(sent.number);
                }
            }
            Answer::Failed(_) => {
                sent.in_doubt = true;
                self.ledger.unanswered.push(sent);
            }
            answer => panic!("a transaction was answered with {answer:?}"),
        }
    }

    /// The client of a crashed broker sends its transaction again.
    pub fn was_cut_off(&mut self, mut sent: SentTransaction) {
        sent.in_doubt = true;
        self.ledger.unanswered.push(sent);
    }

    /// Writes or reads a register.
    pub fn register(&mut self) -> (Request, PendingRequest) {
        let register = REGISTERS[self.below(REGISTERS.len() as u64) as usize];
        let known = self.ledger.versions.get(register).copied().unwrap_or(0);
        let put = |expect| {
            let value = Arc::from(*b"1");
            let change = Change::Put { value, expiry: Expiry::Never, expect };
            KeyOp::Write { name: name(register), change, required: false }
        };
        let op = match self.below(10) {
            0..4 => KeyOp::Get(name(register)),
            4..7 => put(None),
            7..9 => put(Some(known)),
            _ => KeyOp::Write { name: name(register), change: Change::Delete { expect: None }, required: false },
        };
        let request = TransactionRequest { tenant: TENANT, keys: vec![op], ..TransactionRequest::default() };
        (Request::Transaction(Box::new(request)), PendingRequest::Register { register, known })
    }

    pub fn check_register(&mut self, register: &'static str, known: u64, answer: Answer) {
        let Answer::Transaction(TransactionOutcome::Committed(committed)) = answer else { return };
        let version = match &committed.keys[0] {
            KeyResult::Found(Some(row)) => row.version,
            KeyResult::Found(None) => 0,
            KeyResult::Written(written) => written.version,
            result => panic!("{result:?}"),
        };
        assert!(version == 0 || version >= known, "{register} went back from {known} to {version}");
        let seen = self.ledger.versions.entry(register).or_default();
        *seen = version.max(*seen);
    }

    /// Checks at the end that each transaction was committed whole and once, or not at all.
    pub fn check_ledger(&self) {
        // How often the message of each transaction is in each partition, with its counters.
        let mut stored: BTreeMap<u64, (usize, String, BTreeMap<&str, u64>)> = BTreeMap::new();
        for partition in PARTITIONS {
            let Some(row) = self.store.partition(TENANT, QUEUE, partition) else { continue };
            for offset in row.log_start..row.next {
                let (_, payload, _) = self.stored_at(row.id, offset);
                let [number, partitions, counters] = payload.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                    panic!("{payload}");
                };
                let number = number.parse().expect("a number");
                let new = || (partitions.parse().expect("a number"), counters.to_owned(), BTreeMap::new());
                let (_, _, times) = stored.entry(number).or_insert_with(new);
                *times.entry(partition).or_default() += 1;
            }
        }
        let mut counted: BTreeMap<&str, u64> = COUNTERS.into_iter().map(|counter| (counter, 0)).collect();
        for (number, (partitions, counters, times)) in &stored {
            let often = times.values().copied().max().unwrap_or_default();
            let is_whole = times.len() == *partitions && times.values().all(|&times| times == often);
            assert!(is_whole, "transaction {number} was committed in part: {times:?}");
            // After the clock was set, a repeated transaction may not be recognized.
            assert!(often == 1 || !self.store.clock_is_right(), "transaction {number} was committed {often} times");
            for counter in counters.split_terminator(',') {
                *counted.get_mut(counter).expect("a counter") += often;
            }
        }
        for (counter, count) in counted {
            let held = self.store.keys.get(&(TENANT, name(counter))).and_then(|(_, row)| row.as_ref());
            let value = held.map_or("0".into(), |row| String::from_utf8(row.value.to_vec()).expect("text"));
            assert_eq!(value, count.to_string(), "counter {counter}");
        }
        for number in &self.ledger.committed {
            assert!(stored.contains_key(number), "transaction {number} is lost");
        }
        for number in &self.ledger.rolled_back {
            assert!(!stored.contains_key(number), "transaction {number} was rolled back, and is stored");
        }
    }

    pub fn transactions_committed(&self) -> usize {
        self.ledger.committed.len()
    }
}
