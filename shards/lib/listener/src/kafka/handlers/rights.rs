//! Checks what a client may do: by its roles, or with users by the rules on each resource.
//!
//! The copies of topics and the coordinators know nothing of rights, and serve all clients of a tenant. So a handler
//! [authorizes](Call::authorize) a resource before it looks at it. A facade also asks storage whether the client may consume
//! at all. Otherwise a key that may only produce could read watermarks, or join a group and take partitions from its members.
//!
//! Every verdict here goes to the request's [checklist](crate::kafka::checklist), which [`require`](Call::require) reads.

use queen_auth::{Access, Operation, Reason, Resource, ResourceType};
use queen_kafka::{
    KafkaError,
    access::{self, Needs},
    topic::TopicRef,
};
use queen_runtime as rt;
use queen_wire::kafka::Api;

use super::{Call, Host, pacing};
use crate::kafka::{
    Authority,
    checklist::{Checklist, Right, Unchecked},
    groups::refusal_code,
    storage::{Refusal, Storage},
};

const REFUSED: &str = "refused a Kafka request";

/// The field of authorized operations for a client that has not asked for it.
const NOT_REQUESTED: i32 = i32::MIN;

fn reads_records(api: Api) -> bool {
    matches!(api, Api::Fetch | Api::ListOffsets | Api::OffsetForLeaderEpoch)
}

fn uses_group(api: Api) -> bool {
    matches!(
        api,
        Api::JoinGroup
            | Api::SyncGroup
            | Api::Heartbeat
            | Api::LeaveGroup
            | Api::ConsumerGroupHeartbeat
            | Api::OffsetCommit
            | Api::OffsetFetch
            | Api::OffsetDelete
            | Api::DeleteGroups
            | Api::AddOffsetsToTxn
            | Api::TxnOffsetCommit
    )
}

impl<'c, H: Host> Call<'c, H> {
    pub(super) fn checklist(self) -> &'c Checklist {
        &self.client.checklist
    }

    /// Starts the checklist, if rules decide. Unoptimised builds keep it for roles too, so that all tests exercise it.
    pub(super) fn begin_checklist(self) {
        let is_kept = cfg!(debug_assertions) || !matches!(self.client.authority(), Authority::Roles);
        if is_kept && !Needs::of(self.api).is_free() {
            self.checklist().begin();
        }
    }

    /// Fails unless the handler has checked that the client may use a resource. Where this kind of request needs no right
    /// on that type, the one on the cluster counts.
    pub(super) fn require(self, resource: Resource<'_>) -> Result<(), Unchecked> {
        let is_own = Needs::of(self.api).has(resource.resource_type());
        self.checklist().require(Right::Use(if is_own { resource } else { Resource::Cluster }))
    }

    /// Storage, for a call about a resource that is checked.
    pub(super) fn storage_for(self, resource: Resource<'_>) -> Result<&'c H::Storage, Unchecked> {
        self.require(resource).map(|()| self.kafka.storage())
    }

    /// Notes that the handler has a list from storage, which it has to [filter](Self::allows_each).
    pub(super) fn expect_filter(self, of: ResourceType) {
        self.checklist().expect(Right::List(of));
    }

    /// Whether storage has to be asked before this kind of request is served.
    pub(super) fn needs_consent(self) -> bool {
        H::Storage::CHECKS_RIGHTS && (reads_records(self.api) || uses_group(self.api))
    }

    /// Asks, and keeps the answer for [`check_roles`](Self::check_roles).
    pub(super) async fn ask_for_consent(self) {
        let consent = self.unthrottled(async || self.kafka.storage().may_consume(&self.credential()).await).await;
        self.client.denial.replace(consent.err().map(|refusal| self.undecided(refusal)));
    }

    /// The error if storage has not given a verdict.
    fn undecided(self, refusal: Refusal) -> KafkaError {
        match Needs::of(self.api).resource_type() {
            ResourceType::Group => refusal_code(refusal).into(),
            _ => self.refused(refusal),
        }
    }

    /// The part of the checks that needs no resource. Without users, that is all of them.
    pub(super) fn check_roles(self) -> Result<(), KafkaError> {
        let denial = H::Storage::CHECKS_RIGHTS.then(|| self.client.denial.borrow().clone()).flatten();
        let checked = match (denial, self.client.authority()) {
            (Some(denial), _) => Err(denial),
            (None, Authority::Roles) => access::authorize(self.roles, self.api).inspect_err(|error| self.report(error)),
            (None, _) => Ok(()),
        };
        checked.inspect_err(|_| self.checklist().waive())
    }

    /// Checks whether the client may use a resource in this kind of request.
    pub(super) async fn authorize(self, resource: Resource<'_>) -> Result<(), KafkaError> {
        #[cfg(test)]
        if self.kafka.storage().takes_out_checks(resource.resource_type()) {
            return Ok(());
        }
        // Also if it ends without a verdict.
        self.checklist().note(Right::Use(resource), false);
        self.check_roles()?;
        self.learn(resource).await?;
        self.decide(resource).inspect(|()| self.checklist().note(Right::Use(resource), true))
    }

    fn decide(self, resource: Resource<'_>) -> Result<(), KafkaError> {
        let needs = Needs::of(self.api);
        // Kafka deletes no topic that the client may not describe.
        let is_hidden = self.api == Api::DeleteTopics
            && !self.client.authority().allows(needs.access, Operation::Describe, resource);
        match self.is_allowed(resource) {
            true if !is_hidden => Ok(()),
            _ if self.is_allowed_by_cluster() => Ok(()),
            true => Err(self.forbidden(needs.access, Operation::Describe, resource)),
            false => Err(self.forbidden(needs.access, needs.operation(resource.resource_type()), resource)),
        }
    }

    /// In two kinds of request, Kafka lets a rule for the cluster stand in for those on any topic.
    fn is_allowed_by_cluster(self) -> bool {
        let operation = match self.api {
            Api::DeleteTopics => Operation::Delete,
            Api::OffsetForLeaderEpoch => Operation::ClusterAction,
            _ => return false,
        };
        let Authority::Users(principal) = self.client.authority() else { return false };
        matches!(principal.rights().why(Access::Admin, operation, Resource::Cluster), Reason::Allowed(_))
    }

    /// Checks whether the client may create a topic. `access` is the role that allows it.
    pub(super) async fn authorize_creation(self, access: Access, name: &str) -> Result<(), KafkaError> {
        #[cfg(test)]
        if self.kafka.storage().takes_out_checks(ResourceType::Topic) {
            return Ok(());
        }
        self.checklist().note(Right::Create(name), false);
        self.check_roles()?;
        let topic = Resource::Topic(name);
        let is_allowed = match self.client.authority() {
            Authority::Users(principal) => principal.check_create(access, name).is_ok(),
            // The broker checks again when the topic is created.
            authority => {
                self.learn_all([topic, Resource::Cluster]).await?;
                authority.allows(access, Operation::Create, topic)
                    || authority.allows(Access::Admin, Operation::Create, Resource::Cluster)
            }
        };
        // Whoever may create it may learn that it exists.
        [Right::Create(name), Right::Use(topic)].into_iter().for_each(|right| self.checklist().note(right, is_allowed));
        if is_allowed { Ok(()) } else { Err(self.forbidden(access, Operation::Create, topic)) }
    }

    /// Checks whether the client may have a producer id outside of transactions.
    pub(super) async fn authorize_idempotence(self) -> Result<(), KafkaError> {
        self.learn(Resource::Cluster).await?;
        let may_write = match self.client.authority() {
            Authority::Roles => false,
            Authority::Users(principal) => {
                let rules = principal.users().table().tenant(self.tenant).map_or(0, |table| table.rule_count());
                let rights = principal.rights();
                rt::sliced(rules, || rights.may_write_some_topic()).await
            }
            Authority::Broker(verdicts) => verdicts.may_write_some_topic(),
        };
        if !may_write {
            return self.authorize(Resource::Cluster).await;
        }
        self.check_roles().inspect(|()| self.checklist().note(Right::Use(Resource::Cluster), true))
    }

    /// Whether the client may use a resource in this kind of request, as of the last verdict.
    pub(super) fn allows(self, resource: Resource<'_>) -> bool {
        let is_allowed = self.is_allowed(resource);
        self.checklist().note(Right::Use(resource), is_allowed);
        is_allowed
    }

    fn is_allowed(self, resource: Resource<'_>) -> bool {
        let needs = Needs::of(self.api);
        self.client.authority().allows(needs.access, needs.operation(resource.resource_type()), resource)
    }

    /// Which of these topics the client may use in this kind of request.
    pub(super) async fn authorize_topics<'r>(
        self,
        names: impl Iterator<Item = &'r str> + Clone,
    ) -> Result<Vec<bool>, KafkaError> {
        let verdicts = self.allows_each(ResourceType::Topic, names.clone()).await;
        let verdicts = verdicts.inspect_err(|_| self.checklist().forget_due())?;
        #[cfg(test)]
        if self.kafka.storage().takes_out_checks(ResourceType::Topic) {
            return Ok(verdicts);
        }
        for (name, &is_allowed) in names.zip(&verdicts) {
            self.checklist().note(Right::Use(Resource::Topic(name)), is_allowed);
            pacing::next_part().await;
        }
        Ok(verdicts)
    }

    /// Filters a list: which of these resources, all of one type, the client may use in this kind of request.
    pub(super) async fn allows_each<'r>(
        self,
        resource_type: ResourceType,
        names: impl Iterator<Item = &'r str>,
    ) -> Result<Vec<bool>, KafkaError> {
        let needs = Needs::of(self.api);
        let verdicts = self.filter((needs.access, needs.operation(resource_type)), resource_type, names).await;
        verdicts.map_err(|refusal| self.undecided(refusal))
    }

    /// The same for a list that has what the client may describe, whatever the request needs otherwise.
    pub(super) async fn describes_each<'r>(
        self,
        resource_type: ResourceType,
        names: impl Iterator<Item = &'r str>,
    ) -> Result<Vec<bool>, Refusal> {
        self.filter((Access::Read, Operation::Describe), resource_type, names).await
    }

    async fn filter<'r>(
        self,
        (access, operation): (Access, Operation),
        resource_type: ResourceType,
        names: impl Iterator<Item = &'r str>,
    ) -> Result<Vec<bool>, Refusal> {
        #[cfg(test)]
        if self.kafka.storage().takes_out_checks(resource_type) {
            return Ok(names.map(|_| true).collect());
        }
        self.checklist().note(Right::List(resource_type), false);
        // Describe on the cluster lists all groups.
        if self.api == Api::ListGroups && self.is_allowed(Resource::Cluster) {
            return Ok(names.map(|_| true).collect());
        }
        let resources = names.map(|name| match resource_type {
            // A queue that is named like a key is still a queue.
            ResourceType::Topic => Resource::Topic(name),
            _ => Resource::named(resource_type, name),
        });
        self.client.authority().allows_each(access, operation, resources).await
    }

    /// Has a facade get the verdict on a resource.
    pub(super) async fn learn(self, resource: Resource<'_>) -> Result<(), KafkaError> {
        if !H::Storage::CHECKS_RIGHTS {
            return Ok(());
        }
        Box::pin(self.learn_all([resource])).await
    }

    async fn learn_all<const N: usize>(self, resources: [Resource<'_>; N]) -> Result<(), KafkaError> {
        let authority = self.client.authority();
        let learned = self.unthrottled(|| authority.learn(&resources)).await;
        learned.map_err(|refusal| self.undecided(refusal)).inspect_err(|_| self.checklist().waive())
    }

    /// Has a facade get the verdicts on a request's resources together. If that fails, so do all checks of this request,
    /// instead of each waiting for the broker in turn. A request without any needs no check.
    pub(super) async fn prepare<'r>(self, resources: impl ExactSizeIterator<Item = Resource<'r>>) {
        if resources.len() == 0 {
            self.checklist().waive();
        }
        if H::Storage::CHECKS_RIGHTS && resources.len() > 1 && self.client.denial.borrow().is_none() {
            let authority = self.client.authority();
            let learned = Box::pin(authority.allows_each(Access::Open, Operation::Describe, resources)).await;
            // Each kind of request has its own way to wait for the end of a throttle.
            let failure = learned.err().filter(|refusal| refusal.throttle_ms().is_none());
            self.client.denial.replace(failure.map(|refusal| self.undecided(refusal)));
        }
    }

    /// The same for topics that may be given by their ids. It covers those of which the shard has a copy.
    pub(super) async fn prepare_topics(self, topics: impl ExactSizeIterator<Item = TopicRef>) {
        if topics.len() == 0 {
            self.checklist().waive();
        }
        if H::Storage::CHECKS_RIGHTS && topics.len() > 1 {
            let credential = self.credential();
            let names = pacing::collect(topics.map(|topic| self.kafka.topics.name_of(&credential, topic))).await;
            let known = Vec::from_iter(names.iter().flatten().map(|name| Resource::Topic(name)));
            self.prepare(known.into_iter()).await;
        }
    }

    /// The field of authorized operations for a resource that was [learned](Self::learn).
    pub(super) fn operations(self, resource: Resource<'_>, is_requested: bool) -> i32 {
        if !is_requested {
            return NOT_REQUESTED;
        }
        let authority = self.client.authority();
        access::operations(resource.resource_type(), |access, operation| {
            let access = match (&authority, resource, operation) {
                (Authority::Roles, ..) => return self.roles.allow(access),
                // With users, these stand for reading and changing the rules.
                (_, Resource::Cluster, Operation::Describe) => Access::Read,
                (_, Resource::Cluster, Operation::Alter | Operation::AlterConfigs) => Access::Admin,
                _ => access,
            };
            authority.allows(access, operation, resource)
        })
    }

    /// The same for the cluster. It is 0 for a client that may not describe that.
    pub(super) async fn cluster_operations(self, is_requested: bool) -> i32 {
        let may_describe = || self.client.authority().allows(Access::Open, Operation::Describe, Resource::Cluster);
        let is_hidden = is_requested && (self.learn(Resource::Cluster).await.is_err() || !may_describe());
        if is_hidden { 0 } else { self.operations(Resource::Cluster, is_requested) }
    }

    /// The error that names what the client lacks.
    #[cold]
    fn forbidden(self, access: Access, operation: Operation, resource: Resource<'_>) -> KafkaError {
        let explained = match self.client.authority() {
            Authority::Users(principal) => principal.check(access, operation, resource).err(),
            _ => None,
        };
        let reason = explained.map_or_else(|| format!("the client needs {operation} on {resource}"), |it| it.0);
        let error = KafkaError::new(access::refusal_code(resource.resource_type()), reason);
        self.report(&error);
        error
    }

    fn report(self, error: &KafkaError) {
        self.warn(REFUSED, error.message.as_deref().unwrap_or_default());
    }
}
