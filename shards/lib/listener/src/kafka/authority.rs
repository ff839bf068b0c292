//! Who decides what a client may do.

use std::{pin::Pin, rc::Rc};

use queen_auth::{Access, Operation, Principal, Resource};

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
