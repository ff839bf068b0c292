//! The coordinator of one group: a task that drives the group's state machine and writes to the store.
//!
//! In each turn it applies the requests that have come, writes once, and only then answers those that depend on the
//! write. So commits that come together share a transaction, and the members of a new generation find all offsets of the
//! old one, or see that they wait for a transaction. A coordinator that another broker has fenced can neither commit nor start a generation.
//!
//! It begins by loading the members that its predecessor has stored; requests wait in the mailbox meanwhile. If it cannot
//! store a change of the members, it ends, and the next one goes on from what is stored. Where storage keeps no
//! members, it has to stay instead: see [`outage`].

mod outage;
mod requests;

use std::{collections::HashMap, mem, pin::pin, rc::Rc, sync::Arc, sync::atomic::Ordering, time::Duration};

use futures_channel::oneshot::Sender;
use futures_util::{StreamExt, stream};
use queen_coop as coop;
use queen_kafka::group::{AnyGroup, GroupState, consumer::Found};
use queen_model::kafka::{
    groups::{GroupId, GroupType, GroupWrite, OffsetWrite, PRESENCE_US, Presence, TakenGroup, Takeover},
    transactions::StagedOffsets,
};
use queen_runtime as rt;
use queen_wire::kafka::ErrorCode;

use self::outage::Health;
use super::{
    FORBIDDEN, GroupAnswer, GroupRequest, GroupResult, NOT_STAGED, Stage, UNAVAILABLE,
    mailbox::{Asked, Mailbox, answer},
    refusal_code,
    usage::Usage,
};
use crate::kafka::{
    Host, Kafka,
    host::Millis,
    storage::{Credential, Fenced, GroupWritten, Refusal, Staging, Storage},
};

const LOG_TARGET: &str = "queen_data::kafka::groups::coordinator";

/// How many transactions have their offsets staged at the same time.
const CONCURRENT_STAGES: usize = 32;

/// What a request or its answer costs of the budget, besides the partitions that it moves. An answer causes a write.
const REQUEST_UNITS: usize = 8;

/// A group that subscribes to more partitions than this is worked on in slices, as is one of more than [`USUAL_BYTES`].
const QUICK_PARTITIONS: u64 = 1024;

/// How often the presence is written if nothing changes.
const RENEW_MS: u64 = PRESENCE_US as u64 / 1000 / 3;

/// How soon it is written again after a refusal, if storage keeps no members.
const RETRY_MS: u64 = 2000;

/// How often heartbeats are answered during a write that takes longer than this.
const SLOW_WRITE: Duration = Duration::from_millis(100);

/// How often a coordinator checks that it still is one while requests wait, and whether their clients are still there.
const CHECK_MS: u64 = 500;

/// How long the coordinator of a group without members stays. Consumers that choose their partitions commit more often.
const VACANT_MS: u64 = 10_000;

/// When the groups have used up their memory, one may still take this much for its assignments or to be loaded.
const USUAL_BYTES: usize = 64 * 1024;

/// How often the members of a group are in memory while they are written: here, in the snapshot, and twice in the store.
const SNAPSHOT_COPIES: usize = 4;

struct Coordinator<'k, H> {
    kafka: &'k Kafka<H>,
    mailbox: &'k Mailbox,
    /// That of its tenant.
    usage: &'k Usage,
    /// What it writes with: the credential of the last request that may have changed something.
    credential: Credential,
    id: GroupId,
    group: AnyGroup<u64>,
    /// When the broker took the group over, and the fence that it got then.
    since_ms: Millis,
    fence: Option<i64>,
    /// The joins and syncs that are not answered yet, by their tokens.
    waiting: HashMap<u64, Sender<GroupResult>>,
    last_token: u64,
    /// The offsets for the next write, and the answers that wait for it.
    offsets: Vec<OffsetWrite>,
    after_write: Vec<(Sender<GroupResult>, GroupAnswer)>,
    /// The offsets of transactions that have passed their check in this turn.
    stages: Vec<(Sender<GroupResult>, Stage)>,
    /// What the store has, and when it has to be written again.
    stored: Presence,
    stored_revision: u64,
    renew_ms: Millis,
    /// Whether the store is without the snapshot of that revision. Each renewal then brings it.
    lacks_snapshot: bool,
    health: Health,
    check_ms: Millis,
    asked_ms: Millis,
    /// What the shard's totals have of this group.
    counted_bytes: u64,
    counted_members: u64,
    has_been_large: bool,
}

/// Why a coordinator ends, unless it is for an error.
#[derive(PartialEq)]
enum End {
    /// The group is unused or deleted.
    Done,
    /// The group has been with another broker and is back, so it has to be loaded again.
    Outdated,
}

/// Coordinates a group until it is unused, deleted or another broker's.
pub(super) async fn run(
    kafka: Rc<Kafka<impl Host>>,
    mut credential: Credential,
    id: GroupId,
    mailbox: Rc<Mailbox>,
    usage: Arc<Usage>,
) {
    rt::name_task("kafka coordinator");
    rt::set_tenant(id.tenant.turn_key());
    let code = loop {
        let mut coordinator = Coordinator::new(&kafka, &mailbox, &usage, credential, id.clone());
        let end = coordinator.serve().await;
        let code = end.as_ref().err().copied().unwrap_or(UNAVAILABLE);
        coordinator.count(0, 0);
        coordinator.waiting.into_values().for_each(|sender| answer(sender, Err(code)));
        kafka.storage().release_group(&id);
        credential = match end {
            Ok(End::Outdated) => coordinator.credential,
            // Storage has refused one credential. Others may have the right.
            Err(FORBIDDEN) => {
                mailbox.refuse(code, |asked| asked.credential == coordinator.credential);
                let Some(next) = mailbox.first_credential() else { break code };
                next
            }
            _ => break code,
        };
    };
    kafka.coordinator_has_ended(&id, &usage);
    mailbox.refuse(code, |_| true);
}

fn partitions_of(found: &Found) -> u64 {
    found.values().flatten().map(|topic| u64::from(topic.width)).sum()
}

impl<'k, H: Host> Coordinator<'k, H> {
    fn new(kafka: &'k Kafka<H>, mailbox: &'k Mailbox, usage: &'k Usage, credential: Credential, id: GroupId) -> Self {
        Self {
            kafka,
            mailbox,
            usage,
            credential,
            id,
            group: AnyGroup::new(kafka.config.groups, kafka.config.consumer_groups, 0),
            since_ms: kafka.host.now_ms(),
            fence: None,
            waiting: HashMap::new(),
            last_token: 0,
            offsets: Vec::new(),
            after_write: Vec::new(),
            stages: Vec::new(),
            stored: Presence::default(),
            stored_revision: 0,
            renew_ms: 0,
            lacks_snapshot: false,
            health: Health::Prompt,
            check_ms: 0,
            asked_ms: 0,
            counted_bytes: 0,
            counted_members: 0,
            has_been_large: false,
        }
    }

    /// Fences the previous coordinator, and goes on from what it has stored.
    async fn take_over(&mut self) -> Result<(), ErrorCode> {
        let (kafka, GroupId { tenant, name }) = (self.kafka, self.id.clone());
        // The fence is read first. So it is never from a heartbeat that has shown the group to be another broker's.
        let takeover = Takeover { group: self.id.clone(), fence: kafka.next_fence(), by: kafka.takeover_name() };
        kafka.check_coordinator(&name)?;
        let TakenGroup { fence, generation, group_type, snapshot } =
            self.unless_fenced(kafka.storage().take_group(&self.credential, takeover).await)?;
        if snapshot.len() > USUAL_BYTES && !kafka.has_group_memory(tenant, self.usage) {
            kafka.warn(None, "cannot load a Kafka group", "the members of all groups take too much memory");
            return Err(UNAVAILABLE);
        }
        let (classic, consumer) = (kafka.config.groups, kafka.config.consumer_groups);
        let empty = if group_type == GroupType::Share { AnyGroup::new_share } else { AnyGroup::new };
        self.group = empty(classic, consumer, generation);
        let restore = |_: &mut Self| AnyGroup::restore(classic, consumer, &snapshot, kafka.host.now_ms());
        if let Some(group) = self.sliced(snapshot.len() > USUAL_BYTES, restore).await {
            tracing::info!(
                target: LOG_TARGET,
                group = &*name, %tenant, generation, members = group.members(), "Kafka group loaded"
            );
            self.count(group.memory_bytes(), group.members());
            self.group = group;
        } else if !snapshot.is_empty() {
            tracing::warn!(
                target: LOG_TARGET,
                group = &*name, %tenant, "cannot read the stored members of a Kafka group; they join again"
            );
            self.lacks_snapshot = true;
        }
        (self.fence, self.stored, self.stored_revision) = (fence, self.group.presence(), self.group.revision());
        Ok(())
    }

    async fn serve(&mut self) -> Result<End, ErrorCode> {
        self.take_over().await?;
        loop {
            if !H::Storage::KEEPS_MEMBERS {
                self.outlast_lost_lease().await?;
            }
            self.kafka.check_coordinator(&self.id.name)?;
            if !self.has_kept_group() {
                return Ok(End::Outdated);
            }
            if self.kafka.storage().takes_snapshot_changes() {
                self.group.allow_changes();
            }
            let (now_ms, mut is_over) = (self.kafka.host.now_ms(), false);
            let (generation, mut left) = (self.group.generation(), 0..self.mailbox.count());
            while !is_over
                && left.next().is_some()
                && let Some(Asked { credential, request, found, sender }) =
                    self.mailbox.next_if(|asked| self.may_share_write(&asked.credential))
            {
                if request.may_change_group() {
                    (self.credential, self.asked_ms) = (credential, now_ms);
                }
                if matches!(request, GroupRequest::Delete) && self.group.members() == 0 {
                    answer(sender, self.delete().await);
                    return Ok(End::Done);
                }
                self.receive_sliced(request, found, sender, now_ms).await;
                // Each join may compute a new assignment, and those that are applied wait for the write.
                let assigns = self.group.group_type() != GroupType::Share;
                is_over = assigns && self.has_been_large && self.group.generation() != generation;
            }
            self.answer_heartbeats().await;
            self.cancel_abandoned(now_ms);
            if !H::Storage::KEEPS_MEMBERS {
                self.probe_before_expiry(now_ms).await?;
            }
            self.sliced(false, |this| this.group.tick(now_ms)).await;
            self.settle(now_ms).await?;
            if self.group.is_vacant() && now_ms >= self.asked_ms + VACANT_MS {
                return Ok(End::Done);
            }
            self.mailbox.wait(self.due_ms().saturating_sub(self.kafka.host.now_ms())).await;
        }
    }

    /// Works on the group, with pauses if it is large or about to be. No other task touches it.
    async fn sliced<T>(&mut self, grows_large: bool, work: impl FnOnce(&mut Self) -> T) -> T {
        self.has_been_large |= grows_large || self.group.memory_bytes() > USUAL_BYTES;
        let kafka = self.kafka;
        let output = if self.has_been_large { kafka.groups.stacks.run(|| work(self)).await } else { work(self) };
        // At once, or all groups that grow at the same time would find the same memory free.
        self.count(self.group.memory_bytes(), self.group.members());
        output
    }

    async fn receive_sliced(
        &mut self,
        request: GroupRequest,
        found: Option<Found>,
        sender: Sender<GroupResult>,
        now_ms: Millis,
    ) {
        let partitions = found.as_ref().map_or(0, partitions_of);
        self.sliced(partitions > QUICK_PARTITIONS, |this| this.receive(request, found, sender, now_ms)).await;
        coop::spend(REQUEST_UNITS);
        rt::yield_if_spent().await;
    }

    fn has_kept_group(&self) -> bool {
        self.kafka.view().has_kept_coordinator(&self.id.name, self.since_ms)
    }

    /// Whether this broker has the group now, and has had it all the time.
    fn is_undisputed(&self) -> bool {
        self.kafka.check_coordinator(&self.id.name).is_ok() && self.has_kept_group()
    }

    /// Whether a request with this credential may be part of this turn. Where storage checks rights, nobody's offsets are
    /// stored with another's credential, or refused for it.
    fn may_share_write(&self, credential: &Credential) -> bool {
        !H::Storage::CHECKS_RIGHTS
            || *credential == self.credential
            || self.after_write.is_empty() && self.stages.is_empty()
    }

    /// Serves the heartbeats that wait behind other requests, or for a write.
    async fn answer_heartbeats(&mut self) {
        let heartbeats = self.mailbox.take(|asked| asked.request.is_heartbeat());
        for Asked { request, found, sender, .. } in heartbeats {
            self.receive_sliced(request, found, sender, self.kafka.host.now_ms()).await;
        }
    }

    fn due_ms(&self) -> Millis {
        // A heartbeat during the last write may have changed it.
        if self.has_changed() {
            return 0;
        }
        let group_ms = self.group.due_ms().unwrap_or(self.asked_ms + VACANT_MS).min(self.renew_ms);
        if self.waiting.is_empty() { group_ms } else { group_ms.min(self.check_ms) }
    }

    /// Tells the group of the joins and syncs whose connections have ended.
    fn cancel_abandoned(&mut self, now_ms: Millis) {
        if now_ms >= self.check_ms {
            self.check_ms = now_ms + CHECK_MS;
            for (&token, _) in self.waiting.iter().filter(|(_, sender)| sender.is_canceled()) {
                self.group.cancel(token, now_ms);
            }
        }
    }

    /// Writes what has changed, and answers the requests that had to wait for that.
    async fn settle(&mut self, now_ms: Millis) -> Result<(), ErrorCode> {
        self.stage_offsets().await?;
        let has_changed = self.has_changed();
        let needs_write = has_changed || !self.offsets.is_empty() || now_ms >= self.renew_ms;
        let written = if needs_write { self.write().await } else { Ok(()) };
        for (sender, result) in self.after_write.drain(..) {
            answer(sender, written.map(|()| result));
            coop::spend(REQUEST_UNITS);
            rt::yield_if_spent().await;
        }
        // A group outlives a refusal, unless its snapshot is out of date by that. Its members only have to commit again.
        if has_changed && H::Storage::KEEPS_MEMBERS || written == Err(ErrorCode::NOT_COORDINATOR) {
            written?;
        }
        self.send_replies().await;
        Ok(())
    }

    async fn send_replies(&mut self) {
        for (token, reply) in self.group.take_replies() {
            answer(
                self.waiting.remove(&token).expect("each token is answered once"),
                Ok(GroupAnswer::Rebalance(reply)),
            );
            coop::spend(REQUEST_UNITS);
            rt::yield_if_spent().await;
        }
    }

    /// Stores the offsets of transactions, and answers their requests. Fails only if another broker has the group.
    async fn stage_offsets(&mut self) -> Result<(), ErrorCode> {
        if self.stages.is_empty() {
            return Ok(());
        }
        let (stages, this) = (mem::take(&mut self.stages), &*self);
        let staging = stream::iter(stages).map(|(sender, Stage { id, serial, offsets })| async move {
            let fence = this.fence_for(this.group.members() > 0);
            let offsets = StagedOffsets { group: this.id.clone(), fence, id, serial, offsets };
            let staged = this.unless_fenced(this.kafka.storage().stage_offsets(&this.credential, offsets).await);
            let result = staged.and_then(|staging| match staging {
                Staging::Stored => Ok(GroupAnswer::Done),
                Staging::NotOpen => Err(NOT_STAGED),
                Staging::TooMany => Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE),
            });
            answer(sender, result);
            staged
        });
        let results: Vec<_> = staging.buffer_unordered(CONCURRENT_STAGES).collect().await;
        let fenced = ErrorCode::NOT_COORDINATOR;
        if results.contains(&Err(fenced)) { Err(fenced) } else { Ok(()) }
    }

    /// The fence for a write. Brokers without node ids may share a database, and clients outside a group may commit through
    /// all of them.
    fn fence_for(&self, involves_members: bool) -> Option<i64> {
        self.fence.filter(|_| involves_members || self.kafka.config.cluster.is_some())
    }

    fn has_changed(&self) -> bool {
        let (stored, group) = (&self.stored, &self.group);
        (&*stored.state, stored.members as usize, stored.generation, self.stored_revision)
            != (group.state(), group.members(), group.generation(), group.revision())
    }

    /// Writes the presence, the snapshot if it has changed, and the offsets.
    async fn write(&mut self) -> Result<(), ErrorCode> {
        let (now_ms, presence) = (self.kafka.host.now_ms(), self.group.presence());
        let renews_presence = self.has_changed() || now_ms >= self.renew_ms;
        if renews_presence {
            self.renew_ms = now_ms + RENEW_MS;
        }
        let before = mem::replace(&mut self.stored, presence.clone());
        let Presence { generation, members, .. } = presence;
        if self.group.state() == GroupState::Stable.name()
            && (&before.state, before.generation) != (&presence.state, generation)
        {
            self.kafka.counters.borrow_mut().rebalances += 1;
            tracing::info!(
                target: LOG_TARGET,
                group = &*self.id.name, tenant = %self.id.tenant, generation, members, "Kafka group rebalanced"
            );
        }
        let is_revised = mem::replace(&mut self.stored_revision, self.group.revision()) != self.group.revision();
        let writes_snapshot = H::Storage::KEEPS_MEMBERS && (is_revised || renews_presence && self.lacks_snapshot);
        let write = GroupWrite {
            group: self.id.clone(),
            fence: self.fence_for(members > 0 || writes_snapshot),
            presence,
            renews_presence,
            snapshot: self.sliced(false, |this| writes_snapshot.then(|| this.snapshot())).await,
            offsets: mem::take(&mut self.offsets),
        };
        let written = self.store(write).await;
        let written = self.unless_fenced(written)?;
        if writes_snapshot {
            self.lacks_snapshot = written.lacks_snapshot;
        }
        if written.lacks_snapshot {
            self.group.forget_stored();
            let reason = "the disk is full; they have to join again if the broker restarts before it has room";
            self.kafka.warn(None, "cannot store the members of a Kafka group", reason);
        }
        Ok(())
    }

    /// Has storage make a write. If the members are only here, their sessions go on however long that takes.
    async fn store(&mut self, write: GroupWrite) -> Result<Result<GroupWritten, Fenced>, Refusal> {
        let (kafka, credential) = (self.kafka, self.credential.clone());
        let mut writing = pin!(kafka.storage().write_group(&credential, write));
        if H::Storage::KEEPS_MEMBERS {
            return writing.await;
        }
        let started_ms = kafka.host.now_ms();
        let written = loop {
            match rt::timeout(SLOW_WRITE, &mut writing).await {
                Some(written) => break written,
                None if self.is_undisputed() => self.answer_heartbeats().await,
                None => {}
            }
        };
        let now_ms = kafka.host.now_ms();
        self.note_health(Health::of(written.as_ref().err(), now_ms - started_ms));
        if written.is_err() {
            self.renew_ms = self.renew_ms.min(now_ms + RETRY_MS);
        }
        written
    }

    /// The group's snapshot or its change, or nothing if the memory limit leaves no room to write a snapshot.
    fn snapshot(&mut self) -> Vec<u8> {
        let bytes = self.group.memory_bytes() * SNAPSHOT_COPIES;
        if self.kafka.config.within_limit(bytes) < bytes {
            let reason = "they are too large for the memory limit, and have to join again if the broker restarts";
            self.kafka.warn(None, "cannot store the members of a Kafka group", reason);
            self.group.forget_stored();
            return Vec::new();
        }
        self.group.take_unstored()
    }

    fn unless_fenced<T>(&self, result: Result<Result<T, Fenced>, Refusal>) -> Result<T, ErrorCode> {
        result.map_err(refusal_code)?.map_err(|Fenced(fence)| {
            self.kafka.shared().fence_seen.fetch_max(fence, Ordering::Relaxed);
            ErrorCode::NOT_COORDINATOR
        })
    }

    /// Deletes the group with its offsets.
    async fn delete(&mut self) -> GroupResult {
        // The write shows that no other broker has the group by now.
        self.settle(self.renew_ms).await?;
        let deleted = self.kafka.storage().delete_group(&self.credential, self.id.name.clone()).await;
        deleted.map(|()| GroupAnswer::Done).map_err(refusal_code)
    }

    /// Updates the shard's totals.
    fn count(&mut self, bytes: usize, members: usize) {
        let (bytes, members) = (bytes as u64, members as u64);
        self.kafka.shared().groups.count_memory(self.usage, mem::replace(&mut self.counted_bytes, bytes), bytes);
        let (counters, before) =
            (&mut *self.kafka.counters.borrow_mut(), mem::replace(&mut self.counted_members, members));
        counters.members = counters.members - before + members;
        counters.groups = counters.groups - before.min(1) + members.min(1);
    }
}
