//! What a transaction holds until its commit, and the limits on that.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_fabric::budget::{Pool, PoolPermit};
use queen_listener::kafka::storage::Credential;
use queen_model::{
    id::QueueId,
    kafka::{facade_keys::Offset, request::TopicPartition, transactions::Serial},
};
use queen_wire::json::write::{Value, element, member};

use crate::{
    StagingLimits,
    keys::{Op, TRANSACTION_OPS_MAX},
    produce::Items,
};

/// The most partitions that a transaction writes to.
pub(super) const PARTITIONS_MAX: usize = 200;

/// The most credentials that add records to a transaction, on a broker with users. A producer may renew its token.
const WRITERS_MAX: usize = 16;

/// The most items that Queen takes in a transaction, and those of a release without routes for the facade.
const ITEMS_MAX: u64 = StagingLimits::RECORDS_MAX;
const OLDER_ITEMS_MAX: u64 = 20_000;

/// What Queen's default limit for a body leaves for items, beside the largest offsets and all names.
const ITEMS_BYTES_MAX: u64 = JSON_FACTOR * StagingLimits::USUAL_BYTES_MAX;

/// Records count by their own size. Their JSON may take this many times as much before it counts instead.
const JSON_FACTOR: u64 = 2;

/// The limit that a transaction has met, as a sentence for the log.
pub(super) type Excess = &'static str;

const TOO_MANY_RECORDS: Excess =
    "it has more records than QUEEN_KAFKA_TXN_MAX_RECORDS, or than Queen takes in one call";
const TOO_MANY_BYTES: Excess = "it has more bytes than QUEEN_KAFKA_TXN_MAX_BYTES";
pub(super) const TOO_LONG_BODY: Excess = "its records are too large for one call to Queen";
const NO_ROOM: Excess = "all open transactions together have more bytes than QUEEN_KAFKA_TXN_MAX_STAGED_BYTES";
const TOO_MANY_OFFSETS: Excess = "it has more than 62 offsets, less one for each group beyond the first";
pub(super) const TOO_MANY_PARTITIONS: Excess = "it has more than 200 partitions";

const TOO_MANY_WRITERS: Excess = "more than 16 tokens have added records to it";

pub(super) const TOPIC_DELETED: &str = "one of its topics has been deleted";

/// What the open transactions of all executors may hold together.
#[derive(Clone)]
pub(crate) struct StagingBudget {
    limits: StagingLimits,
    open: Pool,
    bytes: Pool,
}

impl StagingBudget {
    pub(crate) fn new(limits: StagingLimits) -> Self {
        Self { limits, open: Pool::new(limits.open), bytes: Pool::new(limits.process_bytes) }
    }
}

/// The records and offsets of an open transaction. Dropping it returns its part of the budget.
pub(super) struct Stage {
    pub(super) serial: Serial,
    pub(super) due_us: i64,
    /// Who has begun it.
    pub(super) credential: Credential,
    /// Whether a commit has been sent. That may still happen, so nothing is added any more.
    pub(super) is_sealed: bool,
    /// The items of each batch, in the order of their arrival.
    items: Vec<Box<[u8]>>,
    topics: BTreeMap<Arc<str>, QueueId>,
    /// The topics for which each credential has added records, on a broker with users.
    writers: BTreeMap<Credential, BTreeSet<Arc<str>>>,
    offsets: BTreeMap<String, Offset>,
    records: u64,
    record_bytes: u64,
    json_bytes: u64,
    budget: StagingBudget,
    memory: PoolPermit,
    _open: PoolPermit,
}

impl Stage {
    /// `None` if too many transactions are open.
    pub(super) fn open(budget: &StagingBudget, serial: Serial, due_us: i64, credential: Credential) -> Option<Self> {
        let mut open = PoolPermit::empty(&budget.open);
        open.try_grow_to(1).then(|| Self {
            serial,
            due_us,
            credential,
            is_sealed: false,
            items: Vec::new(),
            topics: BTreeMap::new(),
            writers: BTreeMap::new(),
            offsets: BTreeMap::new(),
            records: 0,
            record_bytes: 0,
            json_bytes: 0,
            budget: budget.clone(),
            memory: PoolPermit::empty(&budget.bytes),
            _open: open,
        })
    }

    /// How many bytes the items of so many more records may have.
    pub(super) fn room_for(&self, records: u32, is_queen_older: bool) -> Result<usize, Excess> {
        let limits = self.budget.limits;
        let items_max = if is_queen_older { OLDER_ITEMS_MAX } else { ITEMS_MAX };
        if self.records + u64::from(records) > limits.transaction_records.min(items_max) {
            return Err(TOO_MANY_RECORDS);
        }
        // Who raises our limit this far has to raise Queen's too.
        let json_bytes_max = ITEMS_BYTES_MAX.max(limits.transaction_bytes.saturating_mul(JSON_FACTOR));
        Ok(json_bytes_max.saturating_sub(self.json_bytes) as usize)
    }

    /// Whether it has records for an earlier topic of this name.
    pub(super) fn has_predecessor_of(&self, to: &TopicPartition) -> bool {
        self.topics.get(&to.name).is_some_and(|&id| id != to.key.topic)
    }

    /// Adds the items of a batch, for which there was [room](Self::room_for).
    pub(super) fn add_items(&mut self, to: &TopicPartition, items: Items) -> Result<(), Excess> {
        let (record_bytes, json_bytes) = (items.record_bytes as u64, items.json.len() as u64 + 1);
        if self.record_bytes + record_bytes > self.budget.limits.transaction_bytes {
            return Err(TOO_MANY_BYTES);
        }
        self.charge(record_bytes.max(json_bytes / JSON_FACTOR))?;
        self.records += u64::from(items.count);
        self.record_bytes += record_bytes;
        self.json_bytes += json_bytes;
        self.topics.insert(Arc::clone(&to.name), to.key.topic);
        self.items.push(items.json.into());
        Ok(())
    }

    /// Notes who has added records for a topic.
    pub(super) fn add_writer(&mut self, credential: &Credential, topic: &Arc<str>) -> Result<(), Excess> {
        self.writers.entry(credential.clone()).or_default().insert(Arc::clone(topic));
        if self.writers.len() <= WRITERS_MAX { Ok(()) } else { Err(TOO_MANY_WRITERS) }
    }

    pub(super) fn writers(&self) -> &BTreeMap<Credential, BTreeSet<Arc<str>>> {
        &self.writers
    }

    /// Adds offsets, which replace earlier ones of their partitions. After an error it has only some of them.
    pub(super) fn add_offsets(&mut self, offsets: &[Offset]) -> Result<(), Excess> {
        let metadata_bytes =
            |offset: &Offset| offset.committed.as_ref().map_or(0, |offset| offset.metadata.len() as u64);
        for offset in offsets {
            let freed_bytes = self.offsets.insert(offset.key(), offset.clone()).as_ref().map_or(0, metadata_bytes);
            self.charge(metadata_bytes(offset).saturating_sub(freed_bytes))?;
        }
        // Each group has a key of its own, and so has the transactional id.
        let groups = BTreeSet::from_iter(self.offsets.values().map(|offset| &offset.group));
        if self.offsets.len() + groups.len() < TRANSACTION_OPS_MAX { Ok(()) } else { Err(TOO_MANY_OFFSETS) }
    }

    fn charge(&mut self, bytes: u64) -> Result<(), Excess> {
        if self.memory.try_grow_to(self.memory.units() + bytes) { Ok(()) } else { Err(NO_ROOM) }
    }

    /// Its offsets, by their keys.
    pub(super) fn offsets(&self) -> &BTreeMap<String, Offset> {
        &self.offsets
    }

    /// The body of its commit, with these operations on keys.
    pub(super) fn body(&self, ops: &[Op]) -> Vec<u8> {
        let mut body = Vec::new();
        Value::new(&mut body).object(|body| {
            member(body, "kv").array(ops, Op::append);
            member(body, "ifQueueIds").json(&self.queue_ids());
            body.reserve_exact(self.json_bytes as usize + 64);
            member(body, "operations").elements(|operations| {
                if !self.items.is_empty() {
                    element(operations).object(|push| {
                        member(push, "type").plain("push");
                        member(push, "items").array(&self.items, |items, value| value.json(items));
                    });
                }
            });
        });
        body
    }

    fn queue_ids(&self) -> Vec<u8> {
        let ids: BTreeMap<&str, String> = self.topics.iter().map(|(name, id)| (&**name, id.to_string())).collect();
        serde_json::to_vec(&ids).expect("the keys are text")
    }
}
