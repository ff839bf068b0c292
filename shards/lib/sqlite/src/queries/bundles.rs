//! Writes bundles, each in a savepoint of its own that is rolled back if a part does not fit.

use queen_model::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled, KeyChange, KeyExpectation, KeyWrite},
    stream::StateWrite,
    timer::TimerChange,
    transaction::RECEIPT_US,
};
use rusqlite::{Connection, Result, Transaction, params};

use super::{commit, streams, timers};
use crate::{bodies::file::FileExtent, sql::Sql};

/// How long the version of a deleted key is kept, in microseconds.
pub(crate) const DELETED_US: i64 = 24 * 60 * 60 * 1_000_000;

/// Writes those bundles that fit. `places` is as for a [batch](commit::commit), for the appends of all bundles.
pub(crate) fn commit(
    transaction: &mut Transaction<'_>,
    bundles: &[Bundle],
    mut places: &[Option<FileExtent>],
    now_us: i64,
) -> Result<Bundled> {
    let mut outcomes = Vec::with_capacity(bundles.len());
    for bundle in bundles {
        // Rolled back when dropped.
        let savepoint = transaction.savepoint()?;
        let outcome = write(&savepoint, bundle, places, now_us)?;
        places = places.get(bundle.appends.len()..).unwrap_or_default();
        if outcome.is_ok() {
            savepoint.commit()?;
        }
        outcomes.push(outcome);
    }
    Ok(Bundled { now_us, outcomes })
}

fn write(
    connection: &Connection,
    bundle: &Bundle,
    places: &[Option<FileExtent>],
    now_us: i64,
) -> Result<Result<BundleWritten, BundlePart>> {
    let mut written = BundleWritten::default();
    for (at, append) in bundle.appends.iter().enumerate() {
        match commit::append(connection, append, places.get(at).and_then(Option::as_ref), now_us)? {
            Some(stamp_us) => written.stamps.push(stamp_us),
            None => return Ok(Err(BundlePart::Append(at))),
        }
    }
    for (at, cursor) in bundle.cursors.iter().enumerate() {
        if !commit::cursor(connection, cursor, now_us)? {
            return Ok(Err(BundlePart::Cursor(at)));
        }
    }
    for (_, letter) in &bundle.dead {
        commit::bury(connection, letter, now_us)?;
    }
    for (at, key) in bundle.keys.iter().enumerate() {
        match write_key(connection, key, now_us)? {
            Some(version) => written.versions.push(version),
            None => return Ok(Err(BundlePart::Key(at))),
        }
    }
    for (at, letter) in bundle.letters.iter().enumerate() {
        let sql = "DELETE FROM dead_letter WHERE id = ?1 AND NOT EXISTS (
            SELECT 1 FROM partition p WHERE p.id = partition_id AND p.queue_id IN dropped_queue)";
        let removed = connection.change(sql, [letter.0])?;
        if removed == 0 {
            return Ok(Err(BundlePart::Letter(at)));
        }
    }
    for (at, (tenant, receipt)) in bundle.receipts.iter().enumerate() {
        let sql = "INSERT INTO receipt (tenant, digest, until_us) VALUES (?1, ?2, ?3)
            ON CONFLICT DO UPDATE SET until_us = excluded.until_us WHERE until_us <= ?4";
        let kept = connection.change(sql, params![tenant.0, receipt.0, now_us + RECEIPT_US, now_us])?;
        if kept == 0 {
            return Ok(Err(BundlePart::Receipt(at)));
        }
    }
    for state in &bundle.states {
        streams::write(connection, state, now_us)?;
    }
    match timers::write(connection, &bundle.timers, now_us)? {
        Ok(numbers) => Ok(Ok(BundleWritten { numbers, ..written })),
        Err(at) => Ok(Err(BundlePart::Timer(at))),
    }
}

/// Writes or checks a key. Returns its new version, 0 if it has none, or `None` if the key is not as expected.
fn write_key(connection: &Connection, write: &KeyWrite, now_us: i64) -> Result<Option<u64>> {
    let name = (write.tenant.0, &write.name.namespace, &write.name.key);
    let sql = "SELECT version, value IS NOT NULL AND (expires_us IS NULL OR expires_us > ?4) FROM key_value
        WHERE tenant = ?1 AND namespace = ?2 AND key = ?3";
    let held: Option<(i64, bool)> =
        connection.first(sql, params![name.0, name.1, name.2, now_us], |row| row.try_into())?;
    let existing = held.filter(|(_, exists)| *exists).map(|(version, _)| version.cast_unsigned());
    let is_expected = match write.expect {
        KeyExpectation::Any => true,
        KeyExpectation::Absent => existing.is_none(),
        KeyExpectation::Version(version) => existing == Some(version),
    };
    if !is_expected {
        return Ok(None);
    }
    let (value, expires_us) = match &write.change {
        KeyChange::Keep => return Ok(Some(0)),
        KeyChange::Prolong { for_us, .. } => {
            return super::keys::prolong(connection, write, now_us + for_us).map(|()| Some(0));
        }
        KeyChange::Put { value, expiry } => (Some(&**value), expiry.at_us(now_us)),
        KeyChange::Delete => (None, Some(now_us + DELETED_US)),
    };
    let version = held.map_or(now_us, |(version, _)| now_us.max(version + 1));
    let sql = "INSERT OR REPLACE INTO key_value (tenant, namespace, key, version, value, expires_us, updated_us)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
    connection.change(sql, params![name.0, name.1, name.2, version, value, expires_us, now_us])?;
    Ok(Some(if value.is_some() { version.cast_unsigned() } else { 0 }))
}

/// Size in bytes of the values, timers and state in bundles.
pub(crate) fn value_bytes(bundles: &[Bundle]) -> u64 {
    let values = bundles.iter().flat_map(|bundle| &bundle.keys).map(|key| match &key.change {
        KeyChange::Put { value, .. } => value.len() as u64,
        KeyChange::Keep | KeyChange::Prolong { .. } | KeyChange::Delete => 0,
    });
    let timers = bundles.iter().flat_map(|bundle| &bundle.timers).map(|timer| match timer.change {
        TimerChange::Schedule { bytes, .. } => bytes,
        TimerChange::Postpone { .. } | TimerChange::Remove | TimerChange::RemoveInOrder => 0,
    });
    let states = bundles.iter().flat_map(|bundle| &bundle.states).map(StateWrite::bytes);
    values.chain(timers).chain(states).sum()
}
