//! The columns of a cursor whose leases are per message.

use queen_model::{
    id::LeaseId,
    row::{CursorRow, Failures},
    spans::Spans,
    store::CursorWrite,
};

/// Lower than in the databases, so that it is reached.
const LISTED_BYTES_MAX: usize = 80;

/// A row as a load of one cursor returns it. It shares no memory with the store.
pub(super) fn loaded(row: &CursorRow) -> CursorRow {
    CursorRow { spans: Spans::from_stored(row.spans.stored()), ..row.clone() }
}

/// The same for a load of many.
pub(super) fn listed(row: &CursorRow) -> CursorRow {
    let stored = row.spans.stored().map(|bytes| if bytes.len() > LISTED_BYTES_MAX { &[] } else { bytes });
    CursorRow { spans: Spans::from_stored(stored), ..row.clone() }
}

pub(super) fn has_lease(row: &CursorRow, id: LeaseId) -> bool {
    row.lease.is_some_and(|lease| lease.id == id)
        || row.spans.stored().unwrap_or_default().windows(id.0.len()).any(|bytes| bytes == id.0)
}

pub(super) fn check(write: &CursorWrite) {
    if !write.spans.is_none() {
        assert_eq!(write.spans.iter().next().map(|first| first.from), Some(write.next), "{write:?}");
        assert!(write.spans.iter().all(|span| span.to <= write.run_end), "{write:?}");
        assert_eq!((write.lease, write.failures), (None, Failures::default()), "those belong in the spans");
    }
}
