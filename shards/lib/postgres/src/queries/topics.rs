//! Reads for Kafka's clients: the list of topics, and segments by the times of their records.

use std::{collections::BTreeMap, sync::Arc};

use queen_contracts::queries::{
    Run,
    reads::{FindSegmentAt, GetQueueRow, ListPartitionBytes, ListTopics},
};
use queen_model::{
    encryption::KeyRing,
    id::PartitionId,
    kafka::{
        request::TopicRow,
        time::{TimeTarget, TimedSegment},
    },
    row::QueueRow,
    stored::is_encrypted,
};
use queen_storage::{facade::QueueById, tier::reader::Reader};
use tokio_postgres::types::Type;

use super::{
    Db, encryption, epochs,
    lookup::queue_by_id,
    values,
    values::{Id, get, queue_columns},
};
use crate::{
    bodies::read::segments_with_rows,
    connection::session::{QueryError, Session, Sql},
    server::Server,
};

/// Those of `$queues` that belong to the tenant `$1`, as topics.
macro_rules! topics {
    ($queues:expr) => {
        concat!(
            "SELECT ",
            queue_columns!(),
            ", p.indexes, p.partitions, p.has_epochs FROM ",
            $queues,
            " q CROSS JOIN LATERAL (
                SELECT coalesce(max(CASE WHEN name ~ '^(0|[1-9][0-9]{0,4})$' THEN name::int4 + 1 END), 0) AS indexes,
                    least(count(*), 100000)::int4 AS partitions, count(leader_epochs) > 0 AS has_epochs
                FROM queen.partition WHERE queue_id = q.id) p
            WHERE q.tenant = $1 ORDER BY q.name LIMIT 200000"
        )
    };
}

const TOPICS: Sql = Sql { text: topics!("queen.queue"), types: &[Type::UUID] };
const TOPIC_BY_ID: Sql = Sql { text: topics!(queue_by_id!("$2")), types: &[Type::UUID, Type::UUID] };

const BYTES: Sql = Sql {
    text: "SELECT p.name, (SELECT coalesce(sum(coalesce(s.bytes, octet_length(s.data))), 0)::int8 FROM queen.segment s
            WHERE s.partition_id = p.id AND s.next > p.log_start)
        FROM queen.partition p WHERE p.queue_id = $1 ORDER BY p.number LIMIT 100000",
    types: &[Type::UUID],
};

/// The segments of the partition `$1` that begin at `$2` or later, and have messages that are kept.
macro_rules! kept_segments {
    () => {
        "WITH p AS MATERIALIZED (SELECT log_start FROM queen.partition WHERE id = $1)
        SELECT partition_id, base, next, stamp_us, hashes, data, holder, time_max_ms, (SELECT log_start FROM p), bytes::int8
        FROM queen.segment WHERE partition_id = $1 AND base >= $2 AND next > (SELECT log_start FROM p)"
    };
}

/// The search starts behind the last segment that was stored before `$4`.
const FIRST_FROM: Sql = Sql {
    text: concat!(
        kept_segments!(),
        " AND coalesce(time_max_ms, stamp_us / 1000) >= $3 AND base >= coalesce((
            SELECT next FROM queen.segment WHERE partition_id = $1 AND stamp_us < $4 ORDER BY base DESC LIMIT 1), 0)
        ORDER BY base LIMIT 1"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};

const LATEST: Sql = Sql {
    text: concat!(kept_segments!(), " ORDER BY coalesce(time_max_ms, stamp_us / 1000) DESC, base LIMIT 1"),
    types: &[Type::UUID, Type::INT8],
};

impl Run<ListTopics> for Db<'_> {
    async fn run(&self, &ListTopics { tenant, id }: &ListTopics) -> Result<Vec<TopicRow>, QueryError> {
        let rows = match id {
            None => self.session.query(&TOPICS, &[&Id::from(tenant)]).await?,
            Some(id) => self.session.query(&TOPIC_BY_ID, &[&Id::from(tenant), &Id(id)]).await?,
        };
        let topic = |row: &tokio_postgres::Row| {
            Ok(TopicRow {
                queue: values::queue(row, 0)?,
                indexes: get::<i32>(row, 7)?.cast_unsigned(),
                partitions: get::<i32>(row, 8)?.cast_unsigned(),
                leader_epochs: BTreeMap::new(),
            })
        };
        let mut topics: Vec<_> = super::decode(&rows, topic).await?;
        let mut with_epochs = Vec::new();
        for (topic, row) in topics.iter_mut().zip(&rows) {
            with_epochs.extend(get::<bool>(row, 9)?.then_some(topic));
        }
        epochs::add_to(self.session, with_epochs).await?;
        Ok(topics)
    }
}

impl Run<GetQueueRow> for Db<'_> {
    async fn run(&self, &GetQueueRow { id }: &GetQueueRow) -> Result<Option<QueueRow>, QueryError> {
        self.session.run(&QueueById { id }).await
    }
}

impl Run<FindSegmentAt> for Db<'_> {
    async fn run(&self, &FindSegmentAt { partition, target }: &FindSegmentAt) -> Result<Vec<TimedSegment>, QueryError> {
        let (session, Server { keys, tier, .. }) = (self.session, self.server);
        let first = segment_from(session, tier, partition, 0, target).await?;
        let second = match first.as_ref().filter(|first| first.is_partial()) {
            Some(first) => segment_from(session, tier, partition, first.row.next, target).await?,
            None => None,
        };
        let found: Vec<_> = first.into_iter().chain(second).collect();
        let open = |keys: &KeyRing, found: &mut Vec<TimedSegment>| {
            found.iter_mut().try_for_each(|found| keys.open_row(&mut found.row).map(drop))
        };
        encryption::open(keys, found.iter().any(|found| is_encrypted(&found.row)), found, open).await
    }
}

async fn segment_from(
    session: &Session,
    tier: &Reader,
    partition: PartitionId,
    base: u64,
    target: TimeTarget,
) -> Result<Option<TimedSegment>, QueryError> {
    let (partition, base) = (Id(partition), base.cast_signed());
    let (mut segments, rows) = match target {
        TimeTarget::From(time_ms) => {
            let stamp_us = TimeTarget::earliest_stamp_us(time_ms);
            segments_with_rows(session, tier, &FIRST_FROM, &[&partition, &base, &time_ms, &stamp_us]).await?
        }
        TimeTarget::Latest => segments_with_rows(session, tier, &LATEST, &[&partition, &base]).await?,
    };
    let Some((row, found)) = segments.pop().zip(rows.last()) else { return Ok(None) };
    Ok(Some(TimedSegment { row, time_max_ms: get(found, 7)?, log_start: values::count(found, 8)? }))
}

impl Run<ListPartitionBytes> for Db<'_> {
    async fn run(&self, ListPartitionBytes { queue }: &ListPartitionBytes) -> Result<Vec<(Arc<str>, u64)>, QueryError> {
        self.session.rows(&BYTES, &[&Id(*queue)], |row| Ok((values::text(row, 0)?, values::count(row, 1)?))).await
    }
}
