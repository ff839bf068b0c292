//! Who decides what a client may do.

use std::{pin::Pin, rc::Rc};

use queen_auth::{Access, Operation, Principal, Resource};

use super::storage::Refusal;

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
