//! The registry of a Kafka cluster's brokers. A row is live for its lease after it was written.
//!
//! Ages are compared without their sign, so that setting the clock back does not keep a dead broker alive.
//!
//! It has a table of its own, so that clients of the key-value routes cannot change it, and a lock on it holds up
//! nothing else.

use queen_contracts::queries::{
    Run,
    writes::{RemoveNode, RenewNode},
};
use queen_model::kafka::groups::NodeRow;
use tokio_postgres::{Row, types::Type};

use super::{Db, values::get};
use crate::connection::session::{QueryError, Sql};

/// Writes the row if it is missing, dead or the broker's own, and returns the live rows. The time is part of the fence,
/// which so keeps rising after all brokers have left.
const HEARTBEAT: Sql = Sql {
    text: "WITH now AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS us),
        own AS (
            INSERT INTO queen.kafka_node AS n (cluster, id, host, port, incarnation, fence, lease_us, written_us)
            SELECT $1, $2, $3, $4, $5,
                greatest(now.us, $6, (SELECT max(fence) FROM queen.kafka_node WHERE cluster = $1)) + 1, $7, now.us
            FROM now
            ON CONFLICT (cluster, id) DO UPDATE SET host = $3, port = $4, incarnation = $5, fence = excluded.fence,
                lease_us = $7, written_us = excluded.written_us
            WHERE n.incarnation = $5 OR abs(excluded.written_us - n.written_us) >= n.lease_us
            RETURNING n.id, n.host, n.port, n.incarnation, n.fence, n.lease_us)
        SELECT * FROM own
        UNION ALL
        SELECT n.id, n.host, n.port, n.incarnation, n.fence, n.written_us + n.lease_us - now.us
        FROM queen.kafka_node n, now
        WHERE n.cluster = $1 AND abs(now.us - n.written_us) < n.lease_us AND n.id NOT IN (SELECT id FROM own)",
    types: &[Type::TEXT, Type::INT4, Type::TEXT, Type::INT4, Type::INT8, Type::INT8, Type::INT8],
};

const LEAVE: Sql = Sql {
    text: "DELETE FROM queen.kafka_node WHERE cluster = $1 AND id = $2 AND incarnation = $3",
    types: &[Type::TEXT, Type::INT4, Type::INT8],
};

impl Run<RenewNode> for Db<'_> {
    async fn run(&self, RenewNode { cluster, own }: &RenewNode) -> Result<Vec<NodeRow>, QueryError> {
        let NodeRow { id, host, port, incarnation, fence, lease_us } = own;
        let node = |row: &Row| {
            Ok(NodeRow {
                id: get(row, 0)?,
                host: get(row, 1)?,
                port: get::<i32>(row, 2)? as u16,
                incarnation: get(row, 3)?,
                fence: get(row, 4)?,
                lease_us: get(row, 5)?,
            })
        };
        let port = i32::from(*port);
        self.session.rows(&HEARTBEAT, &[&&**cluster, id, host, &port, incarnation, fence, lease_us], node).await
    }
}

impl Run<RemoveNode> for Db<'_> {
    async fn run(&self, RemoveNode { cluster, own }: &RemoveNode) -> Result<(), QueryError> {
        self.session.query(&LEAVE, &[&&**cluster, &own.id, &own.incarnation]).await.map(drop)
    }
}
