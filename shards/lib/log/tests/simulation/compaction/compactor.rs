//! Compacts one partition step by step, with random limits.

use queen_model::{
    compaction::{Backlog, Limits, Policy, Progress, Run, Step},
    id::PartitionId,
};
use queen_testing::Random;

use crate::{
    cluster::Cluster,
    store::{
        Store,
        compaction::{PartitionRows, at_once},
    },
};

#[derive(Default)]
pub struct Compactor {
    run: Option<Run>,
    progress: Progress,
    pub rows_merged: u64,
}

impl Compactor {
    pub fn interrupt(&mut self) {
        self.run = None;
    }

    /// Takes one step. Returns `false` if there is nothing to do.
    pub fn step(&mut self, store: &mut Store, id: PartitionId, random: &mut Random, now_us: u64) -> bool {
        let policy = Policy::of(&store.queues[&store.partitions[&id].queue].options).expect("the topic is compacted");
        let (rows_before, now_us) = (store.segments.len(), now_us.cast_signed());
        let mut rows = PartitionRows { store, id, rows_per_read: random.pick(&[2, 5, 50]) };
        let Some(run) = &mut self.run else {
            let head = rows.head(now_us);
            let Ok(reason) = at_once(Backlog::default().survey(&mut rows, &policy, &self.progress, &head));
            let (map_bytes, row_bytes) = (random.pick(&[200, 10_000]), random.pick(&[1, 150, 600]));
            let limits = Limits { map_bytes, row_bytes, merge_age_us: 0, seed: random.next_u64() };
            self.run = reason.map(|reason| Run::new(policy, self.progress.clone(), head, reason, limits));
            return self.run.is_some();
        };
        match at_once(run.step(&mut rows, now_us)) {
            Ok(Step::More) => {}
            Ok(Step::Done(progress)) => (self.run, self.progress) = (None, progress),
            other => panic!("{other:?}"),
        }
        self.rows_merged += (rows_before - rows.store.segments.len()) as u64;
        true
    }

    /// The same for a partition of a cluster's queue.
    pub fn step_in(&mut self, cluster: &mut Cluster, index: usize) -> bool {
        let id = cluster.row(index).map(|row| row.id);
        id.is_some_and(|id| self.step(&mut cluster.store, id, &mut cluster.random, cluster.now_us))
    }
}
