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
    let counts = read.counts(0, 1);
    assert_eq!(counts.leased + counts.delayed + counts.due, read.unfinished().unwrap_or(0));
    assert!(Spans::from_stored(Spans::new(&spans).stored()).iter().eq(spans));
}
