//! Asks Queen whose a token is, and makes the label under which its groups and topics are filed.
//!
//! A label has the type of a tenant's id, but means nothing outside the process. Two tenants must never get one label,
//! whereas a tenant with two only loses the sharing. So an answer counts only if it is about the very token that asked.

use std::{rc::Rc, sync::LazyLock, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use queen_ids::TenantId;
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use serde_json::Value;

use super::{LOGIN_CHECK, report::Report};
use crate::{
    Backend,
    queen::{Answer, Call, Caller, Queen},
};

const LOG_TARGET: &str = "queen_data::facade::access::identity";

/// Labels appear in the log. Without this, a guessed token could be checked against one.
static SALT: LazyLock<[u8; 16]> = LazyLock::new(queen_runtime::random::bytes);

/// In the first byte of a label: see [`may_be_of_tenant`].
const TENANT_BIT: u8 = 0x80;

/// The pauses before Queen is asked again for the tenant of the process.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Whose a token is.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) label: TenantId,
    pub(super) subject: Option<Box<str>>,
    pub(super) expires_s: Option<u64>,
    /// Whether asking again would not help.
    pub(super) is_final: bool,
}

/// What `/auth/me` says, at a broker or at a proxy.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Me {
    standalone: Option<bool>,
    user_id: Value,
    tenant_id: Option<String>,
    tenant_slug: Option<String>,
    acting_cluster: Option<Cluster>,
}

#[derive(Deserialize)]
struct Cluster {
    id: Option<String>,
}

/// The claims of a JWT. They are not verified here: Queen has accepted the token.
#[derive(Deserialize)]
struct Claims {
    #[serde(default)]
    sub: Value,
    exp: Option<f64>,
}

/// Asks whose a token is. This never fails: without an answer the token is filed under itself.
pub(super) async fn identify(queen: &Queen, token: &str, server_name: Option<&str>) -> Identity {
    let unnamed =
        |is_final| Identity { label: own_label(token, server_name), subject: None, expires_s: None, is_final };
    let answer = queen.send(Caller { token: Some(token), server_name }, &Call::get("/auth/me")).await.ok();
    let Some(answer) = answer.filter(is_settled) else { return unnamed(false) };
    let Some(me) = answer.success().ok().and_then(|answer| answer.json::<Me>().ok()) else { return unnamed(true) };
    if me.standalone != Some(true) {
        return me.identity(token, server_name).unwrap_or_else(|| unnamed(true));
    }
    // A broker without authentication says this to anybody, also through a proxy that keeps tenants apart. All callers
    // are one only if nobody on the way wants a token.
    match queen.send(Caller { token: None, server_name }, &Call::get(LOGIN_CHECK)).await.ok().filter(is_settled) {
        Some(answer) if answer.is_success() => {
            Identity { label: outside_tenants(label(&["open"], server_name)), ..unnamed(true) }
        }
        answer => unnamed(answer.is_some()),
    }
}

/// Logs in which tenant a cluster has its registry, as soon as Queen says so.
pub(crate) async fn name_own_tenant(backend: Rc<Backend>) {
    let mut pause = RETRY_MIN;
    let answer = loop {
        match backend.queen.send(backend.queen.own_caller(), &Call::get("/auth/me")).await {
            Ok(answer) if is_settled(&answer) => break answer,
            _ => queen_runtime::sleep(pause).await,
        }
        pause = RETRY_MAX.min(2 * pause);
    };
    let me = answer.success().and_then(|answer| answer.json::<Me>()).unwrap_or_default();
    tracing::info!(
        target: LOG_TARGET,
        tenant = me.tenant_id.or(me.tenant_slug).as_deref().unwrap_or("unknown"),
        cluster = backend.config.kafka.cluster_id.as_str(),
        "the tenant of QUEEN_TOKEN has the cluster's registry, and must be the facades' own: whoever may write keys in it, \
         or with QUEEN_USERS has ClusterAction, can add a broker to the cluster (qk:node:)"
    );
}

fn is_settled(answer: &Answer) -> bool {
    !matches!(answer.status, 408 | 429 | 500..)
}

impl Identity {
    /// That of a token about which a broker with users has reported. It has the label that `/auth/me` gives its tenant.
    pub(super) fn of_user(Report { user, tenant, .. }: Report, token: &str, server_name: Option<&str>) -> Self {
        let label = label(&["tenant", &tenant, "", ""], server_name);
        let is_default = TenantId::parse(tenant.as_bytes()) == Some(TenantId::DEFAULT);
        Self {
            label: if is_default { outside_tenants(label) } else { label },
            subject: user,
            expires_s: claims(token).and_then(|claims| claims.exp).map(|seconds| seconds as u64),
            is_final: true,
        }
    }
}

impl Me {
    fn identity(self, token: &str, server_name: Option<&str>) -> Option<Identity> {
        let claims = claims(token).filter(|claims| claims.sub == self.user_id);
        let cluster = self.acting_cluster.and_then(|cluster| cluster.id).unwrap_or_default();
        let (tenant, slug) = (self.tenant_id.unwrap_or_default(), self.tenant_slug.unwrap_or_default());
        // A broker names the default tenant whenever it is told of none, as by a proxy that asks with a token of its own.
        let is_named = match TenantId::parse(tenant.as_bytes()) {
            Some(TenantId::DEFAULT) => claims.is_some(),
            _ => !tenant.is_empty(),
        };
        let label = label(&["tenant", &tenant, &slug, &cluster], server_name);
        let is_default = TenantId::parse(tenant.as_bytes()) == Some(TenantId::DEFAULT) && cluster.is_empty();
        (is_named || !cluster.is_empty()).then(|| Identity {
            label: if is_default { outside_tenants(label) } else { label },
            subject: self.user_id.as_str().map(Into::into),
            expires_s: claims.and_then(|claims| claims.exp).map(|seconds| seconds as u64),
            is_final: true,
        })
    }
}

fn claims(token: &str) -> Option<Claims> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?.trim_end_matches('=')).ok()?;
    serde_json::from_slice(&payload).ok()
}

/// The label of a token that is filed under itself.
pub(super) fn own_label(token: &str, server_name: Option<&str>) -> TenantId {
    label(&["token", token], server_name)
}

/// The label of the clients without a token that have dialled this name.
pub(super) fn anonymous_label(server_name: Option<&str>) -> TenantId {
    server_name.map_or(TenantId::DEFAULT, |_| label(&["anonymous"], server_name))
}

/// Each label has the server name in it, because a proxy may send each name to a Queen of its own.
fn label(parts: &[&str], server_name: Option<&str>) -> TenantId {
    let mut digest = Context::new(&SHA256);
    digest.update(&*SALT);
    for part in parts.iter().chain(&server_name) {
        digest.update(&part.len().to_le_bytes());
        digest.update(part.as_bytes());
    }
    let mut bytes: [u8; 16] = *digest.finish().as_ref().first_chunk().expect("it has 32 bytes");
    bytes[0] |= TENANT_BIT;
    TenantId(bytes)
}

/// Marks a label as that of all clients of a Queen without tenants.
fn outside_tenants(mut label: TenantId) -> TenantId {
    label.0[0] &= !TENANT_BIT;
    label
}

/// Whether a label may be that of one tenant among others.
pub(crate) fn may_be_of_tenant(label: TenantId) -> bool {
    label.0[0] & TENANT_BIT != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label_of(me: &str, token: &str, server_name: Option<&str>) -> Option<TenantId> {
        serde_json::from_str::<Me>(me).expect(me).identity(token, server_name).map(|identity| identity.label)
    }

    #[test]
    fn two_keys_share_a_label_only_with_the_same_tenant_cluster_and_server_name() {
        let me = r#"{"tenant_id":"a","acting_cluster":{"id":"1"}}"#;
        let shared = label_of(me, "one", None);
        assert!(shared.is_some() && shared == label_of(me, "other", None));
        assert_ne!(shared, label_of(me, "one", Some("kafka.example")));
        assert_ne!(shared, label_of(&me.replace("\"a\"", "\"b\""), "one", None));
        assert_ne!(shared, label_of(&me.replace('1', "2"), "one", None));
        assert_eq!(label_of(r#"{"user_id":"ann","tenant_id":null,"acting_cluster":null}"#, "one", None), None);
    }

    #[test]
    fn the_default_tenant_counts_only_in_an_answer_about_the_token_that_asked() {
        let me = format!(r#"{{"user_id":"ann","tenant_id":"{}"}}"#, TenantId::DEFAULT);
        let jwt = |subject| format!("head.{}.signature", URL_SAFE_NO_PAD.encode(format!(r#"{{"sub":"{subject}"}}"#)));
        assert!(label_of(&me, &jwt("ann"), None).is_some());
        assert_eq!((label_of(&me, &jwt("bob"), None), label_of(&me, "api-key", None)), (None, None));
    }
}
