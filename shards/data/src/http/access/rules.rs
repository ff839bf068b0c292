//! The handlers for rules.

use std::{net::IpAddr, rc::Rc};

use queen_auth::{
    Access, ApiKey, CLUSTER_NAME, Edit, NameMatch, Operation, Pattern, Permission, Reason, Resource, ResourceType,
    Rule, RuleFilter,
};
use queen_runtime as rt;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{PAGE_ITEMS_MAX, reply};
use crate::http::{
    fields,
    handler::{ApiError, Call, Edge, HandlerResult, Route},
};

/// The most warnings in one answer.
const WARNINGS_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RulesBody {
    rules: Vec<RuleBody>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RuleBody {
    principal: String,
    operation: Operation,
    resource_type: Option<ResourceType>,
    name: Option<String>,
    pattern: Option<Pattern>,
    permission: Option<Permission>,
    host: Option<String>,
}

impl RuleBody {
    fn into_rule(self) -> Rule {
        let resource_type = self.resource_type.unwrap_or(ResourceType::Topic);
        Rule {
            resource_type,
            pattern: self.pattern.unwrap_or(Pattern::Literal),
            name: self.name.unwrap_or_else(|| default_name(resource_type).to_owned()),
            principal: self.principal,
            host: self.host.unwrap_or_else(|| "*".to_owned()),
            operation: self.operation,
            permission: self.permission.unwrap_or(Permission::Allow),
        }
    }
}

fn default_name(resource_type: ResourceType) -> &'static str {
    if resource_type == ResourceType::Cluster { CLUSTER_NAME } else { "" }
}

impl Call<'_> {
    /// A parameter that is one of these words.
    fn word<T>(&self, name: &'static str, words: &[&str], of: fn(&str) -> Option<T>) -> Result<Option<T>, ApiError> {
        let unknown = || ApiError::bad_request(format_args!("`{name}` must be one of {}", words.join(", ")));
        self.parameter(name)?.map(|word| of(&word).ok_or_else(unknown)).transpose()
    }

    fn text(&self, name: &'static str) -> Result<Option<String>, ApiError> {
        Ok(self.parameter(name)?.map(Into::into))
    }

    fn rule_filter(&self) -> Result<RuleFilter, ApiError> {
        let name_match = |word: &str| match word {
            "match" => Some(NameMatch::Applies),
            word => Pattern::of_name(word).map(NameMatch::Only),
        };
        Ok(RuleFilter {
            resource_type: self.word("resourceType", fields::RESOURCE_TYPES, ResourceType::of_name)?,
            pattern: self.word("pattern", &["literal", "prefixed", "match"], name_match)?.unwrap_or_default(),
            name: self.text("name")?,
            principal: self.text("principal")?,
            host: self.text("host")?,
            operation: self.word("operation", fields::OPERATIONS, Operation::of_name)?,
            permission: self.word("permission", fields::PERMISSIONS, Permission::of_name)?,
        })
    }

    /// A filter that removes rules. With a parameter that is ignored, it would remove more than was meant.
    fn strict_rule_filter(&self) -> Result<RuleFilter, ApiError> {
        let is_known = |name: &str| fields::RULE_FILTER.iter().any(|field| field.name == name);
        let mut names = queen_wire::target::RawQuery::new(self.request.query.unwrap_or_default()).map(|(name, _)| name);
        if let Some(unknown) = names.find(|name| !name.is_empty() && !is_known(name)) {
            return Err(ApiError::bad_request(format_args!("Nothing was removed: {unknown:?} is no part of a rule")));
        }
        let filter = Some(self.rule_filter()?).filter(|filter| *filter != RuleFilter::default());
        filter.ok_or_else(|| ApiError::bad_request("Nothing was removed: say which rules, as with principal=User:NAME"))
    }
}

impl Edge {
    /// Lists the rules that match the query.
    pub(crate) fn list_rules(&self, call: &Call<'_>) -> HandlerResult {
        let by = call.administrator(self, Operation::Describe)?;
        let (filter, offset, limit) = (call.rule_filter()?, call.count("offset")?.unwrap_or(0), call.page_items()?);
        Ok(call.show_table(&by, move |_, table| {
            let mut rules: Vec<&Rule> = table.rules(&filter).map(|rule| &**rule).collect();
            queen_coop::sort(&mut rules, |a, b| (&a.principal, a).cmp(&(&b.principal, b)));
            Ok(rules_json_with_warnings(rules.len(), rules.iter().copied().skip(offset).take(limit)))
        }))
    }

    /// Adds the rules in the body, or removes those that match the query.
    pub(crate) fn change_rules(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, by) = (Rc::clone(self), call.administrator(self, Operation::Alter)?);
        if call.frame.route == Route::DeleteRules {
            let edits = vec![Edit::RemoveRules(call.strict_rule_filter()?)];
            return Ok(call.respond_with(async move {
                let removed = edge.edit_all(&by, edits).await?.remove(0).removed;
                let show = move || reply(200, &rules_json(removed.len(), removed.iter().take(PAGE_ITEMS_MAX)));
                Ok(rt::offload(show).await)
            }));
        }
        let planned = call.with_body(|RulesBody { rules }| {
            if rules.len() > PAGE_ITEMS_MAX {
                return Err(ApiError::bad_request(format_args!("`rules` may have {PAGE_ITEMS_MAX} items")));
            }
            let rules: Vec<_> = rules.into_iter().map(RuleBody::into_rule).collect();
            let added = rules_json_with_warnings(rules.len(), rules.iter());
            let warning = added["warnings"][0].as_str().map(str::to_owned);
            Ok((reply(200, &added), warning, rules.into_iter().map(Edit::AddRule).collect()))
        });
        // The body is not parsed yet. Each rule becomes an edit, and a part of the response.
        let rules_max = PAGE_ITEMS_MAX.min(call.request.body.len() / r#"{"principal":"","operation":"all"}"#.len());
        Ok(call.respond_with_items(2 * rules_max, async move {
            let (added, warning, edits) = planned.await?;
            edge.edit_all(&by, edits).await?;
            if let Some(warning) = warning {
                tracing::warn!(tenant = %by.tenant(), "{}", ApiKey::redact(&warning));
            }
            Ok(added)
        }))
    }

    /// Says what decides whether a user may do something.
    pub(crate) fn why(&self, call: &Call<'_>) -> HandlerResult {
        let by = call.administrator(self, Operation::Describe)?;
        let missing = |name| ApiError::bad_request(format_args!("`{name}` is missing"));
        let user = call.text("user")?.ok_or_else(|| missing("user"))?;
        let operation = call.word("operation", fields::OPERATIONS, Operation::of_name)?;
        let operation = operation.ok_or_else(|| missing("operation"))?;
        let resource_type = call.word("resourceType", fields::RESOURCE_TYPES, ResourceType::of_name)?;
        let resource_type = resource_type.unwrap_or(ResourceType::Topic);
        let name = call.text("name")?.unwrap_or_else(|| default_name(resource_type).to_owned());
        let host = call.parameter("host")?.map(|host| host.parse::<IpAddr>()).transpose();
        let host = host.map_err(|_| ApiError::bad_request("`host` must be an IP address"))?;
        if name.is_empty() {
            return Err(missing("name"));
        }
        let tenant = call.tenant;
        Ok(call.show_table(&by, move |table, _| {
            let (rights, stored) = (table.rights_of(tenant, &user, host), table.user(tenant, &user));
            let resource = Resource::named(resource_type, &name);
            let mut reason = rights.why(usual_role(operation, resource), operation, resource);
            if (operation, resource_type) == (Operation::Create, ResourceType::Topic)
                && let for_all @ Reason::Allowed(_) = rights.why(Access::Admin, operation, Resource::Cluster)
            {
                reason = for_all;
            }
            let (word, rule) = match &reason {
                Reason::Operator => ("operator", None),
                Reason::Role => ("role", None),
                Reason::Denied(rule) | Reason::Allowed(rule) => ("rule", Some(&**rule)),
                Reason::Nothing => ("nothing", None),
            };
            Ok(json!({
                "allowed": reason.is_allowed(),
                "reason": word,
                "roleAllowsSome": reason == Reason::Nothing && rights.allows(weakest_role(operation, resource), operation, resource),
                "rule": rule,
                "roles": stored.map(|user| user.roles).unwrap_or_default(),
                "userExists": stored.is_some(),
            }))
        }))
    }
}

/// The role that allows the usual request for an operation.
fn usual_role(operation: Operation, resource: Resource<'_>) -> Access {
    match (operation, resource) {
        (Operation::Describe | Operation::DescribeConfigs, _) | (Operation::Read, Resource::Key(..)) => Access::Read,
        (Operation::Write, Resource::Key(..)) => Access::ReadWrite,
        (Operation::Write | Operation::IdempotentWrite, _) => Access::Push,
        (Operation::Delete | Operation::ClusterAction | Operation::All, _) => Access::Admin,
        (Operation::Alter | Operation::AlterConfigs, Resource::Cluster) => Access::Admin,
        (Operation::Read | Operation::Create | Operation::Alter | Operation::AlterConfigs, _) => Access::ReadWrite,
    }
}

/// The role that allows some requests for it: to list messages, to delete ephemeral queues and dead letters, to create a queue by
/// a push, or to look a topic up.
fn weakest_role(operation: Operation, resource: Resource<'_>) -> Access {
    match (operation, resource) {
        (Operation::Read, Resource::Topic(_)) => Access::Read,
        (Operation::Delete, Resource::Topic(_) | Resource::Group(_)) => Access::ReadWrite,
        (Operation::Create, Resource::Topic(_)) => Access::Push,
        (Operation::Describe, Resource::Topic(_)) => Access::Open,
        _ => usual_role(operation, resource),
    }
}

fn rules_json<'r>(total: usize, rules: impl Iterator<Item = &'r Rule>) -> Value {
    let rules = rules.inspect(|_| queen_coop::spend(2)).map(|rule| json!(rule));
    Value::from_iter([("rules", Value::from_iter(rules)), ("total", total.into())])
}

/// The same for rules that are in force, with their warnings.
fn rules_json_with_warnings<'r>(total: usize, rules: impl Iterator<Item = &'r Rule> + Clone) -> Value {
    let mut answer = rules_json(total, rules.clone());
    let warnings = Vec::from_iter(rules.inspect(|_| queen_coop::spend(1)).filter_map(Rule::warning).take(WARNINGS_MAX));
    if !warnings.is_empty() {
        answer["warnings"] = warnings.into();
    }
    answer
}
