//! Consumer groups: finds the coordinator of a group, and starts it if necessary.
//!
//! A group belongs to one broker by rendezvous hashing, and there to one shard by its slice. Requests from the
//! connections of other shards cross one lane. If storage keeps the members, they outlive their coordinator.

mod coordinator;
mod expiry;
mod lookup;
mod mailbox;
pub(crate) mod messages;
mod preload;
mod stacks;
mod usage;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
    sync::Arc,
};

use queen_auth::ResourceType;
use queen_fabric::slice;
use queen_ids::TenantId;
use queen_model::kafka::groups::GroupId;
use queen_runtime as rt;
use queen_wire::kafka::ErrorCode;

pub(super) use self::messages::{GroupAnswer, GroupRequest, Stage};
pub(super) use self::usage::GroupUsage;
use self::{
    mailbox::Mailbox,
    messages::{GroupAsk, GroupResult, Returned},
    stacks::Stacks,
    usage::Usage,
};
use super::{
    Authority, Host, Kafka,
    checklist::Checklist,
    storage::{Cause, Credential, Refusal, Storage},
};

/// The code for everything that keeps a coordinator from serving a group now. Clients look for it again and retry.
pub(super) const UNAVAILABLE: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;

/// The code for a credential that storage refuses.
const FORBIDDEN: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;

/// The code for offsets whose transaction is no longer open.
pub(super) const NOT_STAGED: ErrorCode = ErrorCode::INVALID_TXN_STATE;

/// Memory for the members of all groups of a node.
const MEMORY_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The coordinators of a shard.
#[derive(Default)]
pub(super) struct Groups {
    mailboxes: RefCell<HashMap<GroupId, Rc<Mailbox>>>,
    last_fence: Cell<i64>,
    stacks: Stacks,
}

impl<H: Host> Kafka<H> {
    /// Checks that this broker coordinates a group at this moment.
    pub(super) fn check_coordinator(&self, group: &str) -> Result<(), ErrorCode> {
        let is_own = self.view().coordinator(group, self.host.now_ms())?.id == self.config.node.id;
        if is_own && !self.host.is_stopping() { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) }
    }

    /// Asks a group's coordinator on this broker, and looks up the topics that it needs for its answer. `authority`
    /// decides which of those the sender may know of.
    pub(super) async fn ask_group(
        self: &Rc<Self>,
        credential: Credential,
        (authority, checklist): (&Authority, &Checklist),
        group: GroupId,
        request: GroupRequest,
    ) -> GroupResult {
        let ask = GroupAsk { credential: credential.clone(), group: group.clone(), request, found: None };
        let Returned { request, lookups } = match self.ask_owner(ask).await? {
            GroupAnswer::Returned(returned) => *returned,
            answer => return Ok(answer),
        };
        let found = Some(Box::pin(self.look_up(&credential, (authority, checklist), &lookups)).await?);
        checklist.require_filter(ResourceType::Topic)?;
        self.ask_owner(GroupAsk { credential, group, request, found }).await
    }

    async fn ask_owner(self: &Rc<Self>, ask: GroupAsk) -> GroupResult {
        let owner = slice::owner(slice::slice(ask.group.tenant, &ask.group.name), self.host.shards());
        if owner == self.host.id() { self.ask_here(ask).await } else { self.host.ask_shard(owner, ask).await }
    }

    /// Serves a request for a group that belongs to this shard.
    pub async fn ask_here(self: &Rc<Self>, GroupAsk { credential, group, request, found }: GroupAsk) -> GroupResult {
        self.check_coordinator(&group.name)?;
        let is_running = self.groups.mailboxes.borrow().contains_key(&group);
        // So a stranger's request does not create a group.
        if !is_running
            && let Some(answer) = request.answer_without_members()
            && !self.storage().has_snapshot(&credential, group.clone()).await.map_err(refusal_code)?
        {
            return answer;
        }
        let running = self.groups.mailboxes.borrow().get(&group).cloned();
        let mailbox = running.map_or_else(|| self.start_coordinator(credential.clone(), group), Ok)?;
        mailbox.ask(credential, request, found).await
    }

    fn start_coordinator(self: &Rc<Self>, credential: Credential, group: GroupId) -> Result<Rc<Mailbox>, ErrorCode> {
        let (is_one_of_many, limit_bytes) = (self.host.is_one_of_many(group.tenant), self.config.memory_limit_bytes);
        let Some(usage) = self.shared().groups.add_group(group.tenant, is_one_of_many, limit_bytes) else {
            self.warn(None, "refused a Kafka group", "too many groups are in use on this broker");
            return Err(UNAVAILABLE);
        };
        let mailbox = Rc::<Mailbox>::default();
        self.groups.mailboxes.borrow_mut().insert(group.clone(), Rc::clone(&mailbox));
        rt::spawn_local(coordinator::run(Rc::clone(self), credential, group, Rc::clone(&mailbox), usage)).detach();
        Ok(mailbox)
    }

    /// The fence for a takeover, in a cluster. Each is new, so that it also stops a late write of this broker itself.
    fn next_fence(&self) -> Option<i64> {
        let fence = self.view().fence?.max(self.groups.last_fence.get() + 1);
        self.groups.last_fence.set(fence);
        Some(fence)
    }

    /// What tells the takeovers of this cluster, or of this single broker, from those of others on the same database.
    fn takeover_name(&self) -> Arc<str> {
        match self.config.cluster {
            Some(_) => format!("cluster {}", self.config.cluster_id).into(),
            None => format!("broker {}", self.config.node.address).into(),
        }
    }

    fn coordinator_has_ended(&self, group: &GroupId, usage: &Arc<Usage>) {
        self.groups.mailboxes.borrow_mut().remove(group);
        self.shared().groups.remove_group(group.tenant, usage);
    }

    /// Whether a tenant's groups may grow.
    fn has_group_memory(&self, tenant: TenantId, usage: &Usage) -> bool {
        let bytes_max = self.config.within_limit(MEMORY_BYTES_MAX) as u64;
        self.shared().groups.has_memory(usage, bytes_max, self.host.is_one_of_many(tenant))
    }
}

/// The code for a refusal of storage in a response about a group.
pub(super) fn refusal_code(refusal: Refusal) -> ErrorCode {
    if refusal.cause == Cause::Forbidden { FORBIDDEN } else { UNAVAILABLE }
}
