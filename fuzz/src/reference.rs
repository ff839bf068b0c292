//! The reference that a segment's row has to a body which lies elsewhere.

use queen_store::Reference;

/// Any bytes are read without a panic. What is accepted begins as form 2 does, keeps its meaning when it is stored again,
/// and is no reference with a byte less or more.
///
/// # Panics
/// If that does not hold.
pub fn reference(data: &[u8]) {
    let Some(read) = Reference::decode(data) else { return };
    assert!(matches!(data, [1 | 2, 2, ..]) && data.len() <= Reference::BYTES_MAX);
    assert_eq!(data.last_chunk(), Some(&read.sum.to_le_bytes()));
    let stored = read.encode();
    assert!(stored.len() <= data.len());
    assert_eq!(Reference::decode(&stored), Some(read));
    assert_eq!(Reference::decode(&data[..data.len() - 1]), None);
    assert_eq!(Reference::decode(&[data, &[0]].concat()), None);
}
