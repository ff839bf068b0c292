//! The index of tiering: the mover's lease, the lists of bodies, and the states of objects.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use queen_storage::{
    bodies::BODY_APART_FROM_BYTES,
    tier::{
        index::{
            Apart, Body, BucketOwner, COUNTED_ROWS, HolderPage, Key, LEASE_US, Object, ObjectState, Packed, Recent,
            Status, Tally,
        },
        names::{ObjectExtent, ObjectId},
    },
};

use super::{Data, Database, Row};
use crate::coverage::Seen;

#[derive(Default)]
pub struct Tier {
    /// Each object, and when its state last changed.
    pub objects: BTreeMap<ObjectId, (Object, i64)>,
    /// Whether the oracle has to look at them again.
    pub is_changed: bool,
    /// Breaks the rule of direct writes, to test the oracle.
    pub ignores_refused_seals: bool,
    last_object: i32,
    /// `None` until they are first set.
    tokens: Option<String>,
    /// The token of the lease, and its end.
    mover: Option<(i64, i64)>,
    inline_us: i64,
}

impl Tier {
    fn tokens(&self) -> &str {
        self.tokens.as_deref().unwrap_or("first")
    }

    fn in_state(&self, state: ObjectState) -> impl Iterator<Item = &(Object, i64)> {
        self.objects.values().filter(move |(object, _)| object.state == state)
    }

    fn get_mut(&mut self, id: ObjectId, state: ObjectState) -> Option<&mut (Object, i64)> {
        self.objects.get_mut(&id).filter(|(object, _)| object.state == state)
    }
}

impl Database {
    pub(super) fn bucket_owner(&self) -> BucketOwner {
        BucketOwner {
            cluster: "cluster".into(),
            identity: "database".into(),
            system_identifier: Some("system".into()),
            instance: "instance".into(),
            tokens: self.tier.tokens().into(),
            has_objects: self.tier.in_state(ObjectState::Sealed).next().is_some(),
        }
    }

    pub(super) fn set_tokens(&mut self, before: &str, tokens: String) {
        if self.tier.tokens() == before {
            self.tier.tokens = Some(tokens);
        }
    }

    pub(super) fn take_lease(&mut self, token: i64) -> bool {
        if let Some((_, until_us)) = self.tier.mover.filter(|&(mover, _)| mover != token) {
            if until_us >= self.now_us {
                return false;
            }
            self.coverage.note(Seen::LeaseTakenOver);
        }
        self.tier.mover = Some((token, self.now_us + LEASE_US));
        true
    }

    pub(super) fn tier_status(&self) -> Status {
        let (apart, inline_us) = (Apart::of(self.holders.open.map(|_| false)), self.tier.inline_us);
        // The rows of a partition are in the order of their timestamps.
        let firsts = self.partitions.values().filter_map(|it| it.rows.values().find(|row| row.stamp_us > inline_us));
        Status { now_us: self.now_us, apart, inline_us, next_inline_us: firsts.map(|row| row.stamp_us).min() }
    }

    pub(super) fn set_inline_time(&mut self, inline_us: i64) {
        self.tier.inline_us = inline_us;
    }

    pub(super) fn measure_recent(&self, after_us: i64) -> Recent {
        let recent = || self.rows().filter(|row| row.stamp_us > after_us);
        Recent {
            rows: recent().count() as u64,
            bytes: recent().map(Row::bytes).filter(|&bytes| bytes >= BODY_APART_FROM_BYTES as u64).sum(),
            oldest_us: recent().map(|row| row.stamp_us).min().unwrap_or_default(),
        }
    }

    /// The bodies of some live rows, by partition and offset.
    fn bodies(&self, is_wanted: impl Fn(&Row) -> bool) -> Vec<Body> {
        let mut bodies = Vec::new();
        for (&id, partition) in &self.partitions {
            bodies.extend(partition.live_rows().filter(|(_, row)| is_wanted(row)).map(|(base, row)| Body {
                queue: partition.queue,
                partition: id,
                offsets: base..row.next,
                stamp_us: row.stamp_us,
                bytes: row.bytes(),
                place: row.place(),
            }));
        }
        bodies
    }

    pub(super) fn bodies_of(&self, holder: i64, after: Option<Key>) -> HolderPage {
        let key = |body: &Body| (body.partition, body.offsets.start);
        let mut bodies = self.bodies(|row| row.is_in(holder));
        bodies.retain(|body| Some(key(body)) > after);
        bodies.truncate(self.page_rows);
        HolderPage { next: bodies.get(self.page_rows - 1).map(key), bodies }
    }

    pub(super) fn inline_bodies(&self, after_us: i64, until_us: i64) -> (Vec<Body>, i64) {
        let mut stamps_us: Vec<_> =
            self.rows().map(|row| row.stamp_us).filter(|&us| us > after_us && us <= until_us).collect();
        stamps_us.sort_unstable();
        let end_us = stamps_us.get(self.page_rows).copied().unwrap_or(until_us);
        let is_large = |row: &Row| matches!(&row.data, Data::Inline(body) if body.len() >= BODY_APART_FROM_BYTES);
        (self.bodies(|row| is_large(row) && row.stamp_us > after_us && row.stamp_us <= end_us), end_us)
    }

    pub fn bodies_in(&self, object: ObjectId) -> Vec<Body> {
        self.bodies(|row| is_in(row, object))
    }

    pub(super) fn list_objects(&self, after: i32, limit: u32) -> Vec<Object> {
        let later = self.tier.objects.range((Excluded(ObjectId { number: after, tag: i32::MAX }), Unbounded));
        later.map(|(_, &(object, _))| object).take(limit as usize).collect()
    }

    pub(super) fn count_objects(&self, mut tally: Tally) -> Tally {
        for object in self.list_objects(tally.last, COUNTED_ROWS) {
            tally.add(object.state, 1, object.bytes, object.live_bytes, object.id.number);
        }
        tally
    }

    pub(super) fn begin_object(&mut self, tag: i32, bytes: u64) -> Option<ObjectId> {
        self.holders.open?;
        self.tier.last_object += 1;
        let id = ObjectId { number: self.tier.last_object, tag };
        self.tier.objects.insert(id, (Object { id, state: ObjectState::Open, bytes, live_bytes: bytes }, self.now_us));
        Some(id)
    }

    /// The first part of a direct append. Returns whether the rest may follow.
    pub fn seal_object(&mut self, id: ObjectId, bytes: u64) -> bool {
        let row = self.tier.objects.get_mut(&id).filter(|(object, _)| object.state != ObjectState::Condemned);
        let Some((object, _)) = row else { return self.tier.ignores_refused_seals };
        *object = Object { id, state: ObjectState::Sealed, bytes, live_bytes: bytes };
        true
    }

    pub(super) fn abandon_objects(&mut self, objects: &[ObjectId], grace_us: i64) {
        for &id in objects {
            let lost = Object { id, state: ObjectState::Condemned, bytes: 0, live_bytes: 0 };
            let (object, changed_us) = self.tier.objects.entry(id).or_insert((lost, 0));
            match object.state {
                ObjectState::Open => *changed_us = self.now_us,
                ObjectState::Sealed => {}
                ObjectState::Condemned => *changed_us = self.now_us + grace_us,
            }
        }
    }

    pub(super) fn point_to_object(&mut self, id: ObjectId, bodies: &[Packed]) -> Option<ObjectState> {
        let (object, _) = self.tier.objects.get_mut(&id)?;
        if object.state == ObjectState::Condemned {
            return Some(object.state);
        }
        object.state = ObjectState::Sealed;
        for Packed { partition, version, reference, bytes } in bodies {
            let serial = self.new_number();
            let row = self.partition_mut(*partition).rows.get_mut(&version.base);
            let Some(row) = row.filter(|row| row.has(*version) && row.place().is_none()) else {
                self.coverage.note(Seen::RowChangedDuringUpload);
                continue;
            };
            let seen = if matches!(row.data, Data::Inline(_)) { Seen::InlineBodyMoved } else { Seen::HeldBodyMoved };
            let place = ObjectExtent::of(id.holder().into(), (*bytes).into(), reference).expect("it is a reference");
            (row.data, row.serial) = (Data::Cold(place), serial);
            self.coverage.note(seen);
        }
        Some(ObjectState::Sealed)
    }

    pub(super) fn measure_object(&mut self, id: ObjectId) -> u64 {
        let live_bytes = self.rows().filter(|row| is_in(row, id)).map(Row::bytes).sum();
        if let Some((object, changed_us)) = self.tier.get_mut(id, ObjectState::Sealed) {
            object.live_bytes = live_bytes;
            if live_bytes == 0 {
                (object.state, *changed_us) = (ObjectState::Condemned, self.now_us);
                self.tier.is_changed = true;
            }
        }
        live_bytes
    }

    pub(super) fn condemn_open(&mut self, since_us: i64) {
        for (object, changed_us) in self.tier.objects.values_mut() {
            if object.state == ObjectState::Open && *changed_us <= since_us {
                (object.state, object.live_bytes, *changed_us) = (ObjectState::Condemned, 0, self.now_us);
                self.coverage.note_if(object.bytes > 0, Seen::UploadGivenUp);
            }
        }
    }

    /// The SQL also skips those that a row names. The oracle demands that there are none.
    pub(super) fn list_condemned(&self, since_us: i64, limit: u32) -> Vec<ObjectId> {
        let mut due: Vec<_> = self.tier.in_state(ObjectState::Condemned).filter(|(_, us)| *us <= since_us).collect();
        due.sort_by_key(|(_, changed_us)| *changed_us);
        due.iter().take(limit as usize).map(|(object, _)| object.id).collect()
    }

    pub(super) fn postpone_deletion(&mut self, objects: &[ObjectId], since_us: i64) {
        for &id in objects {
            if let Some((_, changed_us)) = self.tier.get_mut(id, ObjectState::Condemned) {
                *changed_us = since_us.max(*changed_us);
                self.coverage.note(Seen::DeletionPostponed);
            }
        }
    }

    pub(super) fn forget_objects(&mut self, objects: &[ObjectId], since_us: i64) {
        for id in objects {
            if self.tier.get_mut(*id, ObjectState::Condemned).is_some_and(|(_, changed_us)| *changed_us <= since_us) {
                let had_bodies = self.tier.objects.remove(id).is_some_and(|(object, _)| object.bytes > 0);
                self.tier.is_changed = true;
                self.coverage.note_if(had_bodies, Seen::ObjectDeleted);
            }
        }
    }
}

fn is_in(row: &Row, object: ObjectId) -> bool {
    matches!(&row.data, Data::Cold(place) if place.object.number == object.number)
}
