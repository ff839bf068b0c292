//! Which partitions of a queue a count has to read: those that had pending messages at the last one, or were written since.
//!
//! The partitions are divided into pages by their numbers, and each page has one span that covers its busy ones. Each count also
//! reads one page whole, in turn. That shows a group which another broker has registered, and in time whatever else is not
//! reported. So a queue of one page is always read whole.

use std::{collections::BTreeMap, mem, sync::Arc};

use queen_model::bound::{PendingPage, Span};

use crate::meter::{HashSet, tick};

#[derive(Debug, Default)]
pub(super) struct Pages {
    /// By the number after which each begins. There is none before the first count.
    busy: BTreeMap<u64, Option<Span>>,
    /// Whether all other partitions are known to be idle.
    is_current: bool,
    /// Whether the count under way, or the last, reads all partitions.
    reads_all: bool,
    /// The groups that were registered when all were read.
    registered: HashSet<Arc<str>>,
    turn: usize,
}

impl Pages {
    pub(super) fn are_several(&self) -> bool {
        self.busy.len() > 1
    }

    /// Notes partitions of one page that may have pending messages.
    pub(super) fn mark(&mut self, span: Span) {
        if let Some((_, busy)) = self.busy.range_mut(..=span.after).next_back() {
            *busy = Some(busy.map_or(span, |busy| busy.join(span)));
        }
    }

    pub(super) fn mark_all(&mut self) {
        self.is_current = false;
    }

    /// Begins a count, and returns what it has to read. That is never nothing.
    pub(super) fn begin_count(&mut self) -> Vec<Span> {
        self.reads_all = !mem::replace(&mut self.is_current, true) || !self.are_several();
        if self.reads_all {
            (self.busy, self.registered) = ([(0, None)].into(), HashSet::default());
            return vec![Span::ALL];
        }
        self.turn = (self.turn + 1) % self.busy.len();
        let mut starts = self.busy.keys().copied().skip(self.turn);
        let whole = Span { after: starts.next().unwrap_or(0), last: starts.next().unwrap_or(Span::ALL.last) };
        self.mark(whole);
        self.busy.values_mut().inspect(|_| tick()).filter_map(Option::take).collect()
    }

    /// Takes what a read has found. Returns `false` if the count cannot rely on the idle partitions after all.
    pub(super) fn note_read(&mut self, page: &PendingPage) -> bool {
        if let Some(span) = page.busy {
            self.mark(span);
        }
        if let Some(Span { after, .. }) = page.rest {
            self.split(after);
        }
        if self.reads_all {
            self.registered.extend(page.registered.iter().cloned());
        }
        let is_expected = !page.has_keys && page.registered.iter().all(|group| self.registered.contains(group));
        self.is_current &= is_expected;
        self.reads_all || is_expected
    }

    /// Begins a new page after a number.
    fn split(&mut self, at: u64) {
        let (_, busy) = self.busy.range_mut(..at).next_back().expect("the first page begins after 0");
        let upper = busy.filter(|span| span.last > at).map(|span| Span { after: span.after.max(at), ..span });
        *busy = busy.filter(|span| span.after < at).map(|span| Span { last: span.last.min(at), ..span });
        self.busy.insert(at, upper);
    }
}
