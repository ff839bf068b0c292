//! Runs the [statements](super::statements), and reads their rows.

use queen_contracts::{Feature, queries::Run};
use queen_model::id::Uuid;
use queen_storage::{
    bodies::BODY_APART_FROM_BYTES,
    queries::{
        AbandonObjects, BeginObjects, CondemnOpen, CountObjects, FindObjects, ForgetObjects, GetBucketOwner,
        GetTierStatus, ListBodiesIn, ListBodiesOf, ListCondemned, ListInlineBodies, ListObjects, MeasureLocal,
        MeasureObjects, MeasureRecent, PointToObject, PostponeDeletion, SealHolder, SetInlineTime, SetTokens,
        TakeLease,
    },
    tier::{
        index::{
            Apart, Body, BucketOwner, COUNTED_ROWS, Holder, HolderPage, LEASE_US, Local, Object, ObjectState,
            PAGE_ROWS, RECENT_ROWS, Recent, Status, Tally,
        },
        names::{ObjectExtent, ObjectId},
    },
};
use tokio_postgres::Row;

use super::statements as sql;
use crate::{
    bodies::replace_open,
    commits::columns::Columns,
    connection::session::{QueryError, Session},
    queries::{
        MaintenanceDb, Parameters,
        values::{Id, count, get, id},
    },
};

const FEATURE: &str = Feature::BodiesApart.name();

impl Session {
    /// `None` if the server refuses to tell. It is asked once on each connection.
    async fn system_identifier(&self) -> Result<Option<String>, QueryError> {
        if let Some(known) = self.system_identifier.get() {
            return Ok(known.clone());
        }
        let told = match self.query_quietly(&sql::SYSTEM).await {
            Ok(rows) => rows.first().map(|row| get(row, 0)).transpose()?,
            Err(error @ QueryError::ConnectionLost(_)) => return Err(error),
            Err(_) => None,
        };
        Ok(self.system_identifier.get_or_init(|| told).clone())
    }
}

fn the_row<T>(row: Option<T>) -> Result<T, QueryError> {
    row.ok_or_else(|| QueryError::Unavailable("the table queen.tier has no row".into()))
}

fn object_id(row: &Row) -> Result<ObjectId, QueryError> {
    Ok(ObjectId { number: get(row, 0)?, tag: get(row, 1)? })
}

fn numbers_and_tags(objects: &[ObjectId]) -> (Vec<i32>, Vec<i32>) {
    objects.iter().map(|object| (object.number, object.tag)).unzip()
}

fn body(row: &Row) -> Result<Body, QueryError> {
    let (bytes, holder, reference): (i64, Option<i32>, Option<&[u8]>) = (get(row, 5)?, get(row, 6)?, get(row, 7)?);
    Ok(Body {
        queue: id(row, 0)?,
        partition: id(row, 1)?,
        offsets: count(row, 2)?..count(row, 3)?,
        stamp_us: get(row, 4)?,
        bytes: bytes.cast_unsigned(),
        place: holder.zip(reference).and_then(|(holder, reference)| ObjectExtent::of(holder.into(), bytes, reference)),
    })
}

impl Run<GetBucketOwner> for MaintenanceDb<'_> {
    async fn run(&self, _: &GetBucketOwner) -> Result<BucketOwner, QueryError> {
        let system_identifier = self.session.system_identifier().await?;
        let read = |row: &Row| {
            let (cluster, identity, tokens, instance) = (get(row, 0)?, get(row, 1)?, get(row, 2)?, get(row, 4)?);
            let system_identifier = system_identifier.clone();
            Ok(BucketOwner { cluster, identity, system_identifier, instance, tokens, has_objects: get(row, 3)? })
        };
        the_row(self.session.first(&sql::BUCKET_OWNER, &[], read).await?)
    }
}

impl Run<ListObjects> for MaintenanceDb<'_> {
    async fn run(&self, &ListObjects { after, limit }: &ListObjects) -> Result<Vec<Object>, QueryError> {
        let object = |row: &Row| {
            let state = ObjectState::named(get(row, 2)?);
            Ok(Object { id: object_id(row)?, state, bytes: count(row, 3)?, live_bytes: count(row, 4)? })
        };
        self.session.rows(&sql::OBJECTS, &[&after, &i64::from(limit)], object).await
    }
}

impl Run<FindObjects> for MaintenanceDb<'_> {
    async fn run(&self, FindObjects { objects }: &FindObjects) -> Result<Vec<ObjectId>, QueryError> {
        let (numbers, tags) = numbers_and_tags(objects);
        self.session.rows(&sql::FIND, &[&numbers, &tags], object_id).await
    }
}

impl Run<ListBodiesIn> for MaintenanceDb<'_> {
    async fn run(&self, ListBodiesIn { object }: &ListBodiesIn) -> Result<Vec<Body>, QueryError> {
        self.session.rows(&sql::BODIES_IN, &[&object.holder()], body).await
    }
}

impl Run<GetTierStatus> for MaintenanceDb<'_> {
    async fn run(&self, _: &GetTierStatus) -> Result<Status, QueryError> {
        let status = |row: &Row| {
            let apart = Apart::of(get(row, 1)?);
            Ok(Status { now_us: get(row, 0)?, apart, inline_us: get(row, 2)?, next_inline_us: get(row, 3)? })
        };
        the_row(self.session.first(&sql::STATUS, &[&FEATURE], status).await?)
    }
}

impl Run<TakeLease> for MaintenanceDb<'_> {
    async fn run(&self, TakeLease { token }: &TakeLease) -> Result<bool, QueryError> {
        self.session.finds(&sql::LEASE, &[token, &LEASE_US]).await
    }
}

impl Run<SetTokens> for MaintenanceDb<'_> {
    async fn run(&self, SetTokens { before, tokens, location }: &SetTokens) -> Result<(), QueryError> {
        self.session.query(&sql::SET_TOKENS, &[&before, &tokens, &location]).await.map(drop)
    }
}

impl Run<CountObjects> for MaintenanceDb<'_> {
    async fn run(&self, &CountObjects { before }: &CountObjects) -> Result<Tally, QueryError> {
        let mut tally = before;
        for row in &self.session.query(&sql::COUNTS, &[&before.last, &i64::from(COUNTED_ROWS)]).await? {
            tally.add(ObjectState::named(get(row, 0)?), count(row, 1)?, count(row, 2)?, count(row, 3)?, get(row, 4)?);
        }
        Ok(tally)
    }
}

impl Run<MeasureLocal> for MaintenanceDb<'_> {
    /// The table of segments does not shrink when bodies leave it, so only those of bodies count.
    async fn run(&self, _: &MeasureLocal) -> Result<Local, QueryError> {
        let mut local = Local::default();
        for row in &self.session.query(&sql::HOLDERS, &[]).await? {
            let (number, bytes) = (get::<i32>(row, 0)?.into(), count(row, 2)?);
            let holder = get::<Option<i64>>(row, 3)?.map(|stamp_us| Holder { number, bytes, stamp_us });
            local.bytes += bytes;
            if get(row, 1)? {
                local.open = holder;
            } else {
                local.sealed.extend(holder);
            }
        }
        Ok(local)
    }
}

impl Run<MeasureRecent> for MaintenanceDb<'_> {
    async fn run(&self, MeasureRecent { after_us }: &MeasureRecent) -> Result<Recent, QueryError> {
        let recent = |row: &Row| Ok(Recent { rows: count(row, 0)?, bytes: count(row, 1)?, oldest_us: get(row, 2)? });
        let (rows, bytes_min) = (i64::from(RECENT_ROWS), BODY_APART_FROM_BYTES as i64);
        the_row(self.session.first(&sql::RECENT, &[&rows, &bytes_min, &after_us], recent).await?)
    }
}

impl Run<SealHolder> for MaintenanceDb<'_> {
    async fn run(&self, &SealHolder { holder }: &SealHolder) -> Result<(), QueryError> {
        replace_open(self.session, holder).await
    }
}

impl Run<ListBodiesOf> for MaintenanceDb<'_> {
    async fn run(&self, &ListBodiesOf { holder, after }: &ListBodiesOf) -> Result<HolderPage, QueryError> {
        let Some(sql) = sql::BODIES_OF.get(&holder) else { return Ok(HolderPage { bodies: Vec::new(), next: None }) };
        let (partition, base) = after.map_or((Uuid([0; 16]), -1), |(partition, base)| (partition, base.cast_signed()));
        let read = |row: &Row| {
            let is_in_use = get::<Option<Id>>(row, 0)?.is_some();
            Ok(((id(row, 8)?, count(row, 9)?), is_in_use.then(|| body(row)).transpose()?))
        };
        let rows: Vec<_> = self.session.rows(sql, &[&Id(partition), &base, &i64::from(PAGE_ROWS)], read).await?;
        let next = rows.get(PAGE_ROWS as usize - 1).map(|(key, _)| *key);
        Ok(HolderPage { bodies: rows.into_iter().filter_map(|(_, body)| body).collect(), next })
    }
}

impl Run<ListInlineBodies> for MaintenanceDb<'_> {
    /// Giving a smaller body a new row would free hardly more than that takes.
    async fn run(
        &self,
        &ListInlineBodies { after_us, until_us }: &ListInlineBodies,
    ) -> Result<(Vec<Body>, i64), QueryError> {
        let limit = i64::from(PAGE_ROWS);
        let end = self.session.first(&sql::PAGE_END, &[&after_us, &until_us, &limit], |row| get(row, 0)).await?;
        let (end_us, bytes_min) = (end.unwrap_or(until_us), BODY_APART_FROM_BYTES as i64);
        Ok((self.session.rows(&sql::INLINE_BODIES, &[&after_us, &end_us, &bytes_min], body).await?, end_us))
    }
}

impl Run<SetInlineTime> for MaintenanceDb<'_> {
    async fn run(&self, &SetInlineTime { inline_us }: &SetInlineTime) -> Result<(), QueryError> {
        self.session.query(&sql::SET_INLINE, &[&inline_us]).await.map(drop)
    }
}

impl Run<BeginObjects> for MaintenanceDb<'_> {
    /// Once the numbers have wrapped round, millions in a row may be in use. So each attempt skips twice as many as the last.
    async fn run(&self, BeginObjects { tags, bytes }: &BeginObjects) -> Result<Vec<ObjectId>, QueryError> {
        let (mut tags, mut begun) = (tags.clone(), Vec::new());
        for skipped in (0..i32::BITS).map(|attempt| (1_i64 << attempt) - 1) {
            let tried = self.session.query(&sql::BEGIN, &[&tags, &bytes.cast_signed(), &FEATURE, &skipped]).await?;
            tags.clear();
            for row in &tried {
                let (object, was_free) = (object_id(row)?, get(row, 2)?);
                if was_free { begun.push(object) } else { tags.push(object.tag) }
            }
            if tags.is_empty() {
                return Ok(begun);
            }
        }
        Err(QueryError::Unavailable("nearly all object numbers are in use".into()))
    }
}

impl Run<AbandonObjects> for MaintenanceDb<'_> {
    async fn run(&self, AbandonObjects { objects, grace_us }: &AbandonObjects) -> Result<(), QueryError> {
        let (numbers, tags) = numbers_and_tags(objects);
        self.session.query(&sql::ABANDON, &[&numbers, &tags, grace_us]).await.map(drop)
    }
}

impl Run<PointToObject> for MaintenanceDb<'_> {
    async fn run(
        &self,
        &PointToObject { object, ref bodies }: &PointToObject,
    ) -> Result<Option<ObjectState>, QueryError> {
        let mut columns = Columns::default();
        columns.add(bodies, |body| Id(body.partition));
        columns.add(bodies, |body| body.version.base.cast_signed());
        columns.add(bodies, |body| body.version.mark);
        columns.add(bodies, |body| body.version.revision);
        columns.add(bodies, |body| body.reference.as_slice());
        columns.add(bodies, |body| i64::from(body.bytes));
        let parameters = columns.after(&[&object.number, &object.tag]);
        self.session.first(&sql::POINT, &parameters, |row| Ok(ObjectState::named(get(row, 0)?))).await
    }
}

impl Run<MeasureObjects> for MaintenanceDb<'_> {
    async fn run(&self, MeasureObjects { objects }: &MeasureObjects) -> Result<Vec<u64>, QueryError> {
        let numbers: Vec<_> = objects.iter().map(|object| object.id.number).collect();
        let sums: Vec<_> = self.session.rows(&sql::SUM, &[&numbers], |row| count(row, 0)).await?;
        let changed = objects.iter().zip(&sums).filter(|(object, sum)| **sum == 0 || object.live_bytes != **sum);
        let (numbers, live): (Vec<_>, Vec<_>) =
            changed.map(|(object, sum)| (object.id.number, sum.cast_signed())).unzip();
        if !numbers.is_empty() {
            let parameters: Parameters<'_> = &[&numbers, &live];
            let steps = [(&sql::SET_LIVE, parameters), (&sql::CONDEMN_DEAD, &parameters[..1])];
            self.session.transaction(&steps).await?;
        }
        Ok(sums)
    }
}

impl Run<CondemnOpen> for MaintenanceDb<'_> {
    async fn run(&self, &CondemnOpen { since_us }: &CondemnOpen) -> Result<(), QueryError> {
        self.session.query(&sql::CONDEMN_OPEN, &[&since_us]).await.map(drop)
    }
}

impl Run<ListCondemned> for MaintenanceDb<'_> {
    async fn run(&self, &ListCondemned { since_us, limit }: &ListCondemned) -> Result<Vec<ObjectId>, QueryError> {
        self.session.rows(&sql::CONDEMNED, &[&since_us, &i64::from(limit)], object_id).await
    }
}

impl Run<PostponeDeletion> for MaintenanceDb<'_> {
    async fn run(&self, &PostponeDeletion { ref objects, since_us }: &PostponeDeletion) -> Result<(), QueryError> {
        let numbers: Vec<_> = objects.iter().map(|object| object.number).collect();
        self.session.query(&sql::POSTPONE, &[&numbers, &since_us]).await.map(drop)
    }
}

impl Run<ForgetObjects> for MaintenanceDb<'_> {
    async fn run(&self, &ForgetObjects { ref objects, since_us }: &ForgetObjects) -> Result<(), QueryError> {
        let numbers: Vec<_> = objects.iter().map(|object| object.number).collect();
        self.session.query(&sql::FORGET, &[&numbers, &since_us]).await.map(drop)
    }
}
