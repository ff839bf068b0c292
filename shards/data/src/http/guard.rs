//! What a handler asks before it uses a queue, a group or a key. Without users every answer is yes: the caller's role was
//! checked for the whole route.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
    sync::Arc,
};

use queen_auth::{Access, Flow, Forbidden, Operation, Principal, Protocol, Quota, Resource, ResourceType, Rights};
use queen_model::permit;

use super::{
    checklist::Checklist,
    routes::{self, Right, Route, Row},
};
use crate::shard::{
    Shard,
    error::{ApiError, Code},
};

/// Decides about the resources of one request. A task may keep a clone, which sees later changes of the rules.
#[derive(Clone)]
pub(crate) struct Guard {
    /// `None` without users, and on a path that needs no credential.
    principal: Option<Principal>,
    row: &'static Row,
    quota: Cell<routes::Quota>,
    pub(crate) checklist: Checklist,
    /// What a request that may wait for messages relies on.
    granted: Option<Rc<RefCell<Granted>>>,
    /// What an acquire that waits relies on.
    permits: Option<Rc<OnceCell<Permits>>>,
}

/// The first `limit` slots of a lock or semaphore.
struct Permits {
    lock: Arc<str>,
    limit: u32,
}

/// What was allowed for reading.
#[derive(Default)]
struct Granted {
    uses: Vec<(Operation, ResourceType, Box<str>)>,
    /// The rights that a filter has got.
    filter: Option<Rights>,
}

impl Guard {
    pub(crate) fn new(principal: Option<Principal>, route: Route) -> Self {
        let granted = (principal.is_some() && route.may_wait_for_messages()).then(Rc::default);
        let permits = (principal.is_some() && route == Route::Locks).then(Rc::default);
        let checklist = principal.as_ref().map(|_| Checklist::new(route.row().rights)).unwrap_or_default();
        Self { principal, row: route.row(), quota: Cell::new(route.row().quota), checklist, granted, permits }
    }

    /// The caller, if rules decide about it.
    pub(crate) fn principal(&self) -> Option<&Principal> {
        self.principal.as_ref()
    }

    /// The role that allows the route without any rule.
    pub(crate) fn access(&self) -> Access {
        self.row.access
    }

    /// Whether there can be something that the caller may not do.
    pub(crate) fn has_limits(&self) -> bool {
        self.principal.as_ref().is_some_and(|principal| !principal.is_operator())
    }

    /// Whether the caller may do this.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(principal) = &self.principal else { return true };
        let is_allowed = principal.allows(self.row.access, operation, resource);
        if let Some(granted) = self.granted.as_ref().filter(|_| is_allowed && operation != Operation::Write) {
            let (uses, name) = (&mut granted.borrow_mut().uses, resource.name());
            // A fetch names a queue once for each partition.
            if uses.last().is_none_or(|last| (last.0, last.1, &*last.2) != (operation, resource.resource_type(), &name))
            {
                uses.push((operation, resource.resource_type(), name.into()));
            }
        }
        match resource {
            Resource::Topic(_) if is_allowed => self.checklist.tick(Right::Queue(operation)),
            Resource::Group(_) if is_allowed => self.checklist.tick(Right::Group(operation)),
            Resource::Cluster if is_allowed => self.checklist.tick(Right::Cluster(operation)),
            _ => {}
        }
        is_allowed
    }

    /// The same with an error that names operation and resource.
    pub(crate) fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        match &self.principal {
            Some(principal) if !self.allows(operation, resource) => {
                Ok(principal.check(self.row.access, operation, resource)?)
            }
            _ => Ok(()),
        }
    }

    /// Checks an operation on a group, if the request names one.
    pub(crate) fn check_group(&self, operation: Operation, group: Option<&str>) -> Result<(), ApiError> {
        group.map_or(Ok(()), |group| self.check(operation, Resource::Group(group)))?;
        self.checklist.tick(Right::Group(operation));
        Ok(())
    }

    /// Checks that the caller may consume a queue in a group.
    pub(crate) fn check_consume(&self, queue: &str, group: &str) -> Result<(), ApiError> {
        self.check(Operation::Read, Resource::Topic(queue))?;
        self.check(Operation::Read, Resource::Group(group))
    }

    /// Checks that the caller may create a durable queue.
    pub(crate) fn check_create(&self, queue: &str) -> Result<(), ApiError> {
        self.principal.as_ref().map_or(Ok(()), |principal| principal.check_create(self.row.access, queue))?;
        self.checklist.tick(Right::Queue(Operation::Create));
        Ok(())
    }

    /// What the caller may do now, for a filter on another thread. `None` if it may do everything.
    pub(crate) fn rights(&self) -> Option<Rights> {
        let rights = self.principal.as_ref()?.rights();
        self.checklist.tick(Right::Clearance);
        if let Some(granted) = &self.granted {
            granted.borrow_mut().filter = Some(rights.clone());
        }
        self.has_limits().then_some(rights)
    }

    /// Notes that the request waits for one of these permits.
    pub(super) fn rely_on_permits(&self, lock: &Arc<str>, limit: u32) {
        if let Some(permits) = &self.permits {
            permits.get_or_init(|| Permits { lock: Arc::clone(lock), limit });
        }
    }

    /// Repeats the checks of a request that waits, after the rules have changed. Returns whether it may go on waiting: one
    /// whose filter is out of date may not.
    pub(super) fn check_again(&self) -> Result<bool, ApiError> {
        let Some(principal) = &self.principal else { return Ok(true) };
        if principal.is_revoked() {
            return Err(ApiError::new(Code::InvalidToken, "The credential was removed during the request"));
        }
        if let Some(Permits { lock, limit }) = self.permits.as_ref().and_then(|permits| permits.get()) {
            for name in (0..*limit).map(|slot| permit::slot_key(lock, slot)) {
                let resource = Resource::Key(&name.namespace, &name.key);
                principal.check(self.row.access, Operation::Write, resource)?;
                principal.check(self.row.access, Operation::Read, resource)?;
            }
        }
        let Some(granted) = self.granted.as_ref().map(|granted| granted.borrow()) else { return Ok(true) };
        for (operation, resource_type, name) in &granted.uses {
            let resource =
                if *resource_type == ResourceType::Group { Resource::Group(name) } else { Resource::Topic(name) };
            principal.check(self.row.access, *operation, resource)?;
        }
        Ok(granted.filter.as_ref().is_none_or(|filter| *filter == principal.rights()))
    }

    /// The same for a call that waits for its reply.
    pub(super) fn check_call_again(&self, queue: &str) -> Result<(), ApiError> {
        self.check_again()?;
        self.check(Operation::Write, Resource::Topic(queue))
    }

    /// The caller's client quota, if it has one.
    #[inline]
    pub(crate) fn quota(&self, flow: Flow) -> Option<Quota> {
        let principal = self.principal.as_ref()?;
        let own = if flow == Flow::Produce { routes::Quota::Produce } else { routes::Quota::Consume };
        if ![own, routes::Quota::Both].contains(&self.quota.get()) {
            return None;
        }
        Some(principal.quota(flow, "")?.with_share(Protocol::Http))
    }

    /// Notes that this form of the request carries no messages, so it is neither throttled nor charged.
    pub(crate) fn waive_quota(&self) {
        self.quota.set(routes::Quota::No);
    }

    /// Counts the response to a pop or a fetch towards the caller's client quota.
    pub(super) fn count_response(&self, bytes: usize, shard: &Shard) {
        if let Some(quota) = self.quota(Flow::Consume) {
            quota.charge(bytes as u64, shard.now_ms());
        }
    }
}

impl From<Forbidden> for ApiError {
    fn from(Forbidden(message): Forbidden) -> Self {
        Self::new(Code::Forbidden, format!("Insufficient permissions: {message}"))
    }
}

#[cfg(test)]
mod tests {
    use queen_auth::{Identity, Roles, Users, UsersConfig};
    use queen_ids::TenantId;

    use super::*;

    /// The status of a request whose handler makes only these checks, and ignores their verdicts.
    fn status(route: Route, role: &str, checks: &[Right]) -> u16 {
        let users = Users::new(UsersConfig::default());
        users.set(Arc::default());
        let identity = Rc::new(Identity::unlisted(None, Roles::from_names([role])));
        let guard = Guard::new(Some(users.principal(identity, TenantId::DEFAULT, None)), route);
        for right in checks {
            match *right {
                Right::Queue(operation) | Right::AnyOf(&[Right::Queue(operation), ..]) => {
                    drop(guard.check(operation, Resource::Topic("q")));
                }
                Right::Group(operation) => drop(guard.check(operation, Resource::Group("g"))),
                Right::Cluster(operation) => drop(guard.check(operation, Resource::Cluster)),
                Right::Clearance => drop(guard.rights()),
                other => guard.checklist.tick(other),
            }
        }
        guard.checklist.require_all().map_or_else(|error| error.code.status(), |()| 200)
    }

    #[test]
    fn a_handler_without_any_one_of_its_checks_gets_500() {
        for &route in Route::ALL {
            let rights = route.row().rights;
            assert_eq!(status(route, "admin", rights), 200, "{route:?}");
            for missing in rights {
                let others: Vec<_> = rights.iter().copied().filter(|right| right != missing).collect();
                assert_eq!(status(route, "admin", &others), 500, "{route:?} without {missing:?}");
            }
        }
    }

    #[test]
    fn neither_an_ignored_refusal_nor_the_check_of_another_operation_counts() {
        assert_eq!(status(Route::Reset, "none", &[Right::Queue(Operation::Delete)]), 500);
        assert_eq!(status(Route::Reset, "admin", &[Right::Queue(Operation::Read)]), 500);
    }
}
