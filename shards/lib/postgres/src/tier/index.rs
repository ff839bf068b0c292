//! Runs the [statements](super::statements), and reads their rows.

use std::ops::Range;

use queen_contracts::{Feature, tier::ObjectCounts};
use queen_model::id::{PartitionId, Uuid};
use queen_storage::{
    bodies::{
        BODY_APART_FROM_BYTES,
        replace::{Replacement, StoredSegment},
    },
    tier::{
        TierError,
        index::{
            Apart, Body, BucketOwner, Catalog, Holder, HolderPage, Index, Key, LEASE_US, Local, Object, ObjectState,
            Outcome, PAGE_ROWS, Packed, RECENT_ROWS, Recent, Status,
        },
        names::{ObjectId, Place},
    },
};
use tokio_postgres::{Row, types::ToSql};

use super::{PostgresIndex, statements as sql};
use crate::{
    bodies::{replace, replace_open},
    commits::columns::Columns,
    connection::session::{QueryError, Sql},
    queries::values::{Id, count, get, id},
};

const FEATURE: &str = Feature::BodiesApart.name();

type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

impl PostgresIndex {
    async fn all<T>(
        &self,
        sql: &Sql,
        parameters: Parameters<'_>,
        read: impl FnMut(&Row) -> Result<T, QueryError>,
    ) -> Outcome<Vec<T>> {
        self.call(async |session| session.query(sql, parameters).await?.iter().map(read).collect()).await
    }

    /// `None` if the server refuses to tell. It is asked once on each connection.
    async fn system_identifier(&self) -> Outcome<Option<String>> {
        self.call(async |session| {
            if let Some(known) = self.system.borrow().clone() {
                return Ok(known);
            }
            let told = match session.query_quietly(&sql::SYSTEM).await {
                Ok(rows) => rows.first().map(|row| get(row, 0)).transpose()?,
                Err(error @ QueryError::ConnectionLost(_)) => return Err(error),
                Err(_) => None,
            };
            self.system.replace(Some(told.clone()));
            Ok(told)
        })
        .await
    }

    /// Returns whether it has returned a row.
    async fn run(&self, sql: &Sql, parameters: Parameters<'_>) -> Outcome<bool> {
        Ok(!self.all(sql, parameters, |_| Ok(())).await?.is_empty())
    }
}

fn the_row<T>(mut rows: Vec<T>) -> Outcome<T> {
    rows.pop().ok_or_else(|| TierError::Database("the table queen.tier has no row".into()))
}

fn object_id(row: &Row) -> Result<ObjectId, QueryError> {
    Ok(ObjectId { number: get(row, 0)?, tag: get(row, 1)? })
}

fn body(row: &Row) -> Result<Body, QueryError> {
    let (bytes, holder, reference): (i64, Option<i32>, Option<&[u8]>) = (get(row, 5)?, get(row, 6)?, get(row, 7)?);
    Ok(Body {
        queue: id(row, 0)?,
        partition: id(row, 1)?,
        offsets: count(row, 2)?..count(row, 3)?,
        stamp_us: get(row, 4)?,
        bytes: bytes.cast_unsigned(),
        place: holder.zip(reference).and_then(|(holder, reference)| Place::of(holder.into(), bytes, reference)),
    })
}

impl Catalog for PostgresIndex {
    async fn bucket_owner(&self) -> Outcome<BucketOwner> {
        let system_identifier = self.system_identifier().await?;
        let read = |row: &Row| {
            let (cluster, identity, tokens, instance) = (get(row, 0)?, get(row, 1)?, get(row, 2)?, get(row, 4)?);
            let system_identifier = system_identifier.clone();
            Ok(BucketOwner { cluster, identity, system_identifier, instance, tokens, has_objects: get(row, 3)? })
        };
        the_row(self.all(&sql::BUCKET_OWNER, &[], read).await?)
    }

    async fn objects(&self, state: Option<ObjectState>, after: i32, limit: u32) -> Outcome<Vec<Object>> {
        let object = |row: &Row| {
            let state = ObjectState::named(get(row, 2)?);
            Ok(Object { id: object_id(row)?, state, bytes: count(row, 3)?, live_bytes: count(row, 4)? })
        };
        self.all(&sql::OBJECTS, &[&state.map(ObjectState::name), &after, &i64::from(limit)], object).await
    }

    async fn bodies_in(&self, object: ObjectId) -> Outcome<Vec<Body>> {
        self.all(&sql::BODIES_IN, &[&object.holder()], body).await
    }
}

impl Index for PostgresIndex {
    async fn status(&self) -> Outcome<Status> {
        let status = |row: &Row| {
            let apart = Apart::of(get(row, 1)?);
            Ok(Status { now_us: get(row, 0)?, apart, inline_us: get(row, 2)?, next_inline_us: get(row, 3)? })
        };
        the_row(self.all(&sql::STATUS, &[&FEATURE], status).await?)
    }

    async fn lease(&self) -> Outcome<bool> {
        self.run(&sql::LEASE, &[&self.token, &LEASE_US]).await
    }

    async fn set_tokens(&self, before: &str, tokens: &str, location: &str) -> Outcome<()> {
        self.run(&sql::SET_TOKENS, &[&before, &tokens, &location]).await.map(drop)
    }

    async fn counts(&self) -> Outcome<ObjectCounts> {
        let mut counts = ObjectCounts::default();
        let add = |row: &Row| {
            ObjectState::named(get(row, 0)?).count(&mut counts, count(row, 1)?, count(row, 2)?, count(row, 3)?);
            Ok(())
        };
        self.all(&sql::COUNTS, &[], add).await?;
        Ok(counts)
    }

    /// The table of segments does not shrink when bodies leave it, so only those of bodies count.
    async fn local(&self) -> Outcome<Local> {
        let mut local = Local::default();
        let add = |row: &Row| {
            let (number, bytes) = (get::<i32>(row, 0)?.into(), count(row, 2)?);
            let holder = get::<Option<i64>>(row, 3)?.map(|stamp_us| Holder { number, bytes, stamp_us });
            local.bytes += bytes;
            if get(row, 1)? {
                local.open = holder
            } else {
                local.sealed.extend(holder)
            }
            Ok(())
        };
        self.all(&sql::HOLDERS, &[], add).await?;
        Ok(local)
    }

    async fn recent(&self, after_us: i64) -> Outcome<Recent> {
        let recent = |row: &Row| Ok(Recent { rows: count(row, 0)?, bytes: count(row, 1)?, oldest_us: get(row, 2)? });
        let (rows, bytes_min) = (i64::from(RECENT_ROWS), BODY_APART_FROM_BYTES as i64);
        the_row(self.all(&sql::RECENT, &[&rows, &bytes_min, &after_us], recent).await?)
    }

    async fn seal(&self, holder: i64) -> Outcome<()> {
        self.call(async |session| replace_open(session, holder).await).await
    }

    async fn bodies_of(&self, holder: i64, after: Option<Key>) -> Outcome<HolderPage> {
        let Some(sql) = sql::BODIES_OF.get(&holder) else { return Ok(HolderPage { bodies: Vec::new(), next: None }) };
        let (partition, base) = after.map_or((Uuid([0; 16]), -1), |(partition, base)| (partition, base.cast_signed()));
        let read = |row: &Row| {
            let is_in_use = get::<Option<Id>>(row, 0)?.is_some();
            Ok(((id(row, 8)?, count(row, 9)?), is_in_use.then(|| body(row)).transpose()?))
        };
        let rows = self.all(sql, &[&Id(partition), &base, &i64::from(PAGE_ROWS)], read).await?;
        let next = rows.get(PAGE_ROWS as usize - 1).map(|(key, _)| *key);
        Ok(HolderPage { bodies: rows.into_iter().filter_map(|(_, body)| body).collect(), next })
    }

    /// Giving a smaller body a new row would free hardly more than that takes.
    async fn inline_bodies(&self, after_us: i64, until_us: i64) -> Outcome<(Vec<Body>, i64)> {
        let end =
            self.all(&sql::PAGE_END, &[&after_us, &until_us, &i64::from(PAGE_ROWS)], |row| get(row, 0)).await?.pop();
        let (end_us, bytes_min) = (end.unwrap_or(until_us), BODY_APART_FROM_BYTES as i64);
        Ok((self.all(&sql::INLINE_BODIES, &[&after_us, &end_us, &bytes_min], body).await?, end_us))
    }

    async fn set_inline_us(&self, inline_us: i64) -> Outcome<()> {
        self.run(&sql::SET_INLINE, &[&inline_us]).await.map(drop)
    }

    async fn segments(&self, partition: PartitionId, offsets: Range<u64>) -> Outcome<Vec<StoredSegment>> {
        self.call(async |session| replace::segments(session, &self.link.reader, partition, &offsets).await).await
    }

    async fn replace(&self, partition: PartitionId, rows: Vec<Replacement>) -> Outcome<bool> {
        let references: Vec<_> = rows.iter().map(|row| replace::reference_to(&row.data)).collect();
        let is_written =
            self.call(async |session| replace::replace(session, partition, None, &rows, &references).await).await;
        self.note_freed();
        is_written
    }

    async fn begin_object(&self, tag: i32, bytes: u64) -> Outcome<Option<ObjectId>> {
        let object = |row: &Row| Ok(ObjectId { number: get(row, 0)?, tag });
        Ok(self.all(&sql::BEGIN, &[&tag, &bytes.cast_signed(), &FEATURE], object).await?.pop())
    }

    async fn point(&self, object: ObjectId, bodies: &[Packed]) -> Outcome<Option<ObjectState>> {
        let mut columns = Columns::default();
        columns.add(bodies, |body| Id(body.partition));
        columns.add(bodies, |body| body.version.base.cast_signed());
        columns.add(bodies, |body| body.version.mark);
        columns.add(bodies, |body| body.version.revision);
        columns.add(bodies, |body| body.reference.as_slice());
        columns.add(bodies, |body| i64::from(body.bytes));
        let parameters = columns.after(&[&object.number, &object.tag]);
        let state = self.all(&sql::POINT, &parameters, |row| Ok(ObjectState::named(get(row, 0)?))).await?.pop();
        self.note_freed();
        Ok(state)
    }

    async fn measure(&self, objects: &[Object]) -> Outcome<Vec<u64>> {
        let numbers: Vec<_> = objects.iter().map(|object| object.id.number).collect();
        let sums = self.all(&sql::SUM, &[&numbers], |row| count(row, 0)).await?;
        let changed = objects.iter().zip(&sums).filter(|(object, sum)| **sum == 0 || object.live_bytes != **sum);
        let (numbers, live): (Vec<_>, Vec<_>) =
            changed.map(|(object, sum)| (object.id.number, sum.cast_signed())).unzip();
        if !numbers.is_empty() {
            let parameters: Parameters<'_> = &[&numbers, &live];
            let steps = [(&sql::SET_LIVE, parameters), (&sql::CONDEMN_DEAD, &parameters[..1])];
            self.call(async |session| session.transaction(&steps).await).await?;
        }
        Ok(sums)
    }

    async fn condemn_open(&self, since_us: i64) -> Outcome<()> {
        self.run(&sql::CONDEMN_OPEN, &[&since_us]).await.map(drop)
    }

    async fn condemned(&self, since_us: i64, limit: u32) -> Outcome<Vec<ObjectId>> {
        self.all(&sql::CONDEMNED, &[&since_us, &i64::from(limit)], object_id).await
    }

    async fn postpone(&self, objects: &[ObjectId], since_us: i64) -> Outcome<()> {
        let numbers: Vec<_> = objects.iter().map(|object| object.number).collect();
        self.run(&sql::POSTPONE, &[&numbers, &since_us]).await.map(drop)
    }

    async fn forget(&self, objects: &[ObjectId]) -> Outcome<()> {
        let numbers: Vec<_> = objects.iter().map(|object| object.number).collect();
        self.run(&sql::FORGET, &[&numbers]).await.map(drop)
    }
}
