//! Tells from the positions of a queue's groups how many of its messages are overdue.
//!
//! If a group's next message in a partition is too old, all that it has left there count. But a group that reads what is older
//! than itself, or than where it has been before, is replaying. That counts only once it stops moving.

use std::{mem, sync::Arc};

use hashbrown::HashMap;
use queen_log::replays::Overdue;
use queen_model::{groups::GroupPosition, id::QueueId, options::QueueOptions};
use queen_sla::Target;

/// A message is overdue this long after the target. Otherwise a look would often catch one on its way, and a broker that
/// delivers none of the others would take that for all.
const GRACE_US: u64 = 1_000_000;

/// How much more Kafka's consumers get. The store only knows what they have committed, which most do every 5 to 30 seconds.
const COMMIT_GRACE_US: u64 = 60_000_000;

/// For how long a replay may stand still.
const REPLAY_PAUSE_US: u64 = 10_000_000;

/// In how many partitions of a group the overdue messages are remembered, in case of a seek at another broker.
const PARTITIONS_MAX: usize = 1000;

/// One look at a queue.
pub(super) struct Watch {
    queue: QueueId,
    target: Target,
    overdue_after_us: u64,
    commit_grace_us: u64,
    /// When it began, by the store's clock.
    at_us: i64,
    groups: HashMap<Arc<str>, Group>,
    overdue: u64,
    is_provisional: bool,
}

#[derive(Default)]
struct Group {
    /// Queue mode has positions even if nobody uses it.
    exists: bool,
    /// Older messages are replayed.
    live_from_us: i64,
    oldest_us: Option<i64>,
    /// The messages that are overdue by its position, and those among them that no pending commit explains.
    late: u64,
    surely_late: u64,
    partitions: Vec<Overdue>,
    replay: Replay,
}

#[derive(Default)]
struct Replay {
    messages: u64,
    /// Changes when the group moves.
    positions_sum: u64,
    is_leased: bool,
    moved_us: i64,
    /// Whether it has not moved since the first look, and so may have stood still for longer.
    is_as_first_seen: bool,
}

impl Watch {
    pub(super) fn new(queue: QueueId, target: Target, options: &QueueOptions) -> Self {
        Self {
            queue,
            target,
            overdue_after_us: target.within_us() + options.delay_us() + GRACE_US,
            commit_grace_us: if options.is_topic() { COMMIT_GRACE_US } else { 0 },
            at_us: i64::MAX,
            groups: HashMap::new(),
            overdue: 0,
            is_provisional: false,
        }
    }

    pub(super) fn queue(&self) -> QueueId {
        self.queue
    }

    pub(super) fn target(&self) -> Target {
        self.target
    }

    pub(super) fn overdue_after_us(&self) -> u64 {
        self.overdue_after_us
    }

    pub(super) fn has_groups(&self) -> bool {
        self.groups.values().any(|group| group.exists)
    }

    /// The result, once it is [settled](Self::settle).
    pub(super) fn overdue(&self) -> u64 {
        self.overdue
    }

    /// Whether the result leaves out a replay that may have stalled before the first look.
    pub(super) fn is_provisional(&self) -> bool {
        self.is_provisional
    }

    /// Takes where the overdue messages of each group begin.
    pub(super) fn take_partitions(&mut self) -> impl Iterator<Item = ((QueueId, Arc<str>), Vec<Overdue>)> {
        let late = self.groups.iter_mut().filter(|(_, group)| group.exists && !group.partitions.is_empty());
        let queue = self.queue;
        late.map(move |(name, group)| ((queue, Arc::clone(name)), mem::take(&mut group.partitions)))
    }

    /// Adds a page of positions. `before` is the last look at the queue.
    pub(super) fn add(&mut self, rows: &[GroupPosition], now_us: i64, before: Option<&Self>) {
        self.at_us = self.at_us.min(now_us);
        for row in rows {
            let group = self.groups.entry(Arc::clone(&row.group)).or_insert_with(|| {
                let created_us = row.row.as_ref().map_or(0, |group| group.created_us);
                let reached_us = before.map_or(0, |before| before.reached_us(&row.group));
                Group { live_from_us: created_us.max(reached_us), ..Group::default() }
            });
            group.exists |= row.has_cursor || row.row.is_some();
            let Some(oldest_us) = row.oldest_us.filter(|_| row.pending > 0) else { continue };
            group.oldest_us = Some(oldest_us.min(group.oldest_us.unwrap_or(i64::MAX)));
            let age_us = (now_us - oldest_us).max(0).cast_unsigned();
            let Some(overdue_us) = age_us.checked_sub(self.overdue_after_us) else { continue };
            if oldest_us < group.live_from_us {
                let replay = &mut group.replay;
                replay.messages += row.pending;
                replay.positions_sum = replay.positions_sum.wrapping_add_signed(oldest_us).wrapping_add(row.consumed);
                replay.is_leased |= row.is_leased;
            } else {
                group.late += row.pending;
                if group.partitions.len() < PARTITIONS_MAX {
                    let from = row.next.max(row.run_end.unwrap_or(0));
                    group.partitions.push(Overdue { partition: row.id, from, read_us: now_us });
                }
                // Only pops leave a run.
                let is_sure = overdue_us >= self.commit_grace_us || row.run_end.is_some();
                group.surely_late += if is_sure { row.pending } else { 0 };
            }
        }
    }

    /// The time before which a group has had all messages, or did not exist.
    fn reached_us(&self, group: &str) -> i64 {
        self.groups.get(group).map_or(self.at_us, |group| group.oldest_us.unwrap_or(self.at_us).max(group.live_from_us))
    }

    /// Finds the replays that stand still, after the last page.
    pub(super) fn compare(&mut self, before: Option<&Self>) {
        for (name, Group { replay, .. }) in &mut self.groups {
            let earlier = before.and_then(|before| before.groups.get(name)).map(|group| &group.replay);
            let unmoved = earlier.filter(|earlier| earlier.positions_sum == replay.positions_sum);
            replay.moved_us = unmoved.map_or(self.at_us, |earlier| earlier.moved_us);
            replay.is_as_first_seen = unmoved.map_or(before.is_none(), |earlier| earlier.is_as_first_seen);
        }
    }

    /// Counts the overdue messages. `unread` were stored at this broker too long ago, and it has delivered nothing since.
    pub(super) fn settle(&mut self, unread: u64, has_other_brokers: bool) {
        let of_group = |Group { late, surely_late, replay, .. }: &Group| {
            // A worker may be slow or hung. Beyond the target, it would make new messages late either way.
            let work_us = if replay.is_leased { self.overdue_after_us } else { 0 };
            let pause_us = REPLAY_PAUSE_US.max(self.commit_grace_us).max(work_us);
            let has_stalled = self.at_us.abs_diff(replay.moved_us) >= pause_us;
            self.is_provisional |= replay.messages > 0 && replay.is_as_first_seen && !has_stalled;
            let live = if unread > 0 && !has_other_brokers { late } else { surely_late };
            live + if has_stalled { replay.messages } else { 0 }
        };
        // Without a group, nothing but the deliveries tells of readers. Retention may have removed what nobody read.
        let kept = self.groups.values().map(|group| group.late + group.replay.messages).sum();
        self.overdue = self
            .groups
            .values()
            .filter(|group| group.exists)
            .map(of_group)
            .reduce(|sum, more| sum + more)
            .unwrap_or(unread.min(kept));
    }
}

#[cfg(test)]
mod tests {
    use queen_model::options::TopicOptions;

    use super::*;

    const SECOND_US: i64 = 1_000_000;

    /// What is overdue in a row of looks at a group with 7 messages left. Each has its time and that of the next message.
    fn overdue(options: &QueueOptions, unread: u64, looks_s: &[(i64, i64)]) -> Vec<u64> {
        let mut before = None;
        let look = |&(now_s, oldest_s): &(i64, i64)| {
            let (place, partition, id, group, row, age_us, consumed, lease, is_leased, run_end) = Default::default();
            let (has_cursor, pending, oldest_us) = (true, 7, Some(oldest_s * SECOND_US));
            let row = GroupPosition {
                place,
                partition,
                id,
                group,
                row,
                has_cursor,
                next: 0,
                pending,
                oldest_us,
                age_us,
                consumed,
                lease,
                is_leased,
                run_end,
                delayed_until_us: None,
                unfinished: Default::default(),
            };
            let mut watch = Watch::new(QueueId::default(), Target::parse("99% within 2s").expect("a target"), options);
            watch.add(&[row], now_s * SECOND_US, before.as_ref());
            watch.compare(before.as_ref());
            watch.settle(unread, false);
            before.insert(watch).overdue()
        };
        looks_s.iter().map(look).collect()
    }

    #[test]
    fn a_group_that_is_behind_has_overdue_messages_whether_it_moves_or_not() {
        assert_eq!(
            overdue(&QueueOptions::default(), 0, &[(102, 100), (104, 100), (106, 101), (108, 107)]),
            [0, 7, 7, 0]
        );
    }

    #[test]
    fn a_replay_counts_only_when_it_stands_still_or_holds_up_new_messages() {
        let looks_s = [(100, 100), (102, 1), (122, 2), (131, 2), (132, 2), (134, 3), (136, 101)];
        assert_eq!(overdue(&QueueOptions::default(), 0, &looks_s), [0, 0, 0, 0, 7, 0, 7]);
    }

    #[test]
    fn kafkas_consumers_have_time_to_commit_what_was_delivered() {
        let topic = Arc::new(TopicOptions { partitions: Some(1), ..TopicOptions::default() });
        let (options, looks_s) = (QueueOptions { topic, ..QueueOptions::default() }, [(130, 100), (170, 100)]);
        assert_eq!([overdue(&options, 0, &looks_s), overdue(&options, 1, &looks_s)], [[0, 7], [7, 7]]);
    }
}
