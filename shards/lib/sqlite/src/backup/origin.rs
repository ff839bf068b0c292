//! Which backup a store was restored from.
//!
//! A restored store has an id of its own, because it lacks what the old one got after that backup. So it can replace no
//! backup but the one that it came from. It knows that one by a checksum of its database.

use std::{fs, io, path::Path};

use super::checksum;

/// The file in the data directory that has the checksum.
pub(super) const ORIGIN_FILE: &str = "queen.origin";

/// Notes the origin of a copy whose database has not been opened yet. Returns its checksum.
pub(super) fn write(copy: &Path) -> io::Result<String> {
    checksum::write(copy, ORIGIN_FILE)
}

/// Whether the store in `data_dir` was restored from this backup, as it is now.
pub(super) fn is_restored_from(data_dir: &Path, backup: &Path) -> bool {
    let origin = fs::read_to_string(data_dir.join(ORIGIN_FILE));
    origin.is_ok_and(|origin| checksum::of(backup).is_ok_and(|sum| sum == origin))
}
