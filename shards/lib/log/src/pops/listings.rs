//! Remembers the queues that a group pops by namespace or task, so that a pop neither reads nor visits all of them.
//!
//! A listing is made by a pop that has read its queues in one page, and has prepared its group on them. It is forgotten as
//! soon as one of them comes, goes or changes its priority, or the group there is changed or evicted. So its slots are valid.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{id::QueueId, row::QueueRow, store::JobId};

use super::discovery::{Page, Selection};
use crate::{GroupSlot, QueueSlot, meter::HashMap};

/// After this many new entries, all are forgotten. The size of listings follows that of the cached groups.
const ADDED_MAX: usize = 4096;

/// A tenant, a namespace and a task.
type Filter = (TenantId, Option<Arc<str>>, Option<Arc<str>>);

/// All queues of a selection.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(super) page: Page,
    /// The queues with the group on each, by priority from the highest. Those of a priority are in a cycle of turns.
    pub(super) tiers: Vec<(i64, Vec<(QueueId, GroupSlot)>)>,
    /// The queues that are not in `tiers`, because the pop had no right to read them.
    pub(super) forbidden: Vec<QueueSlot>,
}

#[derive(Debug)]
struct Entry {
    /// Nothing has changed since this job started.
    since: JobId,
    listing: Option<Arc<Listing>>,
}

/// The listings, by what is popped and by the group's name.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    entries: HashMap<Filter, HashMap<Arc<str>, Entry>>,
    added: usize,
}

impl Listings {
    pub(super) fn get(&self, (tenant, namespace, task, group): Selection) -> Option<Arc<Listing>> {
        self.entries.get(&(tenant, namespace, task))?.get(&group)?.listing.clone()
    }

    /// Begins to watch for changes, because a page is about to be read.
    pub(super) fn watch(&mut self, (tenant, namespace, task, group): Selection, last_job: JobId) {
        if self.added == ADDED_MAX {
            self.forget_all();
        }
        self.entries.entry((tenant, namespace, task)).or_default().entry(group).or_insert_with(|| {
            self.added += 1;
            Entry { since: last_job, listing: None }
        });
    }

    /// Keeps a listing, unless something may have changed since its page was read.
    pub(super) fn keep(&mut self, (tenant, namespace, task, group): Selection, listing: Listing) {
        let entry = self.entries.get_mut(&(tenant, namespace, task)).and_then(|groups| groups.get_mut(&group));
        if let Some(entry) = entry.filter(|entry| entry.since < listing.page.job) {
            entry.listing = Some(Arc::new(listing));
        }
    }

    /// Takes a queue's row from the store. `cached` is the one that was known.
    pub(crate) fn note_row(&mut self, cached: Option<&QueueRow>, row: &QueueRow) {
        let is_same = |old: &QueueRow| {
            (&old.namespace, &old.task, old.options.priority) == (&row.namespace, &row.task, row.options.priority)
                && old.options.has_job_options == row.options.has_job_options
        };
        if !cached.is_some_and(is_same) {
            cached.into_iter().chain([row]).for_each(|row| self.forget(row, None));
        }
    }

    /// Forgets the listings that a queue belongs in: those of one group, or of all.
    pub(crate) fn forget(&mut self, queue: &QueueRow, group: Option<&str>) {
        if self.entries.is_empty() {
            return;
        }
        for namespace in [None, Some(&queue.namespace)] {
            for task in [None, Some(&queue.task)] {
                let filter = (queue.tenant, namespace.cloned(), task.cloned());
                match (group, self.entries.get_mut(&filter)) {
                    (Some(group), Some(groups)) => drop(groups.remove(group)),
                    _ => drop(self.entries.remove(&filter)),
                }
            }
        }
    }

    pub(crate) fn forget_all(&mut self) {
        *self = Self::default();
    }
}

#[cfg(feature = "invariants")]
impl<F: crate::ops::feature::Feature> crate::core::Core<F> {
    /// A listing has only queues of its selection, at their priorities, and its group is prepared on each.
    pub(crate) fn check_listings(&self) {
        for ((tenant, namespace, task), groups) in &self.listings.entries {
            let listings = groups.iter().filter_map(|(name, entry)| Some((name, entry.listing.as_ref()?)));
            for (name, listing) in listings {
                for (priority, tier) in &listing.tiers {
                    for &(id, group) in tier {
                        let group = &self.groups[group];
                        let row = &self.cache[group.queue].row;
                        assert_eq!((id, name, *priority), (row.id, &group.name, self.priority_of(group.queue)));
                        assert_eq!(self.cache.queue(*tenant, &row.name), Some(group.queue), "a listed queue exists");
                        assert!(
                            namespace.iter().all(|it| *it == row.namespace) && task.iter().all(|it| *it == row.task)
                        );
                        assert!(group.row.is_some() && group.scan.is_some(), "a listed group is prepared");
                    }
                }
            }
        }
    }
}
