//! The features of the store. No older broker can be in the way of one, as only one broker has the data directory.
//!
//! A feature that is being turned off keeps its row, with `leaving` set, until the store is rid of its data.

use queen_contracts::{Feature, Features, features::UnknownFeatures};
use queen_storage::migration::FEATURES_OFFSET;
use rusqlite::{Connection, Error, Result};

use crate::{bodies::liveness, sql::Sql};

/// Loads the features that are on. The inner error has those that this broker does not know.
pub(crate) fn load(connection: &Connection) -> Result<Result<Features, UnknownFeatures>> {
    let names: Vec<String> = connection.all("SELECT name FROM feature ORDER BY name", [], |row| row.get(0))?;
    Ok(Features::of_names(names))
}

/// The same for a file that was checked when it was opened.
pub(crate) fn load_known(connection: &Connection) -> Result<Features> {
    load_with_leaving(connection).map(|(on, _)| on)
}

/// The features that are on, and those of them that are being turned off, from one snapshot.
pub(crate) fn load_with_leaving(connection: &Connection) -> Result<(Features, Features)> {
    let sql = "SELECT name, leaving FROM feature ORDER BY name";
    let rows: Vec<(String, bool)> = connection.all(sql, [], |row| row.try_into())?;
    let known = |only_leaving: bool| {
        let names = rows.iter().filter(|(_, is_leaving)| *is_leaving || !only_leaving).map(|(name, _)| name);
        Features::of_names(names)
            .map_err(|unknown| Error::ToSqlConversionFailure(format!("unknown features: {unknown}").into()))
    };
    Ok((known(false)?, known(true)?))
}

/// Turns features on, within a transaction. Returns how many were off or leaving.
pub(crate) fn enable(connection: &Connection, features: Features) -> Result<usize> {
    let mut changed = 0;
    for feature in features.iter() {
        let name = [feature.name()];
        let added = connection.execute("INSERT INTO feature (name) VALUES (?1) ON CONFLICT DO NOTHING", name)?;
        if added > 0 && feature == Feature::BodiesApart {
            liveness::begin_tracking(connection)?;
        }
        changed += added + connection.execute("UPDATE feature SET leaving = 0 WHERE name = ?1 AND leaving", name)?;
    }
    let version = crate::migrations::stored_version(connection)?;
    if changed > 0 && version < FEATURES_OFFSET {
        connection.pragma_update(None, "user_version", version + FEATURES_OFFSET)?;
    }
    Ok(changed)
}

/// Begins to turn features off, within a transaction. Returns how many were on and not leaving.
pub(crate) fn disable(connection: &Connection, features: Features) -> Result<usize> {
    let mut leave = connection.prepare_cached("UPDATE feature SET leaving = 1 WHERE name = ?1 AND NOT leaving")?;
    features.iter().filter(|feature| feature.is_reversible()).map(|feature| leave.execute([feature.name()])).sum()
}

/// Turns [`Feature::BodiesApart`] off, within a transaction, if it is still leaving and no file or object is left.
pub(crate) fn end_bodies_apart(connection: &Connection) -> Result<()> {
    let end = "DELETE FROM feature WHERE name = ?1 AND leaving AND NOT EXISTS (SELECT 1 FROM holder)";
    if has_objects(connection)? || connection.execute(end, [Feature::BodiesApart.name()])? == 0 {
        return Ok(());
    }
    liveness::end_tracking(connection)?;
    admit_older_brokers(connection)
}

/// The same for [`Feature::Journal`], once all its files are sealed.
pub(crate) fn end_journal(connection: &Connection) -> Result<()> {
    let end = "DELETE FROM feature WHERE name = ?1 AND leaving AND NOT EXISTS (SELECT 1 FROM journal_file)";
    connection.execute(end, [Feature::Journal.name()])?;
    admit_older_brokers(connection)
}

/// Without any feature, the file has the version that older brokers accept.
fn admit_older_brokers(connection: &Connection) -> Result<()> {
    let version = crate::migrations::stored_version(connection)?;
    if load_known(connection)?.is_empty() && version > FEATURES_OFFSET {
        connection.pragma_update(None, "user_version", version - FEATURES_OFFSET)?;
    }
    Ok(())
}

/// Whether segments may name any object, now or later.
pub(crate) fn has_objects(connection: &Connection) -> Result<bool> {
    connection.has_row("SELECT 1 FROM object WHERE state IN ('open', 'sealed')", [])
}
