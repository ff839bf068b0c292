//! Who decides what a client may do.

use std::{pin::Pin, rc::Rc};

use queen_auth::{Access, Forbidden, Operation, Principal, Resource};
use queen_kafka::access::Needs;
use queen_model::kafka::{request::ProducePart, transactions::ProduceTransaction};
use queen_wire::kafka::Api;

use super::{
    pacing,
    storage::{Cause, Refusal},
};

/// How many resources of a list are learned at a time.
const RESOURCES_PER_STEP: usize = 1000;

/// Who decides what a client may do.
#[derive(Clone, Default)]
pub enum Authority {
    /// There are no users, so its roles do.
    #[default]
    Roles,
    /// The table of this shard.
    Users(Principal),
    /// The broker behind a facade.
    Broker(Rc<dyn Verdicts>),
}

impl Authority {
    /// Checks that the client may append these batches now. Only [users](Self::Users) have rights that storage can ask for.
    ///
    /// # Errors
    /// The first right that it lacks.
    pub fn check_append(
        &self,
        transaction: Option<&ProduceTransaction>,
        parts: &[ProducePart],
    ) -> Result<(), Forbidden> {
        let (Self::Users(principal), needs) = (self, Needs::of(Api::Produce)) else { return Ok(()) };
        resources_of(transaction, parts).try_for_each(|resource| {
            let operation = needs.operation(resource.resource_type());
            // Only the first of these two uses the shard's recent verdicts.
            if principal.allows(needs.access, operation, resource) {
                return Ok(());
            }
            principal.check(needs.access, operation, resource)
        })
    }

    /// Makes sure that there are verdicts on these resources. Only a facade has to wait for them.
    pub(super) async fn learn(&self, resources: &[Resource<'_>]) -> Result<(), Refusal> {
        let Self::Broker(verdicts) = self else { return Ok(()) };
        match verdicts.learn(resources).await {
            // That is a verdict too: the credential may do nothing.
            Err(refusal) if refusal.cause == Cause::Forbidden => Ok(()),
            learned => learned,
        }
    }

    /// The verdict on a resource that was [learned](Self::learn). Without users, no resource is different from another.
    pub(super) fn allows(&self, access: Access, operation: Operation, resource: Resource<'_>) -> bool {
        match self {
            Self::Roles => true,
            Self::Users(principal) => principal.allows(access, operation, resource),
            Self::Broker(verdicts) => verdicts.allows(access, operation, resource),
        }
    }

    /// The verdicts on any number of resources, in their order.
    pub(super) async fn allows_each<'r>(
        &self,
        access: Access,
        operation: Operation,
        mut resources: impl Iterator<Item = Resource<'r>>,
    ) -> Result<Vec<bool>, Refusal> {
        let mut verdicts = Vec::with_capacity(resources.size_hint().0);
        while let step = Vec::from_iter(resources.by_ref().take(RESOURCES_PER_STEP))
            && !step.is_empty()
        {
            self.learn(&step).await?;
            for resource in step {
                verdicts.push(self.allows(access, operation, resource));
                pacing::next_part().await;
            }
        }
        Ok(verdicts)
    }
}

/// What an append writes to.
pub(super) fn resources_of<'a>(
    transaction: Option<&'a ProduceTransaction>,
    parts: &'a [ProducePart],
) -> impl Iterator<Item = Resource<'a>> {
    let by_topic = parts.chunk_by(|one, next| one.to.key.topic == next.to.key.topic);
    let topics = by_topic.map(|parts| Resource::Topic(&parts[0].to.name));
    transaction.map(|it| Resource::TransactionalId(&it.id)).into_iter().chain(topics)
}

/// What a broker has said about the rights of one credential.
pub trait Verdicts {
    /// Asks the broker about those of the resources for which there is no recent verdict.
    fn learn<'a>(&'a self, resources: &'a [Resource<'a>]) -> Pin<Box<dyn Future<Output = Result<(), Refusal>> + 'a>>;

    /// Whether the credential may do this. False for a resource that was not [learned](Self::learn). `access` is the role
    /// that allows it without any rule.
    fn allows(&self, access: Access, operation: Operation, resource: Resource<'_>) -> bool;

    /// Whether there can be a topic that it may write, as of the last verdict on the cluster.
    fn may_write_some_topic(&self) -> bool;
}
