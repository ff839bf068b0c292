//! The rows of Kafka's transactional ids. Their offsets are in [`super::staged_offsets`].
//!
//! Every transaction waits for several of these jobs. So reads, writes and the ends of offsets each have a connection,
//! which is opened when it is first needed, and a read or a write takes one round trip.
//!
//! Clients are answered from what a read shows. With a synchronous standby, it therefore waits until the
//! [standby] has the rows, unless their versions are known to be there.

use std::{cell::Cell, collections::HashSet, mem, rc::Rc, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    kafka::transactions::{
        Decision, ID_EXPIRY_US, ListedTransaction, PAGE_ROWS, RowWrite, Serial, TransactionJob, TransactionOutcome,
        TransactionRow, TransactionalId,
    },
    store::{AdminOutcome, Done, StoreFailure},
};
use queen_storage::{transaction_row, transaction_row::DamagedColumn};
use tokio_postgres::{Row, types::Type};

use super::{
    staged_offsets,
    values::{Id, count, get, now_us, tenant},
};
use crate::{
    commits::columns::Columns,
    connection::{
        access::Purpose,
        session::{QueryError, Session, Sql},
        standby,
    },
    server::{Server, SharedConnection},
};

/// The number of versions that are remembered as confirmed.
const CONFIRMED_VERSIONS: usize = 1024;

const FAILED_OVER: &str = "another server has become the primary";

/// The columns of [`transaction`], each after a prefix.
macro_rules! row_columns {
    ($prefix:literal) => {
        row_columns!($prefix: version, producer_id, epoch, previous_id, previous_epoch, has_timed_out, marker_id,
            marker_epoch, serial, state, timeout_ms, started_us, written_us, partitions, group_names)
    };
    ($prefix:literal: $first:ident $(, $column:ident)+) => {
        concat!($prefix, stringify!($first) $(, ", ", $prefix, stringify!($column))+)
    };
}

/// The row of an id. It is searched for from the end, like a [cursor](super::values::newest_cursor).
macro_rules! row_of {
    ($id:literal) => {
        concat!(
            concat!("(SELECT * FROM queen.kafka_transaction WHERE tenant = ", $id, ".tenant"),
            concat!(" AND name BETWEEN ", $id, ".name AND ", $id, ".name ORDER BY name DESC LIMIT 1)")
        )
    };
}

/// Returns a row for each id, whose last column tells whether there is a synchronous standby.
const READ: Sql = Sql {
    text: concat!(
        "SELECT ",
        row_columns!("t."),
        ", current_setting('synchronous_standby_names') <> ''
        FROM unnest($1, $2) WITH ORDINALITY AS w(tenant, name, place) LEFT JOIN LATERAL ",
        row_of!("w"),
        " t ON true ORDER BY w.place"
    ),
    types: &[Type::UUID_ARRAY, Type::BYTEA_ARRAY],
};

/// Returns the ids that were written. New rows and existing ones are locked in one order, and the server checks the version
/// under the lock. A write that is repeated finds its own version and writes it again, so it waits for the standby too.
const WRITE: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.kafka_transaction AS t (tenant, name, replaced, due_us, ",
        row_columns!(""),
        ") SELECT w.* FROM unnest($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)
            AS w(tenant, name, replaced, due_us, ",
        row_columns!(""),
        ") WHERE w.replaced IS NULL OR (SELECT version FROM ",
        row_of!("w"),
        " t) IN (w.replaced, w.version)
        ORDER BY w.tenant, w.name
        ON CONFLICT (tenant, name) DO UPDATE SET (replaced, due_us, ",
        row_columns!(""),
        ") = (excluded.replaced, excluded.due_us, ",
        row_columns!("excluded."),
        ") WHERE t.version IN (excluded.replaced, excluded.version)
        RETURNING t.tenant, t.name"
    ),
    types: &[
        Type::UUID_ARRAY,
        Type::BYTEA_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT4_ARRAY,
        Type::INT8_ARRAY,
        Type::INT4_ARRAY,
        Type::BOOL_ARRAY,
        Type::INT8_ARRAY,
        Type::INT4_ARRAY,
        Type::INT8_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
    ],
};

/// Counts the unfinished transactions by tenant. The last row has no tenant: it is about all of them.
const UNFINISHED: Sql = Sql {
    text: concat!(
        "SELECT tenant, count(*), min(started_us), ",
        now_us!(),
        " FROM (SELECT tenant, started_us FROM queen.kafka_transaction WHERE due_us IS NOT NULL ORDER BY due_us) t
        GROUP BY ROLLUP (tenant) ORDER BY tenant NULLS LAST"
    ),
    types: &[],
};

const FIRST_DUE: Sql = Sql {
    text: "SELECT tenant, name, due_us FROM queen.kafka_transaction WHERE due_us IS NOT NULL ORDER BY due_us LIMIT $1",
    types: &[Type::INT8],
};

const LIST: Sql = Sql {
    text: concat!(
        "SELECT name, producer_id, state, ",
        now_us!(),
        " - started_us FROM queen.kafka_transaction
        WHERE tenant = $1 AND name >= coalesce($2, '') AND name IS DISTINCT FROM $2 ORDER BY name LIMIT $3"
    ),
    types: &[Type::UUID, Type::BYTEA, Type::INT8],
};

const PRUNE: Sql = Sql {
    text: concat!(
        "DELETE FROM queen.kafka_transaction WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM queen.kafka_transaction WHERE due_us IS NULL AND written_us <= (SELECT ",
        now_us!(),
        " - $2) ORDER BY written_us LIMIT $1 FOR UPDATE SKIP LOCKED)) RETURNING 1"
    ),
    types: &[Type::INT8, Type::INT8],
};

/// The connections for transactions, and what they have confirmed.
pub(crate) struct Connections {
    reads: SharedConnection,
    writes: SharedConnection,
    offsets: SharedConnection,
    confirmed: ConfirmedVersions,
}

impl Connections {
    pub(crate) fn all(&self) -> [&SharedConnection; 3] {
        [&self.reads, &self.writes, &self.offsets]
    }
}

impl Default for Connections {
    fn default() -> Self {
        Self {
            reads: SharedConnection::new(Purpose::Load),
            writes: SharedConnection::new(Purpose::Change),
            offsets: SharedConnection::new(Purpose::Change),
            confirmed: ConfirmedVersions(vec![Cell::new(None); CONFIRMED_VERSIONS].into()),
        }
    }
}

/// Recent versions of rows that the standby has. They are random, so each chooses its own slot.
struct ConfirmedVersions(Box<[Cell<Option<i64>>]>);

impl ConfirmedVersions {
    fn slot(&self, row: &TransactionRow) -> &Cell<Option<i64>> {
        &self.0[row.version.cast_unsigned() as usize % CONFIRMED_VERSIONS]
    }

    fn add(&self, row: &TransactionRow) {
        self.slot(row).set(Some(row.version));
    }

    fn has(&self, row: &TransactionRow) -> bool {
        self.slot(row).get() == Some(row.version)
    }
}

/// Runs one job on the connection for its kind.
pub(crate) async fn run(server: &Rc<Server>, job: &TransactionJob) -> Result<Done, StoreFailure> {
    let outcome = match job {
        TransactionJob::Read(ids) => TransactionOutcome::Rows(read_confirmed(server, ids).await?),
        TransactionJob::Write(writes) => TransactionOutcome::Written(write_confirmed(server, writes).await?),
        TransactionJob::EndOffsets(ends) => end_offsets(server, ends).await?,
        // Brokers also ask for these while nobody uses transactions, which should cost no connection.
        TransactionJob::Unfinished => {
            server.with_retries(&server.loaders[0], true, async |session| unfinished(session).await).await?
        }
        TransactionJob::List(tenant, after) => {
            let attempt = async |session: &Rc<Session>| list(session, *tenant, after.as_deref()).await;
            TransactionOutcome::Page(server.with_retries(&server.reader, true, attempt).await?)
        }
    };
    Ok(Done::Admin(AdminOutcome::KafkaTransactions(outcome)))
}

/// Removes at most `limit` ids that have expired. True if there may be more.
pub(crate) async fn prune(session: &Session, limit: u32) -> Result<bool, QueryError> {
    Ok(session.query(&PRUNE, &[&i64::from(limit), &ID_EXPIRY_US]).await?.len() >= limit as usize)
}

async fn read_confirmed(
    server: &Rc<Server>,
    ids: &[TransactionalId],
) -> Result<Vec<Option<TransactionRow>>, StoreFailure> {
    let (Connections { reads, confirmed, .. }, failovers) = (&server.transactions, server.access.primary.failovers());
    let (rows, has_standby) = server.with_retries(reads, true, async |session| read(session, ids).await).await?;
    if has_standby && !rows.iter().flatten().all(|row| confirmed.has(row)) {
        server.with_retries(&server.standby, true, async |session| standby::catch_up(session).await).await?;
        if server.access.primary.failovers() != failovers {
            return Err(StoreFailure::Unavailable(FAILED_OVER.into()));
        }
        rows.iter().flatten().for_each(|row| confirmed.add(row));
    }
    Ok(rows)
}

/// Also returns whether there is a synchronous standby.
async fn read(session: &Session, ids: &[TransactionalId]) -> Result<(Vec<Option<TransactionRow>>, bool), QueryError> {
    let mut columns = Columns::default();
    columns.add_transactional_ids(ids.iter());
    let rows = session.query(&READ, &columns.after(&[])).await?;
    let has_standby = rows.first().map_or(Ok(false), |row| get(row, 15))?;
    Ok((rows.iter().map(transaction).collect::<Result<_, _>>()?, has_standby))
}

/// From a row of [`READ`].
fn transaction(row: &Row) -> Result<Option<TransactionRow>, QueryError> {
    let Some(version) = get(row, 0)? else { return Ok(None) };
    let producer = |at| transaction_row::read_producer(get(row, at)?, get(row, at + 1)?).map_err(QueryError::from);
    Ok(Some(TransactionRow {
        version,
        producer: producer(1)?,
        previous: get::<Option<i64>>(row, 3)?.map(|_| producer(3)).transpose()?,
        has_timed_out: get(row, 5)?,
        marker: producer(6)?,
        serial: count(row, 8)?,
        state: transaction_row::read_state(get(row, 9)?)?,
        timeout_ms: count(row, 10)? as u32,
        started_us: get(row, 11)?,
        written_us: get(row, 12)?,
        partitions: transaction_row::read_partitions(get(row, 13)?)?,
        groups: transaction_row::read_groups(get(row, 14)?)?,
    }))
}

async fn write_confirmed(server: &Rc<Server>, writes: &[RowWrite]) -> Result<Vec<bool>, StoreFailure> {
    let failovers = server.access.primary.failovers();
    let attempt = async |session: &Rc<Session>| {
        if server.access.primary.failovers() != failovers {
            // It may end a transaction whose markers only the former primary had.
            return Err(QueryError::Unavailable(FAILED_OVER.into()));
        }
        write(session, writes).await
    };
    let written = server.with_retries(&server.transactions.writes, true, attempt).await?;
    for (write, _) in writes.iter().zip(&written).filter(|(_, is_written)| **is_written) {
        server.transactions.confirmed.add(&write.row);
    }
    Ok(written)
}

async fn write(session: &Session, writes: &[RowWrite]) -> Result<Vec<bool>, QueryError> {
    let rows = || writes.iter().map(|write| &write.row);
    let mut columns = Columns::default();
    columns.add_transactional_ids(writes.iter().map(|write| &write.id));
    columns.add(writes, |write| write.expect);
    columns.add(rows(), TransactionRow::due_us);
    columns.add(rows(), |row| row.version);
    columns.add(rows(), |row| row.producer.id.cast_signed());
    columns.add(rows(), |row| i32::from(row.producer.epoch));
    columns.add(rows(), |row| row.previous.map(|previous| previous.id.cast_signed()));
    columns.add(rows(), |row| row.previous.map(|previous| i32::from(previous.epoch)));
    columns.add(rows(), |row| row.has_timed_out);
    columns.add(rows(), |row| row.marker.id.cast_signed());
    columns.add(rows(), |row| i32::from(row.marker.epoch));
    columns.add(rows(), |row| row.serial.cast_signed());
    columns.add(rows(), |row| transaction_row::write_state(row.state));
    columns.add(rows(), |row| i64::from(row.timeout_ms));
    columns.add(rows(), |row| row.started_us);
    columns.add(rows(), |row| row.written_us);
    columns.add(rows(), |row| transaction_row::write_partitions(&row.partitions));
    columns.add(rows(), |row| transaction_row::write_groups(&row.groups));
    let written = session.query(&WRITE, &columns.after(&[])).await?;
    let written: HashSet<_> = written.iter().map(transactional_id).collect::<Result<_, _>>()?;
    Ok(writes.iter().map(|write| written.contains(&write.id)).collect())
}

async fn end_offsets(
    server: &Rc<Server>,
    ends: &[(TransactionalId, Serial, Decision)],
) -> Result<TransactionOutcome, StoreFailure> {
    let (mut changed, mut may_be_done) = (Vec::new(), false);
    let attempt = async |session: &Rc<Session>| {
        // What an earlier attempt has written is not written again, and the standby may lack it.
        let awaits_standby = mem::replace(&mut may_be_done, true);
        staged_offsets::end(session, ends, &mut changed).await?;
        if awaits_standby { standby::catch_up(session).await } else { Ok(()) }
    };
    server.with_retries(&server.transactions.offsets, true, attempt).await?;
    Ok(TransactionOutcome::OffsetsEnded(changed))
}

async fn unfinished(session: &Session) -> Result<TransactionOutcome, QueryError> {
    let [sums, first_due] = session.queries([(&UNFINISHED, &[]), (&FIRST_DUE, &[&(PAGE_ROWS as i64)])]).await?;
    let (all, tenants) = sums.split_last().expect("there is a row for all tenants");
    let of_tenant = |row| Ok::<_, QueryError>((tenant(row, 0)?, count(row, 1)?));
    let due = |row| Ok::<_, QueryError>((transactional_id(row)?, get(row, 2)?));
    Ok(TransactionOutcome::Unfinished {
        now_us: get(all, 3)?,
        counts: tenants.iter().map(of_tenant).collect::<Result<_, _>>()?,
        oldest_started_us: get(all, 2)?,
        first_due: first_due.iter().map(due).collect::<Result<_, _>>()?,
    })
}

async fn list(session: &Session, tenant: TenantId, after: Option<&str>) -> Result<Vec<ListedTransaction>, QueryError> {
    let listed = |row: &Row| {
        Ok(ListedTransaction {
            name: name(row, 0)?,
            producer_id: count(row, 1)?,
            state: transaction_row::read_state(get(row, 2)?)?,
            age_us: get(row, 3)?,
        })
    };
    session.rows(&LIST, &[&Id::from(tenant), &after.map(str::as_bytes), &(PAGE_ROWS as i64)], listed).await
}

/// From the first two columns.
fn transactional_id(row: &Row) -> Result<TransactionalId, QueryError> {
    Ok(TransactionalId { tenant: tenant(row, 0)?, name: name(row, 1)? })
}

fn name(row: &Row, at: usize) -> Result<Arc<str>, QueryError> {
    Ok(String::from_utf8_lossy(get(row, at)?).into())
}

impl From<DamagedColumn> for QueryError {
    fn from(damaged: DamagedColumn) -> Self {
        Self::Rejected(damaged.to_string().into())
    }
}
