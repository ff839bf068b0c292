//! POST resources/queues/:queue/log-start: deletes the messages below some offsets, as Kafka's DeleteRecords does.

use std::{
    collections::{BTreeMap, HashMap},
    rc::Rc,
    sync::Arc,
};

use queen_auth::Operation;
use queen_ids::TenantId;
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::request::{TopicRequest, TopicWait, Watermarks},
    request::{Answer, FetchEntry, FetchRequest, Request},
    retention::{RecordDeletion, StartChange},
    row::QueueRow,
};
use queen_wire::{
    body::BodyError,
    durable::{LogStart, PartitionRef, parse_log_starts},
    json::write::member,
};

use super::{
    OUT_OF_RANGE, UNKNOWN,
    queue_ids::{parse_id, parse_optional_id},
};
use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, append_array},
    shard::protocol::payload_of,
};

/// Where a partition is to start.
struct Wanted {
    partition: Partition,
    /// `None` is the end of its log.
    offset: Option<u64>,
}

/// How the request names a partition.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Partition {
    Name(Arc<str>),
    /// Only for partitions that Kafka's clients see.
    Id(PartitionId),
}

/// The partitions that the queue has, of those that the request names.
type Known = HashMap<Partition, (PartitionId, Watermarks)>;

impl Edge {
    pub(crate) fn move_log_starts(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_log_starts(call.request.body, call).map_err(ApiError::bad_request)?;
        let id = parse_optional_id("ifQueueId", body.queue_id.as_deref())?;
        let wanted: Vec<_> =
            body.starts.iter().map(Wanted::new).collect::<Result<_, _>>().map_err(ApiError::bad_request)?;
        let (edge, tenant, name) = (Rc::clone(self), call.tenant, call.durable_queue(Operation::Delete)?);
        Ok(call.respond_with_items(wanted.len(), async move { edge.delete_below(tenant, &name, id, &wanted).await }))
    }

    async fn delete_below(
        &self,
        tenant: TenantId,
        name: &Arc<str>,
        id: Option<QueueId>,
        wanted: &[Wanted],
    ) -> Result<Reply, ApiError> {
        let row = self.queue_row(tenant, name, id).await?.ok_or_else(|| ApiError::queue_gone(name))?;
        if !row.options.topic.allows_deletion() {
            let message = format!("The cleanup.policy of queue {name:?} lacks `delete`; nothing was deleted");
            return Err(ApiError::new(Code::CleanupPolicy, message));
        }
        // The store moves the start of any partition whose id it is given, so each id has to come from this queue.
        let mut known = self.partitions_by_name(&row, wanted).await?;
        known.extend(self.partitions_by_id(&row, wanted).await?);
        let mut starts = BTreeMap::<PartitionId, u64>::new();
        for wanted in wanted {
            if let Some(&(id, watermarks)) = known.get(&wanted.partition) {
                let start = starts.entry(id).or_default();
                *start = wanted.within(watermarks).unwrap_or(0).max(*start);
            }
        }
        let deletion = RecordDeletion { queue: (&*row).into(), starts: starts.into_iter().collect() };
        let changes = payload_of!(Answer::RecordsDeleted, self.ask_log(Request::DeleteRecords(deletion)).await?);
        Ok(Reply::object(200, |body| {
            member(body, "queue").text(name);
            append_array(body, "partitions", wanted, |body, wanted| wanted.append(body, &known, &changes));
        }))
    }

    async fn partitions_by_name(&self, row: &QueueRow, wanted: &[Wanted]) -> Result<Known, ApiError> {
        let names = wanted.iter().filter_map(|wanted| match &wanted.partition {
            Partition::Name(name) => Some(Arc::clone(name)),
            Partition::Id(_) => None,
        });
        let entry = |partition| FetchEntry { queue: Arc::clone(&row.name), partition, offset: 0, max_bytes: 0 };
        let (entries, queue_ids) = (names.clone().map(entry).collect(), [(Arc::clone(&row.name), row.id)].into());
        let bounds =
            self.fetch_bounds(FetchRequest { tenant: row.tenant, entries, queue_ids, ..FetchRequest::default() });
        let found = names.zip(bounds.await?);
        Ok(found
            .filter_map(|(name, found)| Some((Partition::Name(name), (found.partition?, found.watermarks))))
            .collect())
    }

    async fn partitions_by_id(&self, row: &QueueRow, wanted: &[Wanted]) -> Result<Known, ApiError> {
        if !wanted.iter().any(|wanted| matches!(wanted.partition, Partition::Id(_))) {
            return Ok(Known::new());
        }
        let request =
            TopicRequest { tenant: row.tenant, name: Arc::clone(&row.name), seen: 0, wait: TopicWait::Refresh };
        let update = payload_of!(Answer::Topic, self.ask_log(Request::Topic(request)).await?);
        let heads = update.filter(|update| update.row.id == row.id).map(|update| update.heads);
        Ok(heads.into_iter().flatten().map(|head| (Partition::Id(head.id), (head.id, head.watermarks))).collect())
    }
}

impl Wanted {
    fn new(start: &LogStart<'_>) -> Result<Self, BodyError> {
        let partition = match &start.partition {
            PartitionRef::Name(name) => Partition::Name(Arc::from(&**name)),
            PartitionRef::Id(id) => Partition::Id(parse_id("partitionId", id)?),
        };
        Ok(Self { partition, offset: start.offset })
    }

    /// Its offset, unless that lies beyond the end of the log.
    fn within(&self, watermarks: Watermarks) -> Option<u64> {
        Some(self.offset.unwrap_or(watermarks.high)).filter(|&offset| offset <= watermarks.high)
    }

    /// Appends the members of its result. `changes` are sorted by partition.
    fn append(&self, body: &mut Vec<u8>, known: &Known, changes: &[StartChange]) {
        match &self.partition {
            Partition::Name(name) => member(body, "partition").text(name),
            Partition::Id(id) => member(body, "partitionId").plain(id.text()),
        }
        let changed = known.get(&self.partition).and_then(|&(id, watermarks)| {
            Some((changes[changes.binary_search_by_key(&id, |change| change.partition).ok()?], watermarks))
        });
        let Some((change, watermarks)) = changed else { return member(body, "error").plain(UNKNOWN) };
        member(body, "logStartOffset").number(change.after);
        member(body, "previousLogStartOffset").number(change.before);
        if self.within(watermarks).is_none() {
            member(body, "error").plain(OUT_OF_RANGE);
        }
    }
}
