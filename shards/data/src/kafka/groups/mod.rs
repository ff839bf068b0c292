//! Consumer groups: finds the coordinator of a group, and starts it if necessary.
//!
//! A group belongs to one broker by rendezvous hashing, and there to one shard by its slice. Requests from the
//! connections of other shards cross one lane.

mod coordinator;
mod expiry;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
};

use queen_fabric::{port::Ticket, slice};
use queen_ids::TenantId;
use queen_log::{
    id::QueueId,
    kafka::groups::{GroupId, GroupJob, GroupOutcome, Presence, QueueOffsets},
    request::{self as log},
};
use queen_runtime::{self as rt, Task};
use queen_wire::kafka::ErrorCode;

use self::coordinator::Mailbox;
use super::Kafka;
use crate::shard::{
    kafka::{GROUPS_MAX, GroupAnswer, GroupAsk, GroupRequest, GroupResult},
    protocol::{Answer, Ask},
    store::SharedReads,
};

/// The code for everything that keeps a coordinator from serving a group now. Clients look for it again and retry.
pub(super) const UNAVAILABLE: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;

/// Memory for the members of all groups of a node.
const MEMORY_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Where there are tenants, each may use this part of the limits.
const TENANT_SHARE: u64 = 10;

/// The coordinators of a shard.
#[derive(Default)]
pub(super) struct Groups {
    mailboxes: RefCell<HashMap<GroupId, Rc<Mailbox>>>,
    /// The tasks that serve requests of other shards.
    forwarded: RefCell<HashMap<Ticket, Task<()>>>,
    usage: RefCell<HashMap<TenantId, Usage>>,
    memory_bytes: Cell<u64>,
    lists: SharedReads<TenantId, GroupList>,
}

/// The names of a tenant's groups with their states, which several requests may have.
type GroupList = Result<Rc<Vec<(String, Presence)>>, ErrorCode>;

/// What the groups of a tenant take on a shard.
#[derive(Clone, Copy, Default)]
struct Usage {
    groups: u64,
    memory_bytes: u64,
}

impl Kafka {
    /// Checks that this broker coordinates a group at this moment.
    pub(super) fn check_coordinator(&self, group: &str) -> Result<(), ErrorCode> {
        let is_own = self.view().coordinator(group, self.shard.now_ms())?.id == self.config.node.id;
        if is_own && !self.shard.node.is_stopping() { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) }
    }

    /// Asks a group's coordinator on this broker.
    pub(super) async fn ask_group(self: &Rc<Self>, group: GroupId, request: GroupRequest) -> GroupResult {
        let lanes = &self.shard.lanes;
        let owner = slice::owner(slice::slice(group.tenant, &group.name), lanes.shards());
        let ask = GroupAsk { group, request };
        if owner == lanes.id() {
            return self.ask_here(ask).await;
        }
        match lanes.ask_parked(owner, Ask::KafkaGroup(Box::new(ask))).await.answer {
            Answer::KafkaGroup(result) => *result,
            _ => unreachable!("the answer matches the request"),
        }
    }

    /// Serves a request of another shard.
    pub(crate) fn serve_forwarded(self: &Rc<Self>, ticket: Ticket, ask: GroupAsk) {
        let kafka = Rc::clone(self);
        let task = rt::spawn_local(async move {
            let result = kafka.ask_here(ask).await;
            kafka.answer_forwarded(ticket, result);
        });
        self.groups.forwarded.borrow_mut().insert(ticket, task);
    }

    /// Ends a request of another shard whose client is gone, if it is one of these.
    pub(crate) fn cancel_forwarded(&self, ticket: Ticket) {
        self.answer_forwarded(ticket, Err(UNAVAILABLE));
    }

    fn answer_forwarded(&self, ticket: Ticket, result: GroupResult) {
        let task = self.groups.forwarded.borrow_mut().remove(&ticket);
        if task.is_some() {
            self.shard.lanes.answer(ticket, Answer::KafkaGroup(Box::new(result)));
        }
    }

    async fn ask_here(self: &Rc<Self>, GroupAsk { group, request }: GroupAsk) -> GroupResult {
        const UNKNOWN: ErrorCode = ErrorCode::UNKNOWN_MEMBER_ID;
        self.check_coordinator(&group.name)?;
        let running = self.groups.mailboxes.borrow().get(&group).cloned();
        let mailbox = match (running, &request) {
            (Some(mailbox), _) => mailbox,
            // Without a coordinator the group has no members, and what only members may ask starts none.
            (None, GroupRequest::Join(join)) if !join.member.member_id.is_empty() => return Err(UNKNOWN),
            (
                None,
                GroupRequest::Sync(_) | GroupRequest::Heartbeat { .. } | GroupRequest::Commit { generation: 0.., .. },
            ) => return Err(UNKNOWN),
            (None, GroupRequest::Leave(members)) => return Ok(GroupAnswer::Codes(vec![UNKNOWN; members.len()])),
            (None, GroupRequest::Describe) => return Ok(GroupAnswer::Description(None)),
            (None, _) => self.start_coordinator(group)?,
        };
        mailbox.ask(request).await
    }

    fn start_coordinator(self: &Rc<Self>, group: GroupId) -> Result<Rc<Mailbox>, ErrorCode> {
        if !self.is_within_share(group.tenant, |usage| usage.groups, GROUPS_MAX) || self.shared().groups.take(1) == 0 {
            self.warn(None, "refused a Kafka group", "too many groups are in use on this broker");
            return Err(UNAVAILABLE);
        }
        self.groups.usage.borrow_mut().entry(group.tenant).or_default().groups += 1;
        let mailbox = Rc::<Mailbox>::default();
        self.groups.mailboxes.borrow_mut().insert(group.clone(), Rc::clone(&mailbox));
        rt::spawn_local(coordinator::run(Rc::clone(self), group, Rc::clone(&mailbox))).detach();
        Ok(mailbox)
    }

    fn coordinator_has_ended(&self, group: &GroupId) {
        self.groups.mailboxes.borrow_mut().remove(group);
        self.shared().groups.give(1);
        let mut usage = self.groups.usage.borrow_mut();
        let groups = &mut usage.entry(group.tenant).or_default().groups;
        *groups -= 1;
        if *groups == 0 {
            usage.remove(&group.tenant);
        }
    }

    fn is_within_share(&self, tenant: TenantId, of: fn(&Usage) -> u64, node_limit: u64) -> bool {
        let used = self.groups.usage.borrow().get(&tenant).map_or(0, of);
        !self.shard.node.config.tenancy_header || used * TENANT_SHARE * (self.shard.lanes.shards() as u64) < node_limit
    }

    /// Whether a tenant's groups may grow.
    fn has_group_memory(&self, tenant: TenantId) -> bool {
        let bytes_max = self.config.within_limit(MEMORY_BYTES_MAX) as u64;
        self.groups.memory_bytes.get() * (self.shard.lanes.shards() as u64) < bytes_max
            && self.is_within_share(tenant, |usage| usage.memory_bytes, bytes_max)
    }

    fn count_group_memory(&self, tenant: TenantId, before_bytes: u64, now_bytes: u64) {
        self.groups.memory_bytes.update(|bytes| bytes - before_bytes + now_bytes);
        let mut usage = self.groups.usage.borrow_mut();
        let bytes = &mut usage.entry(tenant).or_default().memory_bytes;
        *bytes = *bytes - before_bytes + now_bytes;
    }

    pub(super) async fn ask_store(&self, job: GroupJob) -> Result<GroupOutcome, ErrorCode> {
        match self.shard.store.request(log::Request::KafkaGroups(job)).await {
            Ok(log::Answer::KafkaGroups(outcome)) => Ok(outcome),
            Ok(other) => unreachable!("asked about groups, got {other:?}"),
            Err(_) => Err(UNAVAILABLE),
        }
    }

    /// The stored groups of a tenant, or the one with this name. One that only HTTP's clients have used is empty.
    pub(super) async fn stored_groups(
        &self,
        tenant: TenantId,
        name: Option<&str>,
    ) -> Result<Vec<(String, Presence)>, ErrorCode> {
        let GroupOutcome::Groups(groups) = self.ask_store(GroupJob::List(tenant, name.map(Into::into))).await? else {
            unreachable!("the answer matches the request")
        };
        Ok(groups.into_iter().map(|(name, presence)| (name.to_string(), presence.unwrap_or_default())).collect())
    }

    /// All groups of a tenant. Those who ask at the same time share a read.
    pub(super) async fn list_groups(self: &Rc<Self>, tenant: TenantId) -> GroupList {
        let read = |kafka: Rc<Self>, tenant| async move { kafka.stored_groups(tenant, None).await.map(Rc::new) };
        let kafka = Rc::clone(self);
        match self.groups.lists.join(&tenant, move |tenant| read(Rc::clone(&kafka), tenant)) {
            Some(list) => list.await.expect("its task runs as long as the shard"),
            None => read(Rc::clone(self), tenant).await,
        }
    }

    /// A group's offsets in these queues, or in all.
    pub(super) async fn stored_offsets(
        &self,
        group: GroupId,
        queues: Option<Vec<QueueId>>,
    ) -> Result<Vec<QueueOffsets>, ErrorCode> {
        match self.ask_store(GroupJob::Offsets(group, queues)).await? {
            GroupOutcome::Offsets(offsets) => Ok(offsets),
            _ => unreachable!("the answer matches the request"),
        }
    }
}
