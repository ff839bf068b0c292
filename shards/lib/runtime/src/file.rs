//! Reads small files that settings name, such as certificates and keys.

use std::{fmt, fs, path::Path};

/// Reads a whole file and parses it. Blocks on the disk.
///
/// # Errors
/// What is wrong, as a text that follows the file's name: that it cannot be read, or the error of `parse`.
pub fn parse_file<T, E: fmt::Display>(path: &Path, parse: fn(&[u8]) -> Result<T, E>) -> Result<T, String> {
    let file = fs::read(path).map_err(|error| format!("cannot be read: {error}"))?;
    parse(&file).map_err(|error| error.to_string())
}
