//! The bodies of a commit, as parameters and as a part of its statement.
//!
//! They travel end to end in one value, from which the server cuts each. An array would be copied twice more there, once
//! to build it and once to unnest it.

use std::mem;

use queen_model::{store::Append, stored::StoredBody};
use queen_storage::bodies::{BODY_APART_FROM_BYTES, Reference, checksum};

use super::direct::object::Layout;
use crate::{commits::columns::Columns, connection::splice::Spliced, queries::values::Joined};

/// The library copies smaller bodies within a budget, and they need no writes of their own.
const SPLICED_FROM_BYTES: usize = 128 * 1024;

/// The number of the open table, or null, in `open`.
macro_rules! open_table {
    () => {
        "open AS MATERIALIZED (SELECT (SELECT number FROM queen.holder WHERE state = 'open') AS holder)"
    };
}
pub(crate) use open_table;

/// Writes the bodies of rows `b`, which `$from` yields, into the open table. The key may be taken by the body of a bundle
/// that was undone.
macro_rules! insert_bodies {
    ($bodies:literal, $from:expr) => {
        concat!(
            "INSERT INTO queen.body (partition_id, base, holder, data)
    SELECT b.partition_id, b.base, (SELECT holder FROM open), substring(",
            $bodies,
            ", b.start, b.length) FROM ",
            $from,
            " ON CONFLICT (partition_id, base, holder) DO UPDATE SET data = excluded.data"
        )
    };
}
pub(crate) use insert_bodies;

/// The rows `b` for the segments in `appended`. A join takes quadratic time here, so it is only for bases that may have changed.
macro_rules! bodies_appended {
    (fixed $keys:literal, $places:literal) => {
        concat!(
            "unnest(",
            $keys,
            ", ",
            $places,
            ") AS b(partition_id, base, mark, start, length)
    WHERE ((b.partition_id, b.mark) IN (SELECT partition_id, mark FROM appended WHERE holder IS NOT NULL)) IS TRUE"
        )
    };
    (movable $keys:literal, $places:literal) => {
        concat!(
            "(SELECT b.partition_id, (SELECT s.base FROM appended s WHERE s.partition_id = b.partition_id LIMIT 1),
        b.start, b.length FROM ",
            $crate::bodies::write::bodies_appended!(fixed $keys, $places),
            ") b"
        )
    };
}
pub(crate) use bodies_appended;

/// Inserts segments as `insert_segments!` does, in `appended`, and the bodies of those that were not left out. `keys` are
/// their partitions, bases and marks; `places` and `bodies` are the [parameters](add_bodies) of the bodies.
macro_rules! append_apart {
    ($mode:ident $columns:literal, keys $keys:literal, visibility $visibility:literal, places $places:literal, bodies $bodies:literal) => {
        concat!(
            $crate::bodies::write::open_table!(),
            ", appended AS (
    ",
            $crate::commits::commit::insert_segments!(
                $mode from concat!($columns, ", ", $visibility, ", ", $places),
                named ", stable, data_end, aborted_end, start, length",
                into "data, bytes, stable, data_end, aborted_end, holder",
                values concat!(
                    "CASE WHEN a.length > 0 AND (SELECT holder FROM open) IS NULL THEN substring(",
                    $bodies,
                    ", a.start, a.length) ELSE a.data END,
        CASE WHEN a.length > 0 THEN a.length ELSE octet_length(a.data) END, a.stable, a.data_end, a.aborted_end,
        CASE WHEN a.length > 0 THEN (SELECT holder FROM open) END"
                )
            ),
            "partition_id, base, stamp_us, mark, holder
), stored AS (
    ",
            $crate::bodies::write::insert_bodies!($bodies, $crate::bodies::write::bodies_appended!($mode $keys, $places)),
            "
)"
        )
    };
}
pub(crate) use append_apart;

/// The bodies that were taken out of the appends of a commit.
#[derive(Default)]
pub(crate) struct Apart {
    /// Those for a table: one for each append, which is empty if the append still has its own. None at all if none was taken.
    bodies: Vec<StoredBody>,
    /// Where they are instead, if they were uploaded.
    object: Option<Layout>,
}

impl Apart {
    pub(super) fn in_object(object: Layout) -> Self {
        Self { bodies: Vec::new(), object: Some(object) }
    }

    pub(crate) fn object(&self) -> Option<&Layout> {
        self.object.as_ref()
    }

    /// Whether a body is one that goes apart.
    pub(super) fn takes(body: &StoredBody) -> bool {
        body.len() >= BODY_APART_FROM_BYTES && body.format().is_some()
    }

    /// Takes the large bodies, and leaves references in their place.
    pub(super) fn take_from<'a>(appends: impl Iterator<Item = &'a mut Append>) -> Self {
        let take = |Append { data, .. }: &mut Append| {
            let format = data.format().filter(|_| Self::takes(data))?;
            let reference =
                Reference { format, raw_bytes: data.raw_bytes() as u64, at: 0, sum: checksum(data.parts()) };
            Some(mem::replace(data, reference.encode().into()))
        };
        Self { bodies: appends.map(|append| take(append).unwrap_or_default()).collect(), object: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bodies.is_empty() && self.object.is_none()
    }

    /// The size of the bodies for a table.
    pub(crate) fn bytes(&self) -> usize {
        self.bodies.iter().map(StoredBody::len).sum()
    }

    pub(crate) fn add_to<'a>(&'a self, columns: &mut Columns<'a>) {
        add_last_bodies(columns, self.bodies.iter());
    }
}

/// As [`add_bodies`], for the last parameters of a statement. Those need not be copied.
pub(super) fn add_last_bodies<'a>(
    columns: &mut Columns<'a>,
    bodies: impl Iterator<Item = &'a StoredBody> + Clone + Sync + 'a,
) {
    let lengths = bodies.clone().map(StoredBody::len);
    if lengths.clone().sum::<usize>() < SPLICED_FROM_BYTES {
        return add_bodies(columns, lengths, bodies.flat_map(StoredBody::parts));
    }
    add_places(columns, lengths);
    columns.add_one(Spliced::new(bodies.flat_map(StoredBody::shared_parts).collect()));
}

/// Adds two columns, where each body starts (from 1) and how long it is, and then all of them as one value.
pub(super) fn add_bodies<'a>(
    columns: &mut Columns<'a>,
    lengths: impl Iterator<Item = usize> + Clone,
    parts: impl Iterator<Item = &'a [u8]> + Clone + Sync + 'a,
) {
    add_places(columns, lengths);
    columns.add_one(Joined(parts));
}

fn add_places(columns: &mut Columns<'_>, lengths: impl Iterator<Item = usize> + Clone) {
    // A value of 2 GB is not sent.
    let lengths = lengths.map(|length| i32::try_from(length).unwrap_or(i32::MAX));
    let starts = lengths.clone().scan(1_i32, |next, length| Some(mem::replace(next, next.saturating_add(length))));
    columns.add(starts, |start| start);
    columns.add(lengths, |length| length);
}
