//! Commits a batch in one statement: one round trip, one transaction, all or nothing.
//!
//! A batch with cursors uses the row of its lane. These are the parts of the statement in the order in which they run:
//!
//! 1. `lane` locks the lane's row. If the row is missing or closed, or does not hold the number of the previous batch,
//!    or if the batch's [deadline](Batch::until_us) has passed, no part does anything.
//!    So once another connection has closed the row, this batch can no longer be written.
//! 2. `clock` reads the time, after the lock.
//! 3. `appended` inserts segments, sorted by key. It locks no partition. If another broker has appended there, its
//!    segment is either seen as the newest, or its primary key conflicts. On a conflict, the insert waits and is left
//!    out. [`queen_storage::retention`] explains why that is enough. Their [bodies](crate::bodies) are inserted last of all.
//! 4. `held` locks the cursors that have the expected version, sorted by key. If a row changed while this waited, the
//!    server checks it again and drops it. `held` reads the places of the cursors from `wanted`, which needs all of
//!    `appended`. So segments come before cursors.
//! 5. `changed` updates these cursors. `made` inserts new ones, sorted by key, after all locks of `held`.
//!
//! Every broker therefore takes its locks in one order, so that there are no deadlocks: its lane, segments, existing
//! cursors, new cursors, each sorted. All parts read one snapshot and write disjoint rows. `held` must not read
//! `appended` directly: when the server checks a changed row again, it cannot run a part that writes.
//!
//! The lane's row notes what was left out. If the connection dies before the answer arrives, it is read from there. A
//! batch of segments alone needs no lane, see [`super::append`].

use queen_model::{
    id::Uuid,
    spans::shelf::Shelved,
    store::{Append, Batch, Committed},
};
use tokio_postgres::Row;

use super::{
    caching,
    columns::{Columns, types},
    movable,
    write_check::CommitSize,
};
use crate::{
    bodies::{
        direct::object::append_direct,
        write::{Apart, append_apart},
    },
    connection::session::{QueryError, Session, Sql},
    queries::{
        Parameters, aborted, shelves,
        values::{Id, get, newest_cursor},
    },
};

/// Locks the lane's row and reads the time.
macro_rules! lane_and_clock {
    () => {
        "lane AS MATERIALIZED (
    SELECT id FROM queen.lane WHERE id = $1 AND batch = $2[1] - 1 AND NOT closed
        AND ($2[2] IS NULL OR (extract(epoch FROM clock_timestamp()) * 1000000)::int8 <= $2[2]) FOR UPDATE
), clock AS MATERIALIZED (
    SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS now_us FROM lane
)"
    };
}
/// Inserts segments from eleven columns, and three more if they have a visibility, with the time in `clock`. A segment is
/// left out if its partition is gone, or if the newest segment there does not end where this one begins or is not the one
/// that it follows. In the mode `movable`, it may [go behind that one](super::movable) instead.
macro_rules! insert_segments {
    ($mode:ident $columns:literal) => {
        $crate::commits::commit::insert_segments!(
            $mode from $columns, named "", into "data, bytes", values "a.data, octet_length(a.data)"
        )
    };
    ($mode:ident $columns:literal, $visibility:literal) => {
        $crate::commits::commit::insert_segments!(
            $mode from concat!($columns, ", ", $visibility),
            named ", stable, data_end, aborted_end",
            into "data, bytes, stable, data_end, aborted_end",
            values "a.data, octet_length(a.data), a.stable, a.data_end, a.aborted_end"
        )
    };
    (fixed from $($rest:tt)*) => {
        $crate::commits::commit::insert_segments!(@ at "a.base, a.next, a.ahead_us", or "false", from $($rest)*)
    };
    (movable from $($rest:tt)*) => {
        $crate::commits::commit::insert_segments!(
            @ at "coalesce(newest.next, 0), coalesce(newest.next, 0) + abs(a.next) - a.base,
        greatest(a.ahead_us, newest.ahead_us)",
            or $crate::commits::movable::may_move!(),
            from $($rest)*
        )
    };
    (@ at $at:literal, or $or:expr, from $columns:expr, named $more_names:literal, into $targets:literal, values $values:expr
        $(, only_if $condition:literal)?) => {
        concat!(
            "INSERT INTO queen.segment (partition_id, base, next, ahead_us, stamp_us, mark, hashes, tail, time_max_ms,
        ",
            $targets,
            ")
    SELECT a.partition_id, ",
            $at,
            ", greatest(a.floor_us, clock.now_us, newest.stamp_us), a.mark,
        a.hashes, a.tail, a.time_max_ms, ",
            $values,
            "
    FROM clock CROSS JOIN unnest(",
            $columns,
            ") AS a(partition_id, base, next, floor_us, ahead_us, mark, follows, hashes, data, tail, time_max_ms",
            $more_names,
            ")
    LEFT JOIN LATERAL (
        SELECT s.next, s.stamp_us, s.mark, s.ahead_us FROM queen.segment s
        WHERE s.partition_id = a.partition_id ORDER BY s.base DESC LIMIT 1) newest ON true
    WHERE (a.base = coalesce(newest.next, 0) AND (a.follows IS NULL OR a.follows = newest.mark) OR ",
            $or,
            ")",
            $(" AND ", $condition,)?
            "
    AND EXISTS (SELECT FROM queen.partition p WHERE p.id = a.partition_id OFFSET 0)
    ORDER BY a.partition_id, a.base
    ON CONFLICT DO NOTHING
    RETURNING "
        )
    };
}
pub(crate) use insert_segments;

/// One statement that inserts segments, in three forms.
pub(crate) struct Forms {
    pub(crate) plain: Sql,
    pub(crate) with_visibility: Sql,
    pub(crate) with_bodies: Sql,
}

impl Forms {
    /// Adds the last parameters, and returns the smallest form that does for these appends.
    pub(crate) fn choose<'a>(
        &self,
        columns: &mut Columns<'a>,
        appends: impl Iterator<Item = &'a Append> + Clone,
        apart: &'a Apart,
    ) -> &Sql {
        if apart.is_empty() && appends.clone().all(|append| append.visibility.is_none()) {
            return &self.plain;
        }
        columns.add_visibility(appends);
        if apart.is_empty() {
            return &self.with_visibility;
        }
        apart.add_to(columns);
        &self.with_bodies
    }
}

/// The present place (`ctid`) of the cursor that a row `w` names, or null.
macro_rules! cursor_place {
    () => {
        concat!(
            "(SELECT c.ctid FROM queen.cursor c WHERE ",
            newest_cursor!("w.partition_id", "w.group_name"),
            ") AS at"
        )
    };
}
pub(crate) use cursor_place;

/// The cursors to write, from the parameters 3 to 20.
macro_rules! wanted_cursors {
    () => {
        concat!(
            "wanted AS MATERIALIZED (
    SELECT w.*, clock.now_us, ",
            cursor_place!(),
            "
    FROM clock CROSS JOIN unnest($3::uuid[], $4::text[], $5::int8[], $6::int8[], $7::int8[], $8::int8[], $9::uuid[],
        $10::int8[], $11::int8[], $12::int8[], $13::int8[], $14::int8[], $15::int8[], $16::int8[], $17::bytea[],
        $18::bytea[], $19::int8[], $20::bytea[])
        WITH ORDINALITY
        AS w(partition_id, group_name, expect, version, next, run_end, lease_id, floor_us, for_us, retries, consumed,
            failed_at, failures, lease_length_us, expiries, delay, unfinished, spans, place)
)"
        )
    };
}
pub(crate) use wanted_cursors;

/// Locks the cursors in `wanted` that have the expected version.
macro_rules! lock_cursors {
    () => {
        "held AS MATERIALIZED (
    SELECT w.* FROM wanted w JOIN queen.cursor c ON c.ctid = w.at
    WHERE c.version = w.expect
    ORDER BY w.partition_id, w.group_name COLLATE \"C\"
    FOR UPDATE OF c
)"
    };
}
pub(crate) use lock_cursors;

/// Updates cursors `c` from rows `w`, whose spans may be [changes](queen_model::spans::Spans::changes).
///
/// Spans end the note of Kafka's last commit. So the next commit differs from the row, and clears them even at the same offset.
macro_rules! update_cursors {
    () => {
        "UPDATE queen.cursor c SET version = w.version, next = w.next, run_end = w.run_end, lease_id = w.lease_id,
        lease_until_us = greatest(w.floor_us, w.now_us + w.for_us), retries = w.retries, consumed = w.consumed,
        failed_at = w.failed_at, failures = w.failures, lease_length_us = w.lease_length_us, as_of_version = w.version,
        expiries = w.expiries, delay = w.delay, moved_us = CASE WHEN c.next = w.next THEN c.moved_us ELSE w.now_us END,
        unfinished = w.unfinished, span_changes = CASE WHEN get_byte(w.spans, 0) = 0 THEN w.spans END,
        spans = CASE WHEN get_byte(w.spans, 0) = 0 THEN c.spans ELSE w.spans END, note = CASE WHEN w.spans IS NULL THEN c.note END"
    };
}
pub(crate) use update_cursors;

/// Inserts the new cursors in `wanted`, after all locks of `held`.
macro_rules! insert_cursors {
    () => {
        "INSERT INTO queen.cursor (partition_id, group_name, version, next, run_end, lease_id, lease_until_us, retries,
        consumed, failed_at, failures, lease_length_us, as_of_version, expiries, delay, moved_us, unfinished, spans)
    SELECT w.partition_id, w.group_name, w.version, w.next, w.run_end, w.lease_id,
        greatest(w.floor_us, w.now_us + w.for_us), w.retries, w.consumed, w.failed_at, w.failures, w.lease_length_us,
        w.version, w.expiries, w.delay, w.now_us, w.unfinished, w.spans
    FROM wanted w
    WHERE (SELECT count(*) FROM held) >= 0 AND w.expect IS NULL
    AND EXISTS (SELECT FROM queen.partition p WHERE p.id = w.partition_id OFFSET 0)
    ORDER BY w.partition_id, w.group_name COLLATE \"C\"
    ON CONFLICT DO NOTHING"
    };
}
pub(crate) use insert_cursors;

/// Writes the cursors in `wanted`: locks and updates existing ones, and inserts new ones.
macro_rules! cursors_written {
    () => {
        concat!(
            lock_cursors!(),
            ", changed AS (
    ",
            update_cursors!(),
            "
    FROM held w WHERE c.ctid = w.at
    RETURNING w.place
), made AS (
    ",
            insert_cursors!(),
            "
    RETURNING partition_id, group_name
)"
        )
    };
}

/// Inserts dead letters from rows `d`, at the time of a row `t`.
macro_rules! insert_letters {
    () => {
        "INSERT INTO queen.dead_letter (id, partition_id, at_offset, group_name, transaction_id, error, retries, record,
        failed_us)
    SELECT d.id, d.partition_id, d.at_offset, d.group_name, d.transaction_id, d.error, d.retries, d.record, t.now_us"
    };
}
pub(crate) use insert_letters;

/// Writes the outcome of the batch into the lane's row: the appends and cursors that were left out, by place.
macro_rules! outcome_noted {
    ($from:literal, $appends:literal, $cursors:literal) => {
        concat!(
            "UPDATE queen.lane l SET batch = $2[1], now_us = ",
            $from,
            ".now_us, left_appends = ",
            $appends,
            ", left_cursors = (
    SELECT array_agg(w.place)
    FROM unnest(",
            $cursors,
            ") WITH ORDINALITY AS w(partition_id, group_name, place)
    WHERE w.place NOT IN (SELECT place FROM changed)
        AND (w.partition_id, w.group_name) NOT IN (SELECT partition_id, group_name FROM made))
FROM ",
            $from,
            " WHERE l.id = $1
RETURNING l.batch, l.now_us, l.left_appends, l.left_cursors"
        )
    };
}

/// The places of the appends that are not in `appended`.
macro_rules! left_appends {
    () => {
        "(SELECT array_agg(a.place) FROM unnest($3::uuid[]) WITH ORDINALITY AS a(partition_id, place)
        WHERE a.partition_id NOT IN (SELECT partition_id FROM appended))"
    };
}

/// Parameters: 1 lane, 2 batch and deadline; 3-13 appends; 14-32 cursors; 33-41 dead letters; 42-44 the visibility behind the
/// appends, and 45-47 their bodies, if the form has them. Returns no row if the lane's row is not as expected.
macro_rules! commit_batch {
    ($appended:expr $(, $last:ident)*) => {
        Sql {
            text: concat!(
                "WITH ",
                lane_and_clock!(),
                ", ",
                $appended,
                ", done AS MATERIALIZED (
    SELECT clock.now_us, ",
                left_appends!(),
                " AS left_out
    FROM clock
), wanted AS MATERIALIZED (
    SELECT w.*, done.now_us, ",
                cursor_place!(),
                "
    FROM done CROSS JOIN unnest($14::uuid[], $15::text[], $16::int8[], $17::int8[], $18::uuid[], $19::int8[],
        $20::int8[], $21::uuid[], $22::int8[], $23::int8[], $24::int8[], $25::int8[], $26::int8[], $27::int8[],
        $28::int8[], $29::bytea[], $30::bytea[], $31::int8[], $32::bytea[]) WITH ORDINALITY
        AS w(partition_id, group_name, expect, version, needs, next, run_end, lease_id, floor_us, for_us, retries,
            consumed, failed_at, failures, lease_length_us, expiries, delay, unfinished, spans, place)
    WHERE w.needs IS NULL OR w.needs IN (SELECT partition_id FROM appended)
), ",
                cursors_written!(),
                ", buried AS (
    ",
                insert_letters!(),
                "
    FROM done t CROSS JOIN unnest($33::uuid[], $34::int8[], $35::uuid[], $36::int8[], $37::text[], $38::bytea[],
        $39::bytea[], $40::int8[], $41::bytea[])
        AS d(id, place, partition_id, at_offset, group_name, transaction_id, error, retries, record)
    WHERE d.place IN (SELECT place FROM changed)
        OR (d.partition_id, d.group_name) IN (SELECT partition_id, group_name FROM made)
    ON CONFLICT DO NOTHING
)
",
                outcome_noted!("done", "done.left_out", "$14::uuid[], $15::text[]"),
            ),
            types: types![
                timed_lane, appends,
                cursor_names, UUID_ARRAY, cursor_places,
                UUID_ARRAY, INT8_ARRAY, letter_contents
                $(, $last)*
            ],
        }
    };
}
macro_rules! appended {
    ($mode:ident $($visibility:literal)?) => {
        concat!(
            "appended AS (
    ",
            insert_segments!($mode "$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13" $(, $visibility)?),
            "partition_id
)"
        )
    };
}
macro_rules! commit_forms {
    ($mode:ident) => {
        Forms {
            plain: commit_batch!(appended!($mode)),
            with_visibility: commit_batch!(appended!($mode "$42, $43, $44"), visibility),
            with_bodies: commit_batch!(
                append_apart!(
                    $mode "$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13",
                    keys "$3, $4, $8", visibility "$42, $43, $44", places "$45, $46", bodies "$47"
                ),
                visibility,
                bodies
            ),
        }
    };
}
const COMMIT: Forms = commit_forms!(fixed);
const COMMIT_MOVABLE: Forms = commit_forms!(movable);

/// Commits a [direct](crate::bodies::direct) batch with movable appends. Parameters 42-48 are its layout.
const COMMIT_DIRECT: Sql = commit_batch!(
    append_direct!(
        movable "$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $42, $43, $44, $45", number "$46", tag "$47", bytes "$48"
    ),
    object
);

/// Commits a batch with movable appends that has no cursors, visibility or separate bodies.
const APPEND_MOVABLE: Sql = Sql {
    text: concat!(
        "WITH ",
        lane_and_clock!(),
        ", ",
        appended!(movable),
        " UPDATE queen.lane l SET batch = $2[1], now_us = clock.now_us, left_cursors = NULL, left_appends = ",
        left_appends!(),
        " FROM clock WHERE l.id = $1 RETURNING l.batch, l.now_us, l.left_appends, l.left_cursors"
    ),
    types: types![timed_lane, appends],
};

/// The same for a batch of cursors alone. Parameters: 1 lane, 2 batch and deadline; 3-20 cursors, which need no appends.
const COMMIT_CURSORS: Sql = Sql {
    text: concat!(
        "WITH ",
        lane_and_clock!(),
        ", ",
        wanted_cursors!(),
        ", ",
        cursors_written!(),
        "
",
        outcome_noted!("clock", "NULL", "$3::uuid[], $4::text[]"),
    ),
    types: types![timed_lane, cursors],
};

/// The same if all of them exist, which is the usual batch of claims and acks. It locks each row by updating it, in the order of
/// the batch. `unnest` in the select list needs no tuple store for each column.
const UPDATE_CURSORS: Sql = Sql {
    text: concat!(
        "WITH ",
        lane_and_clock!(),
        ", changed AS (
    ",
        update_cursors!(),
        "
    FROM (SELECT w.*, ",
        cursor_place!(),
        " FROM (
        SELECT now_us, unnest($3) AS partition_id, unnest($4) AS group_name, unnest($5) AS expect, unnest($6) AS version,
            unnest($7) AS next, unnest($8) AS run_end, unnest($9) AS lease_id, unnest($10) AS floor_us, unnest($11) AS for_us,
            unnest($12) AS retries, unnest($13) AS consumed, unnest($14) AS failed_at, unnest($15) AS failures,
            unnest($16) AS lease_length_us, unnest($17) AS expiries, unnest($18) AS delay, unnest($19) AS unfinished,
            unnest($20) AS spans, generate_series(1, cardinality($3)) AS place
        FROM clock) w OFFSET 0) w
    WHERE c.ctid = w.at AND c.version = w.expect
    RETURNING w.place
)
UPDATE queen.lane l SET batch = $2[1], now_us = clock.now_us, left_appends = NULL,
    left_cursors = CASE WHEN (SELECT count(*) FROM changed) < cardinality($3) THEN (
        SELECT array_agg(place) FROM generate_series(1, cardinality($3)) place WHERE place NOT IN (SELECT place FROM changed)) END
FROM clock WHERE l.id = $1
RETURNING l.batch, l.now_us, l.left_appends, l.left_cursors"
    ),
    types: types![timed_lane, cursors],
};

/// Commits an empty batch on a lane that does not exist. This fails if a table, a column or a privilege that the
/// statement needs is missing.
pub(crate) async fn dry_run(session: &Session) -> Result<(), QueryError> {
    let nothing = Batch::default();
    let mut columns = Columns::default();
    columns.add_appends(nothing.appends.iter());
    columns.add_cursors_with_needs(&nothing);
    columns.add_dead(&nothing.dead);
    session.query(&COMMIT.plain, &columns.after(&[&Id(Uuid::default()), &[0_i64].as_slice()])).await.map(drop)
}

/// The smallest statement for a batch, and its parameters from 3 on. The server sets up every part of a statement for
/// each batch, so unneeded parts cost time.
pub(crate) fn statement<'a>(batch: &'a Batch, apart: &'a Apart) -> (&'static Sql, Columns<'a>) {
    let mut columns = Columns::default();
    if batch.appends.is_empty() && batch.dead.is_empty() {
        columns.add_cursors(batch.cursors.iter());
        let all_exist = batch.cursors.iter().all(|cursor| cursor.expect.is_some());
        return (if all_exist { &UPDATE_CURSORS } else { &COMMIT_CURSORS }, columns);
    }
    columns.add_movable_appends(batch.appends.iter(), &batch.movable);
    if batch.cursors.is_empty() && apart.is_empty() && batch.appends.iter().all(|append| append.visibility.is_none()) {
        return (&APPEND_MOVABLE, columns);
    }
    columns.add_cursors_with_needs(batch);
    columns.add_dead(&batch.dead);
    if let Some(object) = apart.object() {
        object.add_to(&mut columns, batch);
        return (&COMMIT_DIRECT, columns);
    }
    let forms = if batch.movable.is_empty() { &COMMIT } else { &COMMIT_MOVABLE };
    (forms.choose(&mut columns, batch.appends.iter(), apart), columns)
}

/// Runs the statement of a batch in one transaction with those that it needs beside it. Returns its rows, and those of
/// [`movable::PASSED`] if that has run.
pub(crate) async fn send(
    session: &Session,
    sql: &Sql,
    parameters: Parameters<'_>,
    batch: &Batch,
    apart: &Apart,
) -> Result<(Vec<Row>, Option<Vec<Row>>), QueryError> {
    let (ranges, has_movable) = (aborted::columns(batch.appends.iter()), !batch.movable.is_empty());
    let shelves = shelves::columns(batch);
    if ranges.is_none() && shelves.is_none() && !has_movable && !batch.may_be_cached {
        return Ok((session.query(sql, parameters).await?, None));
    }
    let [ranges, shelves] = [&ranges, &shelves].map(|columns| columns.as_ref().map(|columns| columns.after(&[])));
    let cached = batch.may_be_cached.then(|| caching::partitions(batch));
    let cached: Parameters<'_> = &[&cached];
    let mut steps = vec![(sql, parameters)];
    steps.extend(ranges.as_deref().map(|ranges| (&aborted::STORE, ranges)));
    steps.extend(shelves.as_deref().map(|shelves| (&shelves::WRITE, shelves)));
    steps.extend(batch.may_be_cached.then_some((&caching::DO_NOT_WAIT, cached)));
    if !has_movable {
        return Ok((session.transaction(&steps).await?.swap_remove(0), None));
    }
    let letters = batch.dead.iter().map(|(_, letter)| letter.record.len());
    let spans = batch.cursors.iter().map(|cursor| cursor.spans.bytes());
    let bytes = CommitSize::of(batch.appends.iter(), apart).bytes()
        + letters.chain(spans).sum::<usize>()
        + batch.shelf_rows() * size_of::<Shelved>() * 2;
    movable::send(session, &steps, batch, bytes).await
}

/// The outcome of a lane's last batch, from the lane's row.
pub(crate) struct Outcome {
    /// The batch's number.
    pub(crate) batch: i64,
    pub(crate) now_us: i64,
    left_appends: Vec<i64>,
    left_cursors: Vec<i64>,
    pub(crate) bundles: BundleOutcomes,
}

/// What became of a lane's last bundles.
#[derive(Default)]
pub(crate) struct BundleOutcomes {
    /// The places of rejected bundles, from 1, in order.
    pub(crate) rejected: Vec<i64>,
    /// For each of them, its first part that did not fit.
    pub(crate) misfits: Vec<i64>,
    /// The new version of each key, 0 if it has none.
    pub(crate) versions: Vec<i64>,
}

impl Outcome {
    /// From a row of `batch, now_us, left_appends, left_cursors`, and `rejected, misfits, versions` if there were bundles.
    pub(crate) fn of(row: &Row) -> Result<Self, QueryError> {
        let list = |at| Ok::<_, QueryError>(get::<Option<_>>(row, at)?.unwrap_or_default());
        let bundles = if row.len() > 4 {
            BundleOutcomes { rejected: list(4)?, misfits: list(5)?, versions: list(6)? }
        } else {
            BundleOutcomes::default()
        };
        let (mut left_appends, mut left_cursors): (Vec<i64>, Vec<i64>) = (list(2)?, list(3)?);
        left_appends.sort_unstable();
        left_cursors.sort_unstable();
        Ok(Self { batch: get(row, 0)?, now_us: get(row, 1)?, left_appends, left_cursors, bundles })
    }

    /// The result of this batch. The timestamps follow from the time.
    pub(crate) fn committed(&self, batch: &Batch) -> Committed {
        let is_left = |left: &[i64], at: usize| left.binary_search(&(at as i64 + 1)).is_ok();
        let stamp = |at: usize, floor_us: i64| (!is_left(&self.left_appends, at)).then(|| floor_us.max(self.now_us));
        Committed {
            now_us: self.now_us,
            moved: Vec::new(),
            stamps: batch.appends.iter().enumerate().map(|(at, append)| stamp(at, append.floor_us)).collect(),
            cursors: (0..batch.cursors.len()).map(|at| !is_left(&self.left_cursors, at)).collect(),
        }
    }
}
