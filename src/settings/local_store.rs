//! Which store `queen backup` and `queen restore` are about.
//!
//! The broker of the Debian package gets its settings from systemd, so an operator's shell does not have them. Without
//! them these commands would use `./queen-data`, which no broker reads. So they look at the package's file instead.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::Settings;

/// The settings of the package's broker, and its data directory unless they name another.
const PACKAGE_SETTINGS: &str = "/etc/queen/queen.env";
const PACKAGE_DATA_DIR: &str = "/var/lib/queen";

const DATA_DIR: &str = "QUEEN_DATA_DIR";
const POSTGRES: [&str; 3] = ["DATABASE_URL", "DATABASE_URL_FILE", "PG_HOST"];

/// Where the messages of the broker on this machine are.
#[derive(Debug, PartialEq, Eq)]
pub enum LocalStore {
    /// In this data directory.
    Embedded(PathBuf),
    /// In PostgreSQL.
    Postgres,
}

/// Why that cannot be told.
#[derive(Debug, thiserror::Error)]
pub enum LocalStoreError {
    /// The package's file cannot be read.
    #[error("cannot read {PACKAGE_SETTINGS}, which says where the store is: {0}; use sudo, or set {DATA_DIR}")]
    Unreadable(io::Error),
    /// It names the directory in a way that only systemd can resolve.
    #[error("{DATA_DIR} in {PACKAGE_SETTINGS} is not a plain absolute path: set {DATA_DIR} for this command")]
    Unclear,
    /// There is a second store.
    #[error(
        "there is a data directory at {0:?}, and {PACKAGE_SETTINGS} is for another broker: set {DATA_DIR} to the one that you mean"
    )]
    Ambiguous(PathBuf),
}

impl LocalStore {
    /// The one of `settings`, which were read through `lookup`. If they name none, that of the package, if it is there.
    ///
    /// # Errors
    /// See [`LocalStoreError`].
    pub fn find(settings: &Settings, lookup: impl Fn(&str) -> Option<String>) -> Result<Self, LocalStoreError> {
        let data_dir = settings.process.data_dir.clone();
        if settings.storage.url.is_some() || settings.storage.host.is_some() {
            return Ok(Self::Postgres);
        }
        if lookup(DATA_DIR).is_some_and(|value| !value.is_empty()) {
            return Ok(Self::Embedded(data_dir));
        }
        match fs::read(PACKAGE_SETTINGS) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::Embedded(data_dir)),
            Err(error) => Err(LocalStoreError::Unreadable(error)),
            Ok(_) if data_dir.exists() => Err(LocalStoreError::Ambiguous(data_dir)),
            Ok(file) => Self::of_package(&String::from_utf8_lossy(&file)),
        }
    }

    fn of_package(file: &str) -> Result<Self, LocalStoreError> {
        if POSTGRES.iter().any(|name| value_in(file, name).is_some()) {
            return Ok(Self::Postgres);
        }
        let data_dir = value_in(file, DATA_DIR).unwrap_or(PACKAGE_DATA_DIR);
        let is_plain =
            Path::new(data_dir).is_absolute() && !data_dir.contains(['\\', '"', '\'', char::REPLACEMENT_CHARACTER]);
        if is_plain { Ok(Self::Embedded(data_dir.into())) } else { Err(LocalStoreError::Unclear) }
    }
}

/// `FILE_BUFFER_DIR` of the broker that [`LocalStore::find`] has found, if it is set.
pub fn spool_directory(settings: &Settings, lookup: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let is_of_package = lookup(DATA_DIR).is_none_or(|value| value.is_empty());
    let file = is_of_package.then(|| fs::read_to_string(PACKAGE_SETTINGS).ok()).flatten().unwrap_or_default();
    settings.spool.directory.as_deref().or_else(|| value_in(&file, "FILE_BUFFER_DIR")).map(PathBuf::from)
}

/// The value of the last line `name=value`, without quotes around it. `None` if there is none, or it is empty.
/// For systemd, a carriage return ends a line too.
fn value_in<'a>(file: &'a str, name: &str) -> Option<&'a str> {
    let (_, value) =
        file.split(['\n', '\r']).filter_map(|line| line.split_once('=')).rfind(|(left, _)| left.trim() == name)?;
    let value = value.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    Some(unquoted.unwrap_or(value)).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_that_is_no_comment_decides() {
        let embedded = |path: &str| Some(LocalStore::Embedded(path.into()));
        for (file, store) in [
            ("#DATABASE_URL=postgres://db\n# QUEEN_DATA_DIR=/a\nPG_HOST=\n", embedded(PACKAGE_DATA_DIR)),
            ("QUEEN_DATA_DIR=/a\r\n QUEEN_DATA_DIR = \"/b c\" \r\n", embedded("/b c")),
            ("QUEEN_DATA_DIR=/a\nDATABASE_URL='host=db'", Some(LocalStore::Postgres)),
            ("PORT=1\rQUEEN_DATA_DIR=/a\r", embedded("/a")),
            ("QUEEN_DATA_DIR=data", None),
            ("QUEEN_DATA_DIR=/a\\\nb", None),
        ] {
            assert_eq!(LocalStore::of_package(file).ok(), store, "{file}");
        }
    }
}
