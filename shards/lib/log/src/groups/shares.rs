//! Limits a group to this broker's [share](Share) of a queue's partitions, while its pops say so.
//!
//! The others are *set aside*: they leave the candidates, and become [unread](super::unread) for a moment. So they are read again
//! by the page, and none is stranded if their broker does not serve them.

use queen_model::homes::Share;

use super::group::{Availability, CursorState, Group};
use crate::{Core, Feature, GroupSlot, PartitionSlot, picker::Position};

/// How long a share lasts after its last pop, and the time between two reads of the other partitions.
const SHARE_US: i64 = 500_000;

impl Group {
    /// The share that its pops are limited to.
    pub(crate) fn share(&self, now_us: i64) -> Option<Share> {
        self.share.filter(|(_, until_us)| now_us < *until_us).map(|(share, _)| share)
    }

    /// Whether its pops leave a partition with this name to another broker.
    pub(crate) fn leaves(&self, partition: PartitionSlot, name: &str, now_us: i64) -> bool {
        self.share(now_us).is_some_and(|share| !share.has(name)) && !self.pinned.contains_key(&partition)
    }
}

impl<F: Feature> Core<F> {
    /// Notes the share of a pop.
    pub(crate) fn limit_to_share(&mut self, group: GroupSlot, share: Share) {
        if self.groups[group].share.is_some_and(|(before, _)| before != share) {
            self.end_share(group);
        }
        self.groups[group].share = Some((share, self.now_us() + SHARE_US));
    }

    /// Has a group read what it has set aside. Returns `false` if it had no share.
    pub(crate) fn end_share(&mut self, group: GroupSlot) -> bool {
        let had_share = self.groups[group].share.take().is_some();
        if had_share {
            self.change_unread(group, |unread| unread.pass_time(i64::MAX));
        }
        had_share
    }

    /// Whether a cursor has a young lease of a share's pop. Its ack comes to this broker, so it need not be read again.
    pub(crate) fn expects_ack(&self, group: GroupSlot, partition: PartitionSlot) -> bool {
        let (group, now_us) = (&self.groups[group], self.now_us());
        let CursorState::Row(Position { lease: Some(lease), .. }) = group.cursor_state(partition) else { return false };
        group.share(now_us).is_some()
            && self.leases.knows(lease.id)
            && lease.length_us.is_some_and(|length_us| lease.until_us - length_us > now_us - SHARE_US)
    }

    /// Sets a partition aside if it is another broker's. Returns whether it is.
    pub(crate) fn set_aside(&mut self, slot: GroupSlot, partition: PartitionSlot) -> bool {
        let (now_us, row, group) = (self.now_us(), &self.cache[partition], &mut self.groups[slot]);
        if !group.leaves(partition, &row.name, now_us) {
            return false;
        }
        let Some(scan) = &mut group.scan else { return false };
        if !std::mem::replace(&mut group.cursors.entry(partition).or_default().is_aside, true) {
            scan.unread.add_timed(row.number, (now_us / SHARE_US + 1) * SHARE_US);
        }
        self.set_availability(slot, partition, Availability::Nothing);
        self.recount_group(slot);
        true
    }
}
