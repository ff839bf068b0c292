//! The node's share sessions. Any connection of its principal can use one, and it ends with the one that has opened it.
//!
//! A member that ends its session, or forgets a partition, releases its records. That counts as a delivery, so they stay
//! locked if the brokers are the cause: this one stops, or the partition has got another leader.

use std::{
    cell::RefCell,
    future::pending,
    sync::{
        Arc, Weak,
        atomic::{
            AtomicUsize,
            Ordering::{Acquire, Relaxed},
        },
    },
};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam_skiplist::SkipMap;
use queen_fabric::budget::{Pool, PoolPermit};
use queen_kafka::{
    KafkaError, cluster::Cluster, config::group::ShareConfigs, share_session::ShareSession, topic::TopicRef,
};
use queen_model::{
    id::LeaseId,
    kafka::{
        groups::GroupId,
        request::PartitionKey,
        share::{Indexes, ShareRequest, ShareSettle, ShareTerms},
    },
    leases::Holder,
};
use queen_wire::kafka::ErrorCode;

use super::{
    Host, Kafka, KafkaConfig,
    host::Millis,
    pacing,
    storage::{Credential, Storage},
    topics::Freshness,
    unix_ms,
};

/// The maximum number of partitions that one call of storage claims or releases in, because it holds them in memory.
pub(super) const CALL_PARTITIONS_MAX: usize = 4096;

/// A session is wide if it has more partitions than this, and so many for each of its topics.
const NARROW_PARTITIONS_MAX: usize = 16;
const WIDE_TOPIC_PARTITIONS_MIN: usize = 4;

/// The memory for all sessions, and what one takes besides its partitions.
const MEMORY_BYTES_MAX: usize = 256 * 1024 * 1024;
const SESSION_BYTES: usize = 2048;

/// Where there are tenants, each may use this part of the memory. They are spread over so many pools.
const TENANT_SHARE: u64 = 10;
const TENANT_POOLS: u64 = 1021;

/// The maximum number of open sessions of a connection. Clients have one.
const OPENED_MAX: usize = 100;

/// The open sessions, by their members' leases.
#[derive(Debug)]
pub(super) struct ShareSessions {
    open: SkipMap<LeaseId, Weak<Member>>,
    memory: Pool,
    tenants_memory: Vec<Pool>,
}

impl ShareSessions {
    pub(super) fn new(config: &KafkaConfig) -> Self {
        let bytes = config.within_limit(MEMORY_BYTES_MAX) as u64;
        let tenants_memory = (0..TENANT_POOLS).map(|_| Pool::new(bytes / TENANT_SHARE)).collect();
        Self { open: SkipMap::new(), memory: Pool::new(bytes), tenants_memory }
    }

    pub(super) fn find(&self, lease: LeaseId) -> Option<Arc<Member>> {
        self.open.get(&lease)?.value().upgrade()
    }

    fn is_open(&self, member: &Arc<Member>) -> bool {
        self.find(member.lease).is_some_and(|open| Arc::ptr_eq(&open, member))
    }
}

impl<H: Host> Kafka<H> {
    /// The client that has a share session with this lease at this broker.
    pub fn share_holder(&self, lease: LeaseId) -> Option<Arc<Holder>> {
        self.shared().share_sessions.find(lease).map(|member| Arc::clone(&member.holder))
    }
}

/// A member of a share group, for as long as one of its sessions lasts.
pub(super) struct Member {
    pub(super) group: GroupId,
    lease: LeaseId,
    holder: Arc<Holder>,
    opened_ms: Millis,
    state: ArcSwap<State>,
    /// Where its next fetch begins.
    turn: AtomicUsize,
    /// Those of its group, and when they were read.
    pub(super) configs: ArcSwap<(ShareConfigs, Millis)>,
}

#[derive(Default)]
struct State {
    session: ShareSession,
    memory: Arc<[PoolPermit; 2]>,
    /// It begins anew when the partitions change.
    sweep: Arc<Sweep>,
}

/// A wide session names its partitions to storage until its fetches have found all of them empty, which gives the group its
/// cursors. From then on it only names its topics.
#[derive(Default)]
struct Sweep {
    empty_partitions: AtomicUsize,
    topics: ArcSwapOption<Vec<(PartitionKey, Indexes)>>,
    topic_turn: AtomicUsize,
}

impl Member {
    pub(super) fn new(
        group: GroupId,
        lease: LeaseId,
        holder: Arc<Holder>,
        configs: ShareConfigs,
        now_ms: Millis,
    ) -> Arc<Self> {
        let configs = ArcSwap::from_pointee((configs, now_ms));
        Arc::new(Self {
            group,
            lease,
            holder,
            opened_ms: now_ms,
            state: ArcSwap::default(),
            turn: AtomicUsize::new(0),
            configs,
        })
    }

    /// Takes the session to its next epoch. `step` adds or forgets `named` partitions.
    pub(super) async fn advance(
        &self,
        kafka: &Kafka<impl Host>,
        named: usize,
        step: impl FnOnce(&ShareSession) -> Result<ShareSession, KafkaError> + Send,
    ) -> Result<(), KafkaError> {
        let before = self.state.load_full();
        let parts = if named == 0 { 0 } else { named + before.session.partitions().len() };
        let session = pacing::sliced(parts, || step(&before.session)).await?;
        // A wide one has its partitions twice.
        let bytes = (SESSION_BYTES + 2 * size_of_val(session.partitions())) as u64;
        let is_same = std::ptr::eq(session.partitions(), before.session.partitions());
        let sweep = if is_same { Arc::clone(&before.sweep) } else { Arc::default() };
        let fits = bytes <= before.memory[0].units();
        let memory = if fits { Some(Arc::clone(&before.memory)) } else { self.take_memory(kafka, bytes) };
        let memory = memory.ok_or_else(|| refusal(kafka, "The broker has no memory left for share sessions"))?;
        // Another connection may have sent the same epoch.
        let is_first =
            Arc::ptr_eq(&self.state.compare_and_swap(&before, Arc::new(State { session, memory, sweep })), &before);
        if is_first { Ok(()) } else { Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH.into()) }
    }

    fn take_memory(&self, kafka: &Kafka<impl Host>, bytes: u64) -> Option<Arc<[PoolPermit; 2]>> {
        let (sessions, tenant) = (&kafka.shared().share_sessions, self.group.tenant);
        let of_tenant = &sessions.tenants_memory[(tenant.turn_key() % TENANT_POOLS) as usize];
        let tenant_bytes = if kafka.host.is_one_of_many(tenant) { bytes } else { 0 };
        Some(Arc::new([PoolPermit::take(&sessions.memory, bytes)?, PoolPermit::take(of_tenant, tenant_bytes)?]))
    }

    /// The partitions that its next fetch claims in, and whether those are all.
    pub(super) fn next_partitions(&self) -> (Vec<PartitionKey>, bool) {
        let session = &self.state.load().session;
        let keys = session.rotated(self.turn.load(Relaxed)).take(CALL_PARTITIONS_MAX).collect();
        (keys, session.partitions().len() <= CALL_PARTITIONS_MAX)
    }

    /// Notes that a fetch has found no records in this many partitions.
    pub(super) async fn note_empty(&self, count: usize) {
        let state = self.state.load_full();
        let (partitions, before) = (state.session.partitions(), state.sweep.empty_partitions.fetch_add(count, Relaxed));
        if partitions.len() <= NARROW_PARTITIONS_MAX || !(before + 1..=before + count).contains(&partitions.len()) {
            return;
        }
        let mut topics = Vec::new();
        for keys in partitions.chunk_by(|one, next| one.topic == next.topic) {
            topics.push((keys[0], Indexes::new(pacing::collect(keys.iter().map(|key| key.index)).await)));
        }
        if topics.len() <= CALL_PARTITIONS_MAX.min(partitions.len() / WIDE_TOPIC_PARTITIONS_MIN) {
            state.sweep.topics.store(Some(Arc::new(topics)));
        }
    }

    /// The topics that its next fetch claims in, each with its first partition. Only a session that is swept has any.
    pub(super) fn next_topics(&self) -> Vec<(PartitionKey, Indexes)> {
        let sweep = &self.state.load().sweep;
        let Some(mut topics) = sweep.topics.load().as_deref().cloned() else { return Vec::new() };
        let turn = sweep.topic_turn.fetch_add(1, Relaxed) % topics.len();
        topics.rotate_left(turn);
        topics
    }

    /// Has its next fetch begin behind this partition.
    pub(super) fn rotate_past(&self, served: PartitionKey) {
        self.turn.store(self.state.load().session.turn_after(served), Relaxed);
    }

    /// A request to storage that claims nothing.
    pub(super) fn request(&self, settles: Vec<ShareSettle>) -> ShareRequest {
        let ShareConfigs { start, lock_ms, delivery_limit } = self.configs.load().0;
        ShareRequest {
            tenant: self.group.tenant,
            group: Arc::clone(&self.group.name),
            lease: self.lease,
            terms: ShareTerms { start: start.at(unix_ms()), lock_ms, deliveries_max: delivery_limit },
            settles,
            claims: Vec::new(),
            topics: Vec::new(),
            records_max: 0,
            bytes_max: 0,
            wait_ms: 0,
        }
    }

    /// Releases its records in the partitions that it no longer fetches here, unless it was made to move. They are sorted.
    pub(super) async fn leave(&self, kafka: &Kafka<impl Host>, partitions: &[PartitionKey]) {
        if partitions.is_empty() || kafka.host.will_stop() || kafka.host.refuses_clients() || kafka.sends_clients_away()
        {
            return;
        }
        kafka.confirm_view().await;
        let view = kafka.view();
        let have_leaders_moved = kafka.shared().leaders_changed_ms.load(Acquire) > self.opened_ms;
        self.release(kafka, partitions, have_leaders_moved.then(|| view.leading()).as_deref()).await;
    }

    /// Releases its records in these partitions, or only in those that this broker leads in `cluster`. If storage refuses,
    /// they return when their leases expire.
    pub(super) async fn release(
        &self,
        kafka: &Kafka<impl Host>,
        partitions: &[PartitionKey],
        cluster: Option<&Cluster>,
    ) {
        let credential = Credential::on_behalf_of(self.group.tenant);
        for keys in partitions.chunk_by(|one, next| one.topic == next.topic) {
            let topic = TopicRef::Id(keys[0].topic);
            let Ok(found) = kafka.topics.find(&credential, &topic, Freshness::Cached).await else { return };
            let Some(copy) = found else { continue };
            let (name, width) = (copy.name(), copy.get().width());
            let leaders = pacing::collect(cluster.into_iter().flat_map(|cluster| cluster.leaders(&name, width))).await;
            let stays =
                |key: &&PartitionKey| leaders.get(key.index as usize).is_none_or(|&id| id == kafka.config.node.id);
            for keys in keys.chunks(CALL_PARTITIONS_MAX) {
                let partitions = keys.iter().filter(stays).map(|key| copy.get().partition(key.index));
                let settles = partitions.map(|of| ShareSettle { of, acks: Vec::new(), releases_rest: true });
                if kafka.storage().share(self.request(pacing::collect(settles).await), pending()).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Ends the session and [leaves](Self::leave) its partitions, unless a newer one has replaced it.
    pub(super) async fn close(self: &Arc<Self>, kafka: &Kafka<impl Host>) {
        let listed = kafka.shared().share_sessions.open.get(&self.lease);
        if listed.is_some_and(|entry| entry.value().as_ptr() == Arc::as_ptr(self) && entry.remove()) {
            self.leave(kafka, self.state.swap(Arc::default()).session.partitions()).await;
        }
    }
}

/// The sessions that a connection has opened.
#[derive(Default)]
pub(super) struct OpenedSessions(RefCell<Vec<Arc<Member>>>);

impl OpenedSessions {
    /// Adds one. It replaces any other of the same member, who keeps its records.
    pub(super) fn add(&self, kafka: &Kafka<impl Host>, member: &Arc<Member>) -> Result<(), KafkaError> {
        let (sessions, mut opened) = (&kafka.shared().share_sessions, self.0.borrow_mut());
        opened.retain(|other| other.lease != member.lease && sessions.is_open(other));
        if opened.len() >= OPENED_MAX {
            return Err(refusal(kafka, &format!("A connection can have at most {OPENED_MAX} share sessions")));
        }
        opened.push(Arc::clone(member));
        sessions.open.insert(member.lease, Arc::downgrade(member));
        Ok(())
    }

    /// Closes them, because the connection has ended.
    pub(super) async fn close(&self, kafka: &Kafka<impl Host>) {
        for member in self.0.take() {
            // Boxed, because the future of every connection would have room for it.
            Box::pin(member.close(kafka)).await;
        }
    }
}

fn refusal(kafka: &Kafka<impl Host>, reason: &str) -> KafkaError {
    kafka.warn(None, "refused a share session", reason);
    KafkaError::new(ErrorCode::SHARE_SESSION_LIMIT_REACHED, reason)
}
