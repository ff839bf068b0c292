//! The queues and consumer groups that are furthest behind, of either kind, as the live report lists them.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Instant};

use queen_ids::TenantId;

/// The most queues that are listed, and the most groups.
pub const LISTED_MAX: usize = 100;

/// Where a queue keeps its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueKind {
    /// In the store.
    Durable,
    /// In memory.
    Ephemeral,
}

impl QueueKind {
    /// Its name in the API and in the metrics.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Durable => "durable",
            Self::Ephemeral => "ephemeral",
        }
    }
}

/// A queue, and the messages that wait in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueLag {
    /// Its tenant.
    pub tenant: TenantId,
    /// Its kind.
    pub kind: QueueKind,
    /// Its name.
    pub name: Arc<str>,
    /// The messages that are still to be consumed.
    pub messages: u64,
    /// When the oldest of them was pushed. Unlike an age, this stays true while nothing changes.
    pub oldest: Option<Instant>,
}

/// A consumer group of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLag {
    /// Its name.
    pub name: Arc<str>,
    /// The queue, with only the messages that this group has yet to consume.
    pub queue: QueueLag,
    /// Its dead letters. Ephemeral queues have none.
    pub dead_letters: u64,
    /// Whether it is paused. That of an ephemeral queue never is.
    pub is_paused: bool,
}

impl QueueLag {
    /// Sorts the queue with the oldest message first, and those without messages last.
    #[must_use]
    pub fn urgency(&self) -> (bool, Option<Instant>) {
        (self.oldest.is_none(), self.oldest)
    }

    fn key(&self) -> (&str, QueueKind, TenantId) {
        (&self.name, self.kind, self.tenant)
    }

    fn add(&mut self, part: &Self) {
        self.messages += part.messages;
        self.oldest = self.oldest.into_iter().chain(part.oldest).min();
    }
}

impl GroupLag {
    fn add(&mut self, part: &Self) {
        self.queue.add(&part.queue);
        self.dead_letters += part.dead_letters;
    }
}

/// Queues and groups, each with the one that is furthest behind first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranking {
    /// At most [`LISTED_MAX`] queues.
    pub queues: Vec<QueueLag>,
    /// At most [`LISTED_MAX`] groups.
    pub groups: Vec<GroupLag>,
}

impl Ranking {
    /// Ranks queues and groups. Only those that are listed are copied.
    pub fn of<'a>(
        queues: impl IntoIterator<Item = &'a QueueLag>,
        groups: impl IntoIterator<Item = &'a GroupLag>,
    ) -> Self {
        Self {
            queues: first(queues, |queue| (queue.urgency(), queue.key())),
            groups: first(groups, |group| {
                (group.queue.urgency(), Reverse(group.dead_letters), group.queue.key(), &*group.name)
            }),
        }
    }

    /// One ranking of several. It adds up the rows of a queue that several shards or brokers have.
    pub fn merged<'a>(rankings: impl IntoIterator<Item = &'a Self>) -> Self {
        let (mut queues, mut groups) = (BTreeMap::<_, QueueLag>::new(), BTreeMap::<_, GroupLag>::new());
        for ranking in rankings {
            for row in &ranking.queues {
                queues.entry(row.key()).and_modify(|sum| sum.add(row)).or_insert_with(|| row.clone());
            }
            for row in &ranking.groups {
                let entry = groups.entry((row.queue.key(), &row.name));
                entry.and_modify(|sum| sum.add(row)).or_insert_with(|| row.clone());
            }
        }
        Self::of(queues.values(), groups.values())
    }
}

/// The first [`LISTED_MAX`] rows in the order of their keys.
fn first<'a, T: Clone + 'a, K: Ord>(rows: impl IntoIterator<Item = &'a T>, key: impl Fn(&'a T) -> K) -> Vec<T> {
    let mut rows = Vec::from_iter(rows);
    if rows.len() > LISTED_MAX {
        rows.select_nth_unstable_by_key(LISTED_MAX, |&row| key(row));
        rows.truncate(LISTED_MAX);
    }
    rows.sort_unstable_by_key(|&row| key(row));
    rows.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn queue(name: &str, oldest: Option<Instant>) -> QueueLag {
        QueueLag { tenant: TenantId::DEFAULT, kind: QueueKind::Durable, name: name.into(), messages: 1, oldest }
    }

    #[test]
    fn the_queues_with_the_oldest_messages_are_listed() {
        let now = Instant::now();
        let waiting = (0..300).rev().map(|n| queue(&n.to_string(), Some(now + Duration::from_secs(n))));
        let queues: Vec<_> = [queue("empty", None)].into_iter().chain(waiting).collect();
        let names: Vec<_> = Ranking::of(&queues, []).queues.iter().map(|queue| queue.name.to_string()).collect();
        assert_eq!(names, (0..LISTED_MAX).map(|n| n.to_string()).collect::<Vec<_>>());
    }

    #[test]
    fn the_parts_of_a_queue_are_one_row() {
        let now = Instant::now();
        let parts = [None, Some(now + Duration::from_secs(1)), Some(now)].map(|oldest| {
            let part = queue("q", oldest);
            Ranking::of(
                [&part],
                [&GroupLag { name: "g".into(), queue: part.clone(), dead_letters: 0, is_paused: false }],
            )
        });
        let (ranking, sum) = (Ranking::merged(&parts), QueueLag { messages: 3, ..queue("q", Some(now)) });
        assert_eq!((ranking.groups.len(), &ranking.groups[0].queue), (1, &sum));
        assert_eq!(ranking.queues, [sum]);
    }

    #[test]
    fn a_group_with_dead_letters_comes_before_one_that_is_done() {
        let group = |name: &str, oldest, dead_letters| GroupLag {
            name: name.into(),
            queue: queue("q", oldest),
            dead_letters,
            is_paused: false,
        };
        let groups = [group("done", None, 0), group("failed", None, 2), group("late", Some(Instant::now()), 0)];
        let ranking = Ranking::of([], &groups);
        assert_eq!(ranking.groups.iter().map(|group| &*group.name).collect::<Vec<_>>(), ["late", "failed", "done"]);
    }
}
