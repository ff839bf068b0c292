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
use rusqlite::{Result, Row, params};

use super::{
    File, FileReader, columns,
    columns::{CURSOR_COLUMNS, listed_cursor},
    filter::equals_if,
    load,
};
use crate::sql::Sql;

impl Run<HeldCursors<'_>> for File<'_> {
    async fn run(&self, &HeldCursors { partitions, group }: &HeldCursors<'_>) -> Result<Vec<(u64, CursorRow)>> {
        let sql = format!(
            "SELECT {}, p.log_start FROM partition p CROSS JOIN cursor c ON c.partition_id = p.id
             WHERE p.id = ?1 AND {} AND (c.unfinished IS NOT NULL OR c.lease_id IS NOT NULL)",
            listed_cursor(),
            equals_if("c.group_name", "?2", group.is_some())
        );
        let read = |row: &Row<'_>| Ok((columns::count(row, CURSOR_COLUMNS)?, columns::cursor(row)?));
        let mut found = Vec::new();
        for partition in partitions {
            found.extend(self.connection.all(&sql, params![partition.0, group], read)?);
        }
        Ok(found)
    }
}

impl Run<ReadCursor<'_>> for File<'_> {
    async fn run(&self, &ReadCursor { partition, group }: &ReadCursor<'_>) -> Result<Option<CursorRow>> {
        load::cursor(self.connection, partition, group)
    }
}

impl Run<ListLeases> for FileReader<'_> {
    async fn run(&self, list: &ListLeases) -> Result<Option<LeasePage>> {
        leases::list(&self.file(), list).await
    }
}

impl Run<FindEndedLeases> for FileReader<'_> {
    async fn run(&self, find: &FindEndedLeases) -> Result<Vec<(LeaseId, PartitionId)>> {
        leases::find_ended(&self.file(), find).await
    }
}

impl Run<FindTaggedLeases> for FileReader<'_> {
    /// Only brokers that share a database tag their leases.
    async fn run(&self, _: &FindTaggedLeases) -> Result<Vec<(LeaseId, PartitionId)>> {
        Ok(Vec::new())
    }
}
