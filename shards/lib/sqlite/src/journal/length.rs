//! Tells a file of the journal that the broker has trimmed from one that has lost its end.
//!
//! Only the file knows how many frames it has, so its length is all that can show a loss. It has its full size until it is
//! sealed. The database cannot say whether it is: on a full disk the trim comes first, to make room for that commit. So a
//! trim leaves an odd length as its mark.

use super::rows::FileRow;
use crate::bodies::file::BLOCK_BYTES;

/// What a trimmed file has beyond its last whole block.
const MARK_BYTES: u64 = 5;

/// The length to trim a file to, if its last frame ends here.
pub(crate) fn trimmed_bytes(end: u64) -> u64 {
    end.next_multiple_of(BLOCK_BYTES as u64) + MARK_BYTES
}

/// Whether a file of this length may have lost frames.
pub(super) fn is_truncated(row: &FileRow, bytes: u64) -> bool {
    bytes < row.applied_bytes || bytes < row.allocated_bytes && bytes % BLOCK_BYTES as u64 != MARK_BYTES
}
