//! Share sessions: the partitions that a member of a share group fetches at one broker, and the order of its requests.
//!
//! A session is a value. Each request that it accepts gives the next one, so a refused request changes nothing.

mod acks;

use std::sync::Arc;

use queen_coop as coop;
use queen_model::{
    id,
    kafka::request::{PARTITIONS_MAX, PartitionKey},
};
use queen_wire::kafka::{
    ErrorCode, Uuid,
    share_fetch::{ForgottenTopic, Request, RequestTopic},
};

pub use self::acks::read_acks;
use crate::{KafkaError, count_partition};

/// The epoch of the fetch that opens a session.
pub const OPENING_EPOCH: i32 = 0;
/// The epoch of the request that closes one.
pub const CLOSING_EPOCH: i32 = -1;

/// A partition as a request names it. A negative index becomes one that no topic has.
#[must_use]
pub fn partition_key(topic: Uuid, index: i32) -> PartitionKey {
    PartitionKey { topic: id::Uuid(topic.0.to_be_bytes()), index: index.cast_unsigned() }
}

/// Checks the fields of a fetch against each other.
///
/// # Errors
/// `INVALID_REQUEST`
pub fn check_fetch(request: &Request<'_>) -> Result<(), KafkaError> {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions).inspect(|_| count_partition());
    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    let fault = match request.share_session_epoch {
        OPENING_EPOCH if partitions.any(|partition| !partition.acknowledgement_batches.is_empty()) => {
            "The fetch that opens a share session cannot have acknowledgements"
        }
        _ if request.is_renew_ack && limits != [0; 4] => {
            "With IsRenewAck, MaxBytes, MinBytes, MaxRecords and MaxWaitMs must be 0"
        }
        _ => return Ok(()),
    };
    Err(KafkaError::new(ErrorCode::INVALID_REQUEST, fault))
}

/// A session between two requests. The default expects the fetch that opens it.
#[derive(Clone, Debug, Default)]
pub struct ShareSession {
    /// That of the next request.
    epoch: i32,
    /// Sorted.
    partitions: Arc<[PartitionKey]>,
}

impl ShareSession {
    /// The session after a request. A partition that is both added and forgotten is forgotten.
    ///
    /// # Errors
    /// `INVALID_SHARE_SESSION_EPOCH`, or `SHARE_SESSION_LIMIT_REACHED` beyond [`PARTITIONS_MAX`].
    pub fn after(&self, epoch: i32, added: &[RequestTopic], forgotten: &[ForgottenTopic]) -> Result<Self, KafkaError> {
        if epoch != self.epoch {
            let message = format_args!("The share session expects the epoch {}, not {epoch}", self.epoch);
            return Err(KafkaError::new(ErrorCode::INVALID_SHARE_SESSION_EPOCH, message));
        }
        let epoch = epoch.checked_add(1).unwrap_or(1);
        let added = added.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| partition_key(topic.topic_id, partition.partition_index))
        });
        let mut partitions = Vec::from_iter(added.filter(|key| !contains(&self.partitions, key)));
        if partitions.is_empty() && forgotten.is_empty() {
            return Ok(Self { epoch, partitions: Arc::clone(&self.partitions) });
        }
        let forgotten = forgotten_keys(forgotten);
        partitions.extend_from_slice(&self.partitions);
        partitions.retain(|key| !contains(&forgotten, key));
        let partitions = sorted(partitions);
        if partitions.len() > PARTITIONS_MAX as usize {
            let message = format_args!("A share session can have at most {PARTITIONS_MAX} partitions");
            return Err(KafkaError::new(ErrorCode::SHARE_SESSION_LIMIT_REACHED, message));
        }
        Ok(Self { epoch, partitions: partitions.into() })
    }

    /// Its partitions, sorted.
    #[must_use]
    pub fn partitions(&self) -> &[PartitionKey] {
        &self.partitions
    }

    /// The turn of the partition behind this one. A fetch begins behind the last that the one before has served.
    #[must_use]
    pub fn turn_after(&self, served: PartitionKey) -> usize {
        self.partitions.partition_point(|key| *key <= served)
    }

    /// All its partitions, from the one that has this turn on.
    pub fn rotated(&self, turn: usize) -> impl Iterator<Item = PartitionKey> {
        let (last, first) = self.partitions.split_at(turn.min(self.partitions.len()));
        first.iter().chain(last).copied()
    }
}

/// The partitions that a fetch forgets, sorted.
#[must_use]
pub fn forgotten_keys(topics: &[ForgottenTopic]) -> Vec<PartitionKey> {
    let keys = topics.iter().flat_map(|topic| topic.partitions.iter().map(|&at| partition_key(topic.topic_id, at)));
    sorted(keys.inspect(|_| count_partition()).collect())
}

fn sorted(mut keys: Vec<PartitionKey>) -> Vec<PartitionKey> {
    coop::sort(&mut keys, Ord::cmp);
    keys.dedup();
    keys
}

fn contains(sorted: &[PartitionKey], key: &PartitionKey) -> bool {
    count_partition();
    sorted.binary_search(key).is_ok()
}

#[cfg(test)]
mod tests {
    use queen_wire::kafka::share_fetch::RequestPartition;

    use super::*;

    const TOPIC: Uuid = Uuid(7);

    fn after(session: &ShareSession, epoch: i32, added: &[i32], forgotten: &[i32]) -> Result<ShareSession, i16> {
        let partition = |&partition_index| RequestPartition { partition_index, ..Default::default() };
        let added = RequestTopic { topic_id: TOPIC, partitions: added.iter().map(partition).collect() };
        let forgotten = ForgottenTopic { topic_id: TOPIC, partitions: forgotten.into() };
        session.after(epoch, &[added], &[forgotten]).map_err(|error| error.code.0)
    }

    #[test]
    fn a_session_takes_each_epoch_once_and_wraps_to_one() {
        let open = after(&ShareSession::default(), 0, &[0], &[]).unwrap();
        assert_eq!([0, 1, 2].map(|epoch| after(&open, epoch, &[], &[]).err()), [Some(123), None, Some(123)]);
        assert_eq!(after(&ShareSession { epoch: i32::MAX, ..open }, i32::MAX, &[], &[]).unwrap().epoch, 1);
    }

    #[test]
    fn a_fetch_begins_behind_the_partition_that_was_served_last() {
        let open = after(&ShareSession::default(), 0, &[5, 1, 3, 1], &[]).unwrap();
        let session = after(&open, 1, &[2, 4, 5], &[3, 4, 9]).unwrap();
        let turn = |served| session.turn_after(partition_key(TOPIC, served));
        let order = |served| Vec::from_iter(session.rotated(turn(served)).map(|key| key.index));
        assert_eq!([1, 3, 5].map(order), [[2, 5, 1], [5, 1, 2], [1, 2, 5]]);
    }

    #[test]
    fn a_full_session_only_takes_a_partition_in_place_of_another() {
        let full = after(&ShareSession::default(), 0, &Vec::from_iter(1..=PARTITIONS_MAX as i32), &[]).unwrap();
        assert_eq!([after(&full, 1, &[0], &[]).err(), after(&full, 1, &[0], &[1]).err()], [Some(133), None]);
    }
}
