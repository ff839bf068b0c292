//! A broker's membership of a cluster: what follows from the answers to its heartbeats.
//!
//! A broker coordinates groups only while it holds a lease. It counts the lease from the moment at which it sent the
//! heartbeat, and the others from the later one at which the row was written. So it gives its groups up before anybody
//! takes them over. A write that is on its way by then is stopped by the fence.
//!
//! Leaders need no lease. They leave a broker as soon as the mesh has lost it and its heartbeat is overdue. Either alone
//! may be a fault of the network. If it is known to be dead, they leave it at once, and a moment later its row is removed. That
//! frees its groups and its node id.

use std::{borrow::Cow, fmt, ops::Range};

use queen_model::kafka::groups::NodeRow;
use queen_wire::kafka::ErrorCode;

use crate::cluster::{Address, Cluster, KafkaNode};

/// The highest 24 bits of the incarnation of a broker that knows even leaders. Those of older releases are random, and
/// these rewrite all of a row that they take over, so no other column could tell.
const EVEN_LEADERS_MARK: i64 = 0x51_4b_45;
const RANDOM_BITS: u32 = 40;

/// The incarnation in the registry of a process with this epoch.
fn incarnation_of(epoch: u64) -> i64 {
    (EVEN_LEADERS_MARK << RANDOM_BITS) | (epoch.cast_signed() & ((1 << RANDOM_BITS) - 1))
}

/// The intervals of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time between two heartbeats.
    pub heartbeat_ms: u64,
    /// The length of the lease that a heartbeat gives.
    pub ttl_ms: u64,
}

/// What a broker knows of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The live brokers, as of the last answer.
    pub cluster: Cluster,
    /// When this broker may coordinate groups. Its start changes whenever the lease was interrupted.
    pub lease_ms: Range<u64>,
    /// The fence for the groups that it takes over. A broker that is not part of a cluster has none.
    pub fence: Option<i64>,
    /// The brokers that have left, each with the time at which this one noticed.
    departed: Vec<(KafkaNode, u64)>,
    /// The ids of the brokers that still have their leases, but seem to be dead.
    pub suspects: Vec<i32>,
    /// Those of them that may only hang, so that their clients notice nothing.
    pub silent: Vec<i32>,
    /// The brokers for Metadata. librdkafka gives up its requests to a broker that is missing, as it should if that is silent. But
    /// it loses a second if one goes in the same response as its partitions, so the others stay for a while.
    pub listed: Cluster,
}

impl View {
    /// The view of a broker at its start. In a cluster it has no lease yet.
    #[must_use]
    pub fn new(own: KafkaNode, is_clustered: bool) -> Self {
        Self {
            cluster: Cluster::new(own.clone(), []),
            listed: Cluster::new(own, []),
            silent: Vec::new(),
            lease_ms: 0..if is_clustered { 0 } else { u64::MAX },
            fence: None,
            departed: Vec::new(),
            suspects: Vec::new(),
        }
    }

    /// The brokers that lead partitions.
    #[must_use]
    pub fn leading(&self) -> Cow<'_, Cluster> {
        match &self.suspects[..] {
            [] => Cow::Borrowed(&self.cluster),
            suspects => Cow::Owned(self.cluster.clone().without(suspects)),
        }
    }

    /// The broker that coordinates a group.
    ///
    /// # Errors
    /// `COORDINATOR_NOT_AVAILABLE` if the view cannot be trusted at this time.
    pub fn coordinator(&self, group: &str, now_ms: u64) -> Result<&KafkaNode, ErrorCode> {
        self.lease_ms
            .contains(&now_ms)
            .then(|| self.cluster.coordinator(group))
            .ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    /// Whether a group has had the same coordinator all the time since then. If it has been away and has come back, what
    /// this broker remembers of its members is out of date.
    #[must_use]
    pub fn has_kept_coordinator(&self, group: &str, since_ms: u64) -> bool {
        let present = self.cluster.coordinator(group);
        let departed = self.departed.iter().filter(|(_, left_ms)| *left_ms > since_ms).map(|(node, _)| node.clone());
        self.lease_ms.start <= since_ms && Cluster::new(present.clone(), departed).coordinator(group) == present
    }
}

/// What an answer of the registry means.
#[derive(Debug, PartialEq, Eq)]
pub enum RegistryStatus {
    /// The broker is a member.
    Member(View),
    /// Another row has its id. That may be left from its own crash, and then expires.
    Waiting,
    /// A live broker has its id.
    Duplicate(Duplicate),
}

/// Another broker with the same node id, and what proves that it is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    address: Address,
    /// The versions in which its row was seen, and within what time.
    versions: Vec<i64>,
    watched_ms: u64,
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, versions, watched_ms } = self;
        let versions = Vec::from_iter(versions.iter().map(i64::to_string)).join(" to ");
        write!(f, "{address} (the version of its row in the registry moved from {versions} in {watched_ms} ms)")
    }
}

/// The state of a broker's heartbeats.
#[derive(Debug)]
pub struct Membership {
    /// The row that it writes.
    pub row: NodeRow,
    timing: Timing,
    /// The view after the last answer in which it was a member.
    view: Option<View>,
    /// The fences that the other row with its id has shown, each with the time at which it first did.
    duplicate_fences: Vec<(i64, u64)>,
    /// The incarnations that the mesh hears, and those with a row that it no longer does.
    heard: Vec<i64>,
    lost: Vec<i64>,
    /// The rows of dead brokers, each with the time at which it is to be removed.
    dead: Vec<(NodeRow, u64)>,
    /// The other brokers in the last answer, each with the end of its lease.
    leases: Vec<(KafkaNode, u64)>,
    /// Those that have gone before that, each with the time until which it is listed.
    lingering: Vec<(KafkaNode, u64)>,
}

impl Membership {
    /// One heartbeat of a crashed broker may still arrive. With more, it is alive.
    const DUPLICATE_FENCES_MAX: usize = 2;

    /// The time between heartbeats for which a stopping broker waits.
    const AWAITED_PAUSE_MS: u64 = 100;

    /// The time between the move of a dead broker's leaders and the removal of its row.
    const REMOVAL_MS: u64 = 250;

    /// The least time for which a broker is listed after it has stopped or died.
    const LINGER_MS: u64 = 2_000;

    /// A broker that has not sent a heartbeat yet. `epoch` is that of its process in the mesh, or a random number.
    #[must_use]
    pub fn new(own: KafkaNode, epoch: u64, timing: Timing) -> Self {
        let incarnation = incarnation_of(epoch);
        let KafkaNode { id, address: Address { host, port }, .. } = own;
        let row = NodeRow { id, host, port, incarnation, fence: 0, lease_us: timing.ttl_ms.cast_signed() * 1000 };
        let (duplicate_fences, heard, lost, dead, leases, lingering) = Default::default();
        Self { row, timing, view: None, duplicate_fences, heard, lost, dead, leases, lingering }
    }

    /// Takes the epochs of the other brokers that the mesh hears now.
    pub fn note_peers(&mut self, epochs: &[u64]) {
        self.lost.append(&mut self.heard);
        self.heard.extend(epochs.iter().copied().map(incarnation_of));
        self.lost.retain(|incarnation| !self.heard.contains(incarnation));
    }

    /// Whether a row is that of one of these processes, which the mesh has found dead, and is not noted as such yet.
    #[must_use]
    pub fn seems_dead(&self, row: &NodeRow, dead_epochs: &[u64]) -> bool {
        self.lost.contains(&row.incarnation)
            && !self.is_dead(row)
            && dead_epochs.iter().any(|&epoch| incarnation_of(epoch) == row.incarnation)
    }

    /// The Kafka port of such a broker refuses too.
    pub fn note_dead(&mut self, row: &NodeRow, now_ms: u64) {
        self.dead.push((row.clone(), now_ms + Self::REMOVAL_MS));
    }

    fn is_dead(&self, row: &NodeRow) -> bool {
        self.dead.iter().any(|(dead, _)| dead.incarnation == row.incarnation)
    }

    /// The rows that the caller has to remove now. Each comes once: a broker that writes its row again is not dead.
    pub fn take_dead(&mut self, now_ms: u64) -> Vec<NodeRow> {
        let due = Vec::from_iter(self.dead.extract_if(.., |(_, at_ms)| *at_ms <= now_ms).map(|(row, _)| row));
        self.lost.retain(|incarnation| due.iter().all(|row| row.incarnation != *incarnation));
        due
    }

    /// In how long the heartbeat of a broker that the mesh has lost is overdue. A fence is the time of its heartbeat in
    /// microseconds, or rises more slowly after the clock was set back.
    fn overdue_in_ms(&self, row: &NodeRow) -> Option<u64> {
        let age_ms = self.row.fence.saturating_sub(row.fence).max(0).cast_unsigned() / 1000;
        let is_lost = row.id != self.row.id && self.lost.contains(&row.incarnation);
        is_lost.then(|| (self.timing.heartbeat_ms * 3 / 2).saturating_sub(age_ms))
    }

    /// Takes the live rows, with which a heartbeat that was sent at `sent_ms` is answered.
    pub fn answered(&mut self, rows: &[NodeRow], sent_ms: u64, now_ms: u64) -> RegistryStatus {
        let node = |row: &NodeRow| KafkaNode::new(row.id, Address { host: row.host.clone(), port: row.port });
        let Some(own) = rows.iter().find(|row| row.id == self.row.id) else { return RegistryStatus::Waiting };
        if own.incarnation != self.row.incarnation {
            self.duplicate_fences.push((own.fence, now_ms));
            self.duplicate_fences.dedup_by_key(|(fence, _)| *fence);
            if self.duplicate_fences.len() <= Self::DUPLICATE_FENCES_MAX {
                return RegistryStatus::Waiting;
            }
            return RegistryStatus::Duplicate(Duplicate {
                address: node(own).address,
                versions: self.duplicate_fences.iter().map(|(fence, _)| *fence).collect(),
                watched_ms: now_ms - self.duplicate_fences[0].1,
            });
        }
        self.duplicate_fences.clear();
        self.row.fence = own.fence;
        let start_ms = match self.view.as_ref().map(|view| &view.lease_ms) {
            None => now_ms,
            Some(lease_ms) if now_ms < lease_ms.end => lease_ms.start,
            // Others have its groups, or they have lost their leases too. Within a heartbeat all have seen each other.
            Some(_) => now_ms + self.timing.heartbeat_ms,
        };
        let lease_ms = start_ms..sent_ms + self.timing.ttl_ms;
        let mut cluster = Cluster::new(node(own), rows.iter().filter(|row| row.id != own.id).map(node));
        if rows.iter().any(|row| row.incarnation >> RANDOM_BITS != EVEN_LEADERS_MARK) {
            cluster = cluster.with_uneven_leaders();
        }
        let mut departed = Vec::new();
        if let Some(before) = self.view.take() {
            departed.extend(before.cluster.nodes().iter().map(|node| (node.clone(), now_ms)).chain(before.departed));
        }
        departed.retain(|(node, _)| rows.iter().all(|row| row.id != node.id));
        self.lost.retain(|incarnation| rows.iter().any(|row| row.incarnation == *incarnation));
        let is_silent = |row: &NodeRow| self.overdue_in_ms(row) == Some(0) && !self.is_dead(row);
        let silent = Vec::from_iter(rows.iter().filter(|row| is_silent(row)).map(|row| row.id));
        let suspects = rows.iter().filter(|row| is_silent(row) || self.is_dead(row)).map(|row| row.id).collect();
        let others = rows.iter().filter(|row| row.id != own.id && !silent.contains(&row.id));
        let leases = others.map(|row| (node(row), sent_ms + row.lease_us.unsigned_abs() / 1000)).collect();
        let before = std::mem::replace(&mut self.leases, leases).into_iter().filter(|(_, end_ms)| now_ms < *end_ms);
        self.lingering.extend(before.map(|(node, _)| (node, now_ms + Self::LINGER_MS)));
        self.lingering.retain(|(node, until_ms)| now_ms < *until_ms && rows.iter().all(|row| row.id != node.id));
        let listed = Cluster::new(node(own), self.leases.iter().chain(&self.lingering).map(|(node, _)| node.clone()));
        let view = View { cluster, lease_ms, fence: Some(own.fence), departed, suspects, silent, listed };
        RegistryStatus::Member(self.view.insert(view).clone())
    }

    /// How long to wait after this answer. The next heartbeat comes early if a row is about to expire or be overdue, or if a
    /// broker has just left: that one waits for some heartbeats before it closes its port.
    #[must_use]
    pub fn pause_ms(&self, rows: &[NodeRow], sent_ms: u64) -> u64 {
        let mut departed = self.view.iter().flat_map(|view| &view.departed);
        let is_awaited = departed.any(|(_, left_ms)| sent_ms < left_ms + self.timing.heartbeat_ms);
        let overdue_ms = rows.iter().filter_map(|row| self.overdue_in_ms(row)).filter(|&in_ms| in_ms > 0);
        rows.iter()
            .map(|row| row.lease_us.unsigned_abs() / 1000 + 1)
            .chain(overdue_ms)
            .chain(self.dead.iter().map(|(_, at_ms)| at_ms.saturating_sub(sent_ms)))
            .chain(is_awaited.then_some(Self::AWAITED_PAUSE_MS))
            .fold(self.timing.heartbeat_ms, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership() -> Membership {
        let own = KafkaNode::new(1, Address::parse("one:9092").unwrap());
        Membership::new(own, 7, Timing { heartbeat_ms: 1000, ttl_ms: 3000 })
    }

    #[test]
    fn a_lease_counts_from_the_request_and_starts_anew_after_a_gap() {
        let mut membership = membership();
        let rows = [membership.row.clone()];
        for (sent_ms, now_ms, lease_ms) in [(0, 5, 5..3000), (1000, 2999, 5..4000), (3500, 4000, 5000..6500)] {
            let RegistryStatus::Member(view) = membership.answered(&rows, sent_ms, now_ms) else {
                panic!("not a member")
            };
            assert_eq!(view.coordinator("g", lease_ms.end), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
            assert_eq!(view.lease_ms, lease_ms);
        }
    }

    #[test]
    fn a_group_that_was_with_another_broker_in_between_starts_anew() {
        let mut membership = membership();
        let rows = [1, 2].map(|id| NodeRow { id, ..membership.row.clone() });
        membership.answered(&rows[..1], 0, 0);
        membership.answered(&rows, 1000, 1000);
        let RegistryStatus::Member(view) = membership.answered(&rows[..1], 2000, 2000) else { panic!("not a member") };
        assert!(
            !view.has_kept_coordinator("orders-consumer", 500) && view.has_kept_coordinator("orders-consumer", 2000)
        );
        assert!((0..20).any(|group| view.has_kept_coordinator(&group.to_string(), 500)), "other groups have stayed");
    }

    #[test]
    fn heartbeats_come_early_for_one_interval_after_a_broker_has_left() {
        let mut membership = membership();
        let rows = [1, 2].map(|id| NodeRow { id, ..membership.row.clone() });
        let pauses_ms = [(2, 0), (1, 1000), (1, 1900), (1, 2000)].map(|(live, now_ms)| {
            membership.answered(&rows[..live], now_ms, now_ms);
            membership.pause_ms(&rows[..live], now_ms)
        });
        assert_eq!(pauses_ms, [1000, 100, 100, 1000]);
    }

    fn view_after(membership: &mut Membership, rows: &[NodeRow], now_ms: u64) -> View {
        let RegistryStatus::Member(view) = membership.answered(rows, now_ms, now_ms) else { panic!("not a member") };
        view
    }

    fn ids(cluster: &Cluster) -> Vec<i32> {
        cluster.nodes().iter().map(|node| node.id).collect()
    }

    /// A broker, and the rows of itself and of the process 8, which its mesh has lost.
    fn after_a_loss() -> (Membership, [NodeRow; 2]) {
        let mut membership = membership();
        let rows =
            [membership.row.clone(), NodeRow { id: 2, incarnation: incarnation_of(8), ..membership.row.clone() }];
        membership.note_peers(&[8]);
        membership.answered(&rows, 0, 0);
        assert!(!membership.seems_dead(&rows[1], &[8]), "the mesh still hears it");
        membership.note_peers(&[]);
        (membership, rows)
    }

    #[test]
    fn a_dead_broker_loses_its_leaders_then_its_row_and_then_its_place_in_the_list() {
        let (mut membership, rows) = after_a_loss();
        assert!(membership.seems_dead(&rows[1], &[8]) && !membership.seems_dead(&rows[1], &[]));
        membership.note_dead(&rows[1], 100);
        let view = view_after(&mut membership, &rows, 100);
        assert_eq!([&*view.leading(), &view.cluster, &view.listed].map(ids), [vec![1], vec![1, 2], vec![1, 2]]);
        assert_eq!((membership.pause_ms(&rows, 100), membership.take_dead(349)), (250, Vec::new()));
        assert_eq!(membership.take_dead(350), rows[1..]);
        assert!(!membership.seems_dead(&rows[1], &[8]), "it is removed only once");
        let listed = [350, 2349, 2350].map(|now_ms| ids(&view_after(&mut membership, &rows[..1], now_ms).listed));
        assert_eq!(listed, [vec![1, 2], vec![1, 2], vec![1]]);
    }

    #[test]
    fn a_broker_that_is_silent_or_has_expired_is_not_listed() {
        let (mut membership, mut rows) = after_a_loss();
        rows[0].fence = 1_500_000;
        let view = view_after(&mut membership, &rows, 1500);
        assert_eq!((ids(&view.listed), view.silent), (vec![1], vec![2]));
        assert_eq!(ids(&view_after(&mut membership, &rows[..1], 2000).listed), [1]);
        let (mut membership, rows) = after_a_loss();
        assert_eq!(ids(&view_after(&mut membership, &rows[..1], 3000).listed), [1]);
    }

    #[test]
    fn leaders_leave_a_broker_only_if_the_mesh_has_lost_it_and_its_heartbeat_is_overdue() {
        let mut membership = membership();
        let mut leading = |peers: &[u64], age_ms: i64| {
            let own = NodeRow { fence: age_ms * 1000, ..membership.row.clone() };
            let rows = [NodeRow { id: 2, incarnation: incarnation_of(8), fence: 0, ..own.clone() }, own];
            membership.note_peers(peers);
            let RegistryStatus::Member(view) = membership.answered(&rows, 0, 0) else { panic!("not a member") };
            assert_eq!(view.coordinator("orders-consumer", 0).unwrap().id, 2);
            (view.leading().nodes().len(), membership.pause_ms(&rows, 0))
        };
        assert_eq!(leading(&[], 2000), (2, 1000), "there is no mesh");
        assert_eq!(leading(&[8], 2000), (2, 1000), "the mesh hears it");
        assert_eq!(leading(&[], 900), (2, 600), "only the mesh is cut");
        assert_eq!(leading(&[], 1500), (1, 1000));
        assert_eq!(leading(&[8], 2000), (2, 1000), "it is back");
    }

    #[test]
    fn a_row_with_the_same_id_is_a_duplicate_only_if_it_keeps_changing() {
        let mut membership = membership();
        let mut answer =
            |fence| membership.answered(&[NodeRow { incarnation: 8, fence, ..membership.row.clone() }], 0, 0);
        assert!([1, 2, 2, 2].into_iter().all(|fence| answer(fence) == RegistryStatus::Waiting));
        let RegistryStatus::Duplicate(duplicate) = answer(3) else { panic!("it has changed twice") };
        assert_eq!(
            duplicate.to_string(),
            "one:9092 (the version of its row in the registry moved from 1 to 2 to 3 in 0 ms)"
        );
    }
}
