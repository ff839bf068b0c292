//! The model of PostgreSQL: its tables as maps, and each query as one atomic change that follows the SQL of `queen_postgres`.
//! It has no transactions of Kafka, no consumer groups and no failovers.

mod claims;
mod keys;
mod segments;
mod tier;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use queen_contracts::{
    Features,
    queries::{
        AnyRead, AnyWrite, Output,
        reads::{ListKeys, LoadFeatures},
        writes::RegisterSeal,
    },
};
use queen_ids::TenantId;
use queen_model::{
    id::{PartitionId, QueueId, Uuid},
    options::QueueOptions,
    row::QueueRow,
    store::StoreFailure,
};
use queen_storage::{
    job::{Job, SpaceStep},
    queries::{self, AnyMaintenance},
};

pub use self::segments::{Data, Row};
use self::{keys::KeyList, segments::Holders, tier::Tier};
use crate::{
    bucket::Objects,
    coverage::{Coverage, Seen},
};

pub struct Queue {
    pub row: QueueRow,
    /// The number and the payload of each timer, by its key.
    pub timers: BTreeMap<Arc<str>, (i64, Vec<u8>)>,
}

#[derive(Default)]
pub struct Partition {
    pub queue: QueueId,
    pub log_start: u64,
    pub next: u64,
    stamp_us: i64,
    /// By their bases. Those below the start of the log stay for a while.
    pub rows: BTreeMap<u64, Row>,
    /// The records of dead letters, by offset and id.
    pub letters: BTreeMap<(i64, Uuid), Vec<u8>>,
    /// The token of the claim, and its end.
    claim: Option<(i64, i64)>,
    progress: Option<String>,
}

impl Partition {
    /// The rows that reach beyond the start of the log.
    pub fn live_rows(&self) -> impl Iterator<Item = (u64, &Row)> {
        self.rows.iter().filter(|(_, row)| row.next > self.log_start).map(|(&base, row)| (base, row))
    }
}

#[derive(Default)]
pub struct Database {
    pub now_us: i64,
    pub queues: BTreeMap<QueueId, Queue>,
    pub partitions: BTreeMap<PartitionId, Partition>,
    pub keys: KeyList,
    pub tier: Tier,
    holders: Holders,
    /// The size of the pages whose size the callers do not know.
    pub page_rows: usize,
    /// What a step of space asks for.
    pub space_pause: Duration,
    /// The queues that the oracle has to look at again.
    pub changed: BTreeSet<QueueId>,
    pub coverage: Coverage,
    last_number: i64,
}

impl Database {
    pub fn create_queue(&mut self, id: QueueId, name: &str, options: QueueOptions, partitions: &[PartitionId]) {
        let (tenant, namespace, task) = (TenantId::DEFAULT, "".into(), "".into());
        let row = QueueRow { id, tenant, name: name.into(), namespace, task, created_us: self.now_us, options };
        self.queues.insert(id, Queue { row, timers: BTreeMap::new() });
        self.partitions.extend(partitions.iter().map(|&it| (it, Partition { queue: id, ..Partition::default() })));
    }

    pub fn queue_mut(&mut self, id: QueueId) -> &mut Queue {
        self.changed.insert(id);
        self.queues.get_mut(&id).expect("queues are never deleted")
    }

    pub fn partition_mut(&mut self, id: PartitionId) -> &mut Partition {
        let partition = self.partitions.get_mut(&id).expect("partitions are never deleted");
        self.changed.insert(partition.queue);
        partition
    }

    /// One that was never given before.
    pub fn new_number(&mut self) -> i64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn run(&mut self, job: Job, bucket: &Objects) -> Result<Output, StoreFailure> {
        let key = match &job {
            Job::Maintenance(AnyMaintenance::ReplaceSegments(query)) => query.key,
            Job::Maintenance(AnyMaintenance::ReplaceLetterCopies(query)) => Some(query.key),
            Job::Maintenance(AnyMaintenance::ReplaceTimerCopies(query)) => Some(query.key),
            _ => None,
        };
        if key.is_some_and(|key| !self.keep_listed(key)) {
            return Err(StoreFailure::Unavailable("another broker has retired the key".into()));
        }
        Ok(match job {
            Job::Maintenance(query) => self.maintain(query, bucket),
            Job::Read(AnyRead::LoadFeatures(_)) => Output::of::<LoadFeatures>(Features::ALL),
            Job::Read(AnyRead::ListKeys(ListKeys { except })) => {
                Output::of::<ListKeys>(self.key_table(|_, seal| except.is_none() || seal != except))
            }
            Job::Write(AnyWrite::RegisterSeal(RegisterSeal { seal, known, queues })) => {
                queues.iter().for_each(|&queue| _ = self.register_seal(queue, seal, &known));
                Output::of::<RegisterSeal>(self.key_table(|queue, _| queues.contains(&queue)))
            }
            Job::Space(step) => {
                match step {
                    SpaceStep::FreeHolders => self.free_holders(),
                    SpaceStep::RemoveObsolete => self.coverage.note(Seen::ObsoleteStep),
                }
                Output::of::<SpaceStep>(Some(self.space_pause))
            }
            other => panic!("the model lacks {other:?}"),
        })
    }

    fn maintain(&mut self, query: AnyMaintenance, bucket: &Objects) -> Output {
        macro_rules! answer {
            ($($name:ident $fields:tt => $output:expr,)*) => {
                match query {
                    $(AnyMaintenance::$name(queries::$name $fields) => Output::of::<queries::$name>($output),)*
                }
            };
        }
        answer! {
            ListQueuesLike { pattern, after } => self.queues_like(pattern, after),
            ListPartitionStates { queue, after } => self.partition_states(queue, after),
            ReadSegments { partition, offsets } => self.read_segments(partition, &offsets, bucket),
            ReplaceSegments { partition, claim, rows, .. } => self.replace_segments(partition, claim.as_ref(), rows, bucket),

            ReadOutlines { partition, from } => self.outlines(partition, from),
            ReadAborted { .. } => Vec::new(),
            ListGroupStarts { .. } => Vec::new(),
            ForgetAborted { .. } => (),
            ClaimPartition { partition, token } => self.claim(partition, token),
            RenewClaim { partition, token } => self.renew_claim(partition, token),
            ReleaseClaim { partition, token, progress } => self.release_claim(partition, token, progress),

            LeadRotation { key, broker } => self.lead_rotation(key, broker),
            RetireSeal { row, started_us, server } => self.retire_seal(&row, started_us, server),
            ReadLetterCopies { partition, after } => self.letter_copies(partition, after),
            ReplaceLetterCopies { letters, .. } => self.replace_letters(letters),
            ReadTimerCopies { queue, after, .. } => self.timer_copies(&queue, &after),
            ReplaceTimerCopies { queue, timers, .. } => self.replace_timers(&queue, timers),
            ReadStateCopies { .. } => Vec::new(),
            ReplaceStateCopies { .. } => (),

            GetBucketOwner {} => self.bucket_owner(),
            SetTokens { before, tokens, .. } => self.set_tokens(&before, tokens),
            TakeLease { token } => self.take_lease(token),
            GetTierStatus {} => self.tier_status(),
            MeasureLocal {} => self.measure_local(),
            MeasureRecent { after_us } => self.measure_recent(after_us),
            SealHolder { holder } => self.seal_holder(holder),
            ListBodiesOf { holder, after } => self.bodies_of(holder, after),
            ListInlineBodies { after_us, until_us } => self.inline_bodies(after_us, until_us),
            SetInlineTime { inline_us } => self.set_inline_time(inline_us),

            ListObjects { after, limit } => self.list_objects(after, limit),
            ListBodiesIn { object } => self.bodies_in(object),
            FindObjects { objects } => objects.into_iter().filter(|id| self.tier.objects.contains_key(id)).collect(),
            CountObjects { before } => self.count_objects(before),
            BeginObjects { tags, bytes } => tags.into_iter().filter_map(|tag| self.begin_object(tag, bytes)).collect(),
            AbandonObjects { objects, grace_us } => self.abandon_objects(&objects, grace_us),
            PointToObject { object, bodies } => self.point_to_object(object, &bodies),
            MeasureObjects { objects } => objects.iter().map(|object| self.measure_object(object.id)).collect(),
            CondemnOpen { since_us } => self.condemn_open(since_us),
            ListCondemned { since_us, limit } => self.list_condemned(since_us, limit),
            PostponeDeletion { objects, since_us } => self.postpone_deletion(&objects, since_us),
            ForgetObjects { objects, since_us } => self.forget_objects(&objects, since_us),
        }
    }
}
