//! A member's queues and groups on their way to another broker. Times travel as ages, so clocks need not agree.

use std::time::{Duration, Instant};

use queen_contracts::ranking::{GroupLag, QueueKind, QueueLag, Ranking};
use queen_coop as coop;
use queen_ids::TenantId;
use serde::{Deserialize, Serialize};

/// A [`Ranking`] as it is sent.
#[derive(Serialize, Deserialize)]
pub(crate) struct Lists(Vec<Row>);

#[derive(Serialize, Deserialize)]
struct Row {
    tenant: [u8; 16],
    is_durable: bool,
    queue: String,
    /// The name and the dead letters of a group. `None` in the row of a queue.
    group: Option<(String, u64)>,
    messages: u64,
    age_ms: Option<u64>,
    /// An older member does not send it.
    #[serde(default)]
    is_paused: bool,
}

impl Lists {
    pub(crate) fn of(ranking: &Ranking, now: Instant) -> Self {
        let row = |queue: &QueueLag, group| Row {
            tenant: queue.tenant.0,
            is_durable: queue.kind == QueueKind::Durable,
            queue: queue.name.to_string(),
            group,
            messages: queue.messages,
            age_ms: queue.oldest.map(|oldest| now.saturating_duration_since(oldest).as_millis() as u64),
            is_paused: false,
        };
        let groups = ranking
            .groups
            .iter()
            .map(|of| Row { is_paused: of.is_paused, ..row(&of.queue, Some((of.name.to_string(), of.dead_letters))) });
        Self(ranking.queues.iter().map(|queue| row(queue, None)).chain(groups).collect())
    }

    /// The ranking, with ages that count back from `asked`.
    pub(super) fn ranking(&self, with_durable: bool, asked: Instant) -> Ranking {
        let mut ranking = Ranking::default();
        for row in self.0.iter().filter(|row| with_durable || !row.is_durable) {
            coop::spend(1);
            let queue = QueueLag {
                tenant: TenantId(row.tenant),
                kind: if row.is_durable { QueueKind::Durable } else { QueueKind::Ephemeral },
                name: row.queue.as_str().into(),
                messages: row.messages,
                oldest: row.age_ms.and_then(|age_ms| asked.checked_sub(Duration::from_millis(age_ms))),
            };
            match row.group {
                None => ranking.queues.push(queue),
                Some((ref name, dead_letters)) => {
                    ranking.groups.push(GroupLag {
                        name: name.as_str().into(),
                        queue,
                        dead_letters,
                        is_paused: row.is_paused,
                    });
                }
            }
        }
        ranking
    }
}
