//! `Rewrite`: moves the surviving bodies out of a sealed file, a step at a time. [`queen_storage::bodies::rewrite`] has the rules.
//!
//! A step reads some bodies and checks their sums, has them written by the normal path, and then changes each row that
//! still has the same `mark` and `holder`. After a crash in between, the rows name the old copies, and the new ones are
//! dead space. A damaged body stays where it is: a copy would get a new sum, and look good.
//!
//! A body that was [replaced](super::replace) meanwhile lies in its row or in the open file, so its row no longer fits.

use std::collections::VecDeque;

use queen_model::stored::StoredBody;
use queen_storage::{
    bodies::rewrite::{STEP_ROWS, step_len},
    retention::{STEP_BYTES, step_bytes},
};
use rusqlite::{Connection, params};

use super::{
    housekeeper::HousekeepingError,
    reader::{BodyReader, Location},
    writers::{Growth, Writers},
};
use crate::{queries::columns, sql::Sql};

/// SQLite takes much longer for a byte than a file does, and all commits wait for it. So a step that moves bodies into
/// their rows counts each byte this many times.
const ROW_COST_FACTOR: u64 = 4;

/// Where bodies go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// To the open file.
    File,
    /// Into their rows, since the feature is being turned off.
    Rows,
}

/// What a row was when its body was read.
#[derive(Clone, Copy, Debug)]
struct Guard {
    rowid: i64,
    mark: i64,
    holder: u64,
}

/// The clearing of one file.
#[derive(Debug)]
pub(super) struct Rewrite {
    holder: u64,
    /// The rowids and sizes of the segments that are left, in the order in which they were appended.
    segments: VecDeque<(i64, u64)>,
}

impl Rewrite {
    /// Begins to clear a sealed file. No segment can come to it later, so each is visited once.
    pub(super) fn of(connection: &Connection, holder: u64) -> rusqlite::Result<Self> {
        let sql = "SELECT rowid, coalesce(bytes, 0) FROM segment WHERE holder = ?1";
        let mut segments =
            connection.all(sql, [holder.cast_signed()], |row| Ok((row.get(0)?, columns::count(row, 1)?)))?;
        segments.sort_unstable();
        Ok(Self { holder, segments: segments.into() })
    }

    pub(super) fn holder(&self) -> u64 {
        self.holder
    }

    /// Whether all segments were visited. Those that still name the file have damaged bodies.
    pub(super) fn is_done(&self) -> bool {
        self.segments.is_empty()
    }

    /// Moves the next bodies, and returns their size.
    pub(super) fn step(
        &mut self,
        connection: &Connection,
        reader: &mut BodyReader,
        writers: &Writers,
        destination: Destination,
    ) -> Result<u64, HousekeepingError> {
        // The step is smaller while clients write.
        let rows = writers.status().step_rows();
        let cost = STEP_BYTES / step_bytes(rows) * if destination == Destination::Rows { ROW_COST_FACTOR } else { 1 };
        let taken = step_len(self.segments.iter().take(rows as usize).map(|(_, bytes)| bytes.saturating_mul(cost)));
        let (mut guards, mut bodies) = (Vec::with_capacity(taken), Vec::with_capacity(taken));
        for &(rowid, _) in self.segments.range(..taken) {
            if let Some((guard, Some(location))) = self.locate(connection, rowid)?
                && let Some(body) = reader.body_at(location)?
            {
                guards.push(guard);
                bodies.push(body);
            }
        }
        let moved_bytes = bodies.iter().map(|body| body.len() as u64).sum();
        match destination {
            _ if bodies.is_empty() => {}
            Destination::File => move_to_file(writers, guards, bodies)?,
            Destination::Rows => move_to_rows(writers, guards, bodies)?,
        }
        self.segments.drain(..taken);
        Ok(moved_bytes)
    }

    /// `None` if the segment is no longer in this file.
    fn locate(&self, connection: &Connection, rowid: i64) -> rusqlite::Result<Option<(Guard, Option<Location>)>> {
        let sql = "SELECT mark, coalesce(bytes, 0), data FROM segment WHERE rowid = ?1 AND holder = ?2";
        connection.first(sql, [rowid, self.holder.cast_signed()], |row| {
            let location = Location::of(self.holder, columns::count(row, 1)?, row.get_ref(2)?.as_blob()?);
            Ok((Guard { rowid, mark: row.get(0)?, holder: self.holder }, location))
        })
    }
}

fn move_to_file(writers: &Writers, guards: Vec<Guard>, bodies: Vec<Vec<u8>>) -> Result<(), HousekeepingError> {
    let bodies = bodies.into_iter().map(StoredBody::from).collect();
    Ok(writers.store(bodies, move |connection, places| {
        guards.iter().zip(places).try_for_each(|(guard, place)| {
            guard.change_row(connection, &place.reference, Some((place.holder, place.bytes)))
        })
    })?)
}

/// The bodies stay as they are, uncompressed too: retention and quotas have counted their sizes.
fn move_to_rows(writers: &Writers, guards: Vec<Guard>, bodies: Vec<Vec<u8>>) -> rusqlite::Result<()> {
    writers.transact(Growth::Adding, move |connection| {
        guards.iter().zip(&bodies).try_for_each(|(guard, body)| guard.change_row(connection, body, None))
    })
}

impl Guard {
    /// Gives the row new `data`, and a new holder with the body's size or none, unless the row has changed.
    fn change_row(&self, connection: &Connection, data: &[u8], apart: Option<(u64, u64)>) -> rusqlite::Result<()> {
        let (holder, bytes) = apart.map(|(holder, bytes)| (holder.cast_signed(), bytes.cast_signed())).unzip();
        let sum = apart.is_none().then(|| super::row_sum::of(data));
        let sql =
            "UPDATE segment SET data = ?4, holder = ?5, bytes = ?6, body_sum = coalesce(body_revision, 0) << 32 | ?7
            WHERE rowid = ?1 AND mark = ?2 AND holder = ?3";
        connection
            .change(sql, params![self.rowid, self.mark, self.holder.cast_signed(), data, holder, bytes, sum])
            .map(drop)
    }
}

/// Makes some segments forget a file whose loss the operator has accepted. They keep their references, and so stay
/// damaged.
pub(super) fn disown(connection: &Connection, holder: u64) -> rusqlite::Result<()> {
    let sql = "UPDATE segment SET holder = NULL WHERE rowid IN (SELECT rowid FROM segment WHERE holder = ?1 LIMIT ?2)";
    connection.change(sql, params![holder.cast_signed(), STEP_ROWS]).map(drop)
}
