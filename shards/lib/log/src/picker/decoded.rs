//! Keeps the last spans that were decoded or encoded. Otherwise each of the many operations that wait for a cursor would decode
//! them again, which takes about 0.2 ms for a full bound.

use std::{cell::RefCell, collections::VecDeque, sync::Arc};

use queen_model::spans::{Span, Spans};

/// Enough for a few busy cursors, before and after their writes.
const ENTRIES_MAX: usize = 8;

/// Smaller spans are quickly decoded, and would only displace large ones.
const KEPT_BYTES_MIN: usize = 512;

/// Spans in both forms, the newest first.
#[derive(Debug, Default)]
pub(crate) struct DecodedSpans(RefCell<VecDeque<(Spans, Arc<Vec<Span>>)>>);

impl DecodedSpans {
    pub(crate) fn decode(&self, stored: &Spans) -> Arc<Vec<Span>> {
        if let Some((_, known)) = self.0.borrow().iter().find(|(of, _)| of == stored) {
            return Arc::clone(known);
        }
        let spans = Arc::new(stored.iter().collect());
        self.keep(stored, &spans);
        spans
    }

    pub(super) fn keep(&self, stored: &Spans, spans: &Arc<Vec<Span>>) {
        if stored.bytes() >= KEPT_BYTES_MIN {
            let mut entries = self.0.borrow_mut();
            entries.truncate(ENTRIES_MAX - 1);
            entries.push_front((stored.clone(), Arc::clone(spans)));
        }
    }
}
