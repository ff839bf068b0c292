//! The operators' switches and grants.

use queen_contracts::{
    Control, ControlAsk, DurableLimits, Features, Grant, Switch,
    queries::{
        Run,
        reads::{LoadControl, LoadFeatures},
        writes::ChangeControl,
    },
};
use queen_ids::TenantId;
use queen_storage::limit;
use rusqlite::{Connection, Result, Row, params};

use super::{File, FileReader, features};
use crate::sql::Sql;

/// Loads all switches and grants.
pub(crate) fn load(connection: &Connection) -> Result<Control> {
    let (features, leaving) = features::load_with_leaving(connection)?;
    let mut control = Control { features, leaving, ..Control::default() };
    let mut switches = connection.prepare_cached("SELECT name, enabled FROM switch")?;
    let mut rows = switches.query([])?;
    while let Some(row) = rows.next()? {
        // An unknown switch belongs to a newer broker.
        if let Some(switch) = Switch::of_name(row.get_ref(0)?.as_str()?) {
            control.set(switch, row.get(1)?);
        }
    }
    let sql = "SELECT tenant_id, enabled, max_bytes, max_queues, max_msgs_per_sec FROM ephemeral_quota";
    control.grants.extend(connection.all(sql, [], grant)?);
    let sql = "SELECT tenant_id, max_msgs_per_sec, max_bytes_per_sec, max_stored_bytes,
        max_connections, max_waiting_pops, max_spool_bytes FROM durable_quota";
    control.durable_limits.extend(connection.all(sql, [], durable_limits)?);
    Ok(control)
}

impl Run<LoadControl> for FileReader<'_> {
    async fn run(&self, _: &LoadControl) -> Result<Control> {
        load(self.connection)
    }
}

impl Run<LoadFeatures> for FileReader<'_> {
    async fn run(&self, _: &LoadFeatures) -> Result<Features> {
        features::load_known(self.connection)
    }
}

fn grant(row: &Row<'_>) -> Result<(TenantId, Grant)> {
    let grant = Grant {
        enabled: row.get(1)?,
        max_bytes: row.get(2).map(limit::from_stored)?,
        max_queues: row.get(3).map(limit::from_stored)?,
        max_msgs_per_sec: row.get(4).map(limit::from_stored)?,
    };
    Ok((TenantId(row.get(0)?), grant))
}

fn durable_limits(row: &Row<'_>) -> Result<(TenantId, DurableLimits)> {
    let limits = DurableLimits {
        max_msgs_per_sec: row.get(1).map(limit::from_stored)?,
        max_bytes_per_sec: row.get(2).map(limit::from_stored)?,
        max_stored_bytes: row.get(3).map(limit::from_stored)?,
        max_connections: row.get(4).map(limit::from_stored)?,
        max_waiting_pops: row.get(5).map(limit::from_stored)?,
        max_spool_bytes: row.get(6).map(limit::from_stored)?,
    };
    Ok((TenantId(row.get(0)?), limits))
}

impl Run<ChangeControl> for File<'_> {
    async fn run(&self, ChangeControl { ask }: &ChangeControl) -> Result<Result<(Control, bool), Vec<String>>> {
        let connection = self.connection;
        let changed = match ask {
            ControlAsk::Load | ControlAsk::LoadFeatures => 0,
            ControlAsk::Enable(asked) => features::enable(connection, *asked)?,
            ControlAsk::Disable(asked) => features::disable(connection, *asked)?,
            ControlAsk::Set(switch, on) => set(connection, *switch, *on)?,
            ControlAsk::PutGrant(tenant, grant) => put_grant(connection, *tenant, grant)?,
            ControlAsk::RemoveGrant(tenant) => {
                connection.change("DELETE FROM ephemeral_quota WHERE tenant_id = ?1", params![tenant.0])?
            }
            ControlAsk::PutDurableLimits(tenant, limits) => put_durable_limits(connection, *tenant, limits)?,
            ControlAsk::RemoveDurableLimits(tenant) => {
                connection.change("DELETE FROM durable_quota WHERE tenant_id = ?1", params![tenant.0])?
            }
        };
        Ok(Ok((load(connection)?, changed > 0)))
    }
}

/// Sets a switch. One without a row is at its default, and setting it to the default then changes nothing.
fn set(connection: &Connection, switch: Switch, on: bool) -> Result<usize> {
    let sql = "INSERT INTO switch (name, enabled) SELECT ?1, ?2
        WHERE ?2 <> ?3 OR EXISTS (SELECT 1 FROM switch WHERE name = ?1)
        ON CONFLICT (name) DO UPDATE SET enabled = excluded.enabled WHERE enabled <> excluded.enabled";
    connection.change(sql, params![switch.name(), on, switch.default_on()])
}

fn put_grant(connection: &Connection, tenant: TenantId, grant: &Grant) -> Result<usize> {
    let sql = "INSERT INTO ephemeral_quota AS q (tenant_id, enabled, max_bytes, max_queues, max_msgs_per_sec)
        VALUES (?1, ?2, ?3, ?4, ?5)
        ON CONFLICT (tenant_id) DO UPDATE SET enabled = excluded.enabled, max_bytes = excluded.max_bytes,
            max_queues = excluded.max_queues, max_msgs_per_sec = excluded.max_msgs_per_sec
        WHERE (q.enabled, q.max_bytes, q.max_queues, q.max_msgs_per_sec)
            IS NOT (excluded.enabled, excluded.max_bytes, excluded.max_queues, excluded.max_msgs_per_sec)";
    connection.change(
        sql,
        params![
            tenant.0,
            grant.enabled,
            grant.max_bytes.map(limit::to_stored),
            grant.max_queues.map(limit::to_stored),
            grant.max_msgs_per_sec.map(limit::to_stored)
        ],
    )
}

fn put_durable_limits(connection: &Connection, tenant: TenantId, limits: &DurableLimits) -> Result<usize> {
    let sql = "INSERT INTO durable_quota AS q (tenant_id, max_msgs_per_sec, max_bytes_per_sec, max_stored_bytes,
            max_connections, max_waiting_pops, max_spool_bytes)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)
        ON CONFLICT (tenant_id) DO UPDATE SET max_msgs_per_sec = excluded.max_msgs_per_sec,
            max_bytes_per_sec = excluded.max_bytes_per_sec, max_stored_bytes = excluded.max_stored_bytes,
            max_connections = excluded.max_connections,
            max_waiting_pops = excluded.max_waiting_pops,
            max_spool_bytes = excluded.max_spool_bytes
        WHERE (q.max_msgs_per_sec, q.max_bytes_per_sec, q.max_stored_bytes,
            q.max_connections, q.max_waiting_pops, q.max_spool_bytes)
            IS NOT (excluded.max_msgs_per_sec, excluded.max_bytes_per_sec, excluded.max_stored_bytes,
            excluded.max_connections, excluded.max_waiting_pops, excluded.max_spool_bytes)";
    connection.change(
        sql,
        params![
            tenant.0,
            limits.max_msgs_per_sec.map(limit::to_stored),
            limits.max_bytes_per_sec.map(limit::to_stored),
            limits.max_stored_bytes.map(limit::to_stored),
            limits.max_connections.map(limit::to_stored),
            limits.max_waiting_pops.map(limit::to_stored),
            limits.max_spool_bytes.map(limit::to_stored)
        ],
    )
}
