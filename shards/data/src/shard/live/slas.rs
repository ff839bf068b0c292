//! The first shard's replicas of what other brokers have counted for SLAs, and this broker's share of the cluster's verdict.

use std::cell::Cell;

use futures_util::lock::{Mutex, MutexGuard};
use queen_contracts::ranking::QueueKind;
use queen_coop as coop;
use queen_runtime as rt;
use queen_sla::{
    Hour, Selection,
    cluster::{QueueKey, Replica, Replicas, Share},
};

use super::meters::QueueReading;
use crate::shard::Shard;

/// The replicas.
#[derive(Default)]
pub(crate) struct SlaReplicas {
    /// Work on them pauses, so the shard's tasks take turns. No other thread comes here.
    held: Mutex<Replicas>,
    has_overflowed: Cell<bool>,
}

impl Shard {
    /// This broker's queues with a target, the worst first, and its share.
    pub(crate) async fn read_slas(&self) -> (Vec<QueueReading>, Share) {
        let (readings, replicas) = self.read_with_replicas(Selection::WithTarget).await;
        let members: Vec<_> = self.mesh.members().iter().flat_map(|all| &all.members).map(|of| of.epoch).collect();
        let is_store_shared = self.node.cluster.as_ref().is_some_and(|cluster| cluster.is_store_shared);
        let mut share = Share::new(self.node.boot_epoch, is_store_shared);
        let add_all = || readings.iter().for_each(|of| share.add(key_of(of), &of.1, &replicas, &members));
        rt::sliced(4 * readings.len(), add_all).await;
        (readings, share)
    }

    /// What this process has counted, followed by the replicas that it holds if those are wanted. It also expires old
    /// replicas, so a broker without peers calls it too.
    pub(crate) async fn export_slas(&self, with_replicas: bool) -> Vec<Replica> {
        let (readings, replicas) = self.read_with_replicas(Selection::WithKnownTarget).await;
        let process = self.node.boot_epoch;
        rt::sliced(readings.len() + replicas.count(), || {
            let own = hours(&readings).map(|(queue, hour)| Replica { queue, process, hour: hour.clone() });
            let all = own.chain(replicas.all().take_while(|_| with_replicas)).inspect(|_| coop::spend(1)).collect();
            coop::drop_all(readings);
            all
        })
        .await
    }

    /// Keeps a page of replicas from another broker.
    pub(crate) async fn import_slas(&self, page: Vec<Replica>) {
        let SlaReplicas { held, has_overflowed } = &self.live.sla_replicas;
        let mut replicas = held.lock().await;
        for replica in page {
            if !replicas.insert(replica, self.now_ms() * 1000) && !has_overflowed.replace(true) {
                tracing::warn!("too many queues have an SLA; some will lose a broker's counts when it restarts");
            }
            rt::yield_if_spent().await;
        }
    }

    async fn read_with_replicas(&self, selection: Selection) -> (Vec<QueueReading>, MutexGuard<'_, Replicas>) {
        // First, because a reading that was overtaken by a newer one would make a new target look ended.
        let mut replicas = self.live.sla_replicas.held.lock().await;
        let (readings, now_us) = (self.read_meters(selection).await.readings, self.now_ms() * 1000);
        rt::sliced(readings.len() + replicas.count(), || replicas.expire(hours(&readings), now_us)).await;
        (readings, replicas)
    }
}

fn key_of((kind, reading): &QueueReading) -> QueueKey {
    QueueKey::of(reading, *kind == QueueKind::Durable)
}

fn hours(readings: &[QueueReading]) -> impl Iterator<Item = (QueueKey, &Hour)> {
    readings.iter().filter_map(|of| Some((key_of(of), of.1.hour.as_ref()?)))
}
