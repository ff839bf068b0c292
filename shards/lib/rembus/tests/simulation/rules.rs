//! Users and rules for the simulation.

use std::{rc::Rc, sync::Arc};

use queen_auth::{
    Edit, Identity, Operation, Pattern, Permission, ResourceType, Roles, Rule, RuleFilter, Table, Users, UsersConfig,
};
use queen_ids::TenantId;
use queen_rembus::router::{Grant, Source};

/// Users whose table is known, and empty.
pub fn users() -> Rc<Users> {
    let users = Users::new(UsersConfig::default());
    users.set(Arc::default());
    users
}

pub fn edit(users: &Users, edit: Edit) {
    let mut table = Table::clone(&users.table());
    let plan = table.plan(TenantId::DEFAULT, true, &[edit]);
    assert!(plan.outcomes.iter().all(Result::is_ok), "{plan:?}");
    table.apply(TenantId::DEFAULT, table.version(TenantId::DEFAULT) + 1, &plan.changes);
    users.set(Arc::new(table));
}

pub fn add_rule(
    users: &Users,
    user: &str,
    permission: Permission,
    (operation, resource_type, name): (Operation, ResourceType, &str),
) {
    let (name, principal, host) = (name.to_owned(), format!("User:{user}"), "*".to_owned());
    let rule = Rule { resource_type, pattern: Pattern::Literal, name, principal, host, operation, permission };
    edit(users, Edit::AddRule(rule));
}

pub fn remove_rules(users: &Users, user: &str) {
    edit(users, Edit::RemoveRules(RuleFilter { principal: Some(format!("User:{user}")), ..RuleFilter::default() }));
}

/// The grant of a token.
pub fn token(user: &str, roles: &[&str]) -> Grant {
    let identity = Identity::unlisted(Some(user), Roles::from_names(roles.iter().copied()));
    Grant { subject: Some(user.into()), source: Source::Token, identity: Some(Arc::new(identity)), ..Grant::default() }
}
