//! The server id of this broker. It stays the same over restarts, and no other broker has it.
//!
//! It is `QUEEN_SERVER_ID`, or else an id that is made at the first start and kept in the data directory: the host's
//! name, a dash and eight hexadecimal digits, so that several brokers on one host have different ids.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use queen_runtime::random;
use queen_wire::mesh::{SERVER_ID_BYTES_MAX, is_server_id};

/// The file in the data directory.
const ID_FILE: &str = "server-id";

/// Why this broker has no server id.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error(
        "{path:?} cannot be used: {source}; {}",
        queen_store::disk::remedy(source, "set QUEEN_SERVER_ID, or make the file readable")
    )]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// The file has no valid id.
    #[error("{path:?} has no valid server id; set QUEEN_SERVER_ID, or remove the file")]
    Malformed {
        /// The file.
        path: PathBuf,
    },
}

/// The configured id, or the one in the data directory, which is made if there is none.
///
/// # Errors
/// See [`IdentityError`].
pub fn server_id(set: Option<&str>, data_dir: &Path) -> Result<String, IdentityError> {
    if let Some(id) = set {
        return Ok(id.to_owned());
    }
    let path = data_dir.join(ID_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => {
            let id = text.trim_start_matches('\u{feff}').trim_end();
            if is_server_id(id) { Ok(id.to_owned()) } else { Err(IdentityError::Malformed { path }) }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let id = new_id(&rustix::system::uname().nodename().to_string_lossy());
            store_id(&id, data_dir, &path).map_err(|source| IdentityError::Unusable { path, source })?;
            Ok(id)
        }
        Err(source) => Err(IdentityError::Unusable { path, source }),
    }
}

fn new_id(host: &str) -> String {
    let digits = format!("-{:08x}", random::number() as u32);
    let fits = |char: &char| char.is_ascii_alphanumeric() || matches!(char, '.' | '-' | '_');
    let host: String = host.chars().filter(fits).take(SERVER_ID_BYTES_MAX - digits.len()).collect();
    format!("{}{digits}", if host.is_empty() { "queen" } else { &host })
}

/// Stores the id. The file is written completely or not at all.
fn store_id(id: &str, data_dir: &Path, path: &Path) -> io::Result<()> {
    let fresh = path.with_extension("new");
    let mut file = File::create(&fresh)?;
    writeln!(file, "{id}")?;
    file.sync_all()?;
    fs::rename(&fresh, path)?;
    File::open(data_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_made_once_and_stored() {
        let dir = tempfile::tempdir().unwrap();
        let id = server_id(None, dir.path()).unwrap();
        assert!(is_server_id(&id), "{id}");
        assert_eq!(id.rsplit_once('-').unwrap().1.len(), 8);
        assert_eq!(server_id(None, dir.path()).unwrap(), id);
        assert_ne!(server_id(None, tempfile::tempdir().unwrap().path()).unwrap(), id);
    }

    #[test]
    fn a_file_that_an_editor_of_windows_has_saved_keeps_its_id() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(ID_FILE), "\u{feff}queen-1\r\n").unwrap();
        assert_eq!(server_id(None, dir.path()).unwrap(), "queen-1");
    }

    #[test]
    fn a_configured_id_is_not_stored() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(server_id(Some("queen-1"), dir.path()).unwrap(), "queen-1");
        assert!(fs::read_dir(dir.path()).unwrap().next().is_none());
    }

    #[test]
    fn every_host_name_leads_to_a_valid_id() {
        for host in ["", "a b\"c", "büro", &"x".repeat(500)] {
            assert!(is_server_id(&new_id(host)), "{host}");
        }
    }

    #[test]
    fn a_file_without_a_valid_id_is_reported_with_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["", "two words\n"] {
            fs::write(dir.path().join(ID_FILE), text).unwrap();
            let error = server_id(None, dir.path()).unwrap_err().to_string();
            assert!(error.contains(ID_FILE) && error.contains("QUEEN_SERVER_ID"), "{error}");
        }
    }
}
