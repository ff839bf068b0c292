//! Reads how far partitions have been delivered, for [`queen_storage::jumps`].

use queen_contracts::queries::Run;
use queen_model::id::PartitionId;
use queen_storage::{
    facade::{PartitionIds, ReadDelivered},
    jumps::Delivered,
};
use rusqlite::{Result, params};

use super::{
    File,
    columns::{count, id, text},
    filter::{equals_if, is_hidden_from_group},
};
use crate::sql::Sql;

const ENDS: &str = "SELECT log_start, coalesce((
    SELECT readable_end FROM segment_end WHERE partition_id = ?1 ORDER BY base DESC LIMIT 1), 0) FROM partition WHERE id = ?1";

/// Parameters: 1 partition, 2 group, 3 the partition's end.
const GROUPS: &str = concat!(
    "SELECT c.group_name, max(c.next, c.run_end, iif(g.conflation, ?3 - 1, 0))
    FROM partition p CROSS JOIN cursor c ON c.partition_id = p.id
    LEFT JOIN queue_group g ON g.queue_id = p.queue_id AND g.group_name = c.group_name
    WHERE p.id = ?1 AND (?2 IS NULL OR c.group_name = ?2)
    UNION ALL
    SELECT g.group_name, max(iif(g.conflation, ?3 - 1, 0), iif(g.from_us <= 0, 0, coalesce((
        SELECT stable FROM segment_end WHERE partition_id = ?1 AND stamp_us < g.from_us ORDER BY base DESC LIMIT 1), 0)))
    FROM partition p CROSS JOIN queue_group g ON g.queue_id = p.queue_id
    WHERE p.id = ?1 AND (?2 IS NULL OR g.group_name = ?2)
        AND NOT EXISTS (SELECT 1 FROM cursor c WHERE c.partition_id = ?1 AND c.group_name = g.group_name) AND NOT ",
    is_hidden_from_group!("p.name")
);

impl Run<PartitionIds<'_>> for File<'_> {
    async fn run(&self, &PartitionIds { queue, name, limit }: &PartitionIds<'_>) -> Result<Vec<PartitionId>> {
        let named = equals_if("name", "?2", name.is_some());
        let sql = format!("SELECT id FROM partition WHERE queue_id = ?1 AND {named} LIMIT ?3");
        self.connection.all(&sql, params![queue.0, name, limit], |row| id(row, 0))
    }
}

impl Run<ReadDelivered<'_>> for File<'_> {
    async fn run(&self, &ReadDelivered { partitions, group }: &ReadDelivered<'_>) -> Result<Vec<Delivered>> {
        let mut found = Vec::with_capacity(partitions.len());
        for &partition in partitions {
            let ends = self.connection.first(ENDS, [partition.0], |row| Ok((count(row, 0)?, count(row, 1)?)))?;
            let Some((log_start, end)) = ends else { continue };
            let parameters = params![partition.0, group, end.cast_signed()];
            let groups = self.connection.all(GROUPS, parameters, |row| Ok((text(row, 0)?, count(row, 1)?)))?;
            found.push(Delivered { partition, log_start, end, groups });
        }
        Ok(found)
    }
}
