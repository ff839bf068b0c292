//! The checksum of a backup's database. SQLite has none of its own, so a changed bit in a message, a key or an offset would
//! pass every other check.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::Path,
};

use queen_coop as coop;
use xxhash_rust::xxh3::Xxh3;

use super::{DATABASE_FILES, restore::BROKER_LOCK_FILE};
use crate::disk::steps::COPY_BYTES;

/// The file beside the database that has it: XXH3 with 128 bits, as a line of hex digits.
pub(super) const CHECKSUM_FILE: &str = "queen.checksum";

/// Computes the checksum of the database in a directory, and stores it there under this name.
pub(super) fn write(directory: &Path, name: &str) -> io::Result<String> {
    let (sum, mut file) = (of(directory)?, File::create_new(directory.join(name))?);
    file.write_all(sum.as_bytes())?;
    file.sync_all().map(|()| sum)
}

/// The checksum that a backup's database should have. Backups of earlier releases have none. Nor does one count once a
/// broker has served from the directory.
pub(super) fn expected(backup: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(backup.join(CHECKSUM_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok((!backup.join(BROKER_LOCK_FILE).exists()).then_some(read?)),
    }
}

/// Reads the whole database in a directory.
pub(super) fn of(directory: &Path) -> io::Result<String> {
    let (mut sum, mut buffer) = (Xxh3::new(), vec![0; COPY_BYTES]);
    for path in DATABASE_FILES.map(|name| directory.join(name)).iter().filter(|path| path.exists()) {
        let mut file = File::open(path)?;
        while let bytes @ 1.. = file.read(&mut buffer)? {
            sum.update(&buffer[..bytes]);
            coop::spend_bytes(bytes / 2);
        }
    }
    Ok(format!("{:032x}\n", sum.digest128()))
}
