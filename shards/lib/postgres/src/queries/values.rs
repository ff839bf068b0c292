//! Converts values for the server, and rows of the server to rows of the log.

use std::{error::Error, fmt, sync::Arc};

use bytes::{BufMut, BytesMut};
use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    delay::Delay,
    expiries::Expiries,
    id::Uuid,
    kafka::{epochs::LeaderEpochs, transactions::Visibility},
    row::{CursorRow, Failures, GroupRow, IndexRow, Lease, PartitionRow, QueueRow, SegmentRow},
    spans::{LISTED_BYTES_MAX, Spans},
};
use queen_storage::options_text;
use tokio_postgres::{
    Row,
    types::{FromSql, IsNull, ToSql, Type, accepts, to_sql_checked},
};

use crate::connection::session::QueryError;

/// A UUID as a parameter or a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Id(pub(crate) Uuid);

impl From<TenantId> for Id {
    fn from(tenant: TenantId) -> Self {
        Self(Uuid(tenant.0))
    }
}

impl From<Id> for TenantId {
    fn from(Id(id): Id) -> Self {
        Self(id.0)
    }
}

impl ToSql for Id {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.put_slice(&self.0.0);
        Ok(IsNull::No)
    }

    accepts!(UUID);
    to_sql_checked!();
}

impl<'a> FromSql<'a> for Id {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Self(Uuid(raw.try_into()?)))
    }

    accepts!(UUID);
}

/// Several pieces as one parameter. Each is copied once, into the driver's buffer.
pub(crate) struct Joined<I>(pub(crate) I);

impl<I> fmt::Debug for Joined<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Joined").finish_non_exhaustive()
    }
}

impl<'a, I: Iterator<Item = &'a [u8]> + Clone> ToSql for Joined<I> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        /// What follows the last parameter of a statement must not make the buffer grow again.
        const END_BYTES: usize = 64;
        out.reserve(self.0.clone().map(<[u8]>::len).sum::<usize>() + END_BYTES);
        self.0.clone().for_each(|piece| out.put_slice(piece));
        Ok(IsNull::No)
    }

    accepts!(BYTEA);
    to_sql_checked!();
}

/// The server's time in microseconds. It goes on during a transaction.
macro_rules! now_us {
    () => {
        "(extract(epoch FROM clock_timestamp()) * 1000000)::int8"
    };
}
pub(crate) use now_us;
/// When the server was started, in microseconds.
macro_rules! started_us {
    () => {
        "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8"
    };
}
pub(crate) use started_us;
/// The columns of [`queue`], from the table `q`.
macro_rules! queue_columns {
    () => {
        "q.id, q.tenant, q.name, q.namespace, q.task, q.created_us, q.options"
    };
}
/// The columns of [`partition`], from [`partition_from`].
macro_rules! partition_columns {
    () => {
        "p.id, p.number, p.queue_id, p.name, p.log_start, n.next, n.stamp_us, n.ahead_us, n.mark, n.has_tail,
         p.leader_epochs, n.stable, n.data_end, n.aborted_end"
    };
}
/// The number of those columns.
pub(crate) const PARTITION_COLUMNS: usize = 14;
/// A partition `p` and its newest segment `n`, with the [offset](Visibility::readable_end) up to which messages are
/// counted. The partition is a row of the table, or of a [subquery](super::lookup).
macro_rules! partition_from {
    () => {
        partition_from!("queen.partition")
    };
    ($partitions:expr) => {
        concat!(
            $partitions,
            " p LEFT JOIN LATERAL (
            SELECT s.next, s.stamp_us, s.ahead_us, s.mark, s.tail <> '' AS has_tail, s.stable, s.data_end,
                s.aborted_end, coalesce(least(s.stable, s.data_end), s.next) AS readable_end
            FROM queen.segment s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1) n ON true"
        )
    };
}
/// Whether the tail of a segment `s` [is a snapshot](queen_model::kafka::producers::is_snapshot).
macro_rules! is_snapshot {
    () => {
        "substr(s.tail, 2, 1) <> decode('00', 'hex')"
    };
}
pub(crate) use is_snapshot;
/// The columns of [`group`], from the table `g`.
macro_rules! group_columns {
    () => {
        "g.group_name, g.mode, g.from_us, g.created_us, g.conflation, g.paused_us"
    };
}
/// The spans of a cursor `c` behind their changes, or null.
macro_rules! whole_spans {
    () => {
        "coalesce(c.span_changes, '') || c.spans"
    };
}
pub(crate) use whole_spans;
/// The columns of [`cursor`], from the table `c`. If an older broker has written the row last, its failures
/// count for the next message, and the length of the lease is unknown. Large spans are omitted, unless it is `whole`.
macro_rules! cursor_columns {
    () => {
        cursor_columns!(with "CASE WHEN octet_length(c.spans) > 1024 THEN ''::bytea ELSE c.spans END AS spans")
    };
    (whole) => {
        cursor_columns!(with $crate::queries::values::whole_spans!())
    };
    (with $spans:expr) => {
        concat!(
            "c.partition_id, c.group_name, c.version, c.next, c.run_end, c.lease_id, c.lease_until_us, c.retries, c.consumed,
         CASE WHEN c.as_of_version = c.version THEN c.failed_at ELSE c.next END AS failed_at,
         CASE WHEN c.as_of_version = c.version THEN c.failures ELSE c.retries END AS failures,
         CASE WHEN c.as_of_version = c.version THEN c.lease_length_us END AS lease_length_us, c.expiries, c.delay, ",
            $spans
        )
    };
}
const _: () = assert!(LISTED_BYTES_MAX == 1024, "as in the columns");
/// The number of those columns.
pub(crate) const CURSOR_COLUMNS: usize = 15;

/// The condition that finds a cursor `c` by its key, to follow `WHERE`. It stays fast however many old versions of the
/// row there are.
///
/// A cursor is updated all the time: in its page while there is room for another version, then in another page. While a
/// client holds an old snapshot, as `pg_dump` does, no version can be removed, and the index has an entry for each of
/// those pages. Entries of one key are sorted by their place in the table, and new versions mostly go to its end. So
/// this searches from the end, and for one row only, since a snapshot sees no second one. With `=` for the whole key,
/// the server would search from the other end.
///
/// Moving to another page still gets slower: the index then checks that the key is unique, and reads all its entries. A
/// write reads 8 blocks at first, and 17 after 60,000 versions that a snapshot keeps.
macro_rules! newest_cursor {
    ($partition:literal, $group:literal) => {
        concat!(
            "c.partition_id = ",
            $partition,
            " AND c.group_name >= ",
            $group,
            " AND c.group_name <= ",
            $group,
            " ORDER BY c.group_name DESC LIMIT 1"
        )
    };
}
pub(crate) use cursor_columns;
pub(crate) use group_columns;
pub(crate) use newest_cursor;
pub(crate) use partition_columns;
pub(crate) use partition_from;
pub(crate) use queue_columns;

/// A column of a row, by index.
pub(crate) fn get<'a, T: FromSql<'a>>(row: &'a Row, at: usize) -> Result<T, QueryError> {
    // Only counts: a loop over many rows has to yield.
    coop::spend_bytes(coop::UNIT_BYTES / 8 + row.raw_size_bytes() / row.len().max(1));
    row.try_get(at).map_err(|error| QueryError::Rejected(error.to_string().into()))
}

pub(crate) fn id(row: &Row, at: usize) -> Result<Uuid, QueryError> {
    get::<Id>(row, at).map(|id| id.0)
}

pub(crate) fn tenant(row: &Row, at: usize) -> Result<TenantId, QueryError> {
    get::<Id>(row, at).map(TenantId::from)
}

pub(crate) fn text(row: &Row, at: usize) -> Result<Arc<str>, QueryError> {
    get::<&str>(row, at).map(Into::into)
}

/// A number that is never negative.
pub(crate) fn count(row: &Row, at: usize) -> Result<u64, QueryError> {
    get::<i64>(row, at).map(i64::cast_unsigned)
}

pub(crate) fn queue(row: &Row, at: usize) -> Result<QueueRow, QueryError> {
    Ok(QueueRow {
        id: id(row, at)?,
        tenant: tenant(row, at + 1)?,
        name: text(row, at + 2)?,
        namespace: text(row, at + 3)?,
        task: text(row, at + 4)?,
        created_us: get(row, at + 5)?,
        options: options_text::read(get(row, at + 6)?),
    })
}

pub(crate) fn partition(row: &Row, at: usize) -> Result<PartitionRow, QueryError> {
    Ok(PartitionRow {
        id: id(row, at)?,
        number: count(row, at + 1)?,
        queue: id(row, at + 2)?,
        name: text(row, at + 3)?,
        log_start: count(row, at + 4)?,
        next: get::<Option<i64>>(row, at + 5)?.unwrap_or(0).cast_unsigned(),
        stamp_us: get::<Option<i64>>(row, at + 6)?.unwrap_or(0),
        ahead_us: get::<Option<i64>>(row, at + 7)?.unwrap_or(0),
        mark: get(row, at + 8)?,
        has_tail: get::<Option<bool>>(row, at + 9)?.unwrap_or(false),
        epochs: LeaderEpochs::from_text(get(row, at + 10)?),
        visibility: visibility(row, at + 11)?,
    })
}

/// Reads a visibility from three columns. `None` if the first is null.
pub(crate) fn visibility(row: &Row, at: usize) -> Result<Option<Visibility>, QueryError> {
    let Some(stable) = get::<Option<i64>>(row, at)?.map(i64::cast_unsigned) else { return Ok(None) };
    Ok(Some(Visibility { stable, data_end: count(row, at + 1)?, aborted_end: count(row, at + 2)? }))
}

pub(crate) fn group(row: &Row, at: usize) -> Result<GroupRow, QueryError> {
    Ok(GroupRow {
        group: text(row, at)?,
        mode: text(row, at + 1)?,
        from_us: get(row, at + 2)?,
        created_us: get(row, at + 3)?,
        conflation: get(row, at + 4)?,
        is_paused: get::<Option<i64>>(row, at + 5)?.is_some(),
    })
}

pub(crate) fn cursor(row: &Row, at: usize) -> Result<CursorRow, QueryError> {
    let lease = match (get::<Option<Id>>(row, at + 5)?, get(row, at + 6)?) {
        (Some(Id(id)), Some(until_us)) => Some(Lease { id, until_us, length_us: get(row, at + 11)? }),
        _ => None,
    };
    Ok(CursorRow {
        partition: id(row, at)?,
        group: text(row, at + 1)?,
        version: get(row, at + 2)?,
        next: count(row, at + 3)?,
        run_end: count(row, at + 4)?,
        lease,
        failures: Failures {
            offset: count(row, at + 9)?,
            count: get(row, at + 7)?,
            since_move: get(row, at + 10)?,
            expiries: Expiries::decode(get::<Option<&[u8]>>(row, at + 12)?.unwrap_or_default()),
            delay: Delay::decode(get::<Option<&[u8]>>(row, at + 13)?.unwrap_or_default(), get(row, at + 2)?),
        },
        consumed: count(row, at + 8)?,
        spans: Spans::from_stored(get(row, at + 14)?),
    })
}

/// The column of a segment's row that has its holder.
pub(crate) const SEGMENT_HOLDER: usize = 6;

/// From a row of `partition_id, base, next, stamp_us, hashes, data, holder`. The data may be a reference, which
/// [`bodies::read`](crate::bodies::read) resolves.
pub(crate) fn segment(row: &Row) -> Result<SegmentRow, QueryError> {
    Ok(SegmentRow {
        partition: id(row, 0)?,
        base: count(row, 1)?,
        next: count(row, 2)?,
        stamp_us: get(row, 3)?,
        hashes: get(row, 4)?,
        data: get(row, 5)?,
    })
}

/// From a row of `base, next, stamp_us, hashes`.
pub(crate) fn index(row: &Row) -> Result<IndexRow, QueryError> {
    Ok(IndexRow { base: count(row, 0)?, next: count(row, 1)?, stamp_us: get(row, 2)?, hashes: get(row, 3)? })
}
