//! Checks the guarantees for every message while the simulation runs.

use std::collections::BTreeMap;

/// The messages of one partition.
#[derive(Default)]
pub struct Ledger {
    /// By message number.
    messages: BTreeMap<u64, Entry>,
    /// The highest position among the messages that were delivered.
    highest_delivered: Option<usize>,
    /// When the partition was last split between two nodes.
    split_ms: Option<u64>,
    pub was_ever_split: bool,
}

struct Entry {
    /// Its position in the order in which messages were accepted. That is not the order of their numbers, because a
    /// push whose answer was lost may arrive late.
    position: usize,
    accepted_ms: u64,
    is_delivered: bool,
    is_consumed: bool,
    /// It went to another node although a node that no longer answers may have adopted it.
    may_be_duplicated: bool,
    /// It was in the memory of a node that crashed.
    may_be_lost: bool,
}

impl Ledger {
    pub fn accepted(&mut self, number: u64, now_ms: u64) {
        let position = self.messages.len();
        let entry = Entry {
            position,
            accepted_ms: now_ms,
            is_delivered: false,
            is_consumed: false,
            may_be_duplicated: false,
            may_be_lost: false,
        };
        assert!(self.messages.insert(number, entry).is_none(), "message {number} was pushed twice");
    }

    pub fn delivered(&mut self, number: u64) {
        let entry = self.messages.get_mut(&number).expect("only accepted messages are delivered");
        assert!(
            !entry.is_consumed || entry.may_be_duplicated,
            "message {number} was delivered again after it was consumed"
        );
        if std::mem::replace(&mut entry.is_delivered, true) {
            return;
        }
        let is_split = self.split_ms.is_some_and(|split_ms| split_ms >= entry.accepted_ms);
        let is_in_order = self.highest_delivered.is_none_or(|last| last < entry.position);
        // Messages that a node sent before it crashed may arrive late.
        let is_excused = is_split || entry.may_be_duplicated || entry.may_be_lost;
        assert!(is_in_order || is_excused, "message {number} was delivered after a later one");
        self.highest_delivered = self.highest_delivered.max(Some(entry.position));
    }

    pub fn consumed(&mut self, number: u64) {
        let entry = self.messages.get_mut(&number).expect("only accepted messages are consumed");
        let was_consumed = std::mem::replace(&mut entry.is_consumed, true);
        assert!(!was_consumed || entry.may_be_duplicated, "message {number} was consumed twice");
    }

    /// The message was delivered, but may not have reached the client. It is available again.
    pub fn requeued(&mut self, number: u64) {
        self.messages.get_mut(&number).expect("only accepted messages are requeued").is_consumed = false;
    }

    pub fn mark_crashed(&mut self, number: u64) {
        self.messages.get_mut(&number).expect("only accepted messages are in memory").may_be_lost = true;
    }

    pub fn mark_split(&mut self, now_ms: u64) {
        self.split_ms = Some(now_ms);
        self.was_ever_split = true;
    }

    pub fn mark_possible_duplicate(&mut self, number: u64) {
        self.messages.get_mut(&number).expect("only accepted messages are handed over").may_be_duplicated = true;
    }

    /// The number of accepted messages.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// The messages that were not consumed, although no crash can have lost them.
    pub fn missing(&self) -> Vec<u64> {
        let missing = self.messages.iter().filter(|(_, entry)| !entry.is_consumed && !entry.may_be_lost);
        missing.map(|(&number, _)| number).collect()
    }

    /// The number of accepted messages that were not consumed.
    pub fn lost(&self) -> usize {
        self.messages.values().filter(|entry| !entry.is_consumed).count()
    }
}
