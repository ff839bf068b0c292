//! A client's rights, where only the log or the store can apply them: to the queue behind an id, to a queue that may not exist,
//! and to the rows of a list. What a request names is checked before it gets there.

use std::{fmt::Display, sync::Arc};

use queen_auth::{Access, ResourceType, Rights};
pub use queen_auth::{Operation, Resource};

use crate::{
    kafka::facade_keys::{self, KeyUse},
    request::Failure,
};

/// What a client may do, as of its request. The default may do everything. Equal ones give the same verdicts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clearance(Option<Arc<(Rights, Access)>>);

impl Clearance {
    /// `access` is the role that allows the request without any rule.
    #[must_use]
    pub fn new(rights: Rights, access: Access) -> Self {
        Self(Some(Arc::new((rights, access))))
    }

    /// Whether there may be anything that it refuses.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the client may do this.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.passes(|rights, access| rights.allows(access, operation, resource))
    }

    /// Whether the client may do this with every queue. It may pause.
    #[must_use]
    pub fn allows_on_all_queues(&self, operation: Operation) -> bool {
        self.passes(|rights, access| rights.allows_all(access, operation, ResourceType::Topic))
    }

    /// Whether the client may create a queue.
    #[must_use]
    pub fn may_create(&self, queue: &str) -> bool {
        self.passes(|rights, access| rights.may_create(access, queue))
    }

    /// As [`Rights::allows_by_rule`].
    #[must_use]
    pub fn allows_by_rule(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.passes(|rights, _| rights.allows_by_rule(operation, resource))
    }

    /// Whether the client may read a key.
    #[must_use]
    pub fn may_read_key(&self, namespace: &str, key: &str) -> bool {
        self.passes(|rights, access| match facade_keys::authorize(rights, access, namespace, key, KeyUse::Read) {
            Some(verdict) => verdict.is_ok(),
            None => rights.allows(access, Operation::Read, Resource::Key(namespace, key)),
        })
    }

    fn passes(&self, test: impl FnOnce(&Rights, Access) -> bool) -> bool {
        self.0.as_deref().is_none_or(|(rights, access)| test(rights, *access))
    }
}

impl Failure {
    /// The client lacks a right on something. `what` must have no name that its request did not have.
    #[must_use]
    pub fn needs(operation: Operation, what: impl Display) -> Self {
        Self::Forbidden(format!("the caller needs {operation} on {what}").into())
    }

    /// A queue does not exist, and the client may not create it.
    #[must_use]
    pub fn needs_create(queue: &str) -> Self {
        Self::needs(Operation::Create, format_args!("{}, which does not exist", Resource::Topic(queue)))
    }
}
