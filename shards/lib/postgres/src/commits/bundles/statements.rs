//! The statements that commit bundles.

use queen_model::transaction::RECEIPT_US;
use tokio_postgres::types::Type;

use crate::{
    bodies::write::append_apart,
    commits::{
        columns::types,
        commit::{
            Forms, cursor_place, insert_cursors, insert_letters, insert_segments, lock_cursors, update_cursors,
            wanted_cursors,
        },
        timer_writes::{find_timers, timer_misfits, write_timers},
    },
    connection::session::Sql,
    queries::{
        keys::newest_key,
        lookup::{letter_place, segment_at},
        values::newest_cursor,
    },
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

/// Writes the outcome into the lane's row and returns it. `$numbers` adds to the versions.
macro_rules! note_outcome {
    ($($numbers:literal)?) => {
        concat!("UPDATE queen.lane l SET batch = $2,
    rejected = (SELECT array_agg(r.bundle ORDER BY r.bundle) FROM rejected r),
    misfits = (SELECT array_agg(r.part * 4294967296 + r.place ORDER BY r.bundle) FROM rejected r),
    versions = (SELECT array_agg(CASE WHEN value IS NULL THEN 0 ELSE coalesce(version, 0) END ORDER BY place)
        FROM written)", $($numbers,)? "
FROM clock WHERE l.id = $1
RETURNING l.batch, l.now_us, NULL::int8[], NULL::int8[], l.rejected, l.misfits, l.versions")
    };
}

pub(super) const OPEN: Sql = Sql {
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
            insert_segments!(fixed "$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13" $(, $visibility)?),
            "1"
        )
    };
}
/// Parameters: 1 lane, 2 batch; 3-13 appends; 14-16 the visibility behind them, and 17-19 their bodies, if the form has them.
pub(super) const APPEND: Forms = Forms {
    plain: Sql { text: append_segments!(), types: types![lane, appends] },
    with_visibility: Sql { text: append_segments!("$14, $15, $16"), types: types![lane, appends, visibility] },
    with_bodies: Sql {
        text: concat!(
            "WITH ",
            clock!(),
            ", ",
            append_apart!(
                fixed "$3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13",
                keys "$3, $4, $8", visibility "$14, $15, $16", places "$17, $18", bodies "$19"
            ),
            " SELECT 1"
        ),
        types: types![lane, appends, visibility, bodies],
    },
};
/// Parameters: 1 lane, 2 batch; 3-20 cursors.
pub(super) const CURSORS: Sql = Sql {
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
    types: types![lane, cursors],
};
pub(super) const LETTERS: Sql = Sql {
    text: "SELECT 1 FROM queen.dead_letter WHERE id = ANY($1) ORDER BY id FOR UPDATE",
    types: &[Type::UUID_ARRAY],
};
/// Parameters: 1 lane, 2 batch; 3-6 appends; 7-25 cursors; 26-34 new dead letters; 35-43 keys; 44-45 dead letters to
/// remove; 46-48 receipts. The first column of each kind is the place of its bundle, from 1.
///
/// The arguments are what another kind of rows adds to the statement.
macro_rules! write_all {
    ($find:expr, $misfits:expr, $write:expr, $numbers:literal, [$($more:ident),*]) => {
        Sql {
            text: concat!(
                "WITH ",
                clock!(),
                ", cursors AS MATERIALIZED (
    SELECT w.*, clock.now_us, c.ctid AS at, c.version AS held
    FROM clock CROSS JOIN unnest($7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, $20, $21, $22, $23,
        $24, $25) WITH ORDINALITY
        AS w(bundle, partition_id, group_name, expect, version, next, run_end, lease_id, floor_us, for_us, retries,
            consumed, failed_at, failures, lease_length_us, expiries, delay, unfinished, spans, place)
    LEFT JOIN LATERAL (SELECT c.ctid, c.version FROM queen.cursor c WHERE ",
                newest_cursor!("w.partition_id", "w.group_name"),
                ") c ON true
), ",
                keys!("$35, $36, $37, $38, $39, $40, $41, $42, $43"),
                $find,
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
    SELECT l.bundle, 3, l.place FROM unnest($44, $45) WITH ORDINALITY AS l(bundle, id, place)
    WHERE ",
                letter_place!("l.id"),
                " IS NULL
    UNION ALL
    SELECT r.bundle, 4, r.place FROM clock, unnest($46, $47, $48) WITH ORDINALITY AS r(bundle, tenant, digest, place)
    WHERE (SELECT k.until_us FROM queen.receipt k WHERE k.tenant = r.tenant AND k.digest = r.digest) > clock.now_us",
                $misfits,
                "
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
    FROM clock t CROSS JOIN unnest($26, $27, $28, $29, $30, $31, $32, $33, $34)
        AS d(bundle, id, partition_id, at_offset, group_name, transaction_id, error, retries, record)
    WHERE d.bundle NOT IN (SELECT bundle FROM rejected)
    ON CONFLICT DO NOTHING
), ",
                write_keys!(),
                ", unburied AS (
    DELETE FROM queen.dead_letter WHERE ctid = ANY(ARRAY(SELECT ",
                letter_place!("l.id"),
                " FROM unnest($44, $45) AS l(bundle, id) WHERE l.bundle NOT IN (SELECT bundle FROM rejected)))
), kept AS (
    INSERT INTO queen.receipt (tenant, digest, until_us)
    SELECT r.tenant, r.digest, clock.now_us + 60000000 FROM clock, unnest($46, $47, $48) AS r(bundle, tenant, digest)
    WHERE r.bundle NOT IN (SELECT bundle FROM rejected)
    ON CONFLICT (tenant, digest) DO UPDATE SET until_us = excluded.until_us
)",
                $write,
                "
",
                note_outcome!($numbers)
            ),
            types: types![
                lane,
                INT8_ARRAY, marks,
                INT8_ARRAY, cursors,
                INT8_ARRAY, UUID_ARRAY, letter_contents,
                keys,
                // Dead letters to remove.
                INT8_ARRAY, UUID_ARRAY,
                // Receipts.
                INT8_ARRAY, UUID_ARRAY, UUID_ARRAY
                $(, $more)*
            ],
        }
    };
}
pub(super) const WRITE: Sql = write_all!("", "", "", "", []);
/// The same with [timers](crate::commits::timer_writes). Their new numbers follow the versions of the keys.
#[rustfmt::skip]
pub(super) const WRITE_WITH_TIMERS: Sql = write_all!(
    find_timers!(), timer_misfits!(), write_timers!(), " || (SELECT array_agg(number ORDER BY number) FROM scheduled)",
    [
        INT8_ARRAY, UUID_ARRAY, TEXT_ARRAY, TEXT_ARRAY, INT8_ARRAY, INT8_ARRAY, TEXT_ARRAY, INT8_ARRAY, INT8_ARRAY,
        BYTEA_ARRAY, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY, TEXT_ARRAY, BYTEA_ARRAY, BYTEA_ARRAY, BYTEA_ARRAY, UUID_ARRAY,
        BOOL_ARRAY
    ]
);
/// The same for bundles that have only keys. PostgreSQL starts it in a fraction of the time.
/// Parameters: 1 lane, 2 batch; 3-11 keys.
pub(super) const WRITE_KEYS: Sql = Sql {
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
    types: types![lane, keys],
};
/// Parameters: 1 lane; 2-5 appends; 6-9 new cursors. The first column of each kind is the place of its bundle.
pub(super) const UNDO: Sql = Sql {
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
    types: types![UUID, INT8_ARRAY, marks, INT8_ARRAY, UUID_ARRAY, TEXT_ARRAY, INT8_ARRAY],
};

const _: () = assert!(RECEIPT_US == 60_000_000, "as in the statement");
