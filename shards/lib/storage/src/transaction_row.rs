//! The columns of a [transaction's row](queen_model::kafka::transactions::TransactionRow) that are more than a number, in
//! the form in which both databases store them.
//!
//! ```text
//! state         open
//! partitions    [["<the topic's id>","orders","0-3,7-7"]]
//! group_names   ["billing"]
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_model::{
    id::Uuid,
    kafka::{
        groups::Ranges,
        request::PartitionKey,
        transactions::{Decision, ProducerEpoch, TransactionState},
    },
};
use serde_json::{Value, json};

/// A column that no broker has written.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the column {0} of a row in the table kafka_transaction is damaged")]
pub struct DamagedColumn(&'static str);

const STATES: [TransactionState; 6] = [
    TransactionState::Empty,
    TransactionState::Open,
    TransactionState::Ending(Decision::Commit),
    TransactionState::Ending(Decision::Abort),
    TransactionState::Ended(Decision::Commit),
    TransactionState::Ended(Decision::Abort),
];

/// The column `state`.
pub fn write_state(state: TransactionState) -> &'static str {
    match state {
        TransactionState::Empty => "empty",
        TransactionState::Open => "open",
        TransactionState::Ending(Decision::Commit) => "committing",
        TransactionState::Ending(Decision::Abort) => "aborting",
        TransactionState::Ended(Decision::Commit) => "committed",
        TransactionState::Ended(Decision::Abort) => "aborted",
    }
}

/// The reverse of [`write_state`].
pub fn read_state(text: &str) -> Result<TransactionState, DamagedColumn> {
    STATES.into_iter().find(|state| write_state(*state) == text).ok_or(DamagedColumn("state"))
}

/// The producer from the columns of its id and its epoch.
pub fn read_producer(id: i64, epoch: i32) -> Result<ProducerEpoch, DamagedColumn> {
    Ok(ProducerEpoch { id: id.cast_unsigned(), epoch: epoch.try_into().map_err(|_| DamagedColumn("epoch"))? })
}

/// The column `partitions`, from the partitions and the names of their topics.
pub fn write_partitions(partitions: &BTreeMap<PartitionKey, Arc<str>>) -> String {
    let mut topics: BTreeMap<_, Ranges> = BTreeMap::new();
    for (key, name) in partitions {
        topics.entry((key.topic, &**name)).or_default().0.insert(key.index);
    }
    let topics = topics.iter().map(|((id, name), indexes)| json!([id.to_string(), name, indexes.to_string()]));
    topics.collect::<Value>().to_string()
}

/// The reverse of [`write_partitions`].
pub fn read_partitions(text: &str) -> Result<BTreeMap<PartitionKey, Arc<str>>, DamagedColumn> {
    const DAMAGED: DamagedColumn = DamagedColumn("partitions");
    let topics: Vec<(String, String, String)> = serde_json::from_str(text).map_err(|_| DAMAGED)?;
    let mut partitions = BTreeMap::new();
    for (id, name, indexes) in topics {
        let (topic, name) = (Uuid::parse(&id).ok_or(DAMAGED)?, Arc::from(name));
        let keys = Ranges::parse(&indexes).0.into_iter().map(|index| PartitionKey { topic, index });
        partitions.extend(keys.map(|key| (key, Arc::clone(&name))));
    }
    Ok(partitions)
}

/// The column `group_names`.
pub fn write_groups(groups: &BTreeSet<Arc<str>>) -> String {
    groups.iter().map(|name| &**name).collect::<Value>().to_string()
}

/// The reverse of [`write_groups`].
pub fn read_groups(text: &str) -> Result<BTreeSet<Arc<str>>, DamagedColumn> {
    let names: Vec<String> = serde_json::from_str(text).map_err(|_| DamagedColumn("group_names"))?;
    Ok(names.into_iter().map(Arc::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_named_once_for_all_its_partitions() {
        let key = |index| PartitionKey { topic: Uuid([0x11; 16]), index };
        let partitions = (0..10_000).chain([99_999]).map(|index| (key(index), Arc::from("orders"))).collect();
        let text = write_partitions(&partitions);
        assert_eq!(text, r#"[["11111111-1111-1111-1111-111111111111","orders","0-9999,99999-99999"]]"#);
        assert_eq!(read_partitions(&text), Ok(partitions));
    }

    #[test]
    fn a_damaged_column_is_named_and_never_taken_for_an_empty_one() {
        assert_eq!(read_partitions(r#"[["no id","orders","0-1"]]"#), Err(DamagedColumn("partitions")));
        assert_eq!(read_partitions(""), Err(DamagedColumn("partitions")));
        assert_eq!(read_groups("[1]"), Err(DamagedColumn("group_names")));
        assert_eq!(read_state("Open"), Err(DamagedColumn("state")));
    }
}
