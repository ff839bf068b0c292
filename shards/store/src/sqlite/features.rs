//! The features of the store. No older broker can be in the way of one, as only one broker has the data directory.

use queen_contracts::{Features, features::UnknownFeatures};
use rusqlite::{Connection, Error, Result};

use crate::migration::FEATURES_OFFSET;

/// Loads the features that are on. The inner error has those that this broker does not know.
pub(super) fn load(connection: &Connection) -> Result<Result<Features, UnknownFeatures>> {
    let mut names = connection.prepare_cached("SELECT name FROM feature ORDER BY name")?;
    Ok(Features::of_names(names.query_map([], |row| row.get(0))?.collect::<Result<Vec<String>>>()?))
}

/// The same for a file that was checked when it was opened.
pub(super) fn load_known(connection: &Connection) -> Result<Features> {
    load(connection)?.map_err(|unknown| Error::ToSqlConversionFailure(format!("unknown features: {unknown}").into()))
}

/// Turns features on, within a transaction. Returns how many were off.
pub(super) fn enable(connection: &Connection, features: Features) -> Result<usize> {
    let mut added = 0;
    for feature in features.iter() {
        added +=
            connection.execute("INSERT INTO feature (name) VALUES (?1) ON CONFLICT DO NOTHING", [feature.name()])?;
    }
    let version = super::stored_version(connection)?;
    if added > 0 && version < FEATURES_OFFSET {
        connection.pragma_update(None, "user_version", version + FEATURES_OFFSET)?;
    }
    Ok(added)
}
