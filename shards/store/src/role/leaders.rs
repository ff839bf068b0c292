//! The durable queues that are furthest behind, as surveys and recounts have found them. Their number is bounded.

use std::{
    cmp::Reverse,
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use queen_contracts::{
    observation::Backlog,
    ranking::{GroupLag, LISTED_MAX, QueueKind, QueueLag, Ranking},
    survey::QueueList,
};
use queen_model::id::QueueId;

use super::queue_findings::QueueFindings;

/// How many queues with groups are kept, and how many without. Otherwise queues that nobody reads could hide every group.
/// There are more than are listed, to take the places of those that are drained before the next survey.
const KEPT: usize = 2 * LISTED_MAX;

/// The leading queues.
#[derive(Default)]
pub(super) struct Leaders {
    rows: HashMap<QueueId, Row>,
    /// Whether queues were left out for lack of room.
    is_partial: bool,
}

struct Row {
    counted_at: Instant,
    is_wide: bool,
    queue: QueueLag,
    /// At most [`LISTED_MAX`].
    groups: Vec<GroupLag>,
}

impl Row {
    fn dead_letters(&self) -> u64 {
        self.groups.iter().map(|group| group.dead_letters).sum()
    }
}

impl Leaders {
    /// Adds a queue that has just been counted, or replaces it.
    pub(super) fn put(&mut self, found: &QueueFindings, now: Instant) {
        let of = found.any();
        let lag = |backlog: Backlog| QueueLag {
            tenant: of.tenant,
            kind: QueueKind::Durable,
            name: of.name.clone(),
            messages: backlog.pending,
            oldest: now.checked_sub(Duration::from_micros(backlog.oldest_age_us)).filter(|_| backlog.pending > 0),
        };
        let slowest = found.consumers().fold(Backlog::default(), |slowest, of| Backlog {
            oldest_age_us: slowest.oldest_age_us.max(of.backlog.oldest_age_us),
            pending: slowest.pending.max(of.backlog.pending),
            ..Backlog::default()
        });
        let mut groups: Vec<_> = found
            .groups()
            .map(|of| GroupLag {
                name: of.group.clone(),
                queue: lag(of.backlog),
                dead_letters: of.backlog.dead,
                is_paused: of.backlog.is_paused,
            })
            .collect();
        if groups.len() > LISTED_MAX {
            groups = Ranking::of([], &groups).groups;
        }
        self.rows.insert(of.queue, Row { counted_at: now, is_wide: found.is_wide(), queue: lag(slowest), groups });
        if self.rows.len() > 3 * KEPT {
            self.trim();
        }
    }

    /// Removes those of some queues that were not found again since `since`: they are deleted.
    pub(super) fn remove_missing(&mut self, queues: &[QueueId], since: Instant) {
        for queue in queues {
            if self.rows.get(queue).is_some_and(|row| row.counted_at < since) {
                self.rows.remove(queue);
            }
        }
    }

    /// Takes the results of a survey that began at `since`. Queues that were counted again meanwhile stay as they are.
    pub(super) fn replace(&mut self, mut surveyed: Self, since: Instant) {
        surveyed.rows.extend(self.rows.drain().filter(|(_, row)| row.counted_at >= since));
        *self = surveyed;
        self.trim();
    }

    /// Whether a queue is known to have so many partitions that it takes long to count.
    pub(super) fn is_wide(&self, queue: QueueId) -> bool {
        self.rows.get(&queue).is_some_and(|row| row.is_wide)
    }

    /// The queues that are listed, or may be soon.
    pub(super) fn first(&self) -> Vec<QueueId> {
        self.leading(LISTED_MAX).collect()
    }

    /// Ranks the queues and their groups. If all queues with partitions are here, the others in `list` are empty.
    pub(super) fn ranking(&self, list: &QueueList) -> Ranking {
        let absent = list.newest.iter().filter(|(id, ..)| !self.is_partial && !self.rows.contains_key(id));
        let empty: Vec<_> = absent
            .map(|(_, tenant, name)| QueueLag {
                tenant: *tenant,
                kind: QueueKind::Durable,
                name: name.clone(),
                messages: 0,
                oldest: None,
            })
            .collect();
        let queues = self.rows.values().map(|row| &row.queue).chain(&empty);
        Ranking::of(queues, self.rows.values().flat_map(|row| &row.groups))
    }

    /// The first `count` queues with groups, and as many without.
    fn leading(&self, count: usize) -> impl Iterator<Item = QueueId> {
        [true, false].into_iter().flat_map(move |has_groups| {
            let rows = self.rows.iter().filter(|(_, row)| row.groups.is_empty() != has_groups);
            let mut ranks: Vec<_> =
                rows.map(|(&id, row)| (row.queue.urgency(), Reverse(row.dead_letters()), id)).collect();
            if ranks.len() > count {
                ranks.select_nth_unstable(count);
            }
            ranks.into_iter().take(count).map(|(.., id)| id)
        })
    }

    fn trim(&mut self) {
        let kept: Vec<_> = self.leading(KEPT).collect();
        self.is_partial |= kept.len() < self.rows.len();
        self.rows = kept.iter().filter_map(|id| self.rows.remove_entry(id)).collect();
    }
}

#[cfg(test)]
mod tests {
    use queen_contracts::survey::GroupFindings;
    use queen_ids::TenantId;
    use queen_model::{id::Uuid, row::QUEUE_MODE};

    use super::*;
    use crate::role::queue_findings::PageJoiner;

    fn id(queue: u64) -> QueueId {
        Uuid(u128::from(queue).to_be_bytes())
    }

    /// Puts a queue whose groups are behind by so many messages, and as many seconds.
    fn put(leaders: &mut Leaders, queue: u64, groups: &[(&str, u64)], now: Instant) {
        let rows = groups.iter().map(|&(group, pending)| GroupFindings {
            queue: id(queue),
            tenant: TenantId::DEFAULT,
            name: format!("q{queue}").into(),
            group: group.into(),
            is_known: group != QUEUE_MODE,
            backlog: Backlog { oldest_age_us: pending * 1_000_000, pending, ..Backlog::default() },
        });
        leaders.put(&PageJoiner::default().join(rows.collect(), true)[0], now);
    }

    fn listed(leaders: &Leaders) -> Vec<String> {
        let queues = leaders.ranking(&QueueList::default()).queues;
        queues.iter().map(|queue| format!("{}={}", queue.name, queue.messages)).collect()
    }

    #[test]
    fn a_queue_has_the_messages_of_its_slowest_group_or_all_without_one() {
        let (mut leaders, now) = (Leaders::default(), Instant::now());
        put(&mut leaders, 1, &[(QUEUE_MODE, 9), ("fast", 1), ("slow", 4)], now);
        put(&mut leaders, 2, &[(QUEUE_MODE, 7)], now);
        assert_eq!(listed(&leaders), ["q2=7", "q1=4"]);
    }

    #[test]
    fn thousands_of_unread_queues_take_bounded_room_and_hide_no_group() {
        let (mut leaders, now) = (Leaders::default(), Instant::now());
        put(&mut leaders, 0, &[("billing", 1)], now);
        (1..5_000).for_each(|queue| put(&mut leaders, queue, &[(QUEUE_MODE, queue + 1)], now));
        assert!(leaders.rows.len() <= 3 * KEPT);
        assert_eq!(listed(&leaders)[0], "q4999=5000");
        assert_eq!(&*leaders.ranking(&QueueList::default()).groups[0].name, "billing");
    }

    #[test]
    fn a_survey_does_not_undo_a_recount_that_it_has_missed() {
        let (mut leaders, mut surveyed, start) = (Leaders::default(), Leaders::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        put(&mut leaders, 1, &[("deleted", 3)], at(0));
        put(&mut surveyed, 2, &[("g", 0)], at(2));
        put(&mut leaders, 2, &[("g", 100)], at(3));
        leaders.replace(surveyed, at(1));
        assert_eq!(listed(&leaders), ["q2=100"]);
    }
}
