//! Checks what a client may do: by its roles, or with users by the rules on each resource.
//!
//! The copies of topics and the coordinators know nothing of rights, and serve all clients of a tenant. So a handler
//! [authorizes](Call::authorize) a resource before it looks at it. A facade also asks storage whether the client may consume
//! at all. Otherwise a key that may only produce could read watermarks, or join a group and take partitions from its members.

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

impl<H: Host> Call<'_, H> {
    /// Whether storage has to be asked before this kind of request is served.
    pub(super) fn needs_consent(self) -> bool {
        H::Storage::CHECKS_RIGHTS && (reads_records(self.api) || uses_group(self.api))
    }

    /// Asks, and keeps the answer for [`check_roles`](Self::check_roles).
    pub(super) async fn ask_for_consent(self) {
        let consent = self.unthrottled(async || self.storage().may_consume(&self.credential()).await).await;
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
        if H::Storage::CHECKS_RIGHTS {
            self.client.denial.borrow().clone().map_or(Ok(()), Err)?;
        }
        match self.client.authority() {
            Authority::Roles => access::authorize(self.roles, self.api).inspect_err(|error| self.report(error)),
            _ => Ok(()),
        }
    }

    /// Checks whether the client may use a resource in this kind of request.
    pub(super) async fn authorize(self, resource: Resource<'_>) -> Result<(), KafkaError> {
        self.check_roles()?;
        self.learn(resource).await?;
        let needs = Needs::of(self.api);
        // Kafka deletes no topic that the client may not describe.
        let is_hidden = self.api == Api::DeleteTopics
            && !self.client.authority().allows(needs.access, Operation::Describe, resource);
        match self.allows(resource) {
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
        if may_write { self.check_roles() } else { self.authorize(Resource::Cluster).await }
    }

    /// Whether the client may use a resource in this kind of request, as of the last verdict.
    pub(super) fn allows(self, resource: Resource<'_>) -> bool {
        let needs = Needs::of(self.api);
        self.client.authority().allows(needs.access, needs.operation(resource.resource_type()), resource)
    }

    /// Which of these resources, all of one type, the client may use in this kind of request.
    pub(super) async fn allows_each<'r>(
        self,
        resource_type: ResourceType,
        names: impl Iterator<Item = &'r str>,
    ) -> Result<Vec<bool>, KafkaError> {
        let (needs, authority) = (Needs::of(self.api), self.client.authority());
        let resources = names.map(|name| match resource_type {
            // A queue that is named like a key is still a queue.
            ResourceType::Topic => Resource::Topic(name),
            _ => Resource::named(resource_type, name),
        });
        let verdicts = authority.allows_each(needs.access, needs.operation(resource_type), resources).await;
        verdicts.map_err(|refusal| self.undecided(refusal))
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
        self.unthrottled(|| authority.learn(&resources)).await.map_err(|refusal| self.undecided(refusal))
    }

    /// Has a facade get the verdicts on a request's resources together. If that fails, so do all checks of this request,
    /// instead of each waiting for the broker in turn.
    pub(super) async fn prepare<'r>(self, resources: impl ExactSizeIterator<Item = Resource<'r>>) {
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
