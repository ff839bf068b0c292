//! The queries for [encryption](queen_storage::encryption), on a database that other brokers use too.

use queen_contracts::queries::{
    Run,
    reads::ListKeys,
    writes::{RegisterSeal, RelistPlaintext, RenewSeal, RequireEncryption},
};
use queen_model::encryption::{KeyId, KeyRing, KeyTable, MissingKey, QueueKeyRow};
use queen_runtime as rt;
use queen_storage::{
    encryption::{LetterCopy, ListedKey, PAGE_BYTES, PAGE_ROWS, SILENCE_MAX_US, TimerCopy, number_of, seal_of},
    queries::{LeadRotation, ReadLetterCopies, ReadTimerCopies, ReplaceLetterCopies, ReplaceTimerCopies, RetireSeal},
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    Db, MaintenanceDb,
    lookup::{letter_place, queue_by_id, queue_by_name, with_owners},
    values,
    values::{Id, get, now_us, started_us},
};
use crate::{
    commits::{columns::Columns, locks::Locks},
    connection::session::{QueryError, Session, Sql},
};

/// The rows that [`row`] reads.
macro_rules! rows_where {
    ($condition:literal) => {
        concat!(
            "SELECT k.queue_id, q.tenant, q.name, k.key_id, k.since_us FROM (SELECT * FROM queen.queue_key WHERE ",
            $condition,
            " ORDER BY queue_id) k CROSS JOIN LATERAL ",
            queue_by_id!("k.queue_id"),
            " q"
        )
    };
}
const LIST: Sql = Sql { text: rows_where!("key_id IS DISTINCT FROM $1"), types: &[Type::INT8] };
const OF_QUEUES: Sql = Sql { text: rows_where!("queue_id = ANY($1)"), types: &[Type::UUID_ARRAY] };

/// The time, the keys that brokers have written with in the last `$1` microseconds, and the server.
const WRITTEN: Sql = Sql {
    text: concat!(
        "SELECT t.now_us, ARRAY(SELECT key_id FROM queen.key_writer WHERE abs(t.now_us - seen_us) < $1 ORDER BY key_id), ",
        started_us!(),
        " FROM (SELECT ",
        now_us!(),
        " AS now_us) t"
    ),
    types: &[Type::INT8],
};

const RENEW: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.key_writer (key_id, seen_us) VALUES ($1, ",
        now_us!(),
        ") ON CONFLICT (key_id) DO UPDATE SET seen_us = excluded.seen_us"
    ),
    types: &[Type::INT8],
};

/// Lists the key `$1` for those of the queues `$3` that have no other keys than `$2`.
const REGISTER: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.queue_key SELECT q.id, $1, ",
        now_us!(),
        " FROM unnest($3) AS w(id) CROSS JOIN LATERAL ",
        queue_by_id!("w.id"),
        r#" q WHERE ($1 <> 0 OR q.options LIKE '%"encryption_enabled":true%') AND NOT EXISTS (
            SELECT FROM queen.queue_key WHERE queue_id = w.id AND key_id <> 0 AND key_id <> ALL($2) OFFSET 0)
        ON CONFLICT DO NOTHING"#
    ),
    types: &[Type::INT8, Type::INT8_ARRAY, Type::UUID_ARRAY],
};

/// Lists plaintext from now on for those queues that ask for encryption: `$1`, those of the partitions `$2`, and those with
/// the tenants `$3` and the names `$4`. The order keeps it out of deadlocks with itself.
const RELIST: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.queue_key SELECT id, 0, ",
        now_us!(),
        " FROM (SELECT q.id, q.options FROM unnest($1) AS w(id) CROSS JOIN LATERAL ",
        queue_by_id!("w.id"),
        " q UNION SELECT q.id, q.options FROM unnest($2) AS w(id)",
        with_owners!("w.id"),
        "UNION SELECT q.id, q.options FROM unnest($3, $4) AS w(tenant, name) CROSS JOIN LATERAL ",
        queue_by_name!("w.tenant", "w.name"),
        r#" q) q WHERE options LIKE '%"encryption_enabled":true%' ORDER BY id
        ON CONFLICT (queue_id, key_id) DO UPDATE SET since_us = excluded.since_us RETURNING 1"#
    ),
    types: &[Type::UUID_ARRAY, Type::UUID_ARRAY, Type::UUID_ARRAY, Type::TEXT_ARRAY],
};

/// Turns encryption on for `$1` queues. It reads all of them, once a minute.
const REQUIRE: Sql = Sql {
    text: concat!(
        r#"UPDATE queen.queue SET options = replace(options, '"encryption_enabled":false', '"encryption_enabled":true'),
            revision = revision + 1, changed_us = "#,
        now_us!(),
        r#" WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM queen.queue WHERE options LIKE '%"encryption_enabled":false%' LIMIT $1 FOR NO KEY UPDATE SKIP LOCKED))
        RETURNING 1"#
    ),
    types: &[Type::INT8],
};

/// Returns a row if the broker `$2` has the lead for the key `$1`. Another one loses it after `$3` microseconds.
const LEAD: Sql = Sql {
    text: concat!(
        "UPDATE queen.key_writer SET leader = $2, leader_seen_us = ",
        now_us!(),
        " WHERE key_id = $1 AND (leader = $2 OR abs(",
        now_us!(),
        " - leader_seen_us) >= $3) RETURNING 1"
    ),
    types: &[Type::INT8, Type::INT8, Type::INT8],
};

/// Removes a row, unless its key was written with after `$4` or the server is not `$5`.
const RETIRE: Sql = Sql {
    text: concat!(
        "DELETE FROM queen.queue_key WHERE queue_id = $1 AND key_id = $2 AND since_us = $3
        AND NOT EXISTS (SELECT FROM queen.key_writer WHERE key_id = $2 AND seen_us > $4 OFFSET 0) AND $5 = ",
        started_us!()
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::INT8],
};

/// Sets `since_us` to now for the queue `$1` and the key `$2`. Without such a row the cast fails, which ends the transaction.
const KEEP: Sql = Sql {
    text: concat!(
        "WITH kept AS (UPDATE queen.queue_key SET since_us = ",
        now_us!(),
        " WHERE queue_id = $1 AND key_id = $2 RETURNING '1'::text AS one)
        SELECT coalesce((SELECT one FROM kept), 'another broker has retired the key')::int"
    ),
    types: &[Type::UUID, Type::INT8],
};

/// At most `$4` letters, up to the one that brings them to `$5` bytes. The server knows a size without reading the value.
const LETTERS: Sql = Sql {
    text: "SELECT id, at_offset, record FROM (
            SELECT l.*, sum(octet_length(record)) OVER (ORDER BY at_offset, id) - octet_length(record) AS before FROM (
                SELECT id, at_offset, record FROM queen.dead_letter WHERE partition_id = $1 AND (at_offset, id) > ($2, $3)
                ORDER BY at_offset, id LIMIT $4) l) l
        WHERE before < $5 ORDER BY at_offset, id",
    types: &[Type::UUID, Type::INT8, Type::UUID, Type::INT8, Type::INT8],
};

/// The same for timers.
const TIMERS: Sql = Sql {
    text: "SELECT key, number, payload FROM (
            SELECT t.*, sum(octet_length(payload)) OVER (ORDER BY key) - octet_length(payload) AS before FROM (
                SELECT key, number, payload FROM queen.timer WHERE tenant = $1 AND queue = $2 AND key > $3
                ORDER BY key LIMIT $4) t) t
        WHERE before < $5 ORDER BY key",
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::INT8, Type::INT8],
};

/// One letter at a time: others remove letters in any order, and a statement that holds one row is in no deadlock.
const REPLACE_LETTER: Sql = Sql {
    text: concat!("UPDATE queen.dead_letter SET record = $2 WHERE ctid = ", letter_place!("$1")),
    types: &[Type::UUID, Type::BYTEA],
};

const REPLACE_TIMERS: Sql = Sql {
    text: "WITH found AS MATERIALIZED (
            SELECT t.at, w.payload FROM unnest($3, $4, $5) AS w(key, number, payload) CROSS JOIN LATERAL (
                SELECT ctid AS at, number FROM queen.timer WHERE tenant = $1 AND queue = $2 AND key BETWEEN w.key AND w.key
                ORDER BY key LIMIT 1) t
            WHERE t.number = w.number)
        UPDATE queen.timer t SET payload = f.payload FROM found f WHERE t.ctid = f.at",
    types: &[Type::UUID, Type::TEXT, Type::TEXT_ARRAY, Type::INT8_ARRAY, Type::BYTEA_ARRAY],
};

/// Opens what was read on the helper thread, if anything of it `is_sealed`. A missing key has the job refused.
pub(crate) async fn open<T: Send + 'static>(
    keys: &KeyRing,
    is_sealed: bool,
    mut read: T,
    open: impl FnOnce(&KeyRing, &mut T) -> Result<(), MissingKey> + Send + 'static,
) -> Result<T, QueryError> {
    if !is_sealed {
        return Ok(read);
    }
    let keys = keys.clone();
    let opened = rt::offload(move || open(&keys, &mut read).map(|()| read)).await;
    opened.map_err(|missing| QueryError::Rejected(missing.to_string().into()))
}

/// Runs statements in one transaction, on condition that `key` is [still listed](ListedKey). Returns the rows of the last.
pub(crate) async fn write_with(
    session: &Session,
    key: Option<ListedKey>,
    steps: &[(&Sql, &[&(dyn ToSql + Sync)])],
) -> Result<Vec<Row>, QueryError> {
    let row = key.map(|ListedKey { queue, key }| (Id(queue), number_of(Some(key))));
    let parameters = row.as_ref().map(|(queue, key)| [queue as &(dyn ToSql + Sync), key]);
    let keep = parameters.iter().map(|parameters| (&KEEP, parameters.as_slice()));
    let steps: Vec<_> = keep.chain(steps.iter().copied()).collect();
    Ok(session.transaction(&steps).await?.pop().unwrap_or_default())
}

const PAGE: (i64, i64) = (PAGE_ROWS as i64, PAGE_BYTES as i64);

impl Run<ListKeys> for Db<'_> {
    async fn run(&self, ListKeys { except }: &ListKeys) -> Result<KeyTable, QueryError> {
        table(self.session, &LIST, &except.map(|key| number_of(Some(key)))).await
    }
}

impl Run<RenewSeal> for Db<'_> {
    async fn run(&self, RenewSeal { seal }: &RenewSeal) -> Result<KeyTable, QueryError> {
        self.session.query(&RENEW, &[&number_of(*seal)]).await?;
        table(self.session, &LIST, &None::<i64>).await
    }
}

impl Run<RegisterSeal> for Db<'_> {
    async fn run(&self, RegisterSeal { seal, known, queues }: &RegisterSeal) -> Result<KeyTable, QueryError> {
        let known: Vec<_> = known.iter().copied().map(KeyId::number).map(i64::from).collect();
        let queues: Vec<_> = queues.iter().copied().map(Id).collect();
        self.session.query(&REGISTER, &[&number_of(*seal), &known, &queues]).await?;
        table(self.session, &OF_QUEUES, &queues).await
    }
}

impl Run<RelistPlaintext> for Db<'_> {
    async fn run(&self, RelistPlaintext { plain }: &RelistPlaintext) -> Result<bool, QueryError> {
        let mut columns = Columns::default();
        columns.add(&plain.queues, |queue| Id(*queue));
        columns.add(&plain.partitions, |partition| Id(*partition));
        columns.add(&plain.names, |(tenant, _)| Id::from(*tenant));
        columns.add(&plain.names, |(_, name)| &**name);
        self.session.finds(&RELIST, &columns.after(&[])).await
    }
}

impl Run<RequireEncryption> for Db<'_> {
    async fn run(&self, _: &RequireEncryption) -> Result<bool, QueryError> {
        self.session.finds(&REQUIRE, &[&PAGE.0]).await
    }
}

impl Run<LeadRotation> for MaintenanceDb<'_> {
    async fn run(&self, LeadRotation { key, broker }: &LeadRotation) -> Result<bool, QueryError> {
        self.session.finds(&LEAD, &[&number_of(Some(*key)), broker, &SILENCE_MAX_US]).await
    }
}

impl Run<RetireSeal> for MaintenanceDb<'_> {
    async fn run(&self, RetireSeal { row, started_us, server }: &RetireSeal) -> Result<(), QueryError> {
        let (seal, silent_since_us) = (number_of(row.seal), started_us - SILENCE_MAX_US);
        self.session.query(&RETIRE, &[&Id(row.queue), &seal, &row.since_us, &silent_since_us, server]).await.map(drop)
    }
}

impl Run<ReadLetterCopies> for MaintenanceDb<'_> {
    async fn run(
        &self,
        ReadLetterCopies { partition, after }: &ReadLetterCopies,
    ) -> Result<Vec<LetterCopy>, QueryError> {
        let letter = |row: &Row| Ok(LetterCopy { id: values::id(row, 0)?, offset: get(row, 1)?, record: get(row, 2)? });
        self.session.rows(&LETTERS, &[&Id(*partition), &after.0, &Id(after.1), &PAGE.0, &PAGE.1], letter).await
    }
}

impl Run<ReadTimerCopies> for MaintenanceDb<'_> {
    async fn run(
        &self,
        ReadTimerCopies { tenant, queue, after }: &ReadTimerCopies,
    ) -> Result<Vec<TimerCopy>, QueryError> {
        let timer =
            |row: &Row| Ok(TimerCopy { key: values::text(row, 0)?, number: get(row, 1)?, payload: get(row, 2)? });
        self.session.rows(&TIMERS, &[&Id::from(*tenant), &&**queue, &&**after, &PAGE.0, &PAGE.1], timer).await
    }
}

async fn table(session: &Session, sql: &Sql, parameter: &(dyn ToSql + Sync)) -> Result<KeyTable, QueryError> {
    let [written, rows] = session.queries([(&WRITTEN, &[&SILENCE_MAX_US]), (sql, &[parameter])]).await?;
    Ok(KeyTable {
        rows: rows.iter().map(row).collect::<Result<_, _>>()?,
        written: get::<Vec<i64>>(&written[0], 1)?.into_iter().map(seal_of).collect(),
        now_us: get(&written[0], 0)?,
        server: get(&written[0], 2)?,
    })
}

fn row(row: &Row) -> Result<QueueKeyRow, QueryError> {
    Ok(QueueKeyRow {
        queue: values::id(row, 0)?,
        tenant: values::tenant(row, 1)?,
        name: values::text(row, 2)?,
        seal: seal_of(get(row, 3)?),
        since_us: get(row, 4)?,
    })
}

impl Run<ReplaceLetterCopies> for MaintenanceDb<'_> {
    async fn run(&self, ReplaceLetterCopies { key, letters }: &ReplaceLetterCopies) -> Result<(), QueryError> {
        for letter in letters {
            write_with(self.session, Some(*key), &[(&REPLACE_LETTER, &[&Id(letter.id), &letter.record])]).await?;
        }
        Ok(())
    }
}

impl Run<ReplaceTimerCopies> for MaintenanceDb<'_> {
    async fn run(&self, query: &ReplaceTimerCopies) -> Result<(), QueryError> {
        let ReplaceTimerCopies { key, tenant, queue, timers } = query;
        let mut columns = Columns::default();
        columns.add(timers, |timer| &*timer.key);
        columns.add(timers, |timer| timer.number);
        columns.add(timers, |timer| timer.payload.as_slice());
        let (locks, tenant, queue) = (Locks::of_timers(*tenant, queue), Id::from(*tenant), &**queue);
        let (lock, lock_parameters) = locks.statement().expect("there is a name to lock");
        let parameters = columns.after(&[&tenant, &queue]);
        write_with(self.session, Some(*key), &[(lock, &lock_parameters), (&REPLACE_TIMERS, &parameters)])
            .await
            .map(drop)
    }
}
