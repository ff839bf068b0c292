//! The [queries](queen_storage::facade::FacadeQueries) by which the keys of facades are merged with cursors.

use std::sync::Arc;

use hashbrown::HashMap;
use queen_contracts::queries::Run;
use queen_ids::TenantId;
use queen_model::{
    groups::ChangedGroup,
    id::PartitionId,
    kafka::facade_keys::{NAMESPACE, split_offset_key},
    key::KeyRow,
    row::QueueRow,
};
use queen_storage::{
    facade::{
        AdoptKeys, Adoption, CountUnstable, CursorMoves, DeleteKeys, Lag, LagsFrom, NewestKeyTime, Partition,
        PartitionRank, PartitionsAfter, QueueById, QueueByName, ReadClock, ReadKeyPage, ReadKeys, SampleKeys,
    },
    key_range::end_of_prefix,
    random,
};
use rusqlite::{OptionalExtension, Result, params};

use super::{File, bundles::DELETED_US, columns, kafka_groups, keys};
use crate::sql::Sql;

/// The messages of the partition `?1` from the offset `?2` on, and the timestamp of the first.
const LAG: &str = "SELECT max(readable_end - start, 0), iif(readable_end > start, (
        SELECT s.stamp_us FROM segment s WHERE s.partition_id = ?1 AND s.base <= start ORDER BY s.base DESC LIMIT 1), NULL)
    FROM (SELECT max(p.log_start, ?2) AS start, coalesce((
        SELECT s.readable_end FROM segment_end s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1), 0)
        AS readable_end FROM partition p WHERE p.id = ?1)";

impl Run<ReadClock> for File<'_> {
    async fn run(&self, _: &ReadClock) -> Result<i64> {
        Ok(self.now_us)
    }
}

impl Run<ReadKeys<'_>> for File<'_> {
    async fn run(&self, &ReadKeys { names }: &ReadKeys<'_>) -> Result<Vec<Option<KeyRow>>> {
        keys::load(self.connection, names, self.now_us)
    }
}

impl Run<ReadKeyPage<'_>> for File<'_> {
    async fn run(&self, &ReadKeyPage { tenant, range, max_bytes }: &ReadKeyPage<'_>) -> Result<(Vec<KeyRow>, bool)> {
        keys::page(self.connection, tenant, range, max_bytes, self.now_us)
    }
}

impl Run<SampleKeys<'_>> for File<'_> {
    async fn run(&self, &SampleKeys { tenants, prefix }: &SampleKeys<'_>) -> Result<Vec<(TenantId, Arc<str>)>> {
        let mut next = self.connection.prepare_cached(
            "SELECT key FROM key_value WHERE tenant = ?1 AND namespace = ?2 AND key > ?3 AND key < ?4 ORDER BY key LIMIT 1",
        )?;
        let (end, mut samples) = (end_of_prefix(prefix), Vec::new());
        for &tenant in tenants {
            let mut after = prefix.to_owned();
            while let Some(key) =
                next.query_row(params![tenant.0, NAMESPACE, after, end], |row| columns::text(row, 0)).optional()?
            {
                // `~` comes after all digits.
                let behind_topic = split_offset_key(&key).map(|parts| format!("{}~", parts.topic_prefix));
                after = behind_topic.unwrap_or_default().max(key.to_string());
                samples.push((tenant, key));
            }
        }
        Ok(samples)
    }
}

impl Run<NewestKeyTime<'_>> for File<'_> {
    async fn run(&self, &NewestKeyTime { tenant, prefix }: &NewestKeyTime<'_>) -> Result<Option<i64>> {
        let sql = "SELECT max(updated_us) FROM key_value
            WHERE tenant = ?1 AND namespace = ?2 AND key >= ?3 AND key < ?4 AND value IS NOT NULL";
        self.connection.one(sql, params![tenant.0, NAMESPACE, prefix, end_of_prefix(prefix)], |row| row.get(0))
    }
}

impl Run<DeleteKeys<'_>> for File<'_> {
    async fn run(&self, &DeleteKeys { tenant, keys }: &DeleteKeys<'_>) -> Result<()> {
        let mut delete = self.connection.prepare_cached(
            "UPDATE key_value SET value = NULL, expires_us = ?5
             WHERE tenant = ?1 AND namespace = ?2 AND key = ?3 AND version = ?4",
        )?;
        keys.iter().try_for_each(|(key, version)| {
            delete.execute(params![tenant.0, NAMESPACE, key, version.cast_signed(), self.now_us + DELETED_US]).map(drop)
        })
    }
}

impl Run<QueueById> for File<'_> {
    async fn run(&self, &QueueById { id }: &QueueById) -> Result<Option<QueueRow>> {
        columns::queue_by_id(self.connection, id)
    }
}

impl Run<QueueByName<'_>> for File<'_> {
    async fn run(&self, &QueueByName { tenant, name }: &QueueByName<'_>) -> Result<Option<QueueRow>> {
        columns::queue_named(self.connection, tenant, name)
    }
}

impl Run<PartitionsAfter> for File<'_> {
    async fn run(&self, &PartitionsAfter { queue, after, limit }: &PartitionsAfter) -> Result<Vec<Partition>> {
        let sql = "SELECT id, number, name FROM partition WHERE queue_id = ?1 AND number > ?2 ORDER BY number LIMIT ?3";
        self.connection.all(sql, params![queue.0, after.cast_signed(), limit], |row| {
            Ok(Partition { id: columns::id(row, 0)?, number: columns::count(row, 1)?, name: columns::text(row, 2)? })
        })
    }
}

impl Run<CountUnstable> for File<'_> {
    async fn run(&self, &CountUnstable { queue, after, limit }: &CountUnstable) -> Result<u64> {
        let sql = "SELECT coalesce(sum(unstable), 0) FROM (
            SELECT (SELECT s.next - s.stable FROM segment_end s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1)
                AS unstable
            FROM partition p WHERE p.queue_id = ?1 AND p.number > ?2 ORDER BY p.number LIMIT ?3)";
        self.connection.one(sql, params![queue.0, after.cast_signed(), limit], |row| columns::count(row, 0))
    }
}

impl Run<PartitionRank> for File<'_> {
    async fn run(&self, &PartitionRank { queue, number }: &PartitionRank) -> Result<u64> {
        let sql = "SELECT count(*) FROM partition WHERE queue_id = ?1 AND number < ?2";
        self.connection.one(sql, params![queue.0, number.cast_signed()], |row| columns::count(row, 0))
    }
}

impl Run<CursorMoves<'_>> for File<'_> {
    async fn run(&self, &CursorMoves { group, partitions }: &CursorMoves<'_>) -> Result<HashMap<PartitionId, i64>> {
        let mut statement = self
            .connection
            .prepare_cached("SELECT coalesce(moved_us, 0) FROM cursor WHERE partition_id = ?1 AND group_name = ?2")?;
        let moved = |&id: &PartitionId| {
            statement.query_row(params![id.0, group], |row| Ok((id, row.get(0)?))).optional().transpose()
        };
        partitions.iter().filter_map(moved).collect()
    }
}

impl Run<LagsFrom<'_>> for File<'_> {
    async fn run(&self, &LagsFrom { offsets }: &LagsFrom<'_>) -> Result<HashMap<PartitionId, Lag>> {
        let mut statement = self.connection.prepare_cached(LAG)?;
        let lag = |&(id, offset): &(PartitionId, u64)| {
            let found = statement.query_row(params![id.0, offset.cast_signed()], |row| {
                Ok((id, Lag::new(columns::count(row, 0)?, row.get(1)?, self.now_us)))
            });
            found.optional().transpose()
        };
        offsets.iter().filter_map(lag).collect()
    }
}

impl Run<AdoptKeys<'_>> for File<'_> {
    /// There is one writer, so no cursor has moved since it was read.
    async fn run(&self, &AdoptKeys { adoption }: &AdoptKeys<'_>) -> Result<Option<ChangedGroup>> {
        let Adoption { queue, group, moved, deleted, ranges } = adoption;
        let version = random::number();
        for (row, written_us) in moved {
            kafka_groups::move_cursor(self.connection, group, row, version, *written_us)?;
        }
        for (partition, _) in deleted {
            kafka_groups::delete_cursor(self.connection, group, *partition)?;
        }
        kafka_groups::register(self.connection, *queue, group, ranges.as_ref(), self.now_us).map(Some)
    }
}
