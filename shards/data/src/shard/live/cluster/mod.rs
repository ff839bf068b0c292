//! Adds up the live reports of a cluster's members. The first shard does so on demand, and all readers share the result.

mod clocks;
mod history;
mod lists;
mod totals;

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use queen_contracts::ranking::{QueueKind, Ranking};
use queen_coop as coop;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub(crate) use self::{
    clocks::ClusterClock,
    history::{ClusterHistory, HistoryShare},
    lists::Lists,
    totals::MessageTotals,
};
use super::{figures::Figures, history::Point, meters::QueueReading, refusing::RefusingQueue};

/// A member's part of the cluster's live report.
#[derive(Serialize, Deserialize)]
pub(crate) struct LiveShare {
    /// Its own live report without history and names, which is passed on as it is.
    pub(crate) status: Box<RawValue>,
    pub(crate) requests_per_s: f64,
    pub(crate) is_store_shared: bool,
    pub(crate) is_store_connected: bool,
    pub(crate) figures: Figures,
    pub(crate) totals: MessageTotals,
    pub(crate) lists: Lists,
    /// An older broker does not send them.
    #[serde(default)]
    pub(crate) refusing: Vec<RefusingQueue>,
    pub(crate) history: HistoryShare,
    /// `None` until it has read its meters once.
    pub(crate) slas: Option<queen_sla::cluster::Share>,
}

/// What the first shard has gathered of the cluster. Its JSON is members of the answer, each with a comma before it.
#[derive(Debug)]
pub(crate) struct ClusterSnapshot {
    pub(crate) finished: Instant,
    pub(crate) has_older_member: bool,
    /// What to add to this broker's time to get the cluster's.
    pub(crate) correction_ms: i64,
    /// One for each second, counted from 1970.
    pub(crate) points: Vec<Point>,
    pub(crate) totals: MessageTotals,
    pub(crate) figures_json: Vec<u8>,
    /// The lists that have names of queues.
    pub(crate) lists_json: Vec<u8>,
    pub(crate) slas: Option<Arc<Vec<QueueReading>>>,
}

/// The sum of the members' shares.
pub(crate) struct ClusterSum {
    pub(crate) figures: Figures,
    pub(crate) totals: MessageTotals,
    pub(crate) ranking: Ranking,
}

impl ClusterSum {
    /// `shares` are in the order of their ids, so every broker takes the sizes of a shared database from the same member.
    pub(crate) fn of(shares: &[(&str, &LiveShare)], history: &ClusterHistory, asked: Instant) -> Self {
        let sharing = shares.iter().filter(|(_, share)| share.is_store_shared);
        let best_informed = sharing.min_by_key(|(_, of)| (!of.is_store_connected, of.figures.counted_at_ms.is_none()));
        let totals = MessageTotals::merged(shares.iter().map(|(_, share)| (share.history.boot_epoch, &share.totals)));
        let (pushed, popped) = totals.sum();
        let (mut figures, mut rankings) = (Figures { pushed, popped, ..Figures::default() }, Vec::new());
        for (id, share) in shares {
            let with_durable = !share.is_store_shared || best_informed.is_some_and(|(best, _)| best == id);
            figures.add_traffic(&share.figures);
            if with_durable {
                let Figures { durable_queues, counted_at_ms, .. } = share.figures;
                let counted_at_ms = counted_at_ms.map(|at_ms| at_ms.saturating_add_signed(history.correction_ms(id)));
                figures.counted_at_ms = figures.counted_at_ms.into_iter().chain(counted_at_ms).min();
                figures.durable_queues = figures.durable_queues.into_iter().chain(durable_queues).reduce(|a, b| a + b);
            }
            rankings.push(share.lists.ranking(with_durable, asked));
        }
        figures.ephemeral_queues = figures.ephemeral_queues.saturating_sub(repeated_ephemeral_queues(&rankings));
        let ranking = Ranking::merged(rankings.iter().inspect(|of| coop::spend(of.queues.len() + of.groups.len())));
        Self { figures, totals, ranking }
    }
}

/// How often a member lists an ephemeral queue that another has listed before it.
fn repeated_ephemeral_queues(rankings: &[Ranking]) -> u64 {
    let (queues, mut seen) = (rankings.iter().flat_map(|of| &of.queues).inspect(|_| coop::spend(1)), BTreeSet::new());
    queues.filter(|queue| queue.kind == QueueKind::Ephemeral && !seen.insert((queue.tenant, &queue.name))).count()
        as u64
}
