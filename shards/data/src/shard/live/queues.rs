//! Finds the ephemeral queues of this shard that are furthest behind, without holding up its requests.
//!
//! A scan of all queues runs as often as its budget allows. In between, only the queues that it has found and those that
//! were filled since are counted again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{
    pace::Pace,
    ranking::{GroupLag, LISTED_MAX, QueueKind, QueueLag, Ranking},
};
use queen_coop::BUDGET_UNITS;
use queen_ephemeral::{BacklogScan, CountedQueue, Waiting};
use queen_runtime as rt;

use crate::shard::Shard;

/// The scans of all shards together take one part in this many of a core.
const SCAN_SHARE: u32 = 1000;

/// The budget of each shard for recounts.
const RECOUNT_PACE: Pace = Pace::new(500, Duration::from_secs(30));

/// The results of the last count, and the budgets for the next.
pub(super) struct EphemeralLeaders {
    queues: Vec<CountedQueue>,
    scan_pace: Pace,
    recount_pace: Pace,
}

impl Shard {
    /// Counts what is due, and ranks this shard's queues and groups. Only one call may run at a time.
    pub(crate) async fn rank_queues(&self) -> Ranking {
        let mut leaders = self.live.leaders.take().unwrap_or_else(|| EphemeralLeaders {
            queues: Vec::new(),
            scan_pace: Pace::new(SCAN_SHARE * self.lanes.shards() as u32, Duration::ZERO),
            recount_pace: RECOUNT_PACE,
        });
        if leaders.scan_pace.is_due(Instant::now()) {
            let scan = self.engine.borrow_mut().begin_backlog_scan(LISTED_MAX);
            leaders.queues = self.finish_scan(scan, &mut leaders.scan_pace).await;
        } else if leaders.recount_pace.is_due(Instant::now()) {
            let scan = self.engine.borrow_mut().begin_recount(&leaders.queues, LISTED_MAX);
            leaders.queues = self.finish_scan(scan, &mut leaders.recount_pace).await;
        }
        let ranking = self.ranking_of(&leaders.queues);
        self.live.leaders.set(Some(leaders));
        ranking
    }

    async fn finish_scan(&self, mut scan: BacklogScan, pace: &mut Pace) -> Vec<CountedQueue> {
        let mut took = Duration::ZERO;
        loop {
            let before = rt::cpu_time();
            let is_complete = self.engine.borrow_mut().continue_backlog_scan(&mut scan, BUDGET_UNITS);
            took += rt::cpu_time().saturating_sub(before);
            if is_complete {
                // Processor time has no waits in it.
                pace.expect(took);
                pace.charge(took, Instant::now());
                return scan.into_queues();
            }
            queen_coop::spend(BUDGET_UNITS);
            rt::yield_if_spent().await;
        }
    }

    fn ranking_of(&self, counted: &[CountedQueue]) -> Ranking {
        let now_ms = self.engine_now_ms();
        // On a whole millisecond, so that messages of the same age stay in the order of their queues' names.
        let now = self.clock.engine_instant(now_ms).unwrap_or_else(Instant::now);
        let (mut queues, mut groups) = (Vec::with_capacity(counted.len()), Vec::new());
        for queue in counted {
            let name = Arc::<str>::from(&*queue.name);
            let lag = |waiting: &Waiting| QueueLag {
                tenant: queue.tenant,
                kind: QueueKind::Ephemeral,
                name: Arc::clone(&name),
                messages: waiting.messages,
                oldest: waiting.oldest_age_ms(now_ms).and_then(|age_ms| now.checked_sub(Duration::from_millis(age_ms))),
            };
            queues.push(lag(&queue.waiting));
            groups.extend(queue.groups.iter().map(|(group, waiting)| GroupLag {
                name: Arc::from(&**group),
                queue: lag(waiting),
                dead_letters: 0,
                is_paused: false,
            }));
        }
        Ranking::of(&queues, &groups)
    }
}
