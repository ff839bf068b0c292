//! What a member of a share group asks of the log: acks by offset, and a claim of further records.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use queen_ids::TenantId;
use ring::digest::{Context, SHA256};

use super::{
    convert,
    epochs::LeaderEpochs,
    request::{PartitionError, PartitionKey, TopicPartition},
};
use crate::{
    id::{LeaseId, Uuid},
    request::{Slice, Start},
    segment::Format,
};

/// The lease that a member holds its records by, at any broker. The same member id of another principal is another member.
#[must_use]
pub fn lease_of(tenant: TenantId, principal: &str, group: &str, member: &str) -> LeaseId {
    let mut hash = Context::new(&SHA256);
    for part in [&tenant.to_string(), principal, group, member] {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part.as_bytes());
    }
    Uuid(*hash.finish().as_ref().first_chunk().expect("it has 32 bytes"))
}

/// The acks and the claim of a member. Those for one partition share a write, acks first.
#[derive(Clone, Debug)]
pub struct ShareRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The group.
    pub group: Arc<str>,
    /// The member's [lease](lease_of).
    pub lease: LeaseId,
    /// The group's configs.
    pub terms: ShareTerms,
    /// The acks, with at most one entry for a partition.
    pub settles: Vec<ShareSettle>,
    /// The partitions to claim records in, in the order of their turns. They need not have rows.
    pub claims: Vec<TopicPartition>,
    /// Maximum number of records of all partitions together.
    pub records_max: u32,
    /// Their maximum size in bytes. The very first batch is claimed whatever its size.
    pub bytes_max: usize,
    /// How long to wait for a first record. A request with `settles` does not wait.
    pub wait_ms: u64,
}

/// What replaces a queue's lease time and limits for a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareTerms {
    /// Where the group starts in a topic that is new to it.
    pub start: Start,
    /// The length of a lease.
    pub lock_ms: u32,
    /// A record that is not accepted after this many deliveries becomes a dead letter.
    pub deliveries_max: u32,
}

/// What a member says about its records in one partition.
#[derive(Clone, Debug)]
pub struct ShareSettle {
    /// The partition.
    pub of: TopicPartition,
    /// In ascending order, without overlaps. They succeed or fail together.
    pub acks: Vec<(Range<u64>, ShareAck)>,
    /// Whether its other records there are released, even if the acks fail. Their delivery counts.
    pub releases_rest: bool,
}

/// What an ack does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareAck {
    /// Completes the record.
    Accept,
    /// Fails its delivery.
    Release,
    /// Makes it a dead letter.
    Reject,
    /// Begins its lease anew.
    Renew,
}

/// Why the acks for a partition have not succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleError {
    /// One of the records is finished, another member's, or its lease has expired. None of the acks applies.
    NotHeld,
    /// The partition cannot be used.
    Partition(PartitionError),
}

/// The answer to a [`ShareRequest`].
#[derive(Clone, Debug, Default)]
pub struct ShareAnswer {
    /// The result of each of its `settles`.
    pub settled: Vec<Result<(), SettleError>>,
    /// The partitions that have records or an error, in the order of their turns. The records of each ascend.
    pub claimed: Vec<(PartitionKey, Result<Vec<Acquired>, PartitionError>)>,
    /// About the size of their [batches].
    pub bytes: usize,
}

/// Consecutive records that the member now holds.
#[derive(Clone, Debug)]
pub struct Acquired {
    /// Their place in a segment as it is stored, in either format.
    pub slice: Slice,
    /// The number of this delivery, from 1.
    pub delivery: u32,
}

/// The size of those records that are not stored as batches, so that [`batches`] has to convert them.
#[must_use]
pub fn rendered_bytes(acquired: &[Acquired]) -> usize {
    let slices = acquired.iter().map(|run| &run.slice).filter(|slice| slice.segment.format() == Format::Records);
    slices.map(|slice| slice.segment.bytes_between(slice.from, slice.to)).sum()
}

/// The batches that contain these records of one partition. Stored batches are whole, and share the cache's memory.
#[must_use]
pub fn batches(acquired: &[Acquired], epochs: &LeaderEpochs) -> Vec<Bytes> {
    let (mut batches, mut sent_until) = (Vec::new(), 0);
    for Acquired { slice: Slice { segment, from, to }, .. } in acquired {
        if segment.format() == Format::Records {
            batches.push(convert::render_run(segment, *from..*to, epochs.at(*from)).into());
            continue;
        }
        let (mut offset, mut bytes) = (sent_until.max(*from), None::<Range<usize>>);
        while offset < *to
            && let Some((batch, next)) = segment.fitting(offset, 0, true)
        {
            (offset, bytes) = (next, Some(bytes.map_or(batch.start, |before| before.start)..batch.end));
        }
        batches.extend(bytes.into_iter().flat_map(|bytes| segment.share(bytes)));
        sent_until = offset;
    }
    batches
}
