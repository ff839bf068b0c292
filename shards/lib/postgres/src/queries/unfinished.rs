//! Reads cursors for [`queen_storage::unfinished`] and [`leases`].

use queen_contracts::queries::{
    Run,
    reads::{FindEndedLeases, ListLeases},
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
    lookup::{cursors_of, partition_by_id},
    values::{self, CURSOR_COLUMNS, Id, count, cursor_columns},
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
