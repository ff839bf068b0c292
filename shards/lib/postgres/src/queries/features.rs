//! The features of the store, and the search for brokers that do not know one.
//!
//! A connection says how many features its broker knows, see [`settings::announce_features`](crate::connection::settings). Any
//! other that has a broker's name in `pg_stat_activity` is an older broker's. Every role may read that name.
//!
//! But the first release has no connection for up to a minute after its start, and behind a pooler
//! other clients overwrite the name. So triggers note signs of life in `queen.older_broker`. The same triggers stop
//! one that was missed, or that comes back: see `schema_3_13.sql`.

use std::time::{Duration, Instant};

use queen_contracts::{Feature, Features, features::UnknownFeatures};
use queen_runtime as rt;
use queen_storage::migration::FEATURES_OFFSET;
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::values::get;
use crate::{
    bodies,
    connection::session::{QueryError, Session, Sql},
};

/// How long an older broker may be silent, in seconds. Its housekeeping runs once a minute.
const SILENCE_MAX_S: i32 = 65;
/// How long older brokers have to be seen before they count. The server needs a moment to notice that one has stopped,
/// and a new connection of this broker looks like theirs until its first statement.
const GRACE: Duration = Duration::from_millis(500);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// The most brokers that a refusal names.
const NAMED_MAX: usize = 10;

const LOAD: Sql = Sql { text: "SELECT name, leaving FROM queen.feature ORDER BY name", types: &[] };

/// Sets whether the features `$1` are leaving, and returns a row for each that has changed.
const SET_LEAVING: Sql = Sql {
    text: "UPDATE queen.feature SET leaving = $2 WHERE name = ANY($1) AND leaving <> $2 RETURNING 1",
    types: &[Type::TEXT_ARRAY, Type::BOOL],
};

/// Removes the feature `$1` if it is leaving, and lowers the version by `$2` if it was the last.
const END: Sql = Sql {
    text: "WITH gone AS (DELETE FROM queen.feature WHERE name = $1 AND leaving RETURNING 1)
        UPDATE queen.state SET version = version - $2
        WHERE version > $2 AND EXISTS (SELECT FROM gone) AND NOT EXISTS (SELECT FROM queen.feature WHERE name <> $1)",
    types: &[Type::TEXT, Type::INT4],
};

/// Every broker writes this row when it starts. So it has either left its sign by now, or it will find the feature.
pub(crate) const LOCK: Sql = Sql { text: "SELECT FROM queen.state FOR UPDATE", types: &[] };

/// Turns the features `$1` on, unless there are brokers that know fewer than `$2`. Returns these by role and address, with
/// their server processes and the age of their last sign in seconds.
///
/// A pooler (`$3`) keeps connections whose clients have gone, so there only those count that were used within `$4`
/// seconds. The server hides that time and the address of other roles.
const ENABLE: Sql = Sql {
    text: r"WITH sessions AS MATERIALIZED (
            SELECT * FROM pg_stat_activity WHERE datname = current_database()),
        signs AS MATERIALIZED (
            SELECT * FROM queen.older_broker WHERE seen_us > (extract(epoch FROM clock_timestamp()) - $4) * 1000000),
        older AS MATERIALIZED (
            SELECT s.usename::text AS role, s.client_addr AS address, s.pid, s.state_change AS seen FROM sessions s
            WHERE s.application_name ~ '^queen (commit|change|load|read|watch)( \(| \+|$)'
                AND coalesce(substring(s.application_name FROM '^queen \w+ \+(\d{1,4})')::int8, 0) < $2
                AND s.pid <> ALL (ARRAY(SELECT pid FROM pg_locks
                    WHERE locktype = 'advisory' AND classid = 1366648166 AND objsubid = 2 AND objid::int8 >= $2))
                AND NOT ($3 AND coalesce(s.state_change < clock_timestamp() - $4 * interval '1 s', false))
            UNION ALL
            SELECT b.role, b.address, s.pid, to_timestamp(b.seen_us / 1e6) FROM signs b LEFT JOIN sessions s USING (pid)
            WHERE s.pid IS NOT NULL OR b.has_just_started AND NOT EXISTS (
                SELECT FROM signs later WHERE later.seen_us > b.seen_us AND NOT later.has_just_started
                    AND (b.pid = 0 OR (later.role, later.address) IS NOT DISTINCT FROM (b.role, b.address)))),
        enabled AS (
            INSERT INTO queen.feature (name) SELECT unnest($1) WHERE NOT EXISTS (SELECT FROM older)
            ON CONFLICT DO NOTHING),
        raised AS (UPDATE queen.state SET version = version + $5 WHERE version < $5 AND NOT EXISTS (SELECT FROM older))
        SELECT role, host(address), string_agg(DISTINCT pid::text, ', '),
            extract(epoch FROM clock_timestamp() - max(seen))::int4
        FROM older GROUP BY role, address ORDER BY count(pid) DESC, role, address",
    types: &[Type::TEXT_ARRAY, Type::INT8, Type::BOOL, Type::INT4, Type::INT4],
};

/// The features that are on, and those of them that are being turned off.
pub(crate) struct Stored {
    pub(crate) on: Features,
    pub(crate) leaving: Features,
}

/// Loads the features. The inner error has those that this broker does not know.
pub(crate) async fn load(session: &Session) -> Result<Result<Stored, UnknownFeatures>, QueryError> {
    let rows = session.query(&LOAD, &[]).await?;
    let rows =
        rows.iter().map(|row| Ok((get(row, 0)?, get(row, 1)?))).collect::<Result<Vec<(&str, bool)>, QueryError>>()?;
    let on = Features::of_names(rows.iter().map(|(name, _)| name));
    let leaving = Features::of_names(rows.iter().filter_map(|(name, is_leaving)| is_leaving.then_some(name)));
    Ok(on.and_then(|on| Ok(Stored { on, leaving: leaving? })))
}

/// The same for a running broker. An unknown feature fails the job, after which the schema is checked.
pub(crate) async fn load_known(session: &Session) -> Result<Stored, QueryError> {
    load(session).await?.map_err(|unknown| QueryError::Unavailable(reason(&unknown)))
}

/// Why a running broker cannot use a store with these features.
pub(crate) fn reason(unknown: &UnknownFeatures) -> Box<str> {
    format!("the store has features that this broker does not know ({unknown}): upgrade this broker").into()
}

/// Turns features on in the transaction that creates the schema.
pub(crate) async fn initialize(session: &Session, features: Features) -> Result<(), QueryError> {
    for feature in features.iter() {
        session.batch(&format!("INSERT INTO queen.feature (name) VALUES ('{}')", feature.name())).await?;
    }
    if features.contains(Feature::BodiesApart) {
        bodies::initialize(session).await?;
    }
    if !features.is_empty() {
        session.batch(&format!("UPDATE queen.state SET version = version + {FEATURES_OFFSET}")).await?;
    }
    Ok(())
}

/// Turns features on, and returns whether any was off or leaving. The inner error describes the brokers that are in the way.
pub(crate) async fn enable(session: &Session, features: Features) -> Result<Result<bool, Vec<String>>, QueryError> {
    let started = Instant::now();
    // After this, they are either gone or there to stay.
    let was_leaving = session.finds(&SET_LEAVING, &[&names(features), &false]).await?;
    loop {
        let missing = features.without(load_known(session).await?.on);
        if missing.is_empty() {
            return Ok(Ok(was_leaving));
        }
        if missing.contains(Feature::BodiesApart) {
            bodies::check_rights(session).await?;
        }
        let (names, level) = (names(missing), i64::from(missing.level()));
        let parameters: [&(dyn ToSql + Sync); 5] =
            [&names, &level, &session.is_pooled(), &SILENCE_MAX_S, &FEATURES_OFFSET];
        let older = session.transaction(&[(&LOCK, &[]), (&ENABLE, &parameters)]).await?.swap_remove(1);
        if older.is_empty() {
            return Ok(Ok(true));
        }
        if started.elapsed() >= GRACE {
            let described = older.iter().take(NAMED_MAX).map(|row| describe(row, session.is_pooled()));
            return Ok(Err(described.collect::<Result<_, _>>()?));
        }
        rt::sleep(LOOK_AGAIN_AFTER).await;
    }
}

/// Begins to turn features off, and returns whether any was on and not leaving. [`bodies`] does the rest. The journal
/// has no data here, and is off at once.
pub(crate) async fn disable(session: &Session, features: Features) -> Result<bool, QueryError> {
    let names: Vec<_> = features.iter().filter(|feature| feature.is_reversible()).map(Feature::name).collect();
    let (set, seal): ([&(dyn ToSql + Sync); 2], [&(dyn ToSql + Sync); 1]) =
        ([&names, &true], [&Feature::BodiesApart.name()]);
    let end: [&(dyn ToSql + Sync); 2] = [&Feature::Journal.name(), &FEATURES_OFFSET];
    let steps = [(&LOCK, &[][..]), (&SET_LEAVING, &set), (&bodies::SEAL_IF_LEAVING, &seal), (&END, &end)];
    Ok(!session.transaction(&steps).await?[1].is_empty())
}

fn names(features: Features) -> Vec<&'static str> {
    features.iter().map(Feature::name).collect()
}

/// Describes an older broker by a row of [`ENABLE`].
fn describe(row: &Row, is_pooled: bool) -> Result<String, QueryError> {
    let (role, address): (Option<&str>, Option<&str>) = (get(row, 0)?, get(row, 1)?);
    let (processes, silent_s): (Option<&str>, Option<i32>) = (get(row, 2)?, get(row, 3)?);
    let address = address.map(|address| format!(" at {address}")).unwrap_or_default();
    let role = role.filter(|role| !role.is_empty()).map(|role| format!(" with the role {role}")).unwrap_or_default();
    let wait =
        silent_s.map(|silent_s| format!("; if it has stopped, try again in {} s", (SILENCE_MAX_S - silent_s).max(1)));
    let wait = wait.unwrap_or_default();
    Ok(match processes {
        Some(processes) if is_pooled => {
            format!("a broker or its pooler{address}{role} (server processes {processes}{wait})")
        }
        Some(processes) => format!("a broker{address}{role} (server processes {processes})"),
        None => format!("a broker{address}{role} (it has just started, and may be idle without a connection{wait})"),
    })
}
