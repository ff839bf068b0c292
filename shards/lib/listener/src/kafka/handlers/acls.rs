//! DescribeAcls, CreateAcls and DeleteAcls: the rules of the client's tenant.
//!
//! Without users, and at a facade, they answer as Apache Kafka does without an authorizer. Tools recognize that, and hide
//! their pages for ACLs.

use queen_auth::{Edit, NameMatch, Operation, Pattern, Permission, ResourceType, Rule, RuleFilter, TenantTable};
use queen_coop as coop;
use queen_kafka::KafkaError;
use queen_runtime as rt;
use queen_wire::kafka::{ErrorCode, create_acls, delete_acls, describe_acls};

use super::{
    Call, Frame, Host,
    memory::ResponseMemory,
    pacing,
    users::{invalid, too_large},
};
use crate::audit::TEXT_BYTES_MAX;

const LOG_TARGET: &str = "queen_data::kafka::handlers::acls";

const NO_AUTHORIZER: &str = "No Authorizer is configured.";

/// The numbers that only filters may have. `MATCH` is a type of pattern.
const ANY: i8 = 1;
const MATCH: i8 = 2;

/// The most filters of a DeleteAcls request. Each may have to read all rules.
const FILTERS_MAX: usize = 1000;

/// How many of the rules that a filter has removed get a line of their own in the audit log. The others share lines, or
/// they would overflow its queue.
const OWN_AUDIT_LINES_MAX: usize = 100;

pub(super) async fn serve_describe(call: Call<'_, impl Host>, request: describe_acls::Request<'_>) -> Frame {
    describe(call, request).await.unwrap_or_else(|KafkaError { code, message }| {
        call.frame(&describe_acls::Response { error_code: code, error_message: message, ..Default::default() })
    })
}

async fn describe(call: Call<'_, impl Host>, request: describe_acls::Request<'_>) -> Result<Frame, KafkaError> {
    let principal = call.administrator("No Authorizer is configured on the broker").await?;
    let filter = filter_of(&request)?;
    let table = principal.users().table();
    let (Some(table), Some(filter)) = (table.tenant(call.tenant), filter) else {
        return Ok(call.frame(&describe_acls::Response::default()));
    };
    let _memory = reserve(call, Some(table), &[&filter]).await?;
    let by_resource = || {
        let mut rules = Vec::from_iter(table.rules(&filter).map(|rule| &**rule));
        rules.sort_unstable_by(|one, other| {
            pacing::count_part();
            one.cmp(other)
        });
        let is_alike = |one: &&Rule, other: &&Rule| {
            (one.resource_type, one.pattern, &one.name) == (other.resource_type, other.pattern, &other.name)
        };
        rules.chunk_by(is_alike).map(resource_entry).collect()
    };
    let resources = rt::sliced(table.rule_count(), by_resource).await;
    let response = describe_acls::Response { resources, ..Default::default() };
    let frame = call.respond(&response).await;
    rt::drop_all(response.resources).await;
    Ok(frame)
}

/// The entry for some rules about the same resources.
fn resource_entry<'t>(rules: &[&'t Rule]) -> describe_acls::Resource<'t> {
    let acls = rules.iter().inspect(|_| coop::spend(1)).map(|rule| describe_acls::Acl {
        principal: rule.principal.as_str().into(),
        host: rule.host.as_str().into(),
        operation: rule.operation.code(),
        permission_type: rule.permission.code(),
    });
    describe_acls::Resource {
        resource_type: rules[0].resource_type.code(),
        resource_name: rules[0].name.as_str().into(),
        pattern_type: rules[0].pattern.code(),
        acls: acls.collect(),
    }
}

/// Takes the memory for a response with the rules that each of these filters selects.
async fn reserve(
    call: Call<'_, impl Host>,
    table: Option<&TenantTable>,
    filters: &[&RuleFilter],
) -> Result<ResponseMemory, KafkaError> {
    let Some(table) = table else { return call.reserve_list(0, 0) };
    let measure = || {
        filters.iter().flat_map(|filter| table.rules(filter)).fold((0, 0), |(rules, bytes), rule| {
            (rules + 1, bytes + rule.name.len() + rule.principal.len() + rule.host.len())
        })
    };
    let (rules, text_bytes) = rt::sliced(filters.len() * table.rule_count(), measure).await;
    call.reserve_list(rules, text_bytes)
}

pub(super) async fn serve_create<'a>(
    call: Call<'_, impl Host>,
    request: create_acls::Request<'a>,
) -> create_acls::Response<'a> {
    let result =
        |error: KafkaError| create_acls::CreationResult { error_code: error.code, error_message: error.message };
    let results = match create(call, &request.creations).await {
        Ok(errors) => errors.into_iter().map(result).collect(),
        Err(error) => pacing::collect(request.creations.iter().map(|_| result(error.clone()))).await,
    };
    create_acls::Response { throttle_time_ms: 0, results }
}

async fn create(
    call: Call<'_, impl Host>,
    creations: &[create_acls::Creation<'_>],
) -> Result<Vec<KafkaError>, KafkaError> {
    let principal = call.editor(creations.len(), NO_AUTHORIZER).await?;
    let is_filter = |it: &create_acls::Creation<'_>| {
        it.resource_pattern_type <= MATCH || it.resource_type.min(it.operation).min(it.permission_type) <= ANY
    };
    if creations.iter().any(is_filter) {
        call.audit("", ErrorCode::INVALID_REQUEST);
        return Err(invalid("A rule cannot have ANY, MATCH or UNKNOWN in a field"));
    }
    let rules = pacing::collect(creations.iter().map(rule_of)).await;
    let edits = pacing::collect(rules.iter().map(|rule| rule.clone().map(Edit::AddRule))).await;
    let (mut errors, mut warning) = (Vec::with_capacity(rules.len()), None);
    for (rule, outcome) in rules.into_iter().zip(call.edit(&principal, edits).await) {
        warning = warning.or_else(|| rule.as_ref().ok().filter(|_| outcome.is_ok())?.warning());
        let error = outcome.err().unwrap_or_default();
        call.audit_paced(&rule.map(|rule| rule.to_string()).unwrap_or_default(), error.code).await;
        errors.push(error);
    }
    if let Some(warning) = warning {
        tracing::warn!(target: LOG_TARGET, tenant = %call.tenant, "{warning}");
    }
    Ok(errors)
}

fn rule_of(creation: &create_acls::Creation<'_>) -> Result<Rule, KafkaError> {
    let lacks = |what: &str, code: i8| invalid(format_args!("This broker has no {what} with the number {code}"));
    let create_acls::Creation { resource_type, resource_pattern_type: pattern, operation, permission_type, .. } =
        *creation;
    Ok(Rule {
        resource_type: ResourceType::of_code(resource_type).ok_or_else(|| lacks("resource type", resource_type))?,
        pattern: Pattern::of_code(pattern).ok_or_else(|| lacks("pattern type", pattern))?,
        operation: Operation::of_code(operation).ok_or_else(|| lacks("operation", operation))?,
        permission: Permission::of_code(permission_type).ok_or_else(|| lacks("permission", permission_type))?,
        name: creation.resource_name.to_owned(),
        principal: creation.principal.to_owned(),
        host: creation.host.to_owned(),
    })
}

pub(super) async fn serve_delete(call: Call<'_, impl Host>, request: delete_acls::Request<'_>) -> Frame {
    match delete(call, &request.filters).await {
        Ok(frame) => frame,
        Err(error) => {
            let filter_results = pacing::collect(request.filters.iter().map(|_| failed(error.clone()))).await;
            call.respond(&delete_acls::Response { throttle_time_ms: 0, filter_results }).await
        }
    }
}

async fn delete(call: Call<'_, impl Host>, filters: &[delete_acls::Filter<'_>]) -> Result<Frame, KafkaError> {
    let principal = call.editor(0, NO_AUTHORIZER).await?;
    let checked = async {
        if filters.len() > FILTERS_MAX {
            return Err(too_large(format_args!("A request has at most {FILTERS_MAX} filters")));
        }
        let filters = pacing::collect(filters.iter().map(filter_of)).await;
        let (table, valid) = (principal.users().table(), Vec::from_iter(filters.iter().flatten().flatten()));
        let memory = reserve(call, table.tenant(call.tenant), &valid).await?;
        Ok((filters, memory))
    };
    let (filters, _memory) = checked.await.inspect_err(|error| call.audit("", error.code))?;
    // A filter that no rule can match has no edit, and its result is this one without an error.
    let edit_of = |filter: Result<Option<_>, _>| filter?.map(Edit::RemoveRules).ok_or_else(KafkaError::default);
    let mut filter_results = Vec::with_capacity(filters.len());
    for outcome in call.edit(&principal, filters.into_iter().map(edit_of).collect()).await {
        filter_results.push(match outcome {
            Ok(edited) => {
                audit_removal(call, &edited.removed).await;
                let matching_acls = pacing::collect(edited.removed.into_iter().map(matching_acl)).await;
                delete_acls::FilterResult { matching_acls, ..Default::default() }
            }
            Err(error) => {
                call.audit_paced("", error.code).await;
                failed(error)
            }
        });
    }
    let response = delete_acls::Response { throttle_time_ms: 0, filter_results };
    let frame = call.respond(&response).await;
    rt::drop_all(response.filter_results.into_iter().flat_map(|result| result.matching_acls)).await;
    Ok(frame)
}

async fn audit_removal(call: Call<'_, impl Host>, rules: &[Rule]) {
    let mut texts = rules.iter().map(Rule::to_string).enumerate().peekable();
    while let Some((at, mut line)) = texts.next() {
        while at >= OWN_AUDIT_LINES_MAX
            && let Some((_, next)) = texts.next_if(|(_, next)| line.len() + "; ".len() + next.len() <= TEXT_BYTES_MAX)
        {
            line.extend(["; ", &next]);
        }
        call.audit_paced(&line, ErrorCode::NONE).await;
    }
}

fn failed(error: KafkaError) -> delete_acls::FilterResult<'static> {
    delete_acls::FilterResult { error_code: error.code, error_message: error.message, matching_acls: Vec::new() }
}

fn matching_acl(rule: Rule) -> delete_acls::MatchingAcl<'static> {
    delete_acls::MatchingAcl {
        resource_type: rule.resource_type.code(),
        resource_name: rule.name.into(),
        pattern_type: rule.pattern.code(),
        principal: rule.principal.into(),
        host: rule.host.into(),
        operation: rule.operation.code(),
        permission_type: rule.permission.code(),
        ..Default::default()
    }
}

/// `None` if it asks for what only Apache Kafka has, such as delegation tokens, so that no rule can match.
fn filter_of(filter: &delete_acls::Filter<'_>) -> Result<Option<RuleFilter>, KafkaError> {
    fn term<T>(code: i8, of_code: fn(i8) -> Option<T>) -> Option<Option<T>> {
        if code == ANY { Some(None) } else { of_code(code).map(Some) }
    }
    let delete_acls::Filter { resource_type_filter, pattern_type_filter, operation, permission_type, .. } = *filter;
    if [resource_type_filter, pattern_type_filter, operation, permission_type].iter().any(|code| *code < ANY) {
        return Err(invalid("A filter cannot have UNKNOWN in a field"));
    }
    let known = || {
        Some(RuleFilter {
            resource_type: term(resource_type_filter, ResourceType::of_code)?,
            pattern: match pattern_type_filter {
                ANY => NameMatch::Any,
                MATCH => NameMatch::Applies,
                code => NameMatch::Only(Pattern::of_code(code)?),
            },
            name: filter.resource_name_filter.map(Into::into),
            principal: filter.principal_filter.map(Into::into),
            host: filter.host_filter.map(Into::into),
            operation: term(operation, Operation::of_code)?,
            permission: term(permission_type, Permission::of_code)?,
        })
    };
    Ok(known())
}
