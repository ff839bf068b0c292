//! Reads how far partitions have been delivered, for [`queen_storage::jumps`].

use std::sync::Arc;

use queen_contracts::queries::Run;
use queen_model::id::PartitionId;
use queen_storage::{
    facade::{PartitionIds, ReadDelivered},
    jumps::Delivered,
};
use tokio_postgres::{Row, types::Type};

use super::{
    lookup::{
        cursors_of, group_by_name, groups_of, has_no_cursor, is_hidden_from_group, offset_at_time, partition_by_id,
        partitions_of,
    },
    values::{Id, count, get, id, partition_from},
};
use crate::connection::session::{QueryError, Session, Sql};

const IDS: Sql = Sql {
    text: concat!("SELECT id FROM ", partitions_of!("$1", "$2"), " p LIMIT $3"),
    types: &[Type::UUID, Type::TEXT, Type::INT8],
};

/// Parameters: 1 partitions, 2 group.
const DELIVERED: Sql = Sql {
    text: concat!(
        "SELECT p.id, p.log_start, coalesce(n.readable_end, 0), coalesce(d.names, '{}'), coalesce(d.offsets, '{}')
        FROM unnest($1) AS w(id) CROSS JOIN LATERAL ",
        partition_from!(partition_by_id!("w.id")),
        " CROSS JOIN LATERAL (
            SELECT array_agg(group_name) AS names,
                array_agg(greatest(0, at, CASE WHEN conflation THEN n.readable_end - 1 END)) AS offsets
            FROM (SELECT c.group_name, greatest(c.next, c.run_end) AS at, g.conflation FROM ",
        cursors_of!("p.id"),
        " c LEFT JOIN LATERAL ",
        group_by_name!("p.queue_id", "c.group_name"),
        " g ON true UNION ALL SELECT g.group_name, ",
        offset_at_time!("p.id", "g.from_us", if "g.from_us > 0"),
        ", g.conflation FROM ",
        groups_of!("p.queue_id"),
        " g WHERE ",
        has_no_cursor!("p.id", "g.group_name"),
        " AND NOT ",
        is_hidden_from_group!("p.name"),
        ") placed WHERE $2 IS NULL OR group_name = $2) d"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT],
};

impl Run<PartitionIds<'_>> for Session {
    async fn run(
        &self,
        &PartitionIds { queue, name, limit }: &PartitionIds<'_>,
    ) -> Result<Vec<PartitionId>, QueryError> {
        self.rows(&IDS, &[&Id(queue), &name, &i64::from(limit)], |row| id(row, 0)).await
    }
}

impl Run<ReadDelivered<'_>> for Session {
    async fn run(
        &self,
        &ReadDelivered { partitions, group }: &ReadDelivered<'_>,
    ) -> Result<Vec<Delivered>, QueryError> {
        let delivered = |row: &Row| {
            let (names, offsets): (Vec<&str>, Vec<i64>) = (get(row, 3)?, get(row, 4)?);
            let groups = names.into_iter().map(Arc::from).zip(offsets.into_iter().map(i64::cast_unsigned)).collect();
            Ok(Delivered { partition: id(row, 0)?, log_start: count(row, 1)?, end: count(row, 2)?, groups })
        };
        let ids: Vec<_> = partitions.iter().copied().map(Id).collect();
        self.rows(&DELIVERED, &[&ids, &group], delivered).await
    }
}
