//! Which backup a store was restored from.
//!
//! A restored store has an id of its own, because it lacks what the old one got after that backup. So it can replace no
//! backup but the one that it came from. It knows that one by a checksum of its database.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::Path,
};

use xxhash_rust::xxh3::Xxh3;

use super::DATABASE_FILES;

/// The file in the data directory that has the checksum.
pub(super) const ORIGIN_FILE: &str = "queen.origin";

/// Notes the origin of a copy whose database has not been opened yet.
pub(super) fn write(copy: &Path) -> io::Result<()> {
    let mut file = File::create_new(copy.join(ORIGIN_FILE))?;
    file.write_all(checksum(copy)?.as_bytes())?;
    file.sync_all()
}

/// Whether the store in `data_dir` was restored from this backup, as it is now.
pub(super) fn is_restored_from(data_dir: &Path, backup: &Path) -> bool {
    let origin = fs::read_to_string(data_dir.join(ORIGIN_FILE));
    origin.is_ok_and(|origin| checksum(backup).is_ok_and(|sum| sum == origin))
}

fn checksum(directory: &Path) -> io::Result<String> {
    let (mut sum, mut buffer) = (Xxh3::new(), vec![0; 1 << 20]);
    for path in DATABASE_FILES.map(|name| directory.join(name)).iter().filter(|path| path.exists()) {
        let mut file = File::open(path)?;
        while let bytes @ 1.. = file.read(&mut buffer)? {
            sum.update(&buffer[..bytes]);
        }
    }
    Ok(format!("{:032x}\n", sum.digest128()))
}
