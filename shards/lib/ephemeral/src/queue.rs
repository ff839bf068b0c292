//! A queue, in two parts. [`Queue`] is small, because request/reply creates millions of empty queues. [`Contents`] is
//! boxed and exists only while the queue has partitions.

use std::{
    collections::BTreeSet,
    ops::{Range, RangeInclusive},
};

use queen_sla::Meter;

use crate::Millis;
use crate::engine::Workers;
use crate::index::Index;
use crate::paged::Paged;
use crate::part::Part;
use crate::payload::Chunks;
use crate::slab::NONE;
use crate::types::{Drops, Limits, QUEUE_MODE};

pub(crate) use crate::partition::{List, Partition};

/// Up to this many partition places, names are searched one by one. With more, they are indexed.
const UNINDEXED_PLACES_MAX: usize = 4;

/// Means "not idle" in place of a time. An `Option` would cost every queue eight bytes more.
const NOT_IDLE: Millis = Millis::MAX;

pub(crate) struct Queue {
    name: Box<str>,
    /// The index of its tenant's record. [`NONE`] is the default tenant, which has no record.
    pub(crate) tenant: u32,
    pub(crate) contents: Option<Box<Contents>>,
    pub(crate) declared: Option<Box<Declared>>,
    pub(crate) history: Option<Box<History>>,
    pub(crate) meter: Option<Box<Meter>>,
    pub(crate) groups: Box<[Option<Group>]>,
    pub(crate) group_count: u16,
    /// Parked pops.
    pub(crate) parked: u32,
    pub(crate) group_timer: u32,
    /// Since when the queue has been idle, or [`NOT_IDLE`]. The links below are valid only while it is idle.
    idle_since_ms: Millis,
    /// Its links in the list of all idle queues.
    pub(crate) idle: Links,
    /// Its links in the list of its tenant's idle queues.
    pub(crate) idle_of_tenant: Links,
}

/// What only a queue has that has dropped a message or had a call.
#[derive(Default)]
pub(crate) struct History {
    drops: Drops,
    pub(crate) workers: Option<Workers>,
}

/// What only a declared queue has.
pub(crate) struct Declared {
    /// The effective options.
    pub(crate) limits: Limits,
    pub(crate) part: Option<Part>,
}

/// The neighbours in a list of queues.
#[derive(Copy, Clone)]
pub(crate) struct Links {
    pub(crate) prev: u32,
    pub(crate) next: u32,
}

impl Links {
    const UNLINKED: Self = Self { prev: NONE, next: NONE };
}

/// A consumer group. Each partition has a cursor for it.
pub(crate) struct Group {
    /// Empty in queue mode, which saves an allocation.
    name: Box<str>,
    /// Distinguishes the group from earlier ones in the same slot.
    pub(crate) uid: u32,
    pub(crate) last_pop_ms: Millis,
    pub(crate) skipped: u64,
    /// Parked pops that take from any partition.
    pub(crate) waiters: List,
    /// All parked pops of the group, including those that take from a single partition.
    pub(crate) parked: u32,
    /// Created when a pop of any partition first finds more than one partition, and kept until the queue is drained.
    pub(crate) ready: Option<Box<Ready>>,
}

/// How far the removal of an idle group has come.
#[derive(Default)]
pub(crate) struct IdleRemoval {
    /// The group's uid and its last pop. A later one makes this void.
    pub(crate) of: (u32, Millis),
    /// The next partition to search for leases, and whether the earlier ones had any.
    pub(crate) place: u32,
    pub(crate) has_leases: bool,
    pub(crate) drain: GroupDrain,
}

/// How far [`Engine::drain_group`](crate::Engine::drain_group) has come.
#[derive(Default)]
pub struct GroupDrain {
    pub(crate) place: u32,
    /// The sequences that are left in that partition, of those that it had when it was reached.
    pub(crate) sequences: Option<RangeInclusive<u64>>,
    pub(crate) freed: u64,
    /// Those of them that the group has never had, until they are metered.
    pub(crate) undelivered: u64,
}

impl GroupDrain {
    /// The number of messages that it has freed.
    pub const fn freed(&self) -> u64 {
        self.freed
    }
}

/// A group's partitions with available messages.
pub(crate) struct Ready {
    /// Ordered by the sequence of the first one.
    pub(crate) heads: BTreeSet<(u64, u32)>,
    /// Partitions from this key of the queue's [order by age](Contents::by_age) on may be missing. Pops list them as they get there.
    pub(crate) unlisted_from: u64,
}

impl Group {
    pub(crate) fn new(name: &str, uid: u32, now_ms: Millis) -> Self {
        Self {
            name: if name == QUEUE_MODE { Box::default() } else { name.into() },
            uid,
            last_pop_ms: now_ms,
            skipped: 0,
            waiters: List::EMPTY,
            parked: 0,
            ready: None,
        }
    }

    pub(crate) fn name(&self) -> &str {
        if self.name.is_empty() { QUEUE_MODE } else { &self.name }
    }
}

impl Queue {
    pub(crate) fn new(tenant: u32, name: &str) -> Self {
        Self {
            name: name.into(),
            tenant,
            contents: None,
            declared: None,
            history: None,
            meter: None,
            groups: Box::default(),
            group_count: 0,
            parked: 0,
            group_timer: NONE,
            idle_since_ms: NOT_IDLE,
            idle: Links::UNLINKED,
            idle_of_tenant: Links::UNLINKED,
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Since when the queue has been idle, if it is.
    pub(crate) fn idle_since_ms(&self) -> Option<Millis> {
        (self.idle_since_ms != NOT_IDLE).then_some(self.idle_since_ms)
    }

    /// Marks the queue as idle since a time, or as not idle.
    pub(crate) fn set_idle_since(&mut self, since_ms: Option<Millis>) {
        self.idle_since_ms = since_ms.unwrap_or(NOT_IDLE);
    }

    pub(crate) fn drops(&self) -> Drops {
        self.history.as_ref().map(|history| history.drops).unwrap_or_default()
    }

    pub(crate) fn drops_mut(&mut self) -> &mut Drops {
        &mut self.history.get_or_insert_default().drops
    }

    pub(crate) fn reset_drops(&mut self) {
        self.history.iter_mut().for_each(|history| history.drops = Drops::default());
        self.history.take_if(|history| history.workers.is_none());
    }

    /// `None` until it has had a call.
    pub(crate) fn workers(&self) -> Option<&Workers> {
        self.history.as_ref()?.workers.as_ref()
    }

    pub(crate) fn workers_mut(&mut self) -> &mut Workers {
        self.history.get_or_insert_default().workers.get_or_insert_default()
    }

    #[inline]
    pub(crate) fn part(&self) -> Option<&Part> {
        self.declared.as_ref()?.part.as_ref()
    }

    /// Tells the other parts of a sharded queue that this one holds less.
    #[inline]
    pub(crate) fn share_removal(&self, messages: u64, bytes: u64) {
        if let Some(part) = self.part().filter(|_| messages > 0) {
            part.remove(messages, bytes);
        }
    }

    /// Counted messages and their payload bytes.
    pub(crate) fn load(&self) -> (u64, u64) {
        self.contents.as_ref().map_or((0, 0), |contents| (contents.depth, contents.bytes))
    }

    pub(crate) fn group(&self, group: u16) -> &Group {
        self.groups[usize::from(group)].as_ref().expect("a live group slot")
    }

    pub(crate) fn group_mut(&mut self, group: u16) -> &mut Group {
        self.groups[usize::from(group)].as_mut().expect("a live group slot")
    }

    pub(crate) fn find_group(&self, name: &str) -> Option<u16> {
        let found = self.groups.iter().position(|group| group.as_ref().is_some_and(|g| g.name() == name))?;
        Some(found as u16)
    }

    /// Puts a group into a free slot and returns the slot.
    pub(crate) fn insert_group(&mut self, group: Group) -> u16 {
        self.group_count += 1;
        if let Some(free) = self.groups.iter().position(Option::is_none) {
            self.groups[free] = Some(group);
            return free as u16;
        }
        self.groups = std::mem::take(&mut self.groups).into_iter().chain([Some(group)]).collect();
        (self.groups.len() - 1) as u16
    }

    /// The slots in use.
    pub(crate) fn group_slots(&self) -> impl Iterator<Item = u16> + use<'_> {
        self.groups.iter().enumerate().filter(|(_, group)| group.is_some()).map(|(slot, _)| slot as u16)
    }

    #[inline]
    pub(crate) fn contents(&self) -> &Contents {
        self.contents.as_ref().expect("the queue has contents")
    }

    #[inline]
    pub(crate) fn contents_mut(&mut self) -> &mut Contents {
        self.contents.as_mut().expect("the queue has contents")
    }
}

pub(crate) struct Contents {
    /// A partition's index in here is its `place` throughout the engine.
    partitions: Paged<Option<Partition>>,
    free: Vec<u32>,
    pub(crate) count: u32,
    /// Partitions by name, once there are more places than [`UNINDEXED_PLACES_MAX`].
    index: Index,
    indexed: bool,
    /// The place of a partition that was recently used. Finds the only partition quickly.
    recent: u32,
    pub(crate) chunks: Chunks,
    pub(crate) depth: u64,
    pub(crate) bytes: u64,
    /// Groups that have a ready set.
    pub(crate) ready_groups: u32,
    /// Partitions, ordered by their oldest counted message. Created when a drop first has to look beyond one partition,
    /// or before there are too many to order at once.
    pub(crate) by_age: Option<BTreeSet<(u64, u32)>>,
    /// By place, once partitions are indexed: whether one may have [gaps](Partition::has_gaps).
    has_gaps: Vec<bool>,
    pub(crate) compaction: Option<Box<Compaction>>,
    pub(crate) removal: Option<Box<IdleRemoval>>,
}

/// The messages that a compaction has yet to move.
pub(crate) struct Compaction {
    pub(crate) place: u32,
    /// Those that are left in that partition. Later pushes are in new chunks already.
    pub(crate) sequences: Range<u64>,
}

impl Contents {
    pub(crate) fn new() -> Self {
        Self {
            partitions: Paged::new(),
            free: Vec::new(),
            count: 0,
            index: Index::default(),
            indexed: false,
            recent: 0,
            chunks: Chunks::new(),
            depth: 0,
            bytes: 0,
            ready_groups: 0,
            by_age: None,
            has_gaps: Vec::new(),
            compaction: None,
            removal: None,
        }
    }

    #[inline]
    pub(crate) fn partition(&self, place: u32) -> &Partition {
        self.partitions[place as usize].as_ref().expect("a live partition place")
    }

    #[inline]
    pub(crate) fn partition_mut(&mut self, place: u32) -> &mut Partition {
        self.partitions[place as usize].as_mut().expect("a live partition place")
    }

    #[inline]
    pub(crate) fn get(&self, place: u32) -> Option<&Partition> {
        self.partitions.get(place as usize)?.as_ref()
    }

    /// A partition, and the chunks of the queue's payloads.
    #[inline]
    pub(crate) fn split(&mut self, place: u32) -> (&mut Partition, &mut Chunks) {
        let partition = self.partitions[place as usize].as_mut().expect("a live partition place");
        (partition, &mut self.chunks)
    }

    /// The places in use.
    pub(crate) fn places(&self) -> impl Iterator<Item = u32> + use<'_> {
        self.partitions.iter().enumerate().filter(|(_, partition)| partition.is_some()).map(|(place, _)| place as u32)
    }

    pub(crate) fn place_limit(&self) -> u32 {
        self.partitions.len() as u32
    }

    /// The place of the only partition. `None` if there are more.
    pub(crate) fn only(&mut self) -> Option<u32> {
        if self.count != 1 {
            return None;
        }
        if self.get(self.recent).is_none() {
            let place = self.places().next().expect("there is one partition");
            self.recent = place;
        }
        Some(self.recent)
    }

    pub(crate) fn find(&self, hash: impl Fn(&str) -> u64, name: &str) -> Option<u32> {
        if self.indexed {
            return self.index.find(hash(name), |&place| self.partition(place).name() == name);
        }
        self.places().find(|&place| self.partition(place).name() == name)
    }

    pub(crate) fn insert(&mut self, hash: impl Fn(&str) -> u64, partition: Partition) -> u32 {
        self.count += 1;
        let place = match self.free.pop() {
            Some(place) => {
                self.partitions[place as usize] = Some(partition);
                place
            }
            None => {
                self.partitions.reserve(1);
                self.partitions.push_back(Some(partition));
                (self.partitions.len() - 1) as u32
            }
        };
        self.recent = place;
        if self.indexed {
            self.add_to_index(&hash, place);
            self.has_gaps.resize(self.partitions.len(), true);
            self.note_gaps(place);
        } else if self.partitions.len() > UNINDEXED_PLACES_MAX {
            self.indexed = true;
            for place in 0..self.place_limit() {
                if self.get(place).is_some() {
                    self.add_to_index(&hash, place);
                }
            }
        }
        place
    }

    fn add_to_index(&mut self, hash: &impl Fn(&str) -> u64, place: u32) {
        self.index.insert(place, hash_in(&self.partitions, hash));
    }

    pub(crate) fn remove(&mut self, hash: impl Fn(&str) -> u64, place: u32) -> Partition {
        if self.indexed {
            self.index.remove(place, hash_in(&self.partitions, &hash));
        }
        self.count -= 1;
        self.free.push(place);
        self.partitions[place as usize].take().expect("a live partition place")
    }

    /// Takes it apart, to free it in steps.
    pub(crate) fn into_parts(self) -> (Paged<Option<Partition>>, impl Iterator<Item = ()>) {
        (self.partitions, self.chunks.into_steps().chain(self.by_age.into_iter().flatten().map(drop)))
    }

    /// Call it when messages of a partition were consumed, returned or adopted.
    pub(crate) fn note_gaps(&mut self, place: u32) {
        if (place as usize) < self.has_gaps.len() {
            self.has_gaps[place as usize] = self.partition(place).has_gaps();
        }
    }

    /// The places in use whose partitions may have [gaps](Partition::has_gaps). It does not touch the others.
    pub(crate) fn places_with_gaps(&self) -> impl Iterator<Item = u32> + use<'_> {
        let may_have_gaps = |place: u32| self.has_gaps.get(place as usize) != Some(&false);
        (0..self.place_limit()).filter(move |&place| may_have_gaps(place) && self.get(place).is_some())
    }
}

fn hash_in(partitions: &Paged<Option<Partition>>, hash: &impl Fn(&str) -> u64) -> impl Fn(&u32) -> u64 {
    |&place| hash(partitions[place as usize].as_ref().expect("an indexed partition").name())
}
