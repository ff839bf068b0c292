//! Sends this broker's heartbeats to the registry, and publishes what it learns to all shards. The first shard runs it.

use std::{
    cell::RefCell,
    pin::pin,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::{Either, select};
use queen_kafka::registry::{Membership, RegistryStatus, Timing, View};
use queen_model::kafka::groups::NodeRow;
use queen_runtime as rt;
use rustix::process::{Signal, getpid, kill_process};

use super::{Host, Kafka, Storage, addresses::ExtraAddresses, host::Millis, storage::Refusal};

const LOG_TARGET: &str = "queen_data::kafka::registry";

/// How long a stopping broker tries to hand its node id back.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a broker that leaves looks whether the others know.
const DEPARTURE_INTERVAL: Duration = Duration::from_millis(50);

/// After this many heartbeats, a broker knows that another has left. The first may have read the registry too early, the
/// second has not, and the third shows that the answer to the second has arrived.
const DEPARTURE_HEARTBEATS: usize = 3;

/// The shortest pause before a heartbeat that is asked for, and how long those who ask wait for it.
const EARLY_PAUSE: Duration = Duration::from_millis(20);
const EARLY_TIMEOUT_MS: u64 = 1000;

/// How long the Kafka port of a dead broker may take to refuse a connection.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);

/// What the heartbeats have met, for the log.
struct Contact {
    /// Until when it is no fault to be without a lease: at the start, and while an older row has to expire.
    excused_until_ms: Millis,
    /// Why the last one has failed, if it has.
    refusal: Option<Refusal>,
}

impl<H: Host> Kafka<H> {
    /// Keeps this broker in the registry until the port is closed, and then removes it.
    pub(super) async fn stay_registered(self: Rc<Self>, timing: Timing) {
        let epoch = self.host.epoch().unwrap_or_else(rt::random::number);
        let mut membership = Membership::new(self.config.node.clone(), epoch, timing);
        let row = membership.row.clone();
        let contact = RefCell::new(Contact { excused_until_ms: self.excuse_ends_ms(timing), refusal: None });
        let mut extra = ExtraAddresses::new(&self.config, &row);
        let heartbeats = self.send_heartbeats(&mut membership, &mut extra, timing, &contact);
        let reports = self.report_lease(timing, &contact);
        let departure = &self.shared().departure;
        let serving = async {
            let is_asked = {
                let (asked, heartbeats, reports) = (pin!(departure.until_wanted()), pin!(heartbeats), pin!(reports));
                matches!(select(asked, select(heartbeats, reports)).await, Either::Left(_))
            };
            if is_asked && self.view().cluster.nodes().len() > 1 {
                // One of the others may be dead.
                let timeout = Duration::from_millis(timing.heartbeat_ms * 2) + LEAVE_TIMEOUT;
                rt::timeout(timeout, self.until_others_know(&row)).await;
            }
        };
        departure.set_member(true);
        select(pin!(self.closing.wait()), pin!(serving)).await;
        departure.set_member(false);
        if !matches!(rt::timeout(LEAVE_TIMEOUT, self.remove(&row, &extra)).await, Some(Ok(()))) {
            tracing::warn!(
                target: LOG_TARGET,
                "could not leave the Kafka registry; other brokers take over after QUEEN_KAFKA_CLUSTER_TTL_MS"
            );
        }
    }

    async fn remove(&self, row: &NodeRow, extra: &ExtraAddresses) -> Result<(), Refusal> {
        self.storage().remove_node(&self.config.cluster_id, row.clone()).await?;
        extra.remove(self.storage(), row).await
    }

    /// Notes the brokers that the mesh has found dead, if their Kafka ports refuse too.
    async fn find_dead(&self, membership: &mut Membership, rows: &[NodeRow]) {
        let epochs = self.host.dead_epochs();
        for row in rows {
            if membership.seems_dead(row, &epochs)
                && rt::TcpStream::is_refused(&row.host, row.port, REFUSAL_TIMEOUT).await
            {
                membership.note_dead(row, self.host.now_ms());
            }
        }
    }

    /// Ends this broker's lease in the registry, and returns when all others know. Until then it serves its groups, unless
    /// their next coordinators fence it.
    async fn until_others_know(&self, row: &NodeRow) -> Result<(), Refusal> {
        let ended = NodeRow { lease_us: 0, ..row.clone() };
        let renew = || self.storage().renew_node(&self.config.cluster_id, ended.clone());
        renew().await?;
        let mut rows = renew().await?;
        for _ in 0..DEPARTURE_HEARTBEATS {
            let mut awaited = Vec::from_iter(rows.iter().filter(|other| other.id != row.id).cloned());
            while !awaited.is_empty() {
                rt::sleep(DEPARTURE_INTERVAL).await;
                rows = renew().await?;
                // Every heartbeat raises its fence.
                awaited.retain(|other| rows.iter().any(|now| (now.id, now.fence) == (other.id, other.fence)));
            }
        }
        Ok(())
    }

    fn excuse_ends_ms(&self, timing: Timing) -> Millis {
        self.host.now_ms() + timing.ttl_ms + timing.heartbeat_ms
    }

    /// Returns only if another broker has this one's id.
    async fn send_heartbeats(
        &self,
        membership: &mut Membership,
        extra: &mut ExtraAddresses,
        timing: Timing,
        contact: &RefCell<Contact>,
    ) {
        let (id, mut was_waiting) = (self.config.node.id, false);
        loop {
            membership.row.fence = membership.row.fence.max(self.shared().fence_seen.load(Ordering::Relaxed));
            // These must not cost the lease. If they fail, the real heartbeat tells why.
            for dead in membership.take_dead(self.host.now_ms()) {
                rt::timeout(Duration::from_millis(timing.heartbeat_ms), self.remove(&dead, extra)).await;
            }
            rt::timeout(Duration::from_millis(timing.heartbeat_ms), extra.renew(self.storage())).await;
            let sent_ms = self.host.now_ms();
            let renewed = self.storage().renew_node(&self.config.cluster_id, membership.row.clone()).await;
            contact.borrow_mut().refusal = renewed.as_ref().err().cloned();
            let rows = renewed.unwrap_or_default();
            membership.note_peers(&self.host.peer_epochs());
            self.find_dead(membership, &rows).await;
            match membership.answered(&rows, sent_ms, self.host.now_ms()) {
                RegistryStatus::Member(mut view) => {
                    (view.cluster, view.listed) = (extra.add_to(view.cluster), extra.add_to(view.listed));
                    self.publish(view);
                }
                RegistryStatus::Waiting if rows.is_empty() => {}
                RegistryStatus::Waiting => {
                    contact.borrow_mut().excused_until_ms = self.excuse_ends_ms(timing);
                    if !std::mem::replace(&mut was_waiting, true) {
                        tracing::info!(
                            target: LOG_TARGET,
                            "Kafka node id {id} is still registered; waiting for that to expire"
                        );
                    }
                }
                RegistryStatus::Duplicate(duplicate) => {
                    self.shared().duplicate.get_or_init(|| duplicate);
                    // An orderly stop hands the ephemeral queues over. The exit code tells why it came.
                    let _stopping = kill_process(getpid(), Signal::TERM);
                    return;
                }
            }
            let wanted = pin!(async {
                self.shared().heartbeat_wanted.wait().await;
                rt::sleep(EARLY_PAUSE).await;
            });
            let pause = Duration::from_millis(membership.pause_ms(&rows, sent_ms));
            rt::timeout(pause, select(wanted, pin!(self.host.until_peers_change()))).await;
        }
    }

    /// Brings the view up to date, if storage answers soon. A client may have learnt of a change from another broker.
    pub(super) async fn confirm_view(&self) {
        let (Some(timing), asked_ms) = (self.config.cluster, self.host.now_ms()) else { return };
        self.shared().heartbeat_wanted.raise();
        // A lease counts from when its heartbeat was sent.
        while self.view().lease_ms.end < asked_ms + timing.ttl_ms && self.host.now_ms() < asked_ms + EARLY_TIMEOUT_MS {
            rt::sleep(EARLY_PAUSE / 2).await;
        }
    }

    fn publish(&self, view: View) {
        if self.view().cluster != view.cluster {
            let nodes: Vec<_> =
                view.cluster.nodes().iter().map(|node| format!("{}={}", node.id, node.address)).collect();
            tracing::info!(target: LOG_TARGET, "Kafka cluster changed: {}", nodes.join(", "));
            if view.cluster.nodes().iter().filter(|node| node.address == self.config.node.address).count() > 1 {
                tracing::warn!(
                    target: LOG_TARGET,
                    "another Kafka node has the same QUEEN_KAFKA_ADVERTISED_ADDR; each needs its own"
                );
            }
            self.warn_of_missing_listeners(&view);
        }
        for id in view.suspects.iter().filter(|id| !self.view().suspects.contains(id)) {
            let state = if view.silent.contains(id) { "silent" } else { "dead" };
            tracing::warn!(target: LOG_TARGET, "Kafka node {id} is {state}; its partitions get other leaders");
        }
        if self.view().leading() != view.leading() {
            self.shared().leaders_changed_ms.store(self.host.now_ms(), Ordering::Release);
        }
        let has_hang = view.silent.iter().any(|id| !self.view().suspects.contains(id));
        self.shared().view.store(Arc::new(view));
        if has_hang {
            self.shared().hangs.notice(self.host.now_ms());
        }
    }

    fn warn_of_missing_listeners(&self, view: &View) {
        let own = &self.config.node;
        for node in view.cluster.nodes().iter().filter(|node| node.id != own.id) {
            let listeners = self.config.extra_names().zip(node.extra_addresses.iter().zip(&own.extra_addresses));
            for (name, _) in listeners.filter(|(_, (other, own))| other == own) {
                tracing::warn!(
                    target: LOG_TARGET,
                    "Kafka node {} has no listener {name} with an address of its own: clients of that listener cannot use \
                     the groups and transactions that it coordinates",
                    node.id
                );
            }
        }
    }

    /// Logs when the lease is lost and when it is back. A heartbeat that hangs could not say so itself.
    async fn report_lease(&self, timing: Timing, contact: &RefCell<Contact>) {
        let mut was_lost = false;
        loop {
            rt::sleep(Duration::from_millis(timing.heartbeat_ms)).await;
            let Contact { excused_until_ms, refusal } = &*contact.borrow();
            let is_lost = self.host.now_ms() >= self.view().lease_ms.end.max(*excused_until_ms);
            match (std::mem::replace(&mut was_lost, is_lost), is_lost) {
                (false, true) => tracing::error!(
                    target: LOG_TARGET,
                    reason = refusal.as_ref().map_or("no answer in time", |refusal| &refusal.message),
                    "cannot reach the Kafka registry: group requests get COORDINATOR_NOT_AVAILABLE; produce and fetch do not need it"
                ),
                (true, false) => tracing::info!(
                    target: LOG_TARGET,
                    "the Kafka registry is reachable again; consumer groups resume"
                ),
                _ => {}
            }
        }
    }
}
