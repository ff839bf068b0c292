//! What a handler asks before it uses a queue, a group or a key. Without users every answer is yes: the caller's role was
//! checked for the whole route.

use queen_auth::{Access, Forbidden, Operation, Principal, Resource, Rights};

use crate::shard::error::{ApiError, Code};

/// Decides about the resources of one request. A task may keep a clone, which sees later changes of the rules.
#[derive(Clone)]
pub(crate) struct Guard {
    /// `None` without users, and on a path that needs no credential.
    principal: Option<Principal>,
    /// The role that allows the route without any rule.
    access: Access,
}

impl Guard {
    pub(crate) fn new(principal: Option<Principal>, access: Access) -> Self {
        Self { principal, access }
    }

    /// The caller, if rules decide about it.
    pub(crate) fn principal(&self) -> Option<&Principal> {
        self.principal.as_ref()
    }

    /// The role that allows the route without any rule.
    pub(crate) fn access(&self) -> Access {
        self.access
    }

    /// Whether the caller may do this.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.principal.as_ref().is_none_or(|principal| principal.allows(self.access, operation, resource))
    }

    /// The same with an error that names operation and resource.
    pub(crate) fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        Ok(self.principal.as_ref().map_or(Ok(()), |principal| principal.check(self.access, operation, resource))?)
    }

    /// Checks that the caller may consume a queue in a group.
    pub(crate) fn check_consume(&self, queue: &str, group: &str) -> Result<(), ApiError> {
        self.check(Operation::Read, Resource::Topic(queue))?;
        self.check(Operation::Read, Resource::Group(group))
    }

    /// Checks that the caller may create a durable queue.
    pub(crate) fn check_create(&self, queue: &str) -> Result<(), ApiError> {
        Ok(self.principal.as_ref().map_or(Ok(()), |principal| principal.check_create(self.access, queue))?)
    }

    /// What the caller may do now, for a filter on another thread. `None` if it may do everything.
    pub(crate) fn rights(&self) -> Option<Rights> {
        self.principal.as_ref().filter(|principal| !principal.is_operator()).map(Principal::rights)
    }
}

impl From<Forbidden> for ApiError {
    fn from(Forbidden(message): Forbidden) -> Self {
        Self::new(Code::Forbidden, format!("Insufficient permissions: {message}"))
    }
}
