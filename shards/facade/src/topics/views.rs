//! What an executor knows of each topic, as one credential may see it.
//!
//! Queen answers with the changes since a tag, and tags have no order. A view turns these answers into updates whose
//! versions rise, and remembers the names of the partitions.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use queen_listener::kafka::storage::Credential;
use queen_model::{
    kafka::{
        request::{Head, TopicUpdate, Watermarks},
        topic_json::KafkaOptions,
    },
    options::Indexing,
    row::QueueRow,
};

/// Beyond this many views, the half that has been unused for longest is dropped.
const VIEWS_MAX: usize = 32_768;

/// A view is kept for this long after its last use. The listener's copy of its topic never lasts as long without one.
const IDLE_MS: u64 = 120_000;

/// What a view and each of its partitions take, together with the listener's copy.
const VIEW_BYTES: usize = 2048;
const PARTITION_BYTES: usize = 400;

/// The partition that a ranked queue gets if it has none.
const FIRST_RANKED: &str = "Default";

/// A credential and the name of a topic.
pub(super) type Key = (Credential, Arc<str>);

/// The queue of a view, and where that is known from.
#[derive(Clone)]
pub(super) struct Source {
    /// The queue as Kafka's clients see it.
    pub(super) row: QueueRow,
    /// Its options as Queen has them. `None` if Queen is too old to show them.
    pub(super) stored: Option<KafkaOptions>,
    /// The `since` of the next call. `None` if the topic cannot be watched, and has to be polled.
    pub(super) tag: Option<String>,
    /// Whether the row has a width or an indexing that this credential could not store.
    pub(super) is_assumed: bool,
}

/// What one call to Queen has found.
pub(super) struct Reading {
    pub(super) source: Source,
    pub(super) partitions: Vec<Partition>,
    /// Whether those are all, and not only the ones that have changed.
    pub(super) is_complete: bool,
    pub(super) has_watermarks: bool,
}

/// A partition that has a row.
#[derive(Clone)]
pub(super) struct Partition {
    pub(super) head: Head,
    pub(super) name: Arc<str>,
}

/// A topic as one credential sees it.
pub(crate) struct View {
    pub(super) source: Source,
    /// Changes with every reading that brings something new, be it only a tag.
    pub(super) revision: u64,
    /// That of its last change.
    pub(super) version: u64,
    /// The partitions by index, each with the version of its last change, and their indexes by that version.
    partitions: HashMap<u32, (Partition, u64)>,
    changes: BTreeMap<u64, u32>,
    used_ms: u64,
    /// Whether records have been written or read since the last poll.
    pub(super) has_traffic: bool,
    /// How often its watermarks have been polled.
    pub(super) polls: u64,
}

impl View {
    pub(crate) fn row(&self) -> &QueueRow {
        &self.source.row
    }

    /// Whether Queen is a release that does not know topics.
    pub(crate) fn is_of_older_queen(&self) -> bool {
        self.source.stored.is_none()
    }

    pub(crate) fn head(&self, index: u32) -> Option<&Head> {
        self.partitions.get(&index).map(|(partition, _)| &partition.head)
    }

    /// The name of the partition with this index, whether it has a row or not. `None` if there is no such rank.
    pub(crate) fn partition_name(&self, index: u32) -> Option<Arc<str>> {
        match (self.partitions.get(&index), self.row().options.topic.indexing) {
            (Some((partition, _)), _) => Some(Arc::clone(&partition.name)),
            (None, Some(Indexing::Ranked)) => (index == 0).then(|| FIRST_RANKED.into()),
            (None, _) => Some(index.to_string().into()),
        }
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.values().map(|(partition, _)| partition)
    }

    /// What has changed after the version `seen`.
    pub(super) fn update(&self, seen: u64) -> TopicUpdate {
        let heads = self.changes.range(seen + 1..).map(|(_, index)| self.partitions[index].0.head.clone());
        TopicUpdate { row: self.source.row.clone(), version: self.version, heads: heads.collect() }
    }

    fn set(&mut self, partition: Partition, last_version: &mut u64) {
        let index = partition.head.index;
        if self.head(index) == Some(&partition.head) {
            return;
        }
        self.advance(last_version);
        self.changes.insert(self.version, index);
        if let Some((_, replaced)) = self.partitions.insert(index, (partition, self.version)) {
            self.changes.remove(&replaced);
        }
    }

    fn advance(&mut self, last_version: &mut u64) {
        *last_version += 1;
        (self.version, self.revision) = (*last_version, *last_version);
    }
}

/// The views of an executor.
#[derive(Default)]
pub(super) struct Views {
    views: HashMap<Key, View>,
    /// The last version that any of them got. A view that is made again so begins above all that it had.
    last_version: u64,
    swept_ms: u64,
    /// No less than the memory of all. Removals are only counted when this reaches its limit.
    reserved_bytes: usize,
}

impl Views {
    pub(super) fn get(&mut self, key: &Key, now_ms: u64) -> Option<&mut View> {
        let view = self.views.get_mut(key)?;
        view.used_ms = now_ms;
        Some(view)
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.views.remove(key);
    }

    /// Reserves the memory that a reading adds, unless all views would then have more than `bytes_max`. Dropping a view in
    /// use would not help: the listener keeps its copy, and reads it again.
    pub(super) fn reserve(&mut self, key: &Key, reading: &Reading, bytes_max: usize, now_ms: u64) -> bool {
        let known = self.views.get(key).filter(|view| view.row().id == reading.source.row.id);
        let is_new = |partition: &&Partition| known.is_none_or(|view| view.head(partition.head.index).is_none());
        let bytes =
            known.map_or(VIEW_BYTES, |_| 0) + reading.partitions.iter().filter(is_new).count() * PARTITION_BYTES;
        if self.reserved_bytes + bytes > bytes_max {
            self.views.retain(|_, view| now_ms < view.used_ms + IDLE_MS);
            self.reserved_bytes =
                self.views.values().map(|view| VIEW_BYTES + view.partitions.len() * PARTITION_BYTES).sum();
        }
        let fits = bytes == 0 || self.reserved_bytes + bytes <= bytes_max;
        self.reserved_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Applies a reading that was asked for when the view had this revision. Returns `false` if it cannot be told
    /// whether the reading or the view is newer. The caller then reads again.
    pub(super) fn apply(&mut self, key: &Key, revision: Option<u64>, reading: Reading, now_ms: u64) -> bool {
        // A first use stores `numbered`, which renames no partition, while its batches are on their way.
        let identity = |row: &QueueRow| (row.id, row.options.topic.indexing == Some(Indexing::Ranked));
        let known = self.views.get(key);
        let was_overtaken = known.is_some_and(|view| Some(view.revision) != revision);
        if was_overtaken && known.is_some_and(|view| view.source.row != reading.source.row) {
            return false;
        }
        if known.is_none_or(|view| identity(view.row()) != identity(&reading.source.row)) {
            self.views.remove(key);
            if !reading.is_complete {
                return false;
            }
            self.insert(key, reading.source.clone(), now_ms);
        }
        let view = self.views.get_mut(key).expect("just found or made");
        if !was_overtaken {
            if view.source.row != reading.source.row {
                view.advance(&mut self.last_version);
            } else if view.source.tag != reading.source.tag {
                self.last_version += 1;
                view.revision = self.last_version;
            }
            view.source = reading.source;
        }
        for mut partition in reading.partitions {
            match view.head(partition.head.index) {
                Some(_) if !reading.has_watermarks => continue,
                // The view keeps its tag, so the next call corrects a log that has been cut.
                Some(known) if was_overtaken => partition.head = later(known, partition.head),
                _ => {}
            }
            view.set(partition, &mut self.last_version);
        }
        true
    }

    fn insert(&mut self, key: &Key, source: Source, now_ms: u64) {
        self.make_room(now_ms);
        let (partitions, changes) = Default::default();
        let mut view = View {
            source,
            revision: 0,
            version: 0,
            partitions,
            changes,
            used_ms: now_ms,
            has_traffic: false,
            polls: 0,
        };
        view.advance(&mut self.last_version);
        self.views.insert(key.clone(), view);
    }

    fn make_room(&mut self, now_ms: u64) {
        if self.swept_ms + IDLE_MS <= now_ms {
            self.swept_ms = now_ms;
            self.views.retain(|_, view| now_ms < view.used_ms + IDLE_MS);
        }
        if self.views.len() >= VIEWS_MAX {
            let mut times: Vec<_> = self.views.values().map(|view| view.used_ms).collect();
            let median_ms = *times.select_nth_unstable(VIEWS_MAX / 2).1;
            self.views.retain(|_, view| view.used_ms > median_ms);
        }
    }
}

/// The later state of a partition, of two whose order is not known.
fn later(known: &Head, read: Head) -> Head {
    let position = |head: &Head| {
        let Watermarks { log_start, high, stable } = head.watermarks;
        (head.epochs.current(), high, stable, log_start)
    };
    if position(known) > position(&read) { known.clone() } else { read }
}

#[cfg(test)]
mod tests {
    use queen_model::{id::Uuid, kafka::epochs::LeaderEpochs, options::QueueOptions};

    use super::*;

    fn key() -> Key {
        (Credential::PROCESS, "t".into())
    }

    /// A reading of the queue with this id, with the ends of partitions by index.
    fn reading(id: u8, tag: &str, is_complete: bool, ends: &[(u32, u64)]) -> Reading {
        let (name, tenant, options) = (key().1, key().0.tenant, QueueOptions::implicit());
        let row = QueueRow {
            id: Uuid([id; 16]),
            tenant,
            name,
            namespace: "".into(),
            task: "".into(),
            created_us: 0,
            options,
        };
        let partitions = ends.iter().map(|&(index, high)| {
            let watermarks = Watermarks { log_start: 0, high, stable: high };
            let head = Head { index, id: Uuid::default(), watermarks, epochs: LeaderEpochs::default() };
            Partition { head, name: index.to_string().into() }
        });
        let source = Source { row, stored: None, tag: Some(tag.to_owned()), is_assumed: false };
        Reading { source, partitions: partitions.collect(), is_complete, has_watermarks: true }
    }

    fn ends(views: &mut Views, seen: u64) -> Vec<(u32, u64)> {
        let update = views.get(&key(), 0).expect("a view").update(seen);
        update.heads.iter().map(|head| (head.index, head.watermarks.high)).collect()
    }

    #[test]
    fn an_answer_that_was_overtaken_moves_nothing_back() {
        let mut views = Views::default();
        assert!(views.apply(&key(), None, reading(1, "a", true, &[(0, 1), (1, 1)]), 0));
        let View { revision, version, .. } = *views.get(&key(), 0).expect("a view");
        assert!(views.apply(&key(), Some(revision), reading(1, "c", false, &[(0, 3)]), 0));
        assert!(views.apply(&key(), Some(revision), reading(1, "b", false, &[(0, 2), (1, 2)]), 0));
        assert_eq!(ends(&mut views, version), [(0, 3), (1, 2)]);
        assert_eq!(views.get(&key(), 0).expect("a view").source.tag.as_deref(), Some("c"));
    }

    #[test]
    fn a_queue_that_was_made_again_has_none_of_the_old_partitions() {
        let mut views = Views::default();
        assert!(views.apply(&key(), None, reading(1, "a", true, &[(0, 1), (1, 1)]), 0));
        let revision = views.get(&key(), 0).map(|view| view.revision);
        assert!(!views.apply(&key(), revision, reading(2, "b", false, &[(1, 5)]), 0));
        assert!(views.apply(&key(), None, reading(2, "b", true, &[(1, 5)]), 0));
        assert_eq!(ends(&mut views, 0), [(1, 5)]);
    }
}
