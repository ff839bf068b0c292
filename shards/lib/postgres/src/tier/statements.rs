//! The statements of the index.
//!
//! Those that find objects by number test the state with `NOT IN`. With `=`, outdated statistics could make the planner read
//! millions of rows through the index on states.

use std::{collections::BTreeMap, sync::LazyLock};

use tokio_postgres::types::Type;

use crate::{
    bodies::{TABLES_MAX, has_index},
    connection::session::Sql,
    queries::lookup::{partition_by_id, segment_at},
};

macro_rules! now_us {
    () => {
        "(extract(epoch FROM now()) * 1000000)::int8"
    };
}

/// Whether a segment names the object `o`.
macro_rules! is_named {
    () => {
        "(SELECT true FROM queen.segment WHERE holder = -o.number ORDER BY bytes LIMIT 1) IS NOT NULL"
    };
}

/// The columns of a body, for a segment `s` and its partition `p`.
macro_rules! body_columns {
    () => {
        "p.queue_id, s.partition_id, s.base, s.next, s.stamp_us, coalesce(s.bytes, octet_length(s.data))::int8, s.holder,
        CASE WHEN s.holder < 0 THEN s.data END"
    };
}

/// A dump keeps neither number, but may get the same ones on a new server. A standby keeps both.
pub(super) const BUCKET_OWNER: Sql = Sql {
    text: "SELECT cluster, (SELECT oid FROM pg_database WHERE datname = current_database()) || '-' || tableoid, tokens,
        EXISTS (SELECT FROM queen.object WHERE state = 'sealed'),
        (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8::text FROM queen.tier",
    types: &[],
};
/// Some managed services refuse it.
pub(super) const SYSTEM: Sql = Sql { text: "SELECT system_identifier::text FROM pg_control_system()", types: &[] };
pub(super) const SET_TOKENS: Sql = Sql {
    text: "UPDATE queen.tier SET tokens = $2, location = $3 WHERE tokens = $1",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT],
};
pub(super) const LEASE: Sql = Sql {
    text: concat!(
        "UPDATE queen.tier SET mover = $1, mover_until_us = $2 + ",
        now_us!(),
        " WHERE mover = $1 OR mover_until_us - ",
        now_us!(),
        " NOT BETWEEN 0 AND 2 * $2 RETURNING 1"
    ),
    types: &[Type::INT8, Type::INT8],
};
pub(super) const STATUS: Sql = Sql {
    text: concat!(
        "SELECT ",
        now_us!(),
        ", (SELECT leaving FROM queen.feature WHERE name = $1 AND ",
        has_index!(),
        "), inline_us, (SELECT stamp_us FROM queen.segment WHERE stamp_us > t.inline_us ORDER BY stamp_us LIMIT 1)
        FROM queen.tier t"
    ),
    types: &[Type::TEXT],
};
pub(super) const SET_INLINE: Sql = Sql { text: "UPDATE queen.tier SET inline_us = $1", types: &[Type::INT8] };
pub(super) const COUNTS: Sql = Sql {
    text: "SELECT state, count(*), sum(bytes)::int8, sum(live_bytes)::int8, max(number) FROM (
            SELECT * FROM queen.object WHERE number > $1 ORDER BY number LIMIT $2) o GROUP BY state",
    types: &[Type::INT4, Type::INT8],
};
pub(super) const HOLDERS: Sql = Sql {
    text:
        "SELECT h.number, h.state = 'open', CASE WHEN pg_relation_size(t) > 0 THEN pg_total_relation_size(t) ELSE 0 END,
            (SELECT stamp_us FROM queen.segment WHERE holder = h.number ORDER BY bytes LIMIT 1)
        FROM queen.holder h, to_regclass('queen.body_' || h.number) t",
    types: &[],
};
/// Sums up the `$1` newest segments from after `$3`. Bodies below `$2` bytes do not count.
pub(super) const RECENT: Sql = Sql {
    text: "SELECT count(*), coalesce(sum(bytes) FILTER (WHERE bytes >= $2), 0)::int8, coalesce(min(stamp_us), 0) FROM (
            SELECT coalesce(bytes, octet_length(data)) AS bytes, stamp_us FROM queen.segment
            WHERE stamp_us > $3 ORDER BY stamp_us DESC LIMIT $1) s",
    types: &[Type::INT8, Type::INT8, Type::INT8],
};

/// For each table, its `$3` keys after `$1` and `$2`. The last two columns have them, and the others the bodies in use.
pub(super) static BODIES_OF: LazyLock<BTreeMap<i64, Sql>> = LazyLock::new(|| {
    let text = |number| {
        format!(
            concat!(
                "SELECT ",
                body_columns!(),
                ", b.partition_id, b.base FROM (
                    SELECT partition_id, base FROM queen.body_{number} WHERE (partition_id, base) > ($1, $2)
                    ORDER BY partition_id, base LIMIT $3) b
                LEFT JOIN LATERAL ",
                segment_at!("b.partition_id", "b.base"),
                " s ON s.holder = {number} LEFT JOIN LATERAL ",
                partition_by_id!("s.partition_id"),
                " p ON s.next > p.log_start ORDER BY b.partition_id, b.base"
            ),
            number = number
        )
    };
    let types = &[Type::UUID, Type::INT8, Type::INT8];
    (1..=TABLES_MAX).map(|number| (number.into(), Sql { text: text(number).leak(), types })).collect()
});
pub(super) const BODIES_IN: Sql = Sql {
    text: concat!(
        "SELECT ",
        body_columns!(),
        " FROM (SELECT * FROM queen.segment WHERE holder = $1 ORDER BY bytes) s CROSS JOIN LATERAL ",
        partition_by_id!("s.partition_id"),
        " p WHERE s.next > p.log_start"
    ),
    types: &[Type::INT4],
};
/// The timestamp of the segment that has `$3` others between `$1` and itself, unless it is after `$2`.
pub(super) const PAGE_END: Sql = Sql {
    text: "SELECT stamp_us FROM queen.segment WHERE stamp_us > $1 AND stamp_us <= $2 ORDER BY stamp_us OFFSET $3 LIMIT 1",
    types: &[Type::INT8, Type::INT8, Type::INT8],
};
pub(super) const INLINE_BODIES: Sql = Sql {
    text: concat!(
        "SELECT ",
        body_columns!(),
        " FROM (SELECT * FROM queen.segment WHERE stamp_us > $1 AND stamp_us <= $2 ORDER BY stamp_us OFFSET 0) s
        CROSS JOIN LATERAL ",
        partition_by_id!("s.partition_id"),
        " p WHERE s.holder IS NULL AND octet_length(s.data) >= $3 AND s.next > p.log_start"
    ),
    types: &[Type::INT8, Type::INT8, Type::INT8],
};

pub(super) const OBJECTS: Sql = Sql {
    text: "SELECT number, tag, state, bytes, live_bytes FROM queen.object WHERE number > $1 ORDER BY number LIMIT $2",
    types: &[Type::INT4, Type::INT8],
};
pub(super) const FIND: Sql = Sql {
    text: "SELECT number, tag FROM unnest($1, $2) AS w(number, tag)
        WHERE tag = (SELECT o.tag FROM queen.object o WHERE o.number = w.number)",
    types: &[Type::INT4_ARRAY, Type::INT4_ARRAY],
};
/// Skips `$4` numbers, and tries the next one for each of the tags `$1`. After 2³¹ - 1 comes 1. It returns each number with its
/// tag and whether it was free. The lock keeps the feature from ending before this commits.
pub(super) const BEGIN: Sql = Sql {
    text: concat!(
        "WITH wanted AS (SELECT FROM queen.feature WHERE name = $3 AND NOT leaving AND ",
        has_index!(),
        " FOR SHARE),
        advanced AS (
            UPDATE queen.tier SET last_object = (last_object + $4 + cardinality($1)) % 2147483647
            WHERE EXISTS (SELECT FROM wanted) RETURNING last_object::int8 - cardinality($1) + 2147483647 AS start),
        tried AS (
            SELECT ((start + place - 1) % 2147483647 + 1)::int4 AS number, tag
            FROM advanced, unnest($1) WITH ORDINALITY AS w(tag, place)),
        added AS (INSERT INTO queen.object SELECT number, tag, 'open', $2, $2, ",
        now_us!(),
        " FROM tried ON CONFLICT DO NOTHING RETURNING number)
        SELECT number, tag, number IN (SELECT number FROM added) FROM tried"
    ),
    types: &[Type::INT4_ARRAY, Type::INT8, Type::TEXT, Type::INT8],
};
/// A lost row must not come back as `open`: a commit in doubt could still seal it, although its object was deleted. An open row
/// starts its orphan time again. After a failover, two of the objects may have the same number.
pub(super) const ABANDON: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.object AS o SELECT number, min(tag), 'condemned', 0, 0, $3 + ",
        now_us!(),
        " FROM unnest($1, $2) AS w(number, tag) GROUP BY number
        ON CONFLICT (number) DO UPDATE SET changed_us = excluded.changed_us - CASE o.state WHEN 'open' THEN $3 ELSE 0 END
        WHERE o.tag = excluded.tag AND o.state <> 'sealed'"
    ),
    types: &[Type::INT4_ARRAY, Type::INT4_ARRAY, Type::INT8],
};
/// It locks the object, and waits for no segment, so it is in no deadlock with retention.
pub(super) const POINT: Sql = Sql {
    text: "WITH object AS MATERIALIZED (
            UPDATE queen.object SET state = CASE state WHEN 'open' THEN 'sealed' ELSE state END
            WHERE number = $1 AND tag = $2 RETURNING state),
        held AS MATERIALIZED (
            SELECT w.reference, w.bytes, s.at FROM unnest($3, $4, $5, $6, $7, $8)
                AS w(partition_id, base, mark, revision, reference, bytes)
            CROSS JOIN LATERAL (
                SELECT ctid AS at, mark, body_revision, holder, octet_length(data) AS length FROM queen.segment
                WHERE partition_id = w.partition_id AND base = w.base LIMIT 1 FOR UPDATE SKIP LOCKED) s
            WHERE (SELECT state FROM object) = 'sealed' AND s.mark = w.mark AND coalesce(s.body_revision, 0) = w.revision
                AND s.length > 0 AND coalesce(s.holder, 0) >= 0),
        moved AS (
            UPDATE queen.segment s SET holder = -$1, data = h.reference, bytes = h.bytes FROM held h WHERE s.ctid = h.at)
        SELECT state FROM object",
    types: &[
        Type::INT4,
        Type::INT4,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::INT8_ARRAY,
        Type::BYTEA_ARRAY,
        Type::INT8_ARRAY,
    ],
};
pub(super) const SUM: Sql = Sql {
    text: "SELECT (SELECT coalesce(sum(bytes), 0)::int8 FROM (
            SELECT bytes FROM queen.segment WHERE holder = -w.number ORDER BY bytes) s)
        FROM unnest($1) WITH ORDINALITY AS w(number, place) ORDER BY w.place",
    types: &[Type::INT4_ARRAY],
};
/// It locks the objects. The next statement therefore sees every segment that was pointed to them.
pub(super) const SET_LIVE: Sql = Sql {
    text: "UPDATE queen.object SET live_bytes = $2[array_position($1, number)]
        WHERE number = ANY($1) AND state NOT IN ('open', 'condemned')",
    types: &[Type::INT4_ARRAY, Type::INT8_ARRAY],
};
pub(super) const CONDEMN_DEAD: Sql = Sql {
    text: concat!(
        "UPDATE queen.object o SET state = 'condemned', changed_us = ",
        now_us!(),
        " WHERE number = ANY($1) AND state NOT IN ('open', 'condemned') AND NOT ",
        is_named!()
    ),
    types: &[Type::INT4_ARRAY],
};
/// It does not wait for a direct write that is sealing its row.
pub(super) const CONDEMN_OPEN: Sql = Sql {
    text: concat!(
        "UPDATE queen.object SET state = 'condemned', live_bytes = 0, changed_us = ",
        now_us!(),
        " WHERE number = ANY(ARRAY(
            SELECT number FROM queen.object WHERE state = 'open' AND changed_us <= $1 FOR UPDATE SKIP LOCKED))"
    ),
    types: &[Type::INT8],
};
pub(super) const CONDEMNED: Sql = Sql {
    text: concat!(
        "SELECT number, tag FROM queen.object o WHERE state = 'condemned' AND changed_us <= $1 AND NOT ",
        is_named!(),
        " ORDER BY changed_us LIMIT $2"
    ),
    types: &[Type::INT8, Type::INT8],
};
pub(super) const POSTPONE: Sql = Sql {
    text: "UPDATE queen.object SET changed_us = greatest(changed_us, $2)
        WHERE number = ANY($1) AND state NOT IN ('open', 'sealed')",
    types: &[Type::INT4_ARRAY, Type::INT8],
};
/// The `+ 0` keeps the planner off the index on states.
pub(super) const FORGET: Sql = Sql {
    text: "DELETE FROM queen.object WHERE number = ANY($1) AND state NOT IN ('open', 'sealed') AND changed_us + 0 <= $2",
    types: &[Type::INT4_ARRAY, Type::INT8],
};
