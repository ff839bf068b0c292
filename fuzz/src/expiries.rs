//! The stored counts of a cursor's expired leases.

use queen_model::expiries::Expiries;

/// Any bytes are read without a panic, can be counted on, and keep their meaning when they are stored again.
///
/// # Panics
/// If that does not hold.
pub fn expiries(data: &[u8]) {
    let read = Expiries::decode(data);
    let stored = Expiries::decode(&read.encode().unwrap_or_default());
    for offset in [0, data.len() as u64, u64::MAX - 1] {
        assert_eq!(stored.of(offset), read.of(offset));
        assert!(read.plus_run(offset + 1).of(0) > 0);
    }
}
