//! The newest declaration or deletion of every queue that a shard knows of.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashSet, VecDeque},
    ops::Bound,
};

use queen_contracts::store;
use queen_ids::QueueKey;
use queen_listener::kafka::unix_ms;
use queen_wire::peer::Declaration;

use super::announce::declaration;

/// How long a tombstone is kept.
const TOMBSTONE_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The maximum number of tombstones of a shard. Beyond that the oldest is removed early.
const TOMBSTONES_MAX: usize = 10_000;

/// The known declarations, and tombstones for the deleted ones.
#[derive(Default)]
pub(super) struct KnownDeclarations {
    entries: RefCell<BTreeMap<QueueKey, Entry>>,
    /// Tombstones, the oldest first.
    tombstones: RefCell<VecDeque<(u64, QueueKey)>>,
    /// Counts the changes of the entries.
    revision: Cell<u64>,
}

/// The latest declaration or deletion of a queue.
struct Entry {
    updated_at_ms: u64,
    /// The id of the node where it was made.
    origin: String,
    /// The options as the client sent them. `None` for a tombstone.
    options_text: Option<String>,
    /// The revision that added this entry.
    revision: u64,
}

impl KnownDeclarations {
    /// Whether a declaration is newer than the known one.
    pub(super) fn is_newer(&self, key: &QueueKey, updated_at_ms: u64, origin: &str) -> bool {
        self.entries
            .borrow()
            .get(key)
            .is_none_or(|entry| (entry.updated_at_ms, &*entry.origin) < (updated_at_ms, origin))
    }

    /// Whether the known declaration has the same time, but was made on another node.
    pub(super) fn is_tie(&self, key: &QueueKey, updated_at_ms: u64, origin: &str) -> bool {
        self.entries
            .borrow()
            .get(key)
            .is_some_and(|entry| entry.updated_at_ms == updated_at_ms && entry.origin != origin)
    }

    /// Whether a queue is declared. `None` if it never was, or if that is forgotten.
    pub(super) fn is_declared(&self, key: &QueueKey) -> Option<bool> {
        self.entries.borrow().get(key).map(|entry| entry.options_text.is_some())
    }

    /// The time for a declaration that is made now. It is later than that of the known one.
    pub(super) fn next_time_ms(&self, key: &QueueKey) -> u64 {
        let known_ms = self.entries.borrow().get(key).map_or(0, |entry| entry.updated_at_ms + 1);
        now_ms().max(known_ms)
    }

    /// Records a declaration, or a deletion if there are no options.
    pub(super) fn note(&self, key: &QueueKey, updated_at_ms: u64, origin: &str, options_text: Option<String>) {
        if options_text.is_none() {
            self.tombstones.borrow_mut().push_back((updated_at_ms, key.clone()));
        }
        let revision = self.revision.get() + 1;
        self.revision.set(revision);
        let entry = Entry { updated_at_ms, origin: origin.to_owned(), options_text, revision };
        self.entries.borrow_mut().insert(key.clone(), entry);
    }

    /// Removes tombstones that are too old or too many. Returns their keys.
    pub(super) fn forget_tombstones(&self) -> Vec<QueueKey> {
        let (mut entries, mut tombstones) = (self.entries.borrow_mut(), self.tombstones.borrow_mut());
        let mut removed = Vec::new();
        while let Some((deleted_ms, _)) = tombstones.front()
            && (is_tombstone_expired(*deleted_ms) || tombstones.len() > TOMBSTONES_MAX)
        {
            let (deleted_ms, key) = tombstones.pop_front().expect("there is a first one");
            // The queue may have been declared or deleted again since.
            let is_current = |entry: &Entry| entry.options_text.is_none() && entry.updated_at_ms == deleted_ms;
            if entries.get(&key).is_some_and(is_current) {
                entries.remove(&key);
                removed.push(key);
            }
        }
        removed
    }

    /// The first entry after a key, as an announcement.
    pub(super) fn next_after(&self, key: Option<&QueueKey>) -> Option<(QueueKey, Declaration)> {
        let entries = self.entries.borrow();
        let from = key.map_or(Bound::Unbounded, Bound::Excluded);
        let (key, entry) = entries.range((from, Bound::Unbounded)).next()?;
        Some((key.clone(), declaration(key, entry.updated_at_ms, &entry.origin, entry.options_text.clone())))
    }

    /// The revision that last changed a queue's entry.
    pub(super) fn revision_of(&self, key: &QueueKey) -> Option<u64> {
        self.entries.borrow().get(key).map(|entry| entry.revision)
    }

    /// The number of changes so far. [`forget_outdated`](Self::forget_outdated) needs it.
    pub(super) fn revision(&self) -> u64 {
        self.revision.get()
    }

    /// Compares the entries with all declarations in the common database, and removes those that are outdated.
    /// `revision` is that of the moment at which the database was asked. Returns the declarations to apply instead, and
    /// the queues that were deleted.
    pub(super) fn forget_outdated(
        &self,
        mut stored: Vec<store::Declaration>,
        revision: u64,
    ) -> (Vec<store::Declaration>, Vec<QueueKey>) {
        let mut entries = self.entries.borrow_mut();
        let stored_keys: HashSet<QueueKey> = stored.iter().map(|stored| stored.key.clone()).collect();
        let is_deleted = |(key, entry): &(&QueueKey, &Entry)| {
            entry.options_text.is_some() && entry.revision <= revision && !stored_keys.contains(*key)
        };
        let deleted: Vec<QueueKey> = entries.iter().filter(is_deleted).map(|(key, _)| key.clone()).collect();
        // If two declarations have the same time, the one in the store is the later one. That is not certain if the
        // entry has changed since the store was asked.
        stored.retain(|stored| {
            entries.get(&stored.key).is_none_or(|entry| {
                entry.updated_at_ms < stored.updated_at_ms
                    || entry.updated_at_ms == stored.updated_at_ms
                        && entry.options_text != stored.options_json
                        && entry.revision <= revision
            })
        });
        for key in deleted.iter().chain(stored.iter().map(|stored| &stored.key)) {
            entries.remove(key);
        }
        (stored, deleted)
    }
}

/// Whether a deletion is older than [`TOMBSTONE_MS`].
pub(super) fn is_tombstone_expired(deleted_ms: u64) -> bool {
    now_ms().saturating_sub(deleted_ms) > TOMBSTONE_MS
}

fn now_ms() -> u64 {
    unix_ms().unsigned_abs()
}

#[cfg(test)]
mod tests {
    use queen_ids::TenantId;
    use queen_wire::peer::DeclarationState;

    use super::*;

    fn key(queue: &str) -> QueueKey {
        QueueKey { tenant: TenantId::DEFAULT, queue: queue.to_owned() }
    }

    #[test]
    fn the_newest_wins_and_then_the_higher_node_id() {
        let known = KnownDeclarations::default();
        assert!(known.is_newer(&key("q"), 0, ""));
        known.note(&key("q"), 10, "b", Some("{}".to_owned()));
        for (updated_at_ms, origin, is_newer) in [(9, "z", false), (10, "a", false), (10, "b", false), (10, "c", true)]
        {
            assert_eq!(known.is_newer(&key("q"), updated_at_ms, origin), is_newer, "{updated_at_ms} {origin}");
        }
        assert!(known.next_time_ms(&key("q")) > 1_700_000_000_000);
        known.note(&key("q"), u64::MAX - 7, "b", None);
        assert_eq!(known.next_time_ms(&key("q")), u64::MAX - 6, "a clock that runs ahead");
    }

    #[test]
    fn tombstones_expire_after_a_week_or_when_there_are_too_many() {
        let known = KnownDeclarations::default();
        let now_ms = now_ms();
        known.note(&key("old"), now_ms - TOMBSTONE_MS - 1, "a", None);
        known.note(&key("young"), now_ms - TOMBSTONE_MS / 2, "a", None);
        known.note(&key("kept"), 1, "a", Some("{}".to_owned()));
        assert_eq!(known.forget_tombstones(), [key("old")]);
        for number in 0..TOMBSTONES_MAX {
            known.note(&key(&format!("many-{number}")), now_ms, "a", None);
        }
        assert_eq!(known.forget_tombstones(), [key("young")]);
        assert_eq!(known.is_declared(&key("kept")), Some(true));
        assert_eq!(known.entries.borrow().len(), TOMBSTONES_MAX + 1);
    }

    #[test]
    fn a_queue_that_is_declared_again_is_no_tombstone() {
        let known = KnownDeclarations::default();
        known.note(&key("q"), 1, "a", None);
        known.note(&key("q"), 2, "a", Some("{}".to_owned()));
        assert!(known.forget_tombstones().is_empty());
        let (first, announcement) = known.next_after(None).expect("the queue is known");
        assert_eq!((&first, announcement.state), (&key("q"), DeclarationState::Declared("{}".to_owned())));
        assert!(known.next_after(Some(&first)).is_none());
    }

    #[test]
    fn the_common_database_replaces_what_has_not_changed_since_it_was_asked() {
        let known = KnownDeclarations::default();
        let options = |text: &str| Some(text.to_owned());
        for queue in ["same", "older", "tie", "deleted"] {
            known.note(&key(queue), 10, "a", options("{}"));
        }
        let revision = known.revision();
        for queue in ["late-tie", "late"] {
            known.note(&key(queue), 10, "a", options("{}"));
        }
        let stored =
            [("same", 10, "{}"), ("older", 11, "{}"), ("tie", 10, "[]"), ("late-tie", 10, "[]"), ("new", 1, "{}")];
        let stored = stored.map(|(queue, updated_at_ms, text)| store::Declaration {
            key: key(queue),
            options_json: options(text),
            updated_at_ms,
            origin: String::new(),
        });
        let (changed, deleted) = known.forget_outdated(stored.into(), revision);
        let changed: Vec<_> = changed.iter().map(|stored| &*stored.key.queue).collect();
        assert_eq!((changed, deleted), (vec!["older", "tie", "new"], vec![key("deleted")]));
        let left = ["same", "late-tie", "late"].map(|queue| known.is_declared(&key(queue)));
        assert_eq!((left, known.entries.borrow().len()), ([Some(true); 3], 3));
    }
}
