//! Puts the pages of a survey together into whole queues.

use std::{mem, sync::Arc};

use hashbrown::HashMap;
use queen_contracts::survey::GroupFindings;
use queen_coop as coop;
use queen_model::row::QUEUE_MODE;

/// What was found in all partitions of a queue.
#[derive(Default)]
pub(super) struct QueueFindings {
    /// One for each group, and at least one.
    rows: Vec<GroupFindings>,
    /// How often the end of a page came before it was complete.
    page_ends: u32,
}

impl QueueFindings {
    /// Whether its partitions fill at least one page.
    pub(super) fn is_wide(&self) -> bool {
        self.page_ends > 1
    }

    /// Any row, for the queue's id, tenant and name.
    pub(super) fn any(&self) -> &GroupFindings {
        &self.rows[0]
    }

    /// The groups to list. Queue mode only counts where it is used: Kafka's clients read some topics without any group.
    pub(super) fn groups(&self) -> impl Iterator<Item = &GroupFindings> {
        self.rows.iter().filter(|of| &*of.group != QUEUE_MODE || of.is_known || of.backlog.dead > 0)
    }

    /// The groups for which messages wait. Until there is one, all messages wait, which is the backlog of queue mode.
    pub(super) fn consumers(&self) -> impl Iterator<Item = &GroupFindings> {
        let has_groups = self.rows.iter().any(|of| of.is_known);
        self.rows.iter().filter(move |of| of.is_known || !has_groups)
    }
}

/// Holds the rows of the queue that was read last, which may continue on the next page.
#[derive(Default)]
pub(super) struct PageJoiner {
    last_queue: QueueFindings,
    /// The places of its groups among its rows.
    places: HashMap<Arc<str>, usize>,
}

impl PageJoiner {
    /// Takes the rows of a page, and returns the queues that are complete with them.
    pub(super) fn join(&mut self, rows: Vec<GroupFindings>, is_last_page: bool) -> Vec<QueueFindings> {
        let mut complete = Vec::new();
        for found in rows {
            coop::spend(1);
            if self.last_queue.rows.first().is_some_and(|last| last.queue != found.queue) {
                self.places = HashMap::new();
                complete.push(mem::take(&mut self.last_queue));
            }
            let place = *self.places.entry(Arc::clone(&found.group)).or_insert(self.last_queue.rows.len());
            match self.last_queue.rows.get_mut(place) {
                Some(known) => {
                    known.is_known |= found.is_known;
                    known.backlog.add(found.backlog);
                }
                None => self.last_queue.rows.push(found),
            }
        }
        if !is_last_page {
            self.last_queue.page_ends += 1;
        } else if !self.last_queue.rows.is_empty() {
            self.places = HashMap::new();
            complete.push(mem::take(&mut self.last_queue));
        }
        complete
    }
}
