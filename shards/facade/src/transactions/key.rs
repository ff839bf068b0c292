//! The value of a `qk:txn:` key: the row of a transactional id, without its partitions and groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_listener::kafka::unix_ms;
use queen_model::kafka::{
    facade_keys::transaction_key,
    transactions::{Decision, FENCING_EPOCH, ID_EXPIRY_US, ProducerEpoch, TransactionRow, TransactionState},
};
use serde::{Deserialize, Serialize};

use crate::keys::{Op, Row};

/// A transactional id as Queen has it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) name: Arc<str>,
    pub(super) row: TransactionRow,
    /// The task that has written it.
    pub(super) incarnation: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Ready,
    Open,
    Commit,
    Abort,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Value {
    id: String,
    pid: u64,
    epoch: u16,
    state: State,
    /// The number of the last transaction.
    seq: u64,
    /// The facade's node id. One with transactions has none.
    #[serde(skip_deserializing)]
    node: u8,
    incarnation: u64,
    #[serde(skip_deserializing)]
    ts: i64,
    last_pid: Option<u64>,
    last_epoch: Option<u16>,
    timed_out: bool,
    timeout_ms: u32,
    started_ms: i64,
}

impl Stored {
    /// `None` if the value is not one of ours. The id then counts as unused.
    pub(super) fn read(key: &Row) -> Option<Self> {
        Self::parse(key.json(), key.version).filter(|stored| transaction_key(&stored.name) == key.key)
    }

    fn parse(json: &[u8], version: u64) -> Option<Self> {
        let value: Value = serde_json::from_slice(json).ok()?;
        // The rules add to these numbers.
        let is_in_range =
            value.epoch <= FENCING_EPOCH && (0..1 << 48).contains(&value.started_ms) && value.seq < 1 << 62;
        let producer = ProducerEpoch { id: value.pid, epoch: value.epoch };
        let row = is_in_range.then(|| TransactionRow {
            version: version.cast_signed(),
            producer,
            previous: value.last_pid.zip(value.last_epoch).map(|(id, epoch)| ProducerEpoch { id, epoch }),
            has_timed_out: value.timed_out,
            marker: producer,
            serial: value.seq,
            state: match value.state {
                State::Ready => TransactionState::Empty,
                State::Open => TransactionState::Open,
                State::Commit => TransactionState::Ended(Decision::Commit),
                State::Abort => TransactionState::Ended(Decision::Abort),
            },
            timeout_ms: value.timeout_ms,
            started_us: value.started_ms * 1000,
            written_us: 0,
            partitions: BTreeMap::new(),
            groups: BTreeSet::new(),
        })?;
        Some(Self { name: value.id.into(), row, incarnation: value.incarnation })
    }
}

/// Writes the key of an id, if that still has this version.
pub(super) fn put(name: &str, row: &TransactionRow, incarnation: u64, version: u64) -> Op {
    let ttl_s = ID_EXPIRY_US.cast_unsigned() / 1_000_000 + u64::from(row.timeout_ms / 1000);
    Op::put(transaction_key(name), json(name, row, incarnation)).for_s(ttl_s).expecting(version)
}

fn json(name: &str, row: &TransactionRow, incarnation: u64) -> Vec<u8> {
    use TransactionState::{Empty, Ended, Ending, Open};
    let value = Value {
        id: name.to_owned(),
        pid: row.producer.id,
        epoch: row.producer.epoch,
        state: match row.state {
            Empty => State::Ready,
            Open => State::Open,
            Ending(Decision::Commit) | Ended(Decision::Commit) => State::Commit,
            Ending(Decision::Abort) | Ended(Decision::Abort) => State::Abort,
        },
        seq: row.serial,
        node: 0,
        incarnation,
        ts: unix_ms(),
        last_pid: row.previous.map(|previous| previous.id),
        last_epoch: row.previous.map(|previous| previous.epoch),
        timed_out: row.has_timed_out,
        timeout_ms: row.timeout_ms,
        started_ms: row.started_us / 1000,
    };
    serde_json::to_vec(&value).expect("it has no map")
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &str = r#"{"id":"a\u0000","pid":4611686018427387903,"epoch":7,"state":"commit","seq":3,"incarnation":9,
        "lastPid":5,"lastEpoch":6,"timedOut":true,"timeoutMs":60000,"startedMs":1760000000000}"#;

    #[test]
    fn a_row_is_read_as_it_was_written() {
        let stored = Stored::parse(VALUE.as_bytes(), 2).expect("a row");
        assert_eq!((stored.row.state, stored.row.serial), (TransactionState::Ended(Decision::Commit), 3));
        assert_eq!(Stored::parse(&json(&stored.name, &stored.row, 9), 2), Some(stored));
    }

    #[test]
    fn a_foreign_value_is_no_row() {
        let changed = [(":7,", ":65535,"), ("commit", "other"), (":1760000000000", ":9223372036854775807")];
        for json in changed.map(|(old, new)| VALUE.replace(old, new)).iter().chain(&["null".to_owned()]) {
            assert_eq!(Stored::parse(json.as_bytes(), 2), None, "{json}");
        }
    }
}
