//! The [tables](Tables) from which the keys of facades are merged with cursors.

use std::sync::Arc;

use futures_util::FutureExt;
use hashbrown::HashMap;
use queen_ids::TenantId;
use queen_model::{
    groups::{ChangedGroup, GroupChanged, GroupStep, PositionsPage},
    id::{PartitionId, QueueId},
    kafka::{
        facade_keys::{NAMESPACE, split_offset_key},
        groups::{GroupJob, GroupOutcome},
    },
    key::{KeyName, KeyRange},
    row::QueueRow,
    store::Loaded,
};
use queen_storage::{
    facade::{Adoption, CursorPositions, Lag, Partition, Tables},
    key_range::end_of_prefix,
    random,
};
use rusqlite::{Connection, Error, OptionalExtension, Result, params};

use super::{
    bundles::DELETED_US,
    columns::{self, QUEUE},
    groups, kafka_groups, keys,
};

/// The messages of the partition `?1` from the offset `?2` on, and the timestamp of the first.
const LAG: &str = "SELECT max(readable_end - start, 0), iif(readable_end > start, (
        SELECT s.stamp_us FROM segment s WHERE s.partition_id = ?1 AND s.base <= start ORDER BY s.base DESC LIMIT 1), NULL)
    FROM (SELECT max(p.log_start, ?2) AS start, coalesce((
        SELECT s.readable_end FROM segment_end s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1), 0)
        AS readable_end FROM partition p WHERE p.id = ?1)";

/// The file, as one job sees it.
pub(crate) struct File<'a> {
    connection: &'a Connection,
    now_us: i64,
}

/// Runs a function on the tables. None of their methods ever waits.
pub(crate) fn with_tables<T>(connection: &Connection, now_us: i64, run: impl AsyncFnOnce(&File<'_>) -> T) -> T {
    run(&File { connection, now_us }).now_or_never().expect("SQLite answers at once")
}

impl Tables for File<'_> {
    type Error = Error;

    async fn now_us(&self) -> Result<i64> {
        Ok(self.now_us)
    }

    async fn named_keys(&self, names: &[(TenantId, KeyName)]) -> Result<Loaded> {
        keys::load(self.connection, names, self.now_us)
    }

    async fn key_page(&self, tenant: TenantId, range: &KeyRange, max_bytes: u32) -> Result<Loaded> {
        keys::page(self.connection, tenant, range, max_bytes, self.now_us)
    }

    async fn sample_keys(&self, tenants: &[TenantId], prefix: &str) -> Result<Vec<(TenantId, Arc<str>)>> {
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

    async fn newest_key_us(&self, tenant: TenantId, prefix: &str) -> Result<Option<i64>> {
        self.connection
            .prepare_cached(
                "SELECT max(updated_us) FROM key_value
                 WHERE tenant = ?1 AND namespace = ?2 AND key >= ?3 AND key < ?4 AND value IS NOT NULL",
            )?
            .query_row(params![tenant.0, NAMESPACE, prefix, end_of_prefix(prefix)], |row| row.get(0))
    }

    async fn delete_keys(&self, tenant: TenantId, keys: &[(Arc<str>, u64)]) -> Result<()> {
        let mut delete = self.connection.prepare_cached(
            "UPDATE key_value SET value = NULL, expires_us = ?5
             WHERE tenant = ?1 AND namespace = ?2 AND key = ?3 AND version = ?4",
        )?;
        keys.iter().try_for_each(|(key, version)| {
            delete.execute(params![tenant.0, NAMESPACE, key, version.cast_signed(), self.now_us + DELETED_US]).map(drop)
        })
    }

    async fn queue(&self, id: QueueId) -> Result<Option<QueueRow>> {
        let mut statement = self.connection.prepare_cached(&format!("SELECT {QUEUE} FROM queue q WHERE q.id = ?1"))?;
        statement.query_row([id.0], columns::queue).optional()
    }

    async fn queue_named(&self, tenant: TenantId, name: &str) -> Result<Option<QueueRow>> {
        columns::queue_named(self.connection, tenant, name)
    }

    async fn partitions(&self, queue: QueueId, after: u64, limit: u32) -> Result<Vec<Partition>> {
        self.connection
            .prepare_cached(
                "SELECT id, number, name FROM partition WHERE queue_id = ?1 AND number > ?2 ORDER BY number LIMIT ?3",
            )?
            .query_map(params![queue.0, after.cast_signed(), limit], |row| {
                Ok(Partition {
                    id: columns::id(row, 0)?,
                    number: columns::count(row, 1)?,
                    name: columns::text(row, 2)?,
                })
            })?
            .collect()
    }

    async fn rank(&self, queue: QueueId, number: u64) -> Result<u64> {
        self.connection
            .prepare_cached("SELECT count(*) FROM partition WHERE queue_id = ?1 AND number < ?2")?
            .query_row(params![queue.0, number.cast_signed()], |row| columns::count(row, 0))
    }

    async fn moves(&self, group: &str, partitions: &[PartitionId]) -> Result<HashMap<PartitionId, i64>> {
        let mut statement = self
            .connection
            .prepare_cached("SELECT coalesce(moved_us, 0) FROM cursor WHERE partition_id = ?1 AND group_name = ?2")?;
        let moved = |&id: &PartitionId| {
            statement.query_row(params![id.0, group], |row| Ok((id, row.get(0)?))).optional().transpose()
        };
        partitions.iter().filter_map(moved).collect()
    }

    async fn lags(&self, offsets: &[(PartitionId, u64)]) -> Result<HashMap<PartitionId, Lag>> {
        let mut statement = self.connection.prepare_cached(LAG)?;
        let lag = |&(id, offset): &(PartitionId, u64)| {
            let found = statement.query_row(params![id.0, offset.cast_signed()], |row| {
                Ok((id, Lag::new(columns::count(row, 0)?, row.get(1)?, self.now_us)))
            });
            found.optional().transpose()
        };
        offsets.iter().filter_map(lag).collect()
    }

    /// There is one writer, so no cursor has moved since it was read.
    async fn adopt(&self, adoption: &Adoption) -> Result<Option<ChangedGroup>> {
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

    async fn group_job(&self, job: &GroupJob) -> Result<GroupOutcome> {
        kafka_groups::run(self.connection, job, self.now_us)
    }

    async fn change_group(&self, step: &GroupStep) -> Result<GroupChanged> {
        groups::change(self.connection, step, self.now_us)
    }

    async fn positions(&self, page: &PositionsPage) -> Result<CursorPositions> {
        groups::positions(self.connection, page, self.now_us)
    }
}
