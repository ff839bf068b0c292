//! The spans of a group's cached cursors, and when they make a partition a candidate.

use std::sync::Arc;

use queen_model::spans::{
    Spans,
    shelf::{ShelfPage, ShelfRead},
};

use crate::{
    PartitionSlot,
    groups::{Availability, CursorState, Group},
    meter::HashMap,
    picker::{Position, spans_of_run},
    rows::{Partition, Queue, shrink},
};

/// Cursors with larger spans count as [delayed](crate::groups::timed), so that a refresh reads only a few of them again.
const REREAD_BYTES_MAX: usize = 4096;

/// The spans of those cursors that had any when they were last read or written.
#[derive(Debug, Default)]
pub(crate) struct CachedSpans {
    spans: HashMap<PartitionSlot, Spans>,
    pages: HashMap<PartitionSlot, Arc<CachedPage>>,
    bytes: usize,
    /// How many of the spans are full.
    full: usize,
    last_consumer: Consumer,
    has_shelves: bool,
}

/// A page of a shelf, which is kept until that changes.
pub(crate) type CachedPage = (Arc<ShelfRead>, ShelfPage);

/// How a consumer takes new messages.
#[derive(Clone, Copy, Debug, Default)]
enum Consumer {
    /// As the queue's options say.
    #[default]
    Pop,
    /// In whole runs, whatever they say.
    OrderedPop,
    /// One by one, whatever they say.
    ShareMember,
}

impl CachedSpans {
    pub(crate) fn get(&self, partition: PartitionSlot) -> Spans {
        self.spans.get(&partition).cloned().unwrap_or_default()
    }

    pub(crate) fn has(&self, partition: PartitionSlot) -> bool {
        self.spans.contains_key(&partition)
    }

    pub(crate) fn set(&mut self, partition: PartitionSlot, spans: Spans) {
        if self.bytes + spans.bytes() == 0 {
            return;
        }
        if self.pages.get(&partition).is_some_and(|page| Some(page.0.shelf) != spans.shelf()) {
            self.bytes -= self.pages.remove(&partition).map_or(0, |old| size_of_val(&old.1.messages[..]));
        }
        (self.bytes, self.full) = (self.bytes + spans.bytes(), self.full + usize::from(spans.is_full()));
        let old = if spans.is_none() { self.spans.remove(&partition) } else { self.spans.insert(partition, spans) };
        let old = old.unwrap_or_default();
        (self.bytes, self.full) = (self.bytes - old.bytes(), self.full - usize::from(old.is_full()));
        shrink::map(&mut self.spans);
    }

    pub(crate) fn has_full(&self) -> bool {
        self.full > 0
    }

    pub(crate) fn page(&self, partition: PartitionSlot) -> Option<&Arc<CachedPage>> {
        self.pages.get(&partition)
    }

    /// Keeps a page, unless its shelf has changed or has one already.
    pub(crate) fn set_page(&mut self, partition: PartitionSlot, page: CachedPage) {
        if self.get(partition).shelf() == Some(page.0.shelf) && !self.pages.contains_key(&partition) {
            self.bytes += size_of_val(&page.1.messages[..]);
            self.pages.insert(partition, Arc::new(page));
        }
    }

    pub(crate) fn enable_shelves(&mut self) {
        self.has_shelves = true;
    }

    /// [Shortens](Spans::shortened) a cursor's leases. Returns whether that has changed any.
    pub(crate) fn shorten(&mut self, partition: PartitionSlot, latest_us: i64) -> bool {
        let shortened = self.spans.get(&partition).and_then(|spans| spans.shortened(latest_us));
        shortened.map(|spans| self.set(partition, spans)).is_some()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn keep_order(&mut self, keeps_order: bool) {
        self.last_consumer = if keeps_order { Consumer::OrderedPop } else { Consumer::Pop };
    }

    pub(crate) fn serve_members(&mut self) {
        self.last_consumer = Consumer::ShareMember;
    }
}

impl Group {
    /// Whether its pops lease new messages one by one.
    pub(crate) fn leases_messages(&self, queue: &Queue) -> bool {
        match self.spans.last_consumer {
            Consumer::Pop => queue.row.options.leases_messages() && self.row.as_ref().is_none_or(|row| !row.conflation),
            Consumer::OrderedPop => false,
            Consumer::ShareMember => true,
        }
    }

    /// Whether a pop of a partition follows the rules for leases per message.
    pub(crate) fn is_shared(&self, partition: PartitionSlot, queue: &Queue) -> bool {
        self.leases_messages(queue)
            || self.spans.has(partition) && matches!(self.cursor_state(partition), CursorState::Row(_))
    }

    /// The [availability](Self::availability) of such a partition.
    pub(crate) fn shared_availability(
        &self,
        (key, position): (PartitionSlot, &Position),
        partition: &Partition,
        queue: &Queue,
        now_us: i64,
    ) -> Availability {
        let mut spans = self.spans.get(key);
        if spans.is_none() && position.next < position.run_end {
            spans = Spans::new(&spans_of_run(position));
        }
        // Removed messages count as lag, and against `maxSize`, until a write drops them.
        let mut removed = spans.iter().take_while(|span| span.from < partition.log_start);
        if position.next < partition.log_start && removed.any(|span| span.hold.live_lease(now_us).is_none()) {
            return Availability::Now;
        }
        // A full row makes room by shelving what has no lease.
        let has_room =
            !spans.is_full() || self.spans.has_shelves && spans.iter().any(|span| span.hold.lease_id().is_none());
        let shelf = spans.shelf().filter(|_| has_room);
        let shelf_us = shelf.map(|shelf| if shelf.first < partition.log_start { now_us } else { shelf.due_us });
        let first_new = position.run_end.max(partition.log_start);
        let new_us = if first_new >= partition.readable_end() && !partition.stale {
            None
        } else if self.leases_messages(queue) && has_room {
            Some(self.visible_us(first_new, partition, queue))
        } else if spans.iter().next().map_or(position.run_end.max(position.next), |first| first.from)
            < partition.log_start
        {
            // Removed messages stand in the way of new ones.
            Some(now_us)
        } else {
            queue.may_be_compacted().then(|| self.cursors[&key].recheck_delay_us)
        };
        match new_us.into_iter().chain(spans.first_due_us()).chain(shelf_us).min() {
            None => Availability::Nothing,
            Some(at_us) if at_us > now_us && spans.bytes() > REREAD_BYTES_MAX => Availability::Delayed(at_us),
            Some(at_us) if at_us > now_us => Availability::Later(at_us),
            Some(_) => Availability::Now,
        }
    }
}
