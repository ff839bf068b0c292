//! The stored spans of a cursor whose leases are per message.

use queen_model::spans::Spans;

/// Any bytes are read without a panic, give sorted spans that can be counted, and keep their meaning when they are stored again.
///
/// # Panics
/// If that does not hold.
pub fn spans(data: &[u8]) {
    let read = Spans::from_stored(Some(data));
    let spans: Vec<_> = read.iter().collect();
    assert!(spans.iter().flat_map(|span| [span.from, span.to]).is_sorted());
    let (counts, shelved) = (read.counts(0, 1), read.shelf().map_or(0, |shelf| shelf.messages));
    let has_no_list = read.changes() == read.stored();
    assert!(has_no_list || counts.leased + counts.delayed + counts.due + shelved == read.unfinished().unwrap_or(0));
    for kept in [&spans[..], &spans[spans.len().min(1)..]] {
        let again = Spans::from_stored(read.followed_by(kept, read.shelf()).stored());
        assert!(again.iter().eq(kept.iter().copied()) && again.shelf() == read.shelf());
    }
}
