//! Asks Queen whether a token is valid, whose it is, and whether it may consume. Roles and rates are Queen's business.
//!
//! One executor, chosen by the hash of a token, asks about it for all. So Queen is asked at each login, and then once a
//! minute however many connections have that token, and they all get the same label (see [`identity`]).
//!
//! If Queen has [`users`], each executor also asks for a [`report`] on the resources that its clients name, and keeps their
//! [`rights`] for a second.

mod identity;
mod recent;
mod report;
mod rights;
mod users;
mod verdicts;

use std::{cell::RefCell, rc::Rc, sync::Arc};

use queen_auth::{CLUSTER_NAME, ResourceType, Roles};
use queen_fabric::{ShardId, slice};
use queen_ids::TenantId;
use queen_listener::kafka::{
    storage::{Bearer, Cause, Credential, Login, Refusal},
    unix_ms,
};
use queen_wire::kafka::error_message;

use self::{
    identity::{Identity, anonymous_label, identify, own_label},
    report::{Checked, Named},
    verdicts::Verdicts,
};
pub(crate) use self::{
    identity::{may_be_of_tenant, name_own_tenant},
    recent::Recent,
    rights::{authority, first_unwritable, is_ruled},
};
use crate::{
    Backend,
    queen::{Answer, Call, Caller, is_token},
};

const LOG_TARGET: &str = "queen_data::facade::access";

/// The route that checks a token. No queue has this id, so that a login costs the same however many there are.
const LOGIN_CHECK: &str = "/api/v1/resources/queues?view=topic&id=00000000-0000-4000-8000-000000000000";

/// Two reads that need the right to consume, and find nothing.
const FETCH_PROBE: &str = r#"{"entries":[{"queue":"__queen_kafka_probe","partition":"0","offset":0}]}"#;
const KEYS_PROBE: &str = r#"{"operations":[{"op":"get","ns":"queen-kafka","key":"qk:probe"}]}"#;

/// How often a busy connection looks at the verdict on its token. That asks Queen only if the verdict is old or in doubt.
const RECHECK_MS: u64 = 1_000;

/// The longest user name in a log line.
const USER_BYTES_MAX: usize = 100;

/// An executor remembers who runs a group for at least this many group ids.
const GROUPS_MIN: usize = 4096;

/// What an executor knows of credentials.
#[derive(Default)]
pub(crate) struct Access {
    /// The tokens that this executor asks about, each with the label of its own.
    tokens: Rc<Verdicts<Identity>>,
    consumers: Rc<Verdicts<()>>,
    probes: users::Probes,
    rights: rights::Rights,
    /// The first credential without an identity that has joined a group. `None` once the log has the warning.
    groups: RefCell<Recent<Box<str>, Option<TenantId>, GROUPS_MIN>>,
}

pub(crate) fn anonymous(backend: &Rc<Backend>, server_name: Option<&str>) -> Credential {
    let server_name = forwarded(backend, server_name);
    Credential { tenant: anonymous_label(server_name), token: None, server_name: server_name.map(Into::into) }
}

pub(crate) async fn authenticate(backend: &Rc<Backend>, login: Login<'_>) -> Result<Bearer, Refusal> {
    let user = shown_user(&login);
    let refuse = |reason| Refusal::new(Cause::Forbidden, format!("{reason} (user {user:?})"));
    if !is_token(login.token) {
        return Err(refuse("the password must be a Queen token: at most 16 KiB of printable ASCII".into()));
    }
    let credential = filed_under_itself(login.token.into(), forwarded(backend, login.server_name).map(Into::into));
    let identity = match check(backend, credential.clone(), CheckReason::Login).await {
        Err(Refusal { cause: Cause::Forbidden, message }) => return Err(refuse(message)),
        checked => checked?,
    };
    let (from, server_name) = (login.address, login.server_name);
    tracing::info!(target: LOG_TARGET, user = user.as_str(), %from, server_name, "Kafka client authenticated");
    let credential = Credential { tenant: identity.label, ..credential };
    Ok(Bearer {
        authority: authority(backend, &credential),
        credential,
        roles: Roles::from_names(["admin"]),
        subject: identity.subject.or_else(|| Some(user.into())),
        expires_s: identity.expires_s,
        recheck_ms: RECHECK_MS,
    })
}

/// A token stays valid while Queen is away. If it gets another label, its connections end and come back under that.
pub(crate) async fn is_still_valid(backend: &Rc<Backend>, credential: &Credential) -> bool {
    let Some(token) = credential.token.clone() else { return true };
    if is_ruled(backend, credential).await.is_err_and(|refusal| refusal.cause == Cause::Forbidden) {
        return false;
    }
    match check(backend, filed_under_itself(token, credential.server_name.clone()), CheckReason::Recheck).await {
        Ok(identity) => identity.label == credential.tenant,
        Err(refusal) => refusal.cause != Cause::Forbidden,
    }
}

/// A yes holds until Queen says no. It is confirmed every minute, and no request waits for that. Where rules apply, the
/// handlers ask about each topic and group instead.
pub(crate) async fn may_consume(backend: &Rc<Backend>, credential: &Credential) -> Result<(), Refusal> {
    if is_ruled(backend, credential).await? {
        return Ok(());
    }
    let (consumers, now_ms) = (&backend.access.consumers, backend.shards.now_ms());
    let last = consumers.last(credential, now_ms);
    if last == Some(((), true)) {
        return Ok(());
    }
    let answer = consumers.ask(credential, now_ms, Box::pin(probe(Rc::clone(backend), credential.clone())));
    if last.is_some() { Ok(()) } else { answer.await }
}

/// Whether Queen's lists leave out no topic, and no offset in one, for a credential.
pub(crate) async fn sees_all_topics(backend: &Backend, credential: &Credential) -> Result<bool, Refusal> {
    if !users::ask(backend, credential).await? {
        return Ok(true);
    }
    let cluster = Named { resource_type: ResourceType::Cluster, name: CLUSTER_NAME.into() };
    Ok(match report::ask(backend, credential, &[cluster]).await? {
        Checked::Ruled(report) => report.may_describe_all_topics == Some(true),
        Checked::NoUsers => true,
        Checked::NoRoute => false,
    })
}

/// Warns if two credentials run one group id, and Queen has not said whose they are.
pub(crate) fn note_group(backend: &Rc<Backend>, credential: &Credential, name: &str) {
    let (label, server_name) = (credential.tenant, credential.server_name.as_deref());
    if credential.token.as_ref().is_none_or(|token| own_label(token, server_name) != label) {
        return;
    }
    let (shard, name) = (owner(backend, TenantId::DEFAULT, name), Box::<str>::from(name));
    let noted = backend.on_shard(shard, move |backend| {
        let mut groups = backend.access.groups.borrow_mut();
        match groups.get(&name) {
            None => groups.insert(name, Some(label)),
            Some(first) if first.is_some_and(|first| first != label) => {
                *first = None;
                tracing::warn!(
                    target: LOG_TARGET,
                    group = &*name,
                    "two credentials run one group id, and /auth/me does not say whose they are: two tenants are fine, \
                     but two keys of one tenant consume every record twice"
                );
            }
            Some(_) => {}
        }
        std::future::ready(())
    });
    queen_runtime::spawn_local(noted).detach();
}

fn forwarded<'a>(backend: &Backend, server_name: Option<&'a str>) -> Option<&'a str> {
    server_name.filter(|_| backend.config.queen.forwards_server_name())
}

fn filed_under_itself(token: Arc<str>, server_name: Option<Arc<str>>) -> Credential {
    Credential { tenant: own_label(&token, server_name.as_deref()), token: Some(token), server_name }
}

fn owner(backend: &Backend, label: TenantId, name: &str) -> ShardId {
    slice::owner(slice::slice(label, name), backend.shards.count())
}

/// The user name for the log. Some people put the token there too.
fn shown_user(login: &Login<'_>) -> String {
    if login.user == login.token && !login.user.is_empty() {
        return "[token]".to_owned();
    }
    error_message(&login.user[..login.user.floor_char_boundary(USER_BYTES_MAX)]).into_owned()
}

/// Why a token is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckReason {
    /// It needs a new verdict: the token may have been revoked since the last.
    Login,
    /// An open connection goes on while an old verdict is being confirmed.
    Recheck,
}

/// Has the executor that owns a token say whose it is, if it is valid.
async fn check(backend: &Rc<Backend>, credential: Credential, check_reason: CheckReason) -> Result<Identity, Refusal> {
    let shard = owner(backend, credential.tenant, "");
    backend.on_shard(shard, move |backend| check_here(backend, credential, check_reason)).await?
}

async fn check_here(
    backend: Rc<Backend>,
    credential: Credential,
    check_reason: CheckReason,
) -> Result<Identity, Refusal> {
    let (tokens, now_ms) = (&backend.access.tokens, backend.shards.now_ms());
    let last = tokens.last(&credential, now_ms);
    let has_expired =
        |identity: &Identity| identity.expires_s.is_some_and(|end_s| end_s <= unix_ms().cast_unsigned() / 1000);
    let is_in_doubt = credential.token.as_ref().is_some_and(|token| backend.queen.take_doubt(token))
        || last.as_ref().is_some_and(|(identity, _)| has_expired(identity))
        || check_reason == CheckReason::Login;
    let question = |known| tokens.ask(&credential, now_ms, verify(Rc::clone(&backend), credential.clone(), known));
    match last {
        Some((identity, true)) if !is_in_doubt => Ok(identity),
        Some((identity, _)) if !is_in_doubt => {
            drop(question(Some(identity.clone())));
            Ok(identity)
        }
        last => question(last.map(|(identity, _)| identity)).await,
    }
}

/// Asks Queen whether a token is valid, and whose it is unless that is known.
async fn verify(backend: Rc<Backend>, credential: Credential, known: Option<Identity>) -> Result<Identity, Refusal> {
    let (queen, server_name) = (&backend.queen, credential.server_name.as_deref());
    let token = credential.token.as_deref().expect("only tokens are checked");
    let caller = Caller { token: Some(token), server_name };
    let answer = queen.send(caller, &Call::get(LOGIN_CHECK)).await?;
    let has_users = match (answer.status, queen.refusal(caller, &answer)) {
        (401, Some(Refusal { cause, message })) => {
            return Err(Refusal::new(cause, format!("Queen does not accept the password as a token (401): {message}")));
        }
        (403, Some(Refusal { cause, message })) => {
            return Err(Refusal::new(
                cause,
                format!("not a bad password, but the `read` scope is needed (403): {message}"),
            ));
        }
        (_, Some(refusal)) => return Err(refusal),
        (_, None) => users::read(&backend, answer).inspect_err(|refusal| {
            queen.warn("cannot check the passwords of Kafka's clients at QUEEN_URL", &refusal.message);
        })?,
    };
    if has_users
        && let Checked::Ruled(report) = report::ask(&backend, &credential, &[]).await?
        && report.is_token == Some(true)
    {
        return Ok(Identity::of_user(report, token, server_name));
    }
    Ok(match known {
        Some(identity) if identity.is_final => identity,
        _ => identify(queen, token, server_name).await,
    })
}

/// Finds out whether a credential may consume. If fetches are throttled or fail, commits must still get through.
async fn probe(backend: Rc<Backend>, credential: Credential) -> Result<(), Refusal> {
    let read = async |path, body: &'static str| {
        backend.queen.call(&credential, Call::post(path, body).repeatable()).await.and_then(Answer::success).map(drop)
    };
    match read("/api/v1/fetch", FETCH_PROBE).await {
        Err(refusal) if !matches!(refusal.cause, Cause::Forbidden | Cause::Unreached) => {
            read("/api/v1/kv", KEYS_PROBE).await.map_err(|_| refusal)
        }
        answer => answer,
    }
}
