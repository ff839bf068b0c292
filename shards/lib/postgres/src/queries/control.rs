//! The operators' switches and grants.
//!
//! Each job is one statement, since jobs share their connection. It makes the change and returns all rows as they were
//! before. The change is then applied to these here. The [features] are read after that.

use queen_contracts::{
    Control, ControlAsk, DurableLimits, Features, Grant, Switch,
    queries::{
        Run,
        reads::{LoadControl, LoadFeatures},
        writes::ChangeControl,
    },
};
use queen_storage::limit;
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    Db, Parameters, features,
    values::{Id, get},
};
use crate::connection::session::{QueryError, Session, Sql};

/// Runs `$written`. The rows say whether that wrote something, then the switches by name, then the grants by tenant, then
/// the limits for durable queues by tenant, which have a text too.
macro_rules! with_all_rows {
    ($written:literal) => {
        concat!(
            "WITH written AS (",
            $written,
            ") SELECT NULL::uuid, EXISTS (SELECT FROM written), NULL::int8, NULL::int8, NULL::int8, NULL::text,
                NULL::int8, NULL::int8, NULL::int8
            UNION ALL
            SELECT NULL, enabled, NULL, NULL, NULL, name, NULL, NULL, NULL FROM queen.switch
            UNION ALL
            SELECT tenant_id, enabled, max_bytes, max_queues, max_msgs_per_sec, NULL, NULL, NULL, NULL
            FROM queen.ephemeral_quota
            UNION ALL
            SELECT tenant_id, true, max_msgs_per_sec, max_bytes_per_sec, max_stored_bytes, 'durable',
                max_connections, max_waiting_pops, max_spool_bytes
            FROM queen.durable_quota"
        )
    };
}

const LOAD: Sql = Sql { text: with_all_rows!("SELECT WHERE false"), types: &[] };
/// A switch without a row is at its default. Setting it to the default then changes nothing.
const SET: Sql = Sql {
    text: with_all_rows!(
        "INSERT INTO queen.switch AS s (name, enabled) SELECT $1, $2
         WHERE $2 <> $3 OR EXISTS (SELECT FROM queen.switch WHERE name = $1)
         ON CONFLICT (name) DO UPDATE SET enabled = excluded.enabled WHERE s.enabled <> excluded.enabled RETURNING 1"
    ),
    types: &[Type::TEXT, Type::BOOL, Type::BOOL],
};
const PUT_GRANT: Sql = Sql {
    text: with_all_rows!(
        "INSERT INTO queen.ephemeral_quota AS q (tenant_id, enabled, max_bytes, max_queues, max_msgs_per_sec)
         VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT (tenant_id) DO UPDATE SET enabled = excluded.enabled, max_bytes = excluded.max_bytes,
             max_queues = excluded.max_queues, max_msgs_per_sec = excluded.max_msgs_per_sec
         WHERE (q.enabled, q.max_bytes, q.max_queues, q.max_msgs_per_sec) IS DISTINCT FROM
             (excluded.enabled, excluded.max_bytes, excluded.max_queues, excluded.max_msgs_per_sec)
         RETURNING 1"
    ),
    types: &[Type::UUID, Type::BOOL, Type::INT8, Type::INT8, Type::INT8],
};
const REMOVE_GRANT: Sql = Sql {
    text: with_all_rows!("DELETE FROM queen.ephemeral_quota WHERE tenant_id = $1 RETURNING 1"),
    types: &[Type::UUID],
};
const PUT_DURABLE_LIMITS: Sql = Sql {
    text: with_all_rows!(
        "INSERT INTO queen.durable_quota AS q (tenant_id, max_msgs_per_sec, max_bytes_per_sec, max_stored_bytes,
             max_connections, max_waiting_pops, max_spool_bytes)
         VALUES ($1, $2, $3, $4, $5, $6, $7)
         ON CONFLICT (tenant_id) DO UPDATE SET max_msgs_per_sec = excluded.max_msgs_per_sec,
             max_bytes_per_sec = excluded.max_bytes_per_sec, max_stored_bytes = excluded.max_stored_bytes,
             max_connections = excluded.max_connections,
             max_waiting_pops = excluded.max_waiting_pops,
             max_spool_bytes = excluded.max_spool_bytes
         WHERE (q.max_msgs_per_sec, q.max_bytes_per_sec, q.max_stored_bytes,
             q.max_connections, q.max_waiting_pops, q.max_spool_bytes) IS DISTINCT FROM
             (excluded.max_msgs_per_sec, excluded.max_bytes_per_sec, excluded.max_stored_bytes,
             excluded.max_connections, excluded.max_waiting_pops, excluded.max_spool_bytes)
         RETURNING 1"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::INT8, Type::INT8, Type::INT8],
};
const REMOVE_DURABLE_LIMITS: Sql = Sql {
    text: with_all_rows!("DELETE FROM queen.durable_quota WHERE tenant_id = $1 RETURNING 1"),
    types: &[Type::UUID],
};

/// Loads all switches and grants.
pub(crate) async fn load(session: &Session) -> Result<Control, QueryError> {
    let (control, _) = read(&session.query(&LOAD, &[]).await?)?;
    with_features(session, control).await
}

impl Run<LoadControl> for Db<'_> {
    async fn run(&self, _: &LoadControl) -> Result<Control, QueryError> {
        load(self.session).await.inspect(|control| self.server.upkeep.note_control(control))
    }
}

impl Run<LoadFeatures> for Db<'_> {
    async fn run(&self, _: &LoadFeatures) -> Result<Features, QueryError> {
        let on = features::load_known(self.session).await?.on;
        self.server.upkeep.note_features(on);
        Ok(on)
    }
}

async fn with_features(session: &Session, control: Control) -> Result<Control, QueryError> {
    let stored = features::load_known(session).await?;
    Ok(Control { features: stored.on, leaving: stored.leaving, ..control })
}

impl Run<ChangeControl> for Db<'_> {
    async fn run(
        &self,
        ChangeControl { ask }: &ChangeControl,
    ) -> Result<Result<(Control, bool), Vec<String>>, QueryError> {
        let (session, upkeep) = (self.session, &self.server.upkeep);
        let run = async |sql: &Sql, parameters: Parameters<'_>| read(&session.query(sql, parameters).await?);
        let (mut control, changed);
        match ask {
            ControlAsk::Load | ControlAsk::LoadFeatures => (control, changed) = run(&LOAD, &[]).await?,
            ControlAsk::Enable(asked) => match features::enable(session, *asked).await? {
                Ok(was_off) => (control, changed) = (run(&LOAD, &[]).await?.0, was_off),
                Err(brokers) => return Ok(Err(brokers)),
            },
            ControlAsk::Disable(asked) => {
                changed = features::disable(session, *asked).await?;
                control = run(&LOAD, &[]).await?.0;
            }
            ControlAsk::Set(switch, on) => {
                (control, changed) = run(&SET, &[&switch.name(), on, &switch.default_on()]).await?;
                control.set(*switch, *on);
            }
            ControlAsk::PutGrant(tenant, grant) => {
                let [max_bytes, max_queues, max_msgs_per_sec] =
                    [grant.max_bytes, grant.max_queues, grant.max_msgs_per_sec].map(|max| max.map(limit::to_stored));
                let parameters: [&(dyn ToSql + Sync); 5] =
                    [&Id::from(*tenant), &grant.enabled, &max_bytes, &max_queues, &max_msgs_per_sec];
                (control, changed) = run(&PUT_GRANT, &parameters).await?;
                let stored = Grant {
                    enabled: grant.enabled,
                    max_bytes: limit::from_stored(max_bytes),
                    max_queues: limit::from_stored(max_queues),
                    max_msgs_per_sec: limit::from_stored(max_msgs_per_sec),
                };
                control.grants.insert(*tenant, stored);
            }
            ControlAsk::RemoveGrant(tenant) => {
                (control, changed) = run(&REMOVE_GRANT, &[&Id::from(*tenant)]).await?;
                control.grants.remove(tenant);
            }
            ControlAsk::PutDurableLimits(tenant, limits) => {
                let stored = [
                    limits.max_msgs_per_sec,
                    limits.max_bytes_per_sec,
                    limits.max_stored_bytes,
                    limits.max_connections,
                    limits.max_waiting_pops,
                    limits.max_spool_bytes,
                ]
                .map(|max| max.map(limit::to_stored));
                (control, changed) = run(
                    &PUT_DURABLE_LIMITS,
                    &[&Id::from(*tenant), &stored[0], &stored[1], &stored[2], &stored[3], &stored[4], &stored[5]],
                )
                .await?;
                control.durable_limits.insert(*tenant, durable_limits(stored));
            }
            ControlAsk::RemoveDurableLimits(tenant) => {
                (control, changed) = run(&REMOVE_DURABLE_LIMITS, &[&Id::from(*tenant)]).await?;
                control.durable_limits.remove(tenant);
            }
        }
        let control = with_features(session, control).await?;
        upkeep.note_control(&control);
        // Another broker may have made the opposite change, unnoticed by this one.
        if matches!(ask, ControlAsk::Enable(_) | ControlAsk::Disable(_)) {
            upkeep.wake();
        }
        Ok(Ok((control, changed)))
    }
}

/// Reads the rows of [`with_all_rows`]: all switches and grants, and whether something was written.
fn read(rows: &[Row]) -> Result<(Control, bool), QueryError> {
    let (mut control, mut changed) = (Control::default(), false);
    for row in rows {
        let enabled = get(row, 1)?;
        match (get::<Option<Id>>(row, 0)?, get::<Option<String>>(row, 5)?) {
            (None, None) => changed = enabled,
            // An unknown switch belongs to a newer broker.
            (None, Some(name)) => Switch::of_name(&name).into_iter().for_each(|switch| control.set(switch, enabled)),
            (Some(tenant), Some(_)) => {
                let limits = durable_limits([
                    get(row, 2)?,
                    get(row, 3)?,
                    get(row, 4)?,
                    get(row, 6)?,
                    get(row, 7)?,
                    get(row, 8)?,
                ]);
                control.durable_limits.insert(tenant.into(), limits);
            }
            (Some(tenant), None) => {
                let limit_at = |at| get(row, at).map(limit::from_stored);
                let grant = Grant {
                    enabled,
                    max_bytes: limit_at(2)?,
                    max_queues: limit_at(3)?,
                    max_msgs_per_sec: limit_at(4)?,
                };
                control.grants.insert(tenant.into(), grant);
            }
        }
    }
    Ok((control, changed))
}

/// From the columns of `queen.durable_quota`.
fn durable_limits(stored: [Option<i64>; 6]) -> DurableLimits {
    let [max_msgs_per_sec, max_bytes_per_sec, max_stored_bytes, max_connections, max_waiting_pops, max_spool_bytes] =
        stored.map(limit::from_stored);
    DurableLimits {
        max_msgs_per_sec,
        max_bytes_per_sec,
        max_stored_bytes,
        max_connections,
        max_waiting_pops,
        max_spool_bytes,
    }
}
