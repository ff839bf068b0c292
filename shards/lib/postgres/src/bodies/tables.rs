//! The statements that read and change the states of the tables.
//!
//! Any number of brokers run them at once. Each change names the state that it expects, and does nothing in another. Those
//! that open a table or end the feature first lock the feature's row.

use queen_contracts::Feature;
use queen_storage::migration::FEATURES_OFFSET;
use tokio_postgres::{Row, types::Type};

use super::{
    index,
    index::is_valid,
    plan::{State, Step, Table, free_number},
};
use crate::{
    connection::session::{QueryError, Session, Sql},
    queries::{
        Parameters, features,
        values::{count, get},
    },
};

pub(super) const FEATURE: &str = Feature::BodiesApart.name();

/// Whether a segment names the holder `h`.
macro_rules! is_live {
    () => {
        "(SELECT true FROM queen.segment WHERE holder = h.number ORDER BY bytes LIMIT 1) IS NOT NULL"
    };
}

/// Whether segments may name objects in the bucket.
macro_rules! has_objects {
    () => {
        "EXISTS (SELECT FROM queen.object WHERE state IN ('open', 'sealed'))"
    };
}

const STATUS: Sql = Sql {
    text: concat!(
        "SELECT leaving, ",
        is_valid!(),
        ", EXISTS (SELECT FROM queen.holder), ",
        has_objects!(),
        " FROM queen.feature WHERE name = $1"
    ),
    types: &[Type::TEXT],
};
/// An empty table still has the first pages of its indexes.
const TABLES: Sql = Sql {
    text: concat!(
        "SELECT h.number, h.state, CASE WHEN pg_relation_size(t) > 0 THEN pg_total_relation_size(t) ELSE 0 END, ",
        is_live!(),
        " FROM queen.holder h, to_regclass('queen.body_' || h.number) t ORDER BY h.number"
    ),
    types: &[],
};
const LIVE_BYTES: Sql = Sql {
    text: "SELECT coalesce(sum(bytes), 0) FROM (SELECT bytes FROM queen.segment WHERE holder = $1 ORDER BY bytes) s",
    types: &[Type::INT4],
};

const LOCK_FEATURE: Sql = Sql { text: "SELECT FROM queen.feature WHERE name = $1 FOR UPDATE", types: &[Type::TEXT] };
const ADD: Sql = Sql {
    text: "INSERT INTO queen.holder (number) SELECT $1 FROM queen.feature WHERE name = $2 AND NOT leaving FOR UPDATE
        ON CONFLICT DO NOTHING",
    types: &[Type::INT4, Type::TEXT],
};
const MAKE: Sql = Sql { text: "SELECT queen.make_body_table($1)", types: &[Type::INT4] };
/// Seals `$1` if `$2` can take its place.
const SEAL_FOR: Sql = Sql {
    text: "UPDATE queen.holder SET state = 'sealed'
        WHERE number = $1 AND state = 'open' AND (SELECT state FROM queen.holder WHERE number = $2) = 'spare'",
    types: &[Type::INT4, Type::INT4],
};
const OPEN: Sql = Sql {
    text: "UPDATE queen.holder SET state = 'open'
        WHERE number = $1 AND state = 'spare' AND NOT EXISTS (SELECT FROM queen.holder WHERE state = 'open')
            AND EXISTS (SELECT FROM queen.feature WHERE name = $2 AND NOT leaving)",
    types: &[Type::INT4, Type::TEXT],
};
/// Follows the change of the feature's row in its transaction.
pub(crate) const SEAL_IF_LEAVING: Sql = Sql {
    text: "UPDATE queen.holder SET state = 'sealed'
        WHERE state = 'open' AND EXISTS (SELECT FROM queen.feature WHERE name = $1 AND leaving)",
    types: &[Type::TEXT],
};
const SEAL: Sql = Sql {
    text: "UPDATE queen.holder SET state = 'sealed' WHERE number = $1 AND state = $2",
    types: &[Type::INT4, Type::TEXT],
};
const CONDEMN: Sql = Sql {
    text: concat!(
        "UPDATE queen.holder h SET state = 'condemned' WHERE number = $1 AND state = 'sealed' AND NOT ",
        is_live!()
    ),
    types: &[Type::INT4],
};
const CONDEMNED_BY: Sql =
    Sql { text: "SELECT xmin::text FROM queen.holder WHERE number = $1 AND state = 'condemned'", types: &[Type::INT4] };
/// Whether a snapshot may be older than the transaction `$1`. It may see rows that name the table, and `TRUNCATE` would take
/// their bodies from it: `pg_dump` takes its snapshot before its locks. Like vacuum, this heeds the feedback of standbys.
/// Brokers read again when a body is gone.
const HAS_OLDER_SNAPSHOT: Sql = Sql {
    text: "SELECT EXISTS (
        SELECT FROM (
            SELECT backend_xmin AS oldest FROM pg_stat_activity
            WHERE usesysid IS NOT NULL AND coalesce(datname = current_database(), true) AND pid <> pg_backend_pid()
                AND application_name !~ '^queen (commit|change|load|read|watch)( |$)'
            UNION ALL
            SELECT xmin FROM pg_replication_slots) s
        WHERE age(oldest) >= age($1::xid))",
    types: &[Type::TEXT],
};
const EMPTY: Sql = Sql { text: "SELECT queen.empty_body_table($1)", types: &[Type::INT4] };

const LIMIT_WAIT: Sql = Sql { text: "SET LOCAL lock_timeout = '300ms'", types: &[] };
/// Waits for the statements that may write bodies. Later ones get their snapshots after this transaction has ended.
const LOCK_BODIES: Sql = Sql { text: "LOCK TABLE ONLY queen.body IN SHARE MODE", types: &[] };
/// Removes the feature `$1` if no table or object is in use, and lowers the version by `$2` if it was the last.
const LEAVE: Sql = Sql {
    text: concat!(
        "WITH gone AS (
            DELETE FROM queen.feature WHERE name = $1 AND leaving AND NOT ",
        has_objects!(),
        " AND NOT EXISTS (SELECT FROM queen.holder h WHERE h.state <> 'spare' OR ",
        is_live!(),
        ") RETURNING 1),
        holders AS (DELETE FROM queen.holder WHERE EXISTS (SELECT FROM gone)),
        lowered AS (
            UPDATE queen.state SET version = version - $2
            WHERE version > $2 AND EXISTS (SELECT FROM gone) AND NOT EXISTS (SELECT FROM queen.feature WHERE name <> $1))
        SELECT FROM gone"
    ),
    types: &[Type::TEXT, Type::INT4],
};

/// How far the feature has got.
pub(super) struct Status {
    pub(super) is_leaving: bool,
    pub(super) has_index: bool,
    pub(super) has_tables: bool,
    pub(super) has_objects: bool,
}

/// Makes the index and opens the first table, in the transaction that creates the schema.
pub(crate) async fn initialize(session: &Session) -> Result<(), QueryError> {
    let open = "INSERT INTO queen.holder (number, state) VALUES (1, 'open'); SELECT queen.make_body_table(1)";
    session.batch(&format!("CREATE INDEX {}; {open}", index::DEFINITION)).await
}

/// `None` if the feature is off.
pub(super) async fn status(session: &Session) -> Result<Option<Status>, QueryError> {
    let status = |row| {
        Ok(Status {
            is_leaving: get(row, 0)?,
            has_index: get(row, 1)?,
            has_tables: get(row, 2)?,
            has_objects: get(row, 3)?,
        })
    };
    session.query(&STATUS, &[&FEATURE]).await?.first().map(status).transpose()
}

/// All tables that are in use, by number. It reads one entry of the index for each.
pub(super) async fn list(session: &Session) -> Result<Vec<Table>, QueryError> {
    let table = |row: &Row| {
        let stored: &str = get(row, 1)?;
        let others = [State::Spare, State::Open, State::Condemned];
        let state = others.into_iter().find(|&state| name(state) == stored).unwrap_or(State::Sealed);
        Ok(Table { number: get(row, 0)?, state, bytes: count(row, 2)?, is_live: get(row, 3)? })
    };
    session.query(&TABLES, &[]).await?.iter().map(table).collect()
}

fn name(state: State) -> &'static str {
    match state {
        State::Spare => "spare",
        State::Open => "open",
        State::Sealed => "sealed",
        State::Condemned => "condemned",
    }
}

/// The size of the bodies in a table that rows name.
pub(super) async fn live_bytes(session: &Session, number: i32) -> Result<u64, QueryError> {
    count(&session.query(&LIVE_BYTES, &[&number]).await?[0], 0)
}

/// Takes a step. Returns false if it has to wait for other transactions.
pub(super) async fn take(session: &Session, step: Step) -> Result<bool, QueryError> {
    let lock_feature: (_, Parameters<'_>) = (&LOCK_FEATURE, &[&FEATURE]);
    match step {
        Step::Open { number, instead_of } => {
            session.query(&ADD, &[&number, &FEATURE]).await?;
            // In a transaction of its own, so that every statement that finds the table open knows of it.
            if !get::<bool>(&session.query(&MAKE, &[&number]).await?[0], 0)? {
                return Ok(false);
            }
            session
                .transaction(&[lock_feature, (&SEAL_FOR, &[&instead_of, &number]), (&OPEN, &[&number, &FEATURE])])
                .await?;
        }
        Step::Seal(number, from) => drop(session.query(&SEAL, &[&number, &name(from)]).await?),
        Step::Condemn(number) => drop(session.query(&CONDEMN, &[&number]).await?),
        Step::Empty(number) => return empty(session, number).await,
        Step::Leave => {
            let leave: (_, Parameters<'_>) = (&LEAVE, &[&FEATURE, &FEATURES_OFFSET]);
            let steps = [(&LIMIT_WAIT, &[][..]), (&LOCK_BODIES, &[]), (&features::LOCK, &[]), lock_feature, leave];
            return Ok(session.transaction(&steps).await?.last().is_some_and(|gone| !gone.is_empty()));
        }
    }
    Ok(true)
}

/// Opens another table in the place of this one, if that is still open and another is to be had.
pub(crate) async fn replace_open(session: &Session, open: i64) -> Result<(), QueryError> {
    let Some(number) = free_number(&list(session).await?) else { return Ok(()) };
    take(session, Step::Open { number, instead_of: i32::try_from(open).ok() }).await.map(drop)
}

async fn empty(session: &Session, number: i32) -> Result<bool, QueryError> {
    let Some(condemned) = session.query(&CONDEMNED_BY, &[&number]).await?.pop() else { return Ok(true) };
    if get(&session.query(&HAS_OLDER_SNAPSHOT, &[&get::<&str>(&condemned, 0)?]).await?[0], 0)? {
        return Ok(false);
    }
    get(&session.query(&EMPTY, &[&number]).await?[0], 0)
}
