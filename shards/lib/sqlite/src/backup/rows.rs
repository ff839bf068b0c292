//! Checks the bodies that lie in the database's rows, so that a damaged store does not replace a sound backup unnoticed.

use queen_model::{encryption::KeyRing, stored::Packer};
use queen_storage::bodies::Reference;
use rusqlite::{Connection, OptionalExtension as _, Result, Row, params};

use crate::{bodies::row_sum, queries::columns};

/// The segments that consumers can still reach, in the columns that [`is_damaged`] needs, and the starts of their logs.
pub(super) fn live_segments(connection: &Connection) -> Result<String> {
    let sum = if row_sum::is_in(connection)? {
        "iif(s.holder IS NULL, s.body_sum, NULL), s.body_revision"
    } else {
        "NULL, NULL"
    };
    Ok(format!(
        "SELECT s.partition_id, s.base, s.next, s.stamp_us, s.hashes, s.data, p.log_start, {sum}
        FROM segment s CROSS JOIN partition p ON p.id = s.partition_id WHERE s.next > p.log_start"
    ))
}

/// Not every body has a checksum, so it is also decrypted and decoded, unless its key is missing.
pub(super) fn is_damaged(row: &Row<'_>, keys: &KeyRing, packer: &mut Packer) -> Result<bool> {
    let mut segment = columns::segment(row)?;
    if row_sum::is_wrong(&segment, row.get(7)?, row.get(8)?) {
        return Ok(true);
    }
    let is_readable = Reference::decode(&segment.data).is_none() && keys.open_row(&mut segment).is_ok();
    Ok(is_readable && packer.unpack(segment).is_err())
}

/// Replaces each damaged body in `copy` by that of the `earlier` backup. Returns how many are sound in neither.
pub(super) fn mend(copy: &Connection, earlier: Option<&Connection>, keys: &KeyRing) -> Result<u64> {
    let (mut packer, mut damaged) = (Packer::default(), Vec::new());
    let mut segments = copy.prepare(&live_segments(copy)?)?;
    let mut rows = segments.query([])?;
    while let Some(row) = rows.next()? {
        if is_damaged(row, keys, &mut packer)? {
            damaged.push((row.get::<_, Vec<u8>>(0)?, [row.get::<_, i64>(1)?, row.get(2)?, row.get(3)?]));
        }
    }
    let same = "AND s.partition_id = ?1 AND s.base = ?2 AND s.next = ?3 AND s.stamp_us = ?4";
    let mut left = 0;
    for (partition, [base, next, stamp_us]) in damaged {
        let read = |row: &Row<'_>| {
            let (hashes, data): (Vec<u8>, Vec<u8>) = (row.get(4)?, row.get(5)?);
            let is_sound = Reference::decode(&data).is_none() && !is_damaged(row, keys, &mut packer)?;
            Ok(is_sound.then_some((hashes, data)))
        };
        // An earlier backup that cannot be read is of no help.
        let found = earlier.and_then(|earlier| {
            earlier
                .query_row(
                    &format!("{} {same}", live_segments(earlier).ok()?),
                    params![partition, base, next, stamp_us],
                    read,
                )
                .optional()
                .ok()
        });
        match found.flatten().flatten() {
            Some((hashes, data)) => {
                let update = "UPDATE segment SET hashes = ?3, data = ?4 WHERE partition_id = ?1 AND base = ?2";
                copy.execute(update, params![partition, base, hashes, data])?;
                if row_sum::is_in(copy)? {
                    let update = "UPDATE segment SET body_sum = coalesce(body_revision, 0) << 32 | ?3 WHERE partition_id = ?1 AND base = ?2";
                    copy.execute(update, params![partition, base, row_sum::of(&data)])?;
                }
            }
            None => left += 1,
        }
    }
    Ok(left)
}
