//! Converts limits to and from their columns: 64 bits with a sign, never negative.

/// A limit as it is stored. Larger values become the maximum.
pub fn to_stored(limit: u64) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX)
}

/// A stored limit, if there is one.
pub fn from_stored(limit: Option<i64>) -> Option<u64> {
    limit.map(i64::cast_unsigned)
}
