//! The queues that are refusing pushes, for the live report.

use std::collections::BTreeSet;

use queen_contracts::ranking::{LISTED_MAX, QueueKind};
use queen_sla::Selection;
use serde::{Deserialize, Serialize};

use crate::shard::Shard;

/// A queue that has refused a push in the last 10 to 20 seconds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RefusingQueue {
    pub(crate) name: String,
    pub(crate) is_durable: bool,
    pub(crate) tenant: [u8; 16],
}

/// The first of them by name, each once.
pub(crate) fn listed(queues: impl Iterator<Item = RefusingQueue>) -> Vec<RefusingQueue> {
    let mut first = BTreeSet::new();
    for queue in queues {
        queen_coop::spend(1);
        first.insert(queue);
        if first.len() > LISTED_MAX {
            first.pop_last();
        }
    }
    first.into_iter().collect()
}

impl Shard {
    /// Those of this broker. Only one call may run at a time.
    pub(crate) async fn read_refusing(&self) -> Vec<RefusingQueue> {
        let readings = self.read_meters(Selection::Refusing).await.readings;
        let count = readings.len();
        let queues = readings.into_iter().map(|(kind, of)| RefusingQueue {
            name: of.queue.to_string(),
            is_durable: kind == QueueKind::Durable,
            tenant: of.tenant.0,
        });
        queen_runtime::sliced(count, || listed(queues)).await
    }
}
