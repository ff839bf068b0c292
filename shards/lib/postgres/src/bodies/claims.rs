//! The statements with which compaction finds its partitions, and keeps other brokers away from them.

use queen_contracts::queries::Run;
use queen_model::{compaction::Outline, kafka::transactions::AbortedRange, retention::QUEUES_PER_PAGE, row::QueueRow};
use queen_storage::{
    bodies::claim::{CLAIM_US, Claim, PAGE_ROWS, PartitionState},
    queries::{
        ClaimPartition, ForgetAborted, ListGroupStarts, ListPartitionStates, ListQueuesLike, ReadAborted, ReadOutlines,
        ReleaseClaim, RenewClaim,
    },
};
use tokio_postgres::{Row, types::Type};

use crate::{
    connection::session::{QueryError, Sql},
    queries::{
        MaintenanceDb, aborted,
        lookup::{groups_of, has_no_cursor, partition_by_id, queue_by_id},
        values,
        values::{
            Id, PARTITION_COLUMNS, count, get, is_snapshot, now_us, partition_columns, partition_from, queue_columns,
        },
    },
};

const GROUP_STARTS: Sql = Sql {
    text: concat!(
        "SELECT g.from_us FROM ",
        partition_by_id!("$1"),
        " p CROSS JOIN LATERAL ",
        groups_of!("p.queue_id"),
        " g WHERE g.from_us > 0 AND ",
        has_no_cursor!("p.id", "g.group_name")
    ),
    types: &[Type::UUID],
};
const QUEUES: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        " FROM queen.queue q WHERE q.id > $1 AND q.options LIKE $2 ORDER BY q.id LIMIT $3"
    ),
    types: &[Type::UUID, Type::TEXT, Type::INT8],
};

/// Returns rows for [`state`].
const PARTITIONS: Sql = Sql {
    text: concat!(
        concat!("SELECT ", partition_columns!(), ", p.compaction, ", now_us!(), ", 0::int8 FROM "),
        partition_from!("(SELECT * FROM queen.partition WHERE queue_id = $1 AND number > $2 ORDER BY number LIMIT $3)"),
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

const OUTLINES: Sql = Sql {
    text: "SELECT next, stamp_us, coalesce(bytes, octet_length(data))::int8, octet_length(hashes)::int8
        FROM queen.segment WHERE partition_id = $1 AND next > $2 AND base >= coalesce((
            SELECT base FROM queen.segment WHERE partition_id = $1 AND base <= $2 ORDER BY base DESC LIMIT 1), 0)
        ORDER BY base LIMIT $3",
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

/// Claims the partition `$1` under the number `$2`, for `$3`. Returns a row for [`state`], and the queue's options. A claim
/// that lasts longer than any should is from before the server's clock was set back.
///
/// The claim is committed after the partition's head was read, so a promoted standby that has the claim has all records
/// that the run relies on.
const CLAIM: Sql = Sql {
    text: concat!(
        concat!("WITH claimed AS (UPDATE queen.partition SET compactor = $2, claimed_until_us = ", now_us!(), " + $3"),
        concat!(" WHERE id = $1 AND (compactor IS NULL OR compactor = $2 OR claimed_until_us - ", now_us!()),
        " NOT BETWEEN 0 AND $3) RETURNING *)",
        concat!(" SELECT ", partition_columns!(), ", p.compaction, ", now_us!(), ", coalesce(("),
        concat!("SELECT s.base FROM queen.segment s WHERE s.partition_id = p.id AND ", is_snapshot!()),
        " ORDER BY s.base DESC LIMIT 1), 0), q.options FROM ",
        partition_from!("claimed"),
        " CROSS JOIN LATERAL ",
        queue_by_id!("p.queue_id"),
        " q"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

const RENEW: Sql = Sql {
    text: concat!(
        "UPDATE queen.partition SET claimed_until_us = ",
        now_us!(),
        " + $3 WHERE id = $1 AND compactor = $2 RETURNING 1"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

/// A step of retention that has waited for a replacement has counted the rows as they were before. So it measures anew.
const RELEASE: Sql = Sql {
    text: "UPDATE queen.partition
        SET compactor = NULL, claimed_until_us = NULL, compaction = coalesce($3, compaction), measured_bytes = NULL
        WHERE id = $1 AND compactor = $2",
    types: &[Type::UUID, Type::INT8, Type::TEXT],
};

const FORGET_ABORTED: Sql = Sql {
    text: "DELETE FROM queen.aborted_range WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM queen.aborted_range WHERE partition_id = $1 AND last_offset < least($2, (
                SELECT last_offset FROM queen.aborted_range WHERE partition_id = $1 ORDER BY last_offset DESC LIMIT 1))
            ORDER BY last_offset LIMIT $3))",
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

impl Run<ListQueuesLike> for MaintenanceDb<'_> {
    async fn run(&self, &ListQueuesLike { pattern, after }: &ListQueuesLike) -> Result<Vec<QueueRow>, QueryError> {
        self.session
            .rows(&QUEUES, &[&Id(after), &pattern, &i64::from(QUEUES_PER_PAGE)], |row| values::queue(row, 0))
            .await
    }
}

impl Run<ListPartitionStates> for MaintenanceDb<'_> {
    async fn run(
        &self,
        ListPartitionStates { queue, after }: &ListPartitionStates,
    ) -> Result<Vec<PartitionState>, QueryError> {
        self.session.rows(&PARTITIONS, &[&Id(*queue), &after.cast_signed(), &i64::from(PAGE_ROWS)], state).await
    }
}

impl Run<ReadOutlines> for MaintenanceDb<'_> {
    async fn run(&self, &ReadOutlines { partition, from }: &ReadOutlines) -> Result<Vec<Outline>, QueryError> {
        let outline = |row: &Row| {
            Ok(Outline {
                next: count(row, 0)?,
                stamp_us: get(row, 1)?,
                bytes: count(row, 2)?,
                hashes_bytes: count(row, 3)?,
            })
        };
        self.session.rows(&OUTLINES, &[&Id(partition), &from.cast_signed(), &i64::from(PAGE_ROWS)], outline).await
    }
}

impl Run<ClaimPartition> for MaintenanceDb<'_> {
    async fn run(
        &self,
        &ClaimPartition { partition, token }: &ClaimPartition,
    ) -> Result<Option<(Claim, PartitionState)>, QueryError> {
        let read = |row: &Row| Ok((Claim { token, options: values::text(row, PARTITION_COLUMNS + 3)? }, state(row)?));
        self.session.first(&CLAIM, &[&Id(partition), &token, &CLAIM_US], read).await
    }
}

impl Run<RenewClaim> for MaintenanceDb<'_> {
    async fn run(&self, RenewClaim { partition, token }: &RenewClaim) -> Result<bool, QueryError> {
        self.session.finds(&RENEW, &[&Id(*partition), token, &CLAIM_US]).await
    }
}

impl Run<ReleaseClaim> for MaintenanceDb<'_> {
    async fn run(&self, &ReleaseClaim { partition, token, ref progress }: &ReleaseClaim) -> Result<(), QueryError> {
        self.session.query(&RELEASE, &[&Id(partition), &token, &progress]).await.map(drop)
    }
}

impl Run<ForgetAborted> for MaintenanceDb<'_> {
    async fn run(&self, &ForgetAborted { partition, below }: &ForgetAborted) -> Result<(), QueryError> {
        self.session
            .query(&FORGET_ABORTED, &[&Id(partition), &below.cast_signed(), &i64::from(PAGE_ROWS)])
            .await
            .map(drop)
    }
}

/// From a partition's columns, its progress, the time, and the base of its newest snapshot.
fn state(row: &Row) -> Result<PartitionState, QueryError> {
    let partition = values::partition(row, 0)?;
    let snapshot_base = count(row, PARTITION_COLUMNS + 2)?;
    let now_us = get(row, PARTITION_COLUMNS + 1)?;
    Ok(PartitionState::new(partition, snapshot_base, now_us, get(row, PARTITION_COLUMNS)?))
}

impl Run<ListGroupStarts> for MaintenanceDb<'_> {
    async fn run(&self, ListGroupStarts { partition }: &ListGroupStarts) -> Result<Vec<i64>, QueryError> {
        self.session.rows(&GROUP_STARTS, &[&Id(*partition)], |row| get(row, 0)).await
    }
}

impl Run<ReadAborted> for MaintenanceDb<'_> {
    async fn run(&self, ReadAborted { partition, from }: &ReadAborted) -> Result<Vec<AbortedRange>, QueryError> {
        Ok(aborted::load(self.session, *partition, *from).await?.0)
    }
}
