//! Reads cursors for [`queen_storage::unfinished`] and [`leases`].

use queen_contracts::queries::{
    Run,
    reads::{FindEndedLeases, FindTaggedLeases, ListLeases},
};
use queen_model::{
    id::{LeaseId, PartitionId},
    leases::LeasePage,
    row::CursorRow,
};
use queen_storage::{
    facade::{HeldCursors, ReadCursor},
    leases,
};
use tokio_postgres::{Row, types::Type};

use super::{
    Db, load,
    lookup::{cursors_of, partition_by_id, queue_by_name},
    values::{self, CURSOR_COLUMNS, Id, count, cursor_columns, newest_cursor, whole_spans},
};
use crate::connection::session::{QueryError, Session, Sql};

/// Parameters: 1 partitions, 2 group.
const HELD: Sql = Sql {
    text: concat!(
        "SELECT ",
        cursor_columns!(),
        ", p.log_start FROM unnest($1) AS w(id) CROSS JOIN LATERAL ",
        partition_by_id!("w.id"),
        " p CROSS JOIN LATERAL ",
        cursors_of!("p.id"),
        " c WHERE ($2 IS NULL OR c.group_name = $2) AND (c.unfinished IS NOT NULL OR c.lease_id IS NOT NULL)"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT],
};

impl Run<HeldCursors<'_>> for Session {
    async fn run(
        &self,
        &HeldCursors { partitions, group }: &HeldCursors<'_>,
    ) -> Result<Vec<(u64, CursorRow)>, QueryError> {
        let ids: Vec<_> = partitions.iter().copied().map(Id).collect();
        let read = |row: &Row| Ok((count(row, CURSOR_COLUMNS)?, values::cursor(row, 0)?));
        self.rows(&HELD, &[&ids, &group], read).await
    }
}

impl Run<ReadCursor<'_>> for Session {
    async fn run(&self, &ReadCursor { partition, group }: &ReadCursor<'_>) -> Result<Option<CursorRow>, QueryError> {
        load::cursor(self, partition, group).await
    }
}

impl Run<ListLeases> for Db<'_> {
    async fn run(&self, list: &ListLeases) -> Result<Option<LeasePage>, QueryError> {
        leases::list(self.session, list).await
    }
}

impl Run<FindEndedLeases> for Db<'_> {
    async fn run(&self, find: &FindEndedLeases) -> Result<Vec<(LeaseId, PartitionId)>, QueryError> {
        leases::find_ended(self.session, find).await
    }
}

/// Spans have the ids of their leases as they are, and a tag begins at the seventh byte of its id.
const TAGGED: Sql = Sql {
    text: concat!(
        "SELECT encode(substr(c.leases, position(t.tag IN c.leases) - 6, 16), 'hex')::uuid, p.id
FROM ",
        queue_by_name!("$1", "$2"),
        " q
CROSS JOIN LATERAL (SELECT id FROM queen.partition WHERE queue_id = q.id ORDER BY number OFFSET 0) p
CROSS JOIN LATERAL (SELECT coalesce(uuid_send(c.lease_id), '') || coalesce(",
        whole_spans!(),
        ", '') AS leases
    FROM queen.cursor c WHERE ",
        newest_cursor!("p.id", "$3"),
        ") c
JOIN unnest($4) AS t(tag) ON position(t.tag IN c.leases) BETWEEN 7 AND octet_length(c.leases) - 9
WHERE c.leases <> ''"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::BYTEA_ARRAY],
};

impl Run<FindTaggedLeases> for Db<'_> {
    async fn run(&self, find: &FindTaggedLeases) -> Result<Vec<(LeaseId, PartitionId)>, QueryError> {
        let tags = Vec::from_iter(find.tags.iter().map(|tag| &tag.0[..]));
        let lease = |row: &Row| Ok((values::id(row, 0)?, values::id(row, 1)?));
        self.session.rows(&TAGGED, &[&Id::from(find.tenant), &&*find.queue, &&*find.group, &tags], lease).await
    }
}
