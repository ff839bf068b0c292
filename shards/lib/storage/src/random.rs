//! Random values for ids and for the versions of rows.

pub use queen_runtime::random::bytes;

/// A random number, signed as the databases' integers are.
pub fn number() -> i64 {
    queen_runtime::random::number().cast_signed()
}
