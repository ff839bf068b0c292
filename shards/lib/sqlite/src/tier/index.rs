//! What the mover reads and changes. No other broker has the store, so it always has the lease.

use queen_contracts::{Feature, queries::Run};
use queen_storage::{
    queries::{
        AbandonObjects, BeginObjects, CondemnOpen, CountObjects, FindObjects, ForgetObjects, GetTierStatus,
        ListBodiesOf, ListCondemned, ListInlineBodies, MeasureLocal, MeasureObjects, MeasureRecent, PointToObject,
        PostponeDeletion, SealHolder, SetInlineTime, SetTokens, TakeLease,
    },
    tier::{
        index::{
            Apart, Body, COUNTED_ROWS, Holder, HolderPage, Local, Object, ObjectState, PAGE_ROWS, Packed, RECENT_ROWS,
            Recent, Status, Tally,
        },
        names::ObjectId,
    },
};
use rusqlite::{OptionalExtension, Result, params};

use super::object_id;
use crate::{
    bodies::holders,
    queries::{FileReader, columns},
    sql::Sql,
};

/// A smaller body stays in its row, which would hardly shrink.
const INLINE_BYTES_MIN: u32 = 256;

/// How many of the oldest sealed files are considered.
const SEALED_MAX: u32 = 64;

const POINT: &str = "UPDATE segment SET holder = ?5, data = ?6, bytes = ?7
    WHERE partition_id = ?1 AND base = ?2 AND mark = ?3 AND coalesce(body_revision, 0) = ?4
    AND length(data) > 0 AND coalesce(holder, 0) >= 0";

const IS_NAMED: &str = "EXISTS (SELECT 1 FROM segment WHERE holder = -object.number)";

impl FileReader<'_> {
    /// Without the feature there is no index on holders, and no segment has one.
    fn apart(&self) -> Result<Apart> {
        let sql = "SELECT (SELECT leaving FROM feature WHERE name = ?1)";
        self.connection.one(sql, [Feature::BodiesApart.name()], |row| row.get(0).map(Apart::of))
    }

    /// `None` if no segment names the file.
    fn holder(&self, number: u64, bytes: u64) -> Result<Option<Holder>> {
        let (sql, number) = ("SELECT stamp_us FROM segment WHERE holder = ?1 LIMIT 1", number.cast_signed());
        self.connection.first(sql, [number], |row| Ok(Holder { number, bytes, stamp_us: row.get(0)? }))
    }
}

impl Run<GetTierStatus> for FileReader<'_> {
    async fn run(&self, _: &GetTierStatus) -> Result<Status> {
        let (now_us, apart) = (self.now_us, self.apart()?);
        let sql = "SELECT inline_us, (SELECT min(stamp_us) FROM segment WHERE stamp_us > inline_us) FROM tier";
        self.connection
            .one(sql, [], |row| Ok(Status { now_us, apart, inline_us: row.get(0)?, next_inline_us: row.get(1)? }))
    }
}

impl Run<TakeLease> for FileReader<'_> {
    async fn run(&self, _: &TakeLease) -> Result<bool> {
        Ok(true)
    }
}

impl Run<SetTokens> for FileReader<'_> {
    async fn run(&self, SetTokens { before, tokens, location }: &SetTokens) -> Result<()> {
        let texts = [before, tokens, location].map(String::clone);
        let sql = "UPDATE tier SET tokens = ?2, location = ?3 WHERE tokens = ?1";
        self.write(move |writer| writer.execute(sql, texts.each_ref())).map(drop)
    }
}

impl Run<CountObjects> for FileReader<'_> {
    async fn run(&self, &CountObjects { before }: &CountObjects) -> Result<Tally> {
        let mut tally = before;
        let sql = "SELECT state, count(*), sum(bytes), sum(live_bytes), max(number) FROM (
            SELECT * FROM object WHERE number > ?1 ORDER BY number LIMIT ?2) GROUP BY state";
        self.connection.all(sql, (before.last, COUNTED_ROWS), |row| {
            let (objects, bytes, live_bytes) =
                (columns::count(row, 1)?, columns::count(row, 2)?, columns::count(row, 3)?);
            tally.add(ObjectState::named(row.get_ref(0)?.as_str()?), objects, bytes, live_bytes, row.get(4)?);
            Ok(())
        })?;
        Ok(tally)
    }
}

impl Run<FindObjects> for FileReader<'_> {
    async fn run(&self, FindObjects { objects }: &FindObjects) -> Result<Vec<ObjectId>> {
        let sql = "SELECT number, tag FROM object WHERE number = ?1 AND tag = ?2";
        objects.iter().filter_map(|it| self.connection.first(sql, [it.number, it.tag], object_id).transpose()).collect()
    }
}

impl Run<MeasureLocal> for FileReader<'_> {
    async fn run(&self, _: &MeasureLocal) -> Result<Local> {
        let used = "SELECT (page_count - freelist_count) * page_size
                         + (SELECT coalesce(sum(bytes), 0) FROM holder WHERE state <> 'open')
            FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
        let bytes = self.connection.one(used, [], |row| columns::count(row, 0))?;
        let mut local = Local { bytes, counts_inline: true, ..Local::default() };
        for (number, bytes) in self.writers()?.open_files() {
            local.bytes += bytes;
            local.open = local.open.into_iter().chain(self.holder(number, bytes)?).min_by_key(|open| open.stamp_us);
        }
        let sealed = "SELECT number, bytes FROM holder WHERE state = 'sealed' ORDER BY number LIMIT ?1";
        for (number, bytes) in
            self.connection.all(sealed, [SEALED_MAX], |row| Ok((columns::count(row, 0)?, columns::count(row, 1)?)))?
        {
            local.sealed.extend(self.holder(number, bytes)?);
        }
        Ok(local)
    }
}

impl Run<MeasureRecent> for FileReader<'_> {
    async fn run(&self, MeasureRecent { after_us }: &MeasureRecent) -> Result<Recent> {
        let sql =
            "SELECT count(*), coalesce(sum(bytes) FILTER (WHERE bytes >= ?2), 0), coalesce(min(stamp_us), 0) FROM (
            SELECT coalesce(bytes, length(data)) AS bytes, stamp_us FROM segment
            WHERE stamp_us > ?3 ORDER BY stamp_us DESC LIMIT ?1)";
        self.connection.one(sql, params![RECENT_ROWS, INLINE_BYTES_MIN, after_us], |row| {
            Ok(Recent { rows: columns::count(row, 0)?, bytes: columns::count(row, 1)?, oldest_us: row.get(2)? })
        })
    }
}

impl Run<SealHolder> for FileReader<'_> {
    async fn run(&self, &SealHolder { holder }: &SealHolder) -> Result<()> {
        if self.writers()?.open_files().any(|(number, _)| number == holder.cast_unsigned()) {
            self.writers()?.seal();
        }
        Ok(())
    }
}

impl Run<ListBodiesOf> for FileReader<'_> {
    /// A file is small enough to be one page.
    async fn run(&self, ListBodiesOf { holder, .. }: &ListBodiesOf) -> Result<HolderPage> {
        Ok(HolderPage { bodies: self.bodies("s.holder = ?1", [holder])?, next: None })
    }
}

impl Run<ListInlineBodies> for FileReader<'_> {
    async fn run(&self, &ListInlineBodies { after_us, until_us }: &ListInlineBodies) -> Result<(Vec<Body>, i64)> {
        let end =
            "SELECT stamp_us FROM segment WHERE stamp_us > ?1 AND stamp_us <= ?2 ORDER BY stamp_us LIMIT 1 OFFSET ?3";
        let end_us =
            self.connection.first(end, params![after_us, until_us, PAGE_ROWS], |row| row.get(0))?.unwrap_or(until_us);
        let condition = "s.stamp_us > ?1 AND s.stamp_us <= ?2 AND s.holder IS NULL AND length(s.data) >= ?3";
        Ok((self.bodies(condition, params![after_us, end_us, INLINE_BYTES_MIN])?, end_us))
    }
}

impl Run<SetInlineTime> for FileReader<'_> {
    async fn run(&self, &SetInlineTime { inline_us }: &SetInlineTime) -> Result<()> {
        self.write(move |writer| writer.execute("UPDATE tier SET inline_us = ?1", [inline_us])).map(drop)
    }
}

impl Run<BeginObjects> for FileReader<'_> {
    async fn run(&self, BeginObjects { tags, bytes }: &BeginObjects) -> Result<Vec<ObjectId>> {
        let rows: Vec<_> = tags.iter().map(|&tag| (tag, bytes.cast_signed(), self.now_us)).collect();
        let sql = "INSERT INTO object (tag, state, bytes, live_bytes, changed_us) VALUES (?1, 'open', ?2, ?2, ?3)
            RETURNING number, tag";
        self.write(move |writer| {
            if !holders::are_wanted(writer)? {
                return Ok(Vec::new());
            }
            rows.iter().map(|&row| writer.query_row(sql, row, object_id)).collect()
        })
    }
}

impl Run<AbandonObjects> for FileReader<'_> {
    /// Only direct writes abandon objects, and they need PostgreSQL.
    async fn run(&self, _: &AbandonObjects) -> Result<()> {
        Ok(())
    }
}

impl Run<PointToObject> for FileReader<'_> {
    async fn run(&self, &PointToObject { object, ref bodies }: &PointToObject) -> Result<Option<ObjectState>> {
        let bodies = bodies.clone();
        let state = self.write(move |writer| {
            let seal =
                "UPDATE object SET state = iif(state = 'open', 'sealed', state) WHERE number = ?1 RETURNING state";
            let state =
                writer.query_row(seal, [object.number], |row| Ok(ObjectState::named(row.get_ref(0)?.as_str()?)));
            let (state, mut point) = (state.optional()?, writer.prepare_cached(POINT)?);
            for Packed { partition, version, reference, bytes } in
                bodies.iter().filter(|_| state == Some(ObjectState::Sealed))
            {
                let base = version.base.cast_signed();
                point.execute(params![
                    partition.0,
                    base,
                    version.mark,
                    version.revision,
                    object.holder(),
                    reference,
                    bytes
                ])?;
            }
            Ok(state)
        })?;
        self.writers()?.note_replaced();
        Ok(state)
    }
}

impl Run<MeasureObjects> for FileReader<'_> {
    async fn run(&self, MeasureObjects { objects }: &MeasureObjects) -> Result<Vec<u64>> {
        let sql = "SELECT coalesce(sum(bytes), 0) FROM segment WHERE holder = ?1";
        let sum = |object: &Object| self.connection.one(sql, [object.id.holder()], |row| columns::count(row, 0));
        let sums = objects.iter().map(sum).collect::<Result<Vec<_>>>()?;
        let changed = objects.iter().zip(&sums).filter(|(object, sum)| **sum == 0 || object.live_bytes != **sum);
        let changed: Vec<_> = changed.map(|(object, sum)| (object.id.number, sum.cast_signed())).collect();
        if !changed.is_empty() {
            let now_us = self.now_us;
            let condemn = format!(
                "UPDATE object SET state = 'condemned', changed_us = ?2 WHERE number = ?1 AND state = 'sealed' AND NOT {IS_NAMED}"
            );
            self.write(move |writer| {
                changed.iter().try_for_each(|&(number, sum)| {
                    writer.change("UPDATE object SET live_bytes = ?2 WHERE number = ?1", (number, sum))?;
                    writer.change(&condemn, (number, now_us)).map(drop)
                })
            })?;
        }
        Ok(sums)
    }
}

impl Run<CondemnOpen> for FileReader<'_> {
    async fn run(&self, &CondemnOpen { since_us }: &CondemnOpen) -> Result<()> {
        const DUE: &str = "state = 'open' AND changed_us <= ?1";
        let any_due = format!("SELECT EXISTS (SELECT 1 FROM object WHERE {DUE})");
        if self.connection.one(&any_due, [since_us], |row| row.get(0))? {
            let sql = format!("UPDATE object SET state = 'condemned', live_bytes = 0, changed_us = ?2 WHERE {DUE}");
            let times_us = [since_us, self.now_us];
            self.write(move |writer| writer.execute(&sql, times_us))?;
        }
        Ok(())
    }
}

impl Run<ListCondemned> for FileReader<'_> {
    async fn run(&self, &ListCondemned { since_us, limit }: &ListCondemned) -> Result<Vec<ObjectId>> {
        let is_named = if self.apart()? == Apart::Off { "false" } else { IS_NAMED };
        let sql = format!(
            "SELECT number, tag FROM object WHERE state = 'condemned' AND changed_us <= ?1 AND NOT {is_named} LIMIT ?2"
        );
        self.connection.all(&sql, params![since_us, limit], object_id)
    }
}

impl Run<PostponeDeletion> for FileReader<'_> {
    async fn run(&self, &PostponeDeletion { ref objects, since_us }: &PostponeDeletion) -> Result<()> {
        let objects = objects.clone();
        self.write(move |writer| {
            let sql = "UPDATE object SET changed_us = max(changed_us, ?2) WHERE number = ?1 AND state = 'condemned'";
            let mut postpone = writer.prepare_cached(sql)?;
            objects.iter().try_for_each(|object| postpone.execute((object.number, since_us)).map(drop))
        })
    }
}

impl Run<ForgetObjects> for FileReader<'_> {
    async fn run(&self, &ForgetObjects { ref objects, since_us }: &ForgetObjects) -> Result<()> {
        let objects = objects.clone();
        self.write(move |writer| {
            let sql = "DELETE FROM object WHERE number = ?1 AND state = 'condemned' AND changed_us <= ?2";
            let mut forget = writer.prepare_cached(sql)?;
            objects.iter().try_for_each(|object| forget.execute((object.number, since_us)).map(drop))
        })
    }
}
