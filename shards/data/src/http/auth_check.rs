//! POST /auth/check: tells a caller what it may do with the resources that it names. A facade asks this for its clients.
//!
//! The answer follows from the caller's roles and rules alone. It has no name of a resource, and does not show whether
//! one exists.

use queen_auth::{Access, CLUSTER_NAME, Operation, Principal, Reason, Resource, ResourceType, Rights, Roles};
use queen_runtime as rt;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::{
    handler::{ApiError, Call, Code, Edge, HandlerResult, Reply},
    strict_body,
};

const RESOURCES_MAX: usize = 1_000;
const BODY_BYTES_MAX: usize = 1 << 20;

const ROLES: [(Access, &str); 4] = [
    (Access::Admin, "admin"),
    (Access::ReadWrite, "read-write"),
    (Access::Push, "write-only"),
    (Access::Read, "read-only"),
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Question {
    resources: Vec<Named>,
    token_sha256: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Named {
    resource_type: ResourceType,
    name: Option<String>,
}

impl Edge {
    /// Says what the caller may do with the resources in the body.
    pub(crate) fn auth_check(&self, call: &Call<'_>) -> HandlerResult {
        if call.request.body.len() > BODY_BYTES_MAX {
            return Err(ApiError::new(Code::PayloadTooLarge, format!("The body may have {BODY_BYTES_MAX} bytes")));
        }
        let caller = match (&self.users, call.guard.principal()) {
            (None, _) => None,
            (Some(_), None) => {
                return Err(ApiError::new(Code::AuthRequired, "This needs a credential, despite JWT_SKIP_PATHS"));
            }
            // A facade would take "nothing" for a verdict, and its clients would give up.
            (Some(users), Some(principal)) if !users.are_known() && !principal.is_operator() => {
                return Err(ApiError::new(Code::AuthUnavailable, "The rules have not been read yet; try again"));
            }
            (Some(_), Some(principal)) => Some(Caller::of(principal, call.request.authorization.unwrap_or_default())),
        };
        let body = queen_coop::copy(call.request.body);
        let items = RESOURCES_MAX.min(body.len() / r#"{"resourceType":"cluster"}"#.len());
        // A caller may have many thousands of rules.
        Ok(call.respond_with_items(
            items,
            rt::offload(move || {
                let question: Question = strict_body::parse(&body)?;
                if question.resources.len() > RESOURCES_MAX {
                    return Err(ApiError::bad_request(format_args!("`resources` may have {RESOURCES_MAX} elements")));
                }
                let resources: Vec<_> = question.resources.iter().map(Named::resource).collect::<Result<_, _>>()?;
                let answer = caller.map_or_else(
                    || json!({"users": false}),
                    |caller| caller.answer(&resources, question.token_sha256.as_deref()),
                );
                Ok(Reply::json(200, answer.to_string().into_bytes()))
            }),
        ))
    }
}

impl Named {
    fn resource(&self) -> Result<Resource<'_>, ApiError> {
        match (self.resource_type, self.name.as_deref()) {
            (ResourceType::Cluster, None | Some(CLUSTER_NAME)) => Ok(Resource::Cluster),
            (ResourceType::Cluster, _) => {
                Err(ApiError::bad_request(format_args!("The cluster is named {CLUSTER_NAME}")))
            }
            (resource_type, Some(name)) => Ok(Resource::named(resource_type, name)),
            (resource_type, None) => Err(ApiError::bad_request(format_args!("A {resource_type} needs a `name`"))),
        }
    }
}

/// What the helper thread needs of a principal.
struct Caller {
    name: Option<Box<str>>,
    tenant: String,
    roles: Roles,
    rights: Rights,
    token: Vec<u8>,
}

impl Caller {
    fn of(principal: &Principal, authorization: &[u8]) -> Self {
        Self {
            name: principal.identity().subject.clone(),
            tenant: principal.tenant().to_string(),
            roles: Roles::from_names(ROLES.iter().filter(|role| principal.has_role(role.0)).map(|role| role.1)),
            rights: principal.rights(),
            token: authorization.strip_prefix(b"Bearer ").unwrap_or(authorization).trim_ascii().to_vec(),
        }
    }

    fn answer(&self, resources: &[Resource<'_>], token_sha256: Option<&str>) -> Value {
        let (rights, has_cluster) = (&self.rights, resources.contains(&Resource::Cluster));
        let is_token = |given: &str| queen_auth::sha256_hex(&self.token) == given;
        let describes_all = || rights.allows_all(Access::Read, Operation::Describe, ResourceType::Topic);
        json!({
            "users": true,
            "user": self.name,
            "tenant": self.tenant,
            "roles": self.roles,
            "isToken": token_sha256.map(is_token),
            "hasHostRules": rights.depends_on_host(),
            "mayWriteSomeTopic": has_cluster.then(|| rights.may_write_some_topic()),
            "mayDescribeAllTopics": has_cluster.then(describes_all),
            "resources": Vec::from_iter(resources.iter().map(|&resource| self.verdict(resource))),
        })
    }

    /// The role that allows an operation depends on the request. So what only a weaker role than `admin` allows is in
    /// neither list.
    fn verdict(&self, resource: Resource<'_>) -> Value {
        let (mut allowed, mut denied) = (Vec::new(), Vec::new());
        for &operation in Operation::ALL.iter().filter(|operation| **operation != Operation::All) {
            queen_coop::spend(1);
            match self.rights.why(Access::Admin, operation, resource) {
                Reason::Operator | Reason::Role | Reason::Allowed(_) => allowed.push(operation),
                Reason::Denied(_) => denied.push(operation),
                Reason::Nothing => {}
            }
        }
        json!({"allowed": allowed, "denied": denied})
    }
}
