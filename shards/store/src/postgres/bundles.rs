//! Commits bundles in one transaction, which takes one round trip.
//!
//! These are its statements, in order:
//!
//! 1. [`Locks`] has the statement that locks the keys and receipts.
//! 2. [`OPEN`] locks the lane's row and notes the time there.
//! 3. [`APPEND`] inserts the segments, like a batch does.
//! 4. [`CURSORS`] locks the cursors that have the expected version, and inserts new ones.
//! 5. [`LETTERS`] locks the dead letters that are removed.
//! 6. [`WRITE`] finds the bundles of which a part does not fit. Of the others, it writes what is left: cursors, keys, dead
//!    letters and receipts. If the bundles have only keys, [`WRITE_KEYS`] does.
//! 7. [`UNDO`] deletes the segments and new cursors of the bundles that do not fit. Their bodies stay as dead space.
//! 8. [`aborted::STORE`] stores the aborted transactions of the segments that are left.
//!
//! Each statement sees what was committed before it began. So a statement that has waited for a lock must not be the one
//! that reads what the lock protects. Every broker takes its locks in this order, and batches take theirs in the same one.
//!
//! As with batches, the lane's row has the outcome, in case the connection dies before the answer arrives.

use queen_log::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled, KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    row::DeadLetter,
    store::{Append, CursorWrite},
    transaction::RECEIPT_US,
};
use tokio_postgres::types::{ToSql, Type};

use super::{
    aborted,
    bodies::write::{Apart, append_apart},
    columns::Columns,
    commit::{
        BundleOutcomes, Forms, Outcome, cursor_place, insert_cursors, insert_letters, insert_segments, lock_cursors,
        types_with_segments, update_cursors, wanted_cursors,
    },
    keys::newest_key,
    locks::Locks,
    lookup::{letter_place, segment_at},
    session::{QueryError, Session, Sql},
    values::{Id, newest_cursor},
    write_check::CommitSize,
};

/// The time of the commit. Nothing is written if the lane's row is not as expected.
macro_rules! clock {
    () => {
        "clock AS MATERIALIZED (SELECT now_us FROM queen.lane WHERE id = $1 AND batch = $2 - 1 AND NOT closed)"
    };
}

/// The keys to check and write, each with its newest version. `$columns` are their parameters.
macro_rules! keys {
    ($columns:literal) => {
        concat!(
            "keys AS MATERIALIZED (
    SELECT k.*, clock.now_us, n.at, n.version AS held,
        n.value IS NOT NULL AND (n.expires_us IS NULL OR n.expires_us > clock.now_us) AS live
    FROM clock CROSS JOIN unnest(",
            $columns,
            ") WITH ORDINALITY AS k(bundle, tenant, namespace, key, expect, writes, value, until_us, for_us, place)
    LEFT JOIN LATERAL (",
            newest_key!("v.ctid AS at, v.version, v.value, v.expires_us", "k.tenant", "k.namespace", "k.key"),
            ") n ON true
)"
        )
    };
}

/// The condition for a key that does not have the expected version.
macro_rules! is_misfit {
    () => {
        "(k.expect = 0 AND k.live OR k.expect > 0 AND (k.live IS NOT TRUE OR k.held <> k.expect))"
    };
}

/// Writes the keys of the bundles that fit. `written` has all keys; those that are not written have no version.
macro_rules! write_keys {
    () => {
        "written AS MATERIALIZED (
    SELECT k.*, CASE WHEN k.writes AND k.bundle NOT IN (SELECT bundle FROM rejected)
        THEN greatest(k.now_us + k.place, k.held + 1) END AS version
    FROM keys k
), put AS (
    INSERT INTO queen.key_value (tenant, namespace, key, version, value, expires_us, updated_us)
    SELECT tenant, namespace, key, version, value, coalesce(until_us, now_us + for_us), now_us FROM written
    WHERE version IS NOT NULL
), replaced AS (
    DELETE FROM queen.key_value WHERE ctid = ANY(ARRAY(SELECT at FROM written WHERE version IS NOT NULL))
)"
    };
}

/// Writes the outcome into the lane's row and returns it.
macro_rules! note_outcome {
    () => {
        "UPDATE queen.lane l SET batch = $2,
    rejected = (SELECT array_agg(r.bundle ORDER BY r.bundle) FROM rejected r),
    misfits = (SELECT array_agg(r.part * 4294967296 + r.place ORDER BY r.bundle) FROM rejected r),
    versions = (SELECT array_agg(CASE WHEN value IS NULL THEN 0 ELSE coalesce(version, 0) END ORDER BY place)
        FROM written)
FROM clock WHERE l.id = $1
RETURNING l.batch, l.now_us, NULL::int8[], NULL::int8[], l.rejected, l.misfits, l.versions"
    };
}

const OPEN: Sql = Sql {
    text: "UPDATE queen.lane SET now_us = (extract(epoch FROM clock_timestamp()) * 1000000)::int8
        WHERE id = $1 AND batch = $2 - 1 AND NOT closed",
    types: &[Type::UUID, Type::INT8],
};
macro_rules! append_segments {
    ($($visibility:literal)?) => {
        concat!(
            "WITH ",
            clock!(),
            " ",
            insert_segments!("$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13" $(, $visibility)?),
            "1"
        )
    };
}
/// Parameters: 1 lane, 2 batch; 3-13 appends; 14-16 the visibility behind them, and 17-19 their bodies, if the form has them.
const APPEND: Forms = Forms {
    plain: Sql { text: append_segments!(), types: types_with_segments!([UUID, INT8], []) },
    with_visibility: Sql {
        text: append_segments!("$14, $15, $16"),
        types: types_with_segments!([UUID, INT8], [], with_visibility),
    },
    with_bodies: Sql {
        text: concat!(
            "WITH ",
            clock!(),
            ", ",
            append_apart!(
                "$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13",
                keys "$3, $4, $8", visibility "$14, $15, $16", places "$17, $18", bodies "$19"
            ),
            " SELECT 1"
        ),
        types: types_with_segments!([UUID, INT8], [], with_bodies),
    },
};
/// Parameters: 1 lane, 2 batch; 3-17 cursors.
const CURSORS: Sql = Sql {
    text: concat!(
        "WITH ",
        clock!(),
        ", ",
        wanted_cursors!(),
        ", ",
        lock_cursors!(),
        "
",
        insert_cursors!()
    ),
    types: &[
        Type::UUID,
        Type::INT8,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::BYTEA_ARRAY,
    ],
};
const LETTERS: Sql = Sql {
    text: "SELECT 1 FROM queen.dead_letter WHERE id = ANY($1) ORDER BY id FOR UPDATE",
    types: &[Type::UUID_ARRAY],
};
/// Parameters: 1 lane, 2 batch; 3-6 appends; 7-22 cursors; 23-31 new dead letters; 32-40 keys; 41-42 dead letters to
/// remove; 43-45 receipts. The first column of each kind is the place of its bundle, from 1.
const WRITE: Sql = Sql {
    text: concat!(
        "WITH ",
        clock!(),
        ", cursors AS MATERIALIZED (
    SELECT w.*, clock.now_us, c.ctid AS at, c.version AS held
    FROM clock CROSS JOIN unnest($7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, $20, $21, $22)
        WITH ORDINALITY
        AS w(bundle, partition_id, group_name, expect, version, next, run_end, lease_id, floor_us, for_us, retries,
            consumed, failed_at, failures, lease_length_us, expiries, place)
    LEFT JOIN LATERAL (SELECT c.ctid, c.version FROM queen.cursor c WHERE ",
        newest_cursor!("w.partition_id", "w.group_name"),
        ") c ON true
), ",
        keys!("$32, $33, $34, $35, $36, $37, $38, $39, $40"),
        ", misfits AS MATERIALIZED (
    SELECT a.bundle, 0 AS part, a.place
    FROM unnest($3, $4, $5, $6) WITH ORDINALITY AS a(bundle, partition_id, base, mark, place)
    WHERE NOT EXISTS (SELECT FROM queen.segment s
        WHERE s.partition_id = a.partition_id AND s.base = a.base AND s.mark = a.mark OFFSET 0)
    UNION ALL
    SELECT c.bundle, 1, c.place FROM cursors c WHERE c.held IS DISTINCT FROM coalesce(c.expect, c.version)
    UNION ALL
    SELECT k.bundle, 2, k.place FROM keys k WHERE ",
        is_misfit!(),
        "
    UNION ALL
    SELECT l.bundle, 3, l.place FROM unnest($41, $42) WITH ORDINALITY AS l(bundle, id, place)
    WHERE ",
        letter_place!("l.id"),
        " IS NULL
    UNION ALL
    SELECT r.bundle, 4, r.place FROM clock, unnest($43, $44, $45) WITH ORDINALITY AS r(bundle, tenant, digest, place)
    WHERE (SELECT k.until_us FROM queen.receipt k WHERE k.tenant = r.tenant AND k.digest = r.digest) > clock.now_us
), rejected AS MATERIALIZED (
    SELECT DISTINCT ON (bundle) bundle, part, place FROM misfits ORDER BY bundle, part, place
), changed AS (
    ",
        update_cursors!(),
        "
    FROM cursors w
    WHERE c.ctid = w.at AND w.expect IS NOT NULL AND w.bundle NOT IN (SELECT bundle FROM rejected)
), buried AS (
    ",
        insert_letters!(),
        "
    FROM clock t CROSS JOIN unnest($23, $24, $25, $26, $27, $28, $29, $30, $31)
        AS d(bundle, id, partition_id, at_offset, group_name, transaction_id, error, retries, record)
    WHERE d.bundle NOT IN (SELECT bundle FROM rejected)
    ON CONFLICT DO NOTHING
), ",
        write_keys!(),
        ", unburied AS (
    DELETE FROM queen.dead_letter WHERE ctid = ANY(ARRAY(SELECT ",
        letter_place!("l.id"),
        " FROM unnest($41, $42) AS l(bundle, id) WHERE l.bundle NOT IN (SELECT bundle FROM rejected)))
), kept AS (
    INSERT INTO queen.receipt (tenant, digest, until_us)
    SELECT r.tenant, r.digest, clock.now_us + 60000000 FROM clock, unnest($43, $44, $45) AS r(bundle, tenant, digest)
    WHERE r.bundle NOT IN (SELECT bundle FROM rejected)
    ON CONFLICT (tenant, digest) DO UPDATE SET until_us = excluded.until_us
)
",
        note_outcome!()
    ),
    types: &[
        Type::UUID,
        Type::INT8,
        // Appends.
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        // Cursors.
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::BYTEA_ARRAY,
        // New dead letters.
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
        Type::TEXT_ARRAY,
        Type::BYTEA_ARRAY,
        Type::BYTEA_ARRAY,
        Type::INT8_ARRAY,
        Type::BYTEA_ARRAY,
        // Keys.
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8_ARRAY,
        Type::BOOL_ARRAY,
        Type::BYTEA_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        // Dead letters to remove.
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        // Receipts.
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::UUID_ARRAY,
    ],
};
/// The same for bundles that have only keys. PostgreSQL starts it in a fraction of the time.
/// Parameters: 1 lane, 2 batch; 3-11 keys.
const WRITE_KEYS: Sql = Sql {
    text: concat!(
        "WITH ",
        clock!(),
        ", ",
        keys!("$3, $4, $5, $6, $7, $8, $9, $10, $11"),
        ", rejected AS MATERIALIZED (
    SELECT DISTINCT ON (bundle) bundle, 2 AS part, place FROM keys k WHERE ",
        is_misfit!(),
        " ORDER BY bundle, place
), ",
        write_keys!(),
        "
",
        note_outcome!()
    ),
    types: &[
        Type::UUID,
        Type::INT8,
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8_ARRAY,
        Type::BOOL_ARRAY,
        Type::BYTEA_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
    ],
};
/// Parameters: 1 lane; 2-5 appends; 6-9 new cursors. The first column of each kind is the place of its bundle.
const UNDO: Sql = Sql {
    text: concat!(
        "WITH rejected AS MATERIALIZED (
            SELECT unnest((SELECT rejected FROM queen.lane WHERE id = $1)) AS bundle),
        segments AS (DELETE FROM queen.segment WHERE ctid = ANY(ARRAY(
            SELECT s.at FROM unnest($2, $3, $4, $5) AS a(bundle, partition_id, base, mark)
            CROSS JOIN LATERAL ",
        segment_at!("a.partition_id", "a.base"),
        " s
            WHERE s.mark = a.mark AND (a.bundle IN (SELECT bundle FROM rejected)) IS TRUE)))
        DELETE FROM queen.cursor WHERE ctid = ANY(ARRAY(
            SELECT (SELECT c.ctid FROM queen.cursor c
                WHERE c.partition_id = w.partition_id AND c.group_name = w.group_name AND c.version = w.version)
            FROM unnest($6, $7, $8, $9) AS w(bundle, partition_id, group_name, version)
            WHERE (w.bundle IN (SELECT bundle FROM rejected)) IS TRUE))"
    ),
    types: &[
        Type::UUID,
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::INT8_ARRAY,
    ],
};

/// The parts of several bundles by kind, each with the place of its bundle from 1.
pub(super) struct Parts<'a> {
    bundles: &'a [Bundle],
    appends: Vec<(i64, &'a Append)>,
    apart: &'a Apart,
    cursors: Vec<(i64, &'a CursorWrite)>,
    dead: Vec<(i64, &'a DeadLetter)>,
    keys: Vec<(i64, &'a KeyWrite)>,
    letters: Vec<(i64, Id)>,
    receipts: Vec<(i64, (Id, Id))>,
    locks: Locks,
}

impl<'a> Parts<'a> {
    pub(super) fn of(bundles: &'a [Bundle], apart: &'a Apart) -> Self {
        fn all<'a, P: 'a>(
            bundles: &'a [Bundle],
            parts: impl Fn(&'a Bundle) -> Vec<P> + 'a,
        ) -> impl Iterator<Item = (i64, P)> + 'a {
            let placed = (1..).zip(bundles);
            placed.flat_map(move |(place, bundle)| parts(bundle).into_iter().map(move |part| (place, part)))
        }
        Self {
            bundles,
            apart,
            appends: all(bundles, |bundle| bundle.appends.iter().collect()).collect(),
            cursors: all(bundles, |bundle| bundle.cursors.iter().collect()).collect(),
            dead: all(bundles, |bundle| bundle.dead.iter().map(|(_, letter)| letter).collect()).collect(),
            keys: all(bundles, |bundle| bundle.keys.iter().collect()).collect(),
            letters: all(bundles, |bundle| bundle.letters.iter().copied().map(Id).collect()).collect(),
            receipts: all(bundles, |bundle| {
                bundle.receipts.iter().map(|(tenant, receipt)| (Id::from(*tenant), Id(*receipt))).collect()
            })
            .collect(),
            locks: Locks::of(bundles),
        }
    }

    /// Size in bytes of the messages.
    pub(super) fn size(&self) -> CommitSize {
        CommitSize::of(self.appends.iter().map(|(_, append)| *append), self.apart)
    }

    /// Commits the bundles. Returns `None` if the lane's row is not as expected.
    pub(super) async fn commit(&self, session: &Session, lane: Id, batch: i64) -> Result<Option<Outcome>, QueryError> {
        let first: [&(dyn ToSql + Sync); 2] = [&lane, &batch];
        let (mut appends, mut cursors) = (Columns::default(), Columns::default());
        let segments = self.appends.iter().map(|(_, append)| *append);
        appends.add_appends(segments.clone());
        let append = APPEND.choose(&mut appends, segments.clone(), self.apart);
        let ranges = aborted::columns(segments);
        let ranges = ranges.as_ref().map(|ranges| ranges.after(&[]));
        cursors.add_cursors(self.cursors.iter().map(|(_, cursor)| *cursor));
        let (writes, undo) = (self.write_columns(), self.undo_columns());
        let (appends, cursors, writes) = (appends.after(&first), cursors.after(&first), writes.after(&first));
        let undo = undo.after(&first[..1]);
        let lock = self.locks.statement();
        let letters: Vec<_> = self.letters.iter().map(|(_, letter)| *letter).collect();
        let letters: [&(dyn ToSql + Sync); 1] = [&letters];
        // What has no rows takes no time.
        let mut steps: Vec<(&Sql, &[&(dyn ToSql + Sync)])> = Vec::with_capacity(6);
        if let Some((sql, parameters)) = &lock {
            steps.push((sql, parameters));
        }
        steps.push((&OPEN, &first));
        if !self.appends.is_empty() {
            steps.push((append, &appends));
        }
        if !self.cursors.is_empty() {
            steps.push((&CURSORS, &cursors));
        }
        if !self.letters.is_empty() {
            steps.push((&LETTERS, &letters));
        }
        let write = steps.len();
        steps.push((if self.has_only_keys() { &WRITE_KEYS } else { &WRITE }, &writes));
        if !self.appends.is_empty() || !self.cursors.is_empty() {
            steps.push((&UNDO, &undo));
        }
        if let Some(ranges) = &ranges {
            steps.push((&aborted::STORE, ranges));
        }
        let rows = session.transaction(&steps).await?;
        rows[write].first().map(Outcome::of).transpose()
    }

    fn has_only_keys(&self) -> bool {
        let others = [self.appends.len(), self.cursors.len(), self.dead.len(), self.letters.len(), self.receipts.len()];
        !self.keys.is_empty() && others == [0; 5]
    }

    fn write_columns(&self) -> Columns<'_> {
        let mut columns = Columns::default();
        if self.has_only_keys() {
            self.add_keys(&mut columns);
            return columns;
        }
        self.add_segments(&mut columns);
        columns.add(&self.cursors, |(bundle, _)| *bundle);
        columns.add_cursors(self.cursors.iter().map(|(_, cursor)| *cursor));
        columns.add(&self.dead, |(bundle, _)| *bundle);
        columns.add_letters(self.dead.iter().map(|(_, letter)| *letter));
        self.add_keys(&mut columns);
        columns.add(&self.letters, |(bundle, _)| *bundle);
        columns.add(&self.letters, |(_, letter)| *letter);
        columns.add(&self.receipts, |(bundle, _)| *bundle);
        columns.add(&self.receipts, |(_, (tenant, _))| *tenant);
        columns.add(&self.receipts, |(_, (_, receipt))| *receipt);
        columns
    }

    /// Nine columns.
    fn add_keys<'s>(&'s self, columns: &mut Columns<'s>) {
        columns.add(&self.keys, |(bundle, _)| *bundle);
        columns.add(&self.keys, |(_, key)| Id::from(key.tenant));
        columns.add(&self.keys, |(_, key)| &*key.name.namespace);
        columns.add(&self.keys, |(_, key)| &*key.name.key);
        columns.add(&self.keys, |(_, key)| match key.expect {
            KeyExpectation::Any => -1,
            KeyExpectation::Absent => 0,
            KeyExpectation::Version(version) => version.cast_signed(),
        });
        columns.add(&self.keys, |(_, key)| key.change != KeyChange::Keep);
        columns.add(&self.keys, |(_, key)| match &key.change {
            KeyChange::Put { value, .. } => Some(&**value),
            KeyChange::Keep | KeyChange::Delete => None,
        });
        columns.add(&self.keys, |(_, key)| match key.change {
            KeyChange::Put { expiry: KeyExpiry::At(at_us), .. } => Some(at_us),
            _ => None,
        });
        columns.add(&self.keys, |(_, key)| match key.change {
            KeyChange::Put { expiry: KeyExpiry::After(after_us), .. } => Some(after_us),
            KeyChange::Delete => Some(DELETED_US),
            _ => None,
        });
    }

    fn undo_columns(&self) -> Columns<'_> {
        let mut columns = Columns::default();
        self.add_segments(&mut columns);
        let new = || self.cursors.iter().filter(|(_, cursor)| cursor.expect.is_none());
        columns.add(new(), |(bundle, _)| *bundle);
        columns.add(new(), |(_, cursor)| Id(cursor.partition));
        columns.add(new(), |(_, cursor)| &*cursor.group);
        columns.add(new(), |(_, cursor)| cursor.version);
        columns
    }

    fn add_segments<'s>(&'s self, columns: &mut Columns<'s>) {
        columns.add(&self.appends, |(bundle, _)| *bundle);
        columns.add_marks(self.appends.iter().map(|(_, append)| *append));
    }

    /// The result of these bundles. The timestamps follow from the time.
    pub(super) fn bundled(&self, outcome: &Outcome) -> Bundled {
        let BundleOutcomes { rejected, misfits, versions } = &outcome.bundles;
        let mut versions = &versions[..];
        // The places of parts count through all bundles.
        let (mut appends, mut cursors, mut keys, mut letters, mut receipts) = (0, 0, 0, 0, 0);
        let outcomes = self.bundles.iter().enumerate().map(|(at, bundle)| {
            let (own, rest) = versions.split_at(bundle.keys.len());
            versions = rest;
            let before = [appends, cursors, keys, letters, receipts];
            appends += bundle.appends.len();
            cursors += bundle.cursors.len();
            keys += bundle.keys.len();
            letters += bundle.letters.len();
            receipts += bundle.receipts.len();
            match rejected.binary_search(&(at as i64 + 1)) {
                Ok(found) => Err(part_of(misfits[found], before)),
                Err(_) => Ok(BundleWritten {
                    stamps: bundle.appends.iter().map(|append| append.floor_us.max(outcome.now_us)).collect(),
                    versions: own.iter().map(|version| version.cast_unsigned()).collect(),
                }),
            }
        });
        Bundled { now_us: outcome.now_us, outcomes: outcomes.collect() }
    }
}

/// How long the version of a deleted key is kept, in microseconds.
pub(super) const DELETED_US: i64 = 24 * 60 * 60 * 1_000_000;

const _: () = assert!(RECEIPT_US == 60_000_000, "as in the statement");

/// A part from its kind and its place, from 1. `before` has the number of parts of each kind in the bundles before.
fn part_of(misfit: i64, before: [usize; 5]) -> BundlePart {
    let (kind, place) = ((misfit >> 32) as usize, (misfit & 0xffff_ffff) as usize - 1);
    let index = place - before[kind];
    match kind {
        0 => BundlePart::Append(index),
        1 => BundlePart::Cursor(index),
        2 => BundlePart::Key(index),
        3 => BundlePart::Letter(index),
        _ => BundlePart::Receipt(index),
    }
}

/// Commits no bundles on a lane that does not exist. This fails if a table, a column or a privilege that the statements
/// need is missing.
pub(super) async fn dry_run(session: &Session) -> Result<(), QueryError> {
    Parts::of(&[], &Apart::default()).commit(session, Id(queen_log::id::Uuid::default()), 0).await.map(drop)
}
