//! What a member of a share group asks of the log: acks by offset, and a claim of further records.

use std::{iter, ops::Range, sync::Arc};

use bytes::Bytes;
use queen_ids::TenantId;
use ring::digest::{Context, SHA256};
use xxhash_rust::xxh3::xxh3_64_with_seed;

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
    /// In place of those: topics, in the order of their turns, of which the log only looks at partitions that have records.
    pub topics: Vec<TopicClaim>,
    /// Maximum number of records of all partitions together.
    pub records_max: u32,
    /// Their maximum size in bytes. The very first batch is claimed whatever its size.
    pub bytes_max: usize,
    /// How long to wait for a first record. A request with `settles` does not wait.
    pub wait_ms: u64,
}

/// Many partitions of one topic to claim records in.
#[derive(Clone, Debug)]
pub struct TopicClaim {
    /// One of them.
    pub first: TopicPartition,
    /// All of them.
    pub indexes: Indexes,
}

/// The indexes of some partitions. To clone or compare them costs the same however many they are.
#[derive(Clone, Debug)]
pub struct Indexes {
    sorted: Arc<[u32]>,
    digest: u64,
}

impl Indexes {
    /// Takes indexes that ascend.
    #[must_use]
    pub fn new(sorted: Vec<u32>) -> Self {
        let digest = sorted.iter().fold(0, |digest, index| xxh3_64_with_seed(&index.to_le_bytes(), digest));
        Self { sorted: sorted.into(), digest }
    }

    /// Whether this is one of them.
    #[must_use]
    pub fn has(&self, index: u32) -> bool {
        self.sorted.binary_search(&index).is_ok()
    }

    /// A hash of them.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }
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
    /// About the size of their [parts], with stored batches as a whole.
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

impl Acquired {
    /// Their size, if they are not stored as batches.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.slice.segment.bytes_between(self.slice.from, self.slice.to)
    }

    /// Makes a batch of such records.
    #[must_use]
    pub fn render(&self, epochs: &LeaderEpochs) -> Bytes {
        let Slice { segment, from, to } = &self.slice;
        convert::render_run(segment, *from..*to, epochs.at(*from)).into()
    }
}

/// A piece of the response for a partition.
#[derive(Debug)]
pub enum Part<'a> {
    /// Messages that have to be [rendered](Acquired::render) as a batch.
    Messages(&'a Acquired),
    /// A stored batch, which shares the cache's memory, and the offsets that were acquired of it.
    Batch(Bytes, Vec<Range<u64>>),
}

/// The pieces that contain these records of one partition.
pub fn parts(acquired: &[Acquired]) -> impl Iterator<Item = Part<'_>> {
    let (mut runs, mut done_until) = (acquired.iter().peekable(), 0);
    iter::from_fn(move || {
        loop {
            let Slice { segment, from, to } = &runs.peek().copied()?.slice;
            if segment.format() == Format::Records {
                return runs.next().map(Part::Messages);
            }
            let start = done_until.max(*from);
            let Some((bytes, next)) = segment.fitting(start, 0, true).filter(|_| start < *to) else {
                runs.next();
                continue;
            };
            let within = runs.clone().map(|run| &run.slice).take_while(|slice| slice.from < next);
            let offsets = within.map(|slice| slice.from.max(start)..slice.to.min(next)).collect();
            done_until = next;
            return segment.share(bytes).next().map(|batch| Part::Batch(batch, offsets));
        }
    })
}
