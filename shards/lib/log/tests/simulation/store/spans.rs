//! The columns and the shelf of a cursor whose leases are per message.

use std::collections::BTreeMap;

use queen_model::{
    id::LeaseId,
    row::{CursorRow, Failures},
    spans::{
        Hold, Span, Spans,
        shelf::{ShelfPage, ShelfRead, ShelfWrite, Shelved},
    },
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

/// The spans of a cursor after a write.
pub(super) fn after(write: &CursorWrite, before: Option<&CursorRow>) -> Spans {
    let Some(changes) = write.spans.changes() else { return checked(write, write.spans.clone()) };
    let before = &before.expect("it has the list").spans;
    let list = &before.stored().expect("it has the list")[before.changes().map_or(0, <[u8]>::len)..];
    checked(write, Spans::from_stored(Some(&[changes, list].concat())))
}

fn checked(write: &CursorWrite, spans: Spans) -> Spans {
    assert_eq!(spans.unfinished(), write.spans.unfinished(), "{write:?}");
    if !spans.is_none() {
        let firsts = spans.iter().map(|first| first.from).take(1).chain(spans.shelf().map(|shelf| shelf.first));
        assert_eq!(firsts.min(), Some(write.next), "{write:?}");
        assert!(spans.iter().all(|span| span.to <= write.run_end), "{write:?}");
        assert_eq!((write.lease, write.failures), (None, Failures::default()), "those belong in the spans");
    }
    spans
}

/// The rows of all shelves.
#[derive(Clone, Debug, Default)]
pub struct Shelves(BTreeMap<(i64, u64), Shelved>);

impl Shelves {
    fn from(&self, shelf: i64, offset: u64) -> impl Iterator<Item = Shelved> {
        self.0.range((shelf, offset)..=(shelf, u64::MAX)).map(|(_, &message)| message)
    }

    /// Changes the shelf of a cursor that has been written, and checks what that says about it.
    pub(super) fn write(&mut self, row: &CursorRow, write: &ShelfWrite) {
        for offset in &write.taken {
            assert!(self.0.remove(&(write.shelf, *offset)).is_some(), "{offset} is not on the shelf");
        }
        for &message in &write.put {
            assert!(self.0.insert((write.shelf, message.offset), message).is_none(), "{message:?} is shelved twice");
        }
        let Some(shelf) = row.spans.shelf() else { return };
        let messages = || self.from(shelf.id, shelf.first);
        let (first, due_us) = (messages().next().map(|it| it.offset), messages().map(|it| it.due_us).min());
        assert_eq!((messages().count() as u64, first, due_us), (shelf.messages, Some(shelf.first), Some(shelf.due_us)));
    }

    pub(super) fn read(&self, read: &ShelfRead) -> ShelfPage {
        let mut all = Vec::from_iter(self.from(read.shelf.id, read.from));
        all.sort_by_key(|message| message.due_us);
        let due = all.partition_point(|message| message.due_us <= read.until_us).min(read.limit as usize);
        let (named, rest): (Vec<_>, Vec<_>) =
            all.drain(due..).partition(|message| read.offsets.contains(&message.offset));
        let removed =
            self.from(read.shelf.id, read.shelf.first).take_while(|message| message.offset < read.from).count();
        let rest = rest.iter().map(|message| message.offset).min().zip(rest.first().map(|message| message.due_us));
        ShelfPage { messages: [all, named].concat(), removed: removed as u64, rest }
    }

    /// Removes the rows that do not count.
    pub(super) fn prune<'a>(&mut self, cursors: impl Iterator<Item = &'a CursorRow>) {
        let kept = BTreeMap::from_iter(cursors.filter_map(|row| Some((row.spans.shelf()?.id, row.next))));
        self.0.retain(|(shelf, offset), _| kept.get(shelf).is_some_and(|next| offset >= next));
    }

    /// All unfinished messages of a cursor, in order.
    pub fn spans_of(&self, row: &CursorRow) -> Vec<Span> {
        let shelved = row.spans.shelf().into_iter().flat_map(|shelf| self.from(shelf.id, shelf.first));
        let shelved = shelved.map(|Shelved { offset, due_us, failures, expiries }| Span {
            from: offset,
            to: offset + 1,
            failures,
            expiries,
            hold: Hold::Delayed(due_us),
        });
        let mut spans = Vec::from_iter(row.spans.iter().chain(shelved));
        spans.sort_by_key(|span| span.from);
        assert!(
            spans.is_sorted_by(|one, next| one.to <= next.from),
            "a message is in the row and on the shelf: {spans:?}"
        );
        spans
    }
}
