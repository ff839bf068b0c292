//! Reads segments with their bodies: first the rows, then the bodies from the bucket, or from each table by its own name.
//! Through the parent, a generic plan would lock all tables.
//!
//! Between the two, a body may be moved or removed and its table emptied. So if one is missing or wrong, everything is read
//! again. Only a body that fails twice in the same place is damaged. Its row keeps the reference, which the log reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use queen_coop as coop;
use queen_model::{
    encryption::KeyRing,
    id::PartitionId,
    row::SegmentRow,
    stored::{decompressed_bytes, is_encrypted},
};
use queen_runtime as rt;
use queen_storage::{
    bodies::Reference,
    encryption::payloads::open_rows,
    tier::{
        names::{ObjectExtent, ObjectId},
        reader::{Damage, Reader, Unreadable},
    },
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{PACKER, TABLES_MAX, direct::read_ahead};
use crate::{
    connection::session::{QueryError, Session, Sql},
    queries::{
        encryption,
        values::{self, Id, count, get},
    },
};

/// How often rows are read while their bodies keep moving.
const TRIES_MAX: usize = 4;

/// The most objects that one load reads from. With direct writes each small segment may have its own, and a fetch of many
/// partitions would wait for tens of thousands of requests.
const LOAD_OBJECTS_MAX: usize = 32;

/// A body comes in rows of this size, because the client library moves a row in one piece whenever its buffer grows.
const PIECE_BYTES: usize = 128 * 1024;

/// For each table, the statement that returns the bodies with these keys: their places in the list, their sizes, and their
/// pieces in order.
static BODIES: LazyLock<BTreeMap<i32, Sql>> = LazyLock::new(|| {
    let text = |number| {
        format!(
            "SELECT w.place, octet_length(b.data)::int8, substring(b.data, start, {PIECE_BYTES})
             FROM unnest($1, $2) WITH ORDINALITY AS w(partition_id, base, place)
            CROSS JOIN LATERAL (
                SELECT data FROM queen.body_{number} WHERE partition_id = w.partition_id AND base = w.base LIMIT 1) b
             CROSS JOIN LATERAL (SELECT generate_series(1, octet_length(b.data), {PIECE_BYTES})) AS piece(start)"
        )
    };
    let types = &[Type::UUID_ARRAY, Type::INT8_ARRAY];
    (1..=TABLES_MAX).map(|number| (number, Sql { text: text(number).leak(), types })).collect()
});

/// Runs a statement whose rows begin with the [columns of a segment](values::segment) and end with its `bytes`, and
/// returns the segments.
pub(crate) async fn segments(
    session: &Session,
    tier: &Reader,
    sql: &Sql,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<SegmentRow>, QueryError> {
    Ok(segments_with_rows(session, tier, sql, parameters).await?.0)
}

/// The same, with the rows for their other columns.
pub(crate) async fn segments_with_rows(
    session: &Session,
    tier: &Reader,
    sql: &Sql,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<(Vec<SegmentRow>, Vec<Row>), QueryError> {
    read_resolved(session, tier, async || session.query(sql, parameters).await).await
}

/// Like [`segments`], for a caller that comes back for the rest. It stops before the segments lie in too many objects, and
/// may [read ahead](read_ahead).
pub(crate) async fn first_segments(
    session: &Session,
    tier: &Reader,
    sql: &Sql,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<SegmentRow>, QueryError> {
    let read_rows = async || {
        let (mut rows, mut objects) = (session.query(sql, parameters).await?, BTreeSet::new());
        let end = rows.iter().position(|row| {
            objects.extend(object_holder(row));
            objects.len() > LOAD_OBJECTS_MAX
        });
        rows.truncate(end.unwrap_or(rows.len()));
        Ok(rows)
    };
    let (segments, rows) = read_resolved(session, tier, read_rows).await?;
    if tier.has_bucket() && is_scattered(&rows) {
        read_ahead::start(session, tier, &segments).await?;
    }
    Ok(segments)
}

async fn read_resolved(
    session: &Session,
    tier: &Reader,
    read_rows: impl AsyncFn() -> Result<Vec<Row>, QueryError>,
) -> Result<(Vec<SegmentRow>, Vec<Row>), QueryError> {
    let mut failed_before = Vec::new();
    for _ in 0..TRIES_MAX {
        let rows = read_rows().await?;
        let mut segments = crate::queries::decode(&rows, values::segment).await?;
        let mut failed = resolve(session, &mut segments, &rows).await?;
        let damaged = resolve_cold(tier, &mut segments, &rows, &mut failed).await?;
        if failed.iter().all(|body| failed_before.contains(body)) {
            damaged.into_iter().for_each(|(object, damage)| tier.note_damage(object, damage));
            return Ok((segments, rows));
        }
        failed_before = failed;
    }
    Err(QueryError::Conflict("the bodies of segments were moved again and again while they were read".into()))
}

/// The holder, the key and the sum of a body that is missing or wrong.
type Failed = (i32, PartitionId, u64, u64);

/// Replaces the references to the bucket by their bodies. No statement is under way meanwhile.
async fn resolve_cold(
    tier: &Reader,
    segments: &mut [SegmentRow],
    rows: &[Row],
    failed: &mut Vec<Failed>,
) -> Result<Vec<(ObjectId, Damage)>, QueryError> {
    let (mut cold, mut places, mut damaged) = (Vec::new(), Vec::new(), Vec::new());
    for (segment, row) in segments.iter_mut().zip(rows) {
        if let Some(holder @ ..0) = get::<Option<i32>>(row, values::SEGMENT_HOLDER)?
            && let Some(bytes) = get(row, row.len() - 1)?
            && let Some(place) = ObjectExtent::of(holder.into(), bytes, &segment.data)
        {
            cold.push(segment);
            places.push(place);
        }
    }
    let is_exact = !places.is_empty() && is_scattered(rows);
    let bodies = if is_exact { tier.read_exactly(&places).await } else { tier.read(&places).await };
    let bodies = bodies.map_err(|Unreadable(reason)| QueryError::Bucket(reason))?;
    for ((segment, place), body) in cold.into_iter().zip(places).zip(bodies) {
        match body {
            Ok(body) => segment.data = body,
            Err(damage) => {
                failed.push((place.object.holder(), segment.partition, segment.base, place.reference.sum));
                damaged.push((place.object, damage));
            }
        }
    }
    Ok(damaged)
}

/// The holder of a row whose body is in the bucket.
fn object_holder(row: &Row) -> Option<i32> {
    get::<Option<i32>>(row, values::SEGMENT_HOLDER).ok()?.filter(|holder| *holder < 0)
}

/// Whether there are bodies in the bucket and each has an object of its own, as with direct writes. What follows it there is of
/// other partitions, so reading on would be wasted. That includes the segment after the last row, if the statement has a column
/// `next_holder`.
fn is_scattered(rows: &[Row]) -> bool {
    let Some(Ok(next)) = rows.last().map(|row| row.try_get::<_, Option<i32>>("next_holder")) else { return false };
    let mut seen = BTreeSet::new();
    let mut holders = rows.iter().filter_map(object_holder).chain(next.filter(|holder| *holder < 0));
    holders.all(|holder| seen.insert(holder)) && !seen.is_empty()
}

/// Replaces the references to tables by their bodies.
async fn resolve(session: &Session, segments: &mut [SegmentRow], rows: &[Row]) -> Result<Vec<Failed>, QueryError> {
    let mut by_table: BTreeMap<i32, Vec<_>> = BTreeMap::new();
    for (segment, row) in segments.iter_mut().zip(rows) {
        if let Some(holder @ 1..) = get::<Option<i32>>(row, values::SEGMENT_HOLDER)?
            && let Some(reference) = Reference::decode(&segment.data)
        {
            by_table.entry(holder).or_default().push((segment, reference));
        }
    }
    let mut failed = Vec::new();
    for (holder, wanted) in by_table {
        let keys: Vec<_> = wanted.iter().map(|(segment, _)| (segment.partition, segment.base)).collect();
        let bodies = bodies(session, holder, &keys).await?;
        for ((segment, reference), body) in wanted.into_iter().zip(bodies) {
            rt::yield_if_spent().await;
            if rt::sliced(body.len() / coop::UNIT_BYTES, || reference.matches(&body)).await {
                segment.data = body;
            } else {
                failed.push((holder, segment.partition, segment.base, reference.sum));
            }
        }
    }
    Ok(failed)
}

/// The body for each key, from one table. A missing one is empty.
pub(super) async fn bodies(
    session: &Session,
    holder: i32,
    keys: &[(PartitionId, u64)],
) -> Result<Vec<Vec<u8>>, QueryError> {
    let (partitions, bases): (Vec<_>, Vec<_>) = keys.iter().map(|&(id, base)| (Id(id), base.cast_signed())).unzip();
    let mut bodies = vec![Vec::new(); keys.len()];
    let Some(sql) = BODIES.get(&holder) else { return Ok(bodies) };
    for row in session.query(sql, &[&partitions, &bases]).await? {
        let body = &mut bodies[count(&row, 0)? as usize - 1];
        body.reserve_exact(count(&row, 1)? as usize - body.len());
        body.extend_from_slice(get(&row, 2)?);
        rt::yield_if_spent().await;
    }
    Ok(bodies)
}

/// Decrypts and decompresses the segments of a load, on the helper thread unless they are plain and small.
pub(crate) async fn unpack(keys: &KeyRing, mut segments: Vec<SegmentRow>) -> Result<Vec<SegmentRow>, QueryError> {
    /// This much takes about as long as the hop to another thread.
    const IN_PLACE_BYTES_MAX: usize = 64 * 1024;
    let decompress = |segments: &mut Vec<SegmentRow>| PACKER.with_borrow_mut(|packer| packer.decompress_load(segments));
    let bytes: usize = segments.iter().filter_map(decompressed_bytes).sum();
    if bytes <= IN_PLACE_BYTES_MAX && !segments.iter().any(is_encrypted) {
        decompress(&mut segments);
        return Ok(segments);
    }
    encryption::open(keys, true, segments, move |keys, rows| open_rows(keys, rows).map(|()| decompress(rows))).await
}

/// Only decrypts segments.
pub(crate) async fn open(keys: &KeyRing, segments: Vec<SegmentRow>) -> Result<Vec<SegmentRow>, QueryError> {
    encryption::open(keys, segments.iter().any(is_encrypted), segments, |keys, rows| open_rows(keys, rows)).await
}
