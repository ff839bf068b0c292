//! Asks Queen what a credential may do, by `POST /auth/check`.

use queen_auth::{Operation, ResourceType, Roles};
use queen_listener::kafka::storage::{Cause, Credential, Refusal};
use serde::{Deserialize, Deserializer, Serialize};

use super::users;
use crate::{Backend, queen::Call};

/// What a call asks about at most: so many resources, and no more once their names have this size. Even as escapes, and
/// with the longest name after them, they are within Queen's limit.
const RESOURCES_MAX: usize = 1_000;
const NAMES_BYTES_MAX: usize = 96 * 1024;

const HOST_RULES: &str = "a rule for this user names a host, but a facade hides its clients' addresses; remove that \
                          rule, or use the broker's listener";

/// A resource, as it is sent.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Named {
    pub(super) resource_type: ResourceType,
    pub(super) name: Box<str>,
}

/// What a Queen says of a valid credential.
pub(super) enum Checked {
    Ruled(Report),
    /// It has no users, and decides each call by itself.
    NoUsers,
    /// It has users, but a proxy keeps the question from it.
    NoRoute,
}

/// The rights of a credential.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Report {
    users: Option<bool>,
    pub(super) user: Option<Box<str>>,
    pub(super) tenant: String,
    pub(super) roles: Roles,
    /// Whether this is about the very token that was sent, and not about a proxy's own.
    pub(super) is_token: Option<bool>,
    has_host_rules: bool,
    /// These two are known if the cluster was asked about.
    pub(super) may_write_some_topic: Option<bool>,
    pub(super) may_describe_all_topics: Option<bool>,
    /// One for each resource, in their order.
    pub(super) resources: Vec<Verdict>,
}

/// The operations on a resource, with a bit for each.
#[derive(Clone, Copy, Deserialize)]
pub(super) struct Verdict {
    #[serde(deserialize_with = "bits")]
    allowed: u16,
    #[serde(deserialize_with = "bits")]
    denied: u16,
}

fn bits<'de, D: Deserializer<'de>>(input: D) -> Result<u16, D::Error> {
    Ok(Vec::<Operation>::deserialize(input)?.into_iter().fold(0, |bits, operation| bits | (1 << operation.code())))
}

impl Verdict {
    /// `has_role` is whether a role allows the request without any rule.
    pub(super) fn allows(self, operation: Operation, has_role: bool) -> bool {
        let bit = 1 << operation.code();
        self.allowed & bit != 0 || has_role && self.denied & bit == 0
    }
}

/// How many of the first of these resources one call has room for.
pub(super) fn fitting(resources: &[Named]) -> usize {
    let mut bytes = 0;
    let has_room = |named: &&Named| {
        let before = bytes;
        bytes += named.name.len();
        before < NAMES_BYTES_MAX
    };
    resources.iter().take(RESOURCES_MAX).take_while(has_room).count()
}

/// Asks about resources that [fit](fitting) one call.
///
/// # Errors
/// [`Cause::Forbidden`] if the credential is not valid, or cannot be served by a facade.
pub(super) async fn ask(backend: &Backend, credential: &Credential, resources: &[Named]) -> Result<Checked, Refusal> {
    let (queen, caller) = (&backend.queen, backend.queen.caller_for(credential)?);
    let body = serde_json::json!({"resources": resources, "tokenSha256": caller.token.map(sha256)});
    let answer = queen.send(caller, &Call::post_json("/auth/check", &body).repeatable()).await?;
    let is_of_broker = || matches!(answer.code().as_deref(), Some("invalid_token" | "token_expired"));
    if !matches!(answer.status, 401 | 403..=405) || is_of_broker() {
        queen.refusal(caller, &answer).map_or(Ok(()), Err)?;
        let report: Report = answer.success()?.long_json().await.unwrap_or_default();
        match report.users {
            Some(false) => return Ok(Checked::NoUsers),
            Some(true) => return usable(backend, report, resources.len()).map(Checked::Ruled),
            None => {}
        }
    }
    // A proxy refuses an unknown route as it refuses an unknown token, or shows a page.
    if !users::ask(backend, credential).await? {
        return Ok(Checked::NoUsers);
    }
    queen.warn(
        "Queen has users, but POST /auth/check does not reach it",
        "let the proxy pass it; until then Queen checks each call, but the facade cannot keep users out of running groups",
    );
    Ok(Checked::NoRoute)
}

fn usable(backend: &Backend, report: Report, resources: usize) -> Result<Report, Refusal> {
    if report.has_host_rules {
        backend.queen.warn(HOST_RULES, &format!("user {:?}", report.user.as_deref().unwrap_or_default()));
        return Err(Refusal::new(Cause::Forbidden, HOST_RULES));
    }
    if report.resources.len() != resources {
        return Err(Refusal::new(Cause::Unreached, "Queen has not given a verdict on each resource"));
    }
    Ok(report)
}

fn sha256(token: &str) -> String {
    queen_auth::sha256_hex(token.trim().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_allows_what_no_rule_denies() {
        let verdict: Verdict = serde_json::from_str(r#"{"allowed":["read"],"denied":["write"]}"#).expect("a verdict");
        let decide =
            |has_role| [Operation::Read, Operation::Write, Operation::Alter].map(|it| verdict.allows(it, has_role));
        assert_eq!((decide(false), decide(true)), ([true, false, false], [true, false, true]));
    }

    #[test]
    fn a_call_has_room_for_a_thousand_short_names_or_a_few_long_ones() {
        let named = |bytes| Named { resource_type: ResourceType::Topic, name: "t".repeat(bytes).into() };
        let fit = |count, bytes| fitting(&Vec::from_iter((0..count).map(|_| named(bytes))));
        assert_eq!([fit(0, 1), fit(2000, 10), fit(9, 32_767), fit(2, 200_000)], [0, 1000, 4, 1]);
    }
}
