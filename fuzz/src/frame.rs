//! The frames of the embedded store's journal.

use queen_store::journal_frame::{HEADER_BYTES, Header, Rows};

const SALT: u64 = 7;

/// Any bytes are read as a header and as rows without a panic, also behind checksums that are right. Rows that are accepted
/// keep their meaning when they are stored again, and are no rows with a byte less or more.
///
/// # Panics
/// If that does not hold.
pub fn journal_frame(data: &[u8]) {
    if let Some(stored) = data.first_chunk::<HEADER_BYTES>() {
        assert!(Header::decode(stored, SALT, 0).is_none_or(|header| header.encode(SALT, 0) == *stored));
    }
    let Some((&[rows_bytes, bytes], content)) = data.split_first_chunk() else { return };
    let rows = &content[..content.len().min(rows_bytes.into())];
    let header = Header {
        rows_bytes: rows.len() as u64,
        bytes: u64::from(bytes).pow(4),
        rows_sum: queen_store::checksum([rows]),
        ..Header::default()
    };
    let stored = header.encode(SALT, 8);
    assert!(Header::decode(&stored, SALT, 0).is_none() && Header::decode(&stored, SALT + 1, 8).is_none());
    assert!(Header::decode(&stored, SALT, 8).is_none_or(|read| read == header));
    let (in_frame, Some(read)) = (header.rows_in(content), Rows::decode(rows)) else { return };
    assert!(in_frame.is_none_or(|in_frame| in_frame == read));
    assert_eq!(Rows::decode(&read.encode()), Some(read));
    assert_eq!(Rows::decode(&rows[..rows.len() - 1]), None);
    assert_eq!(Rows::decode(&[rows, &[0]].concat()), None);
}
