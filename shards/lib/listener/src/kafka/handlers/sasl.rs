//! SaslHandshake and SaslAuthenticate. A client shows a token, for which storage gives it a tenant and roles, or proves the
//! password of a stored user. One that does neither may have shown a certificate.
//!
//! It may log in again on the same connection, with another token (KIP-368). Requests that have started before a credential
//! expires are answered, or their records would be sent and stored again.

use std::{cell::Cell, rc::Rc};

use bytes::Bytes;
use queen_auth::{Identity, Roles, ScramExchange, ScramLogin, ScramMechanism, Subject, Users};
use queen_ids::TenantId;
use queen_kafka::sasl::Mechanism;
use queen_wire::kafka::{Api, ErrorCode, error_message, sasl_authenticate, sasl_handshake};

use super::{Call, Frame, Hangup, Host, Reply};
use crate::kafka::{
    Authority,
    client::{Client, Principal},
    host::Millis,
    storage::{Bearer, Cause, Credential, Login, Storage},
    unix_ms,
};

/// The shortest session. A token is accepted for a moment after its end, because clocks differ.
const SESSION_MIN_MS: u64 = 1_000;

const FAILED: &str = "Kafka authentication failed";

/// Clients give up after an error code, but try again if the connection just ends.
const USERS_UNKNOWN: Hangup = Hangup::Routine("the users have not been read yet");

/// How far a client has come with its login.
#[derive(Default)]
pub(in crate::kafka) struct SaslState {
    /// The exchange that the last handshake has begun.
    exchange: Option<Exchange>,
    session: Option<Session>,
    /// Whom TLS has verified. It counts from the first request that needs a credential, unless the client has logged in.
    pub(in crate::kafka) certificate: Option<Subject>,
}

struct Exchange {
    mechanism: Mechanism,
    /// After version 0 of the handshake, the messages come in frames without a header.
    is_bare: bool,
    stage: Stage,
}

/// Which message of the client comes next.
enum Stage {
    First,
    /// It confirms that its token is refused, and is then told why.
    Confirmation(String),
    Proof(Box<ScramExchange>),
}

struct Session {
    user: Box<str>,
    subject: Option<Box<str>>,
    /// When storage was last asked about the token, and how often it is.
    checked_ms: Millis,
    recheck_ms: u64,
    ends_ms: Option<Millis>,
    /// Whether the connection ends with it, as for an API key or a certificate. After a JWT, the client may still log in again.
    ends_connection: bool,
    /// Who it is among the users, if there are any, and the last generation of those that had its credential.
    among_users: Option<(queen_auth::Principal, Cell<u64>)>,
}

/// What a client's message leads to.
enum Step {
    /// It has a session of this length, or with 0 one without an end.
    Success {
        length_ms: u64,
        answer: Vec<u8>,
    },
    Challenge(Vec<u8>),
    Failure(String),
}

impl SaslState {
    pub(in crate::kafka) fn expects_bare_message(&self) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.is_bare)
    }

    /// The subject of the client's credential.
    pub(in crate::kafka) fn subject(&self) -> Option<&str> {
        self.session.as_ref()?.subject.as_deref()
    }

    /// When the connection starts to close, because its credential expires.
    pub(in crate::kafka) fn closes_ms(&self) -> Option<Millis> {
        self.session.as_ref().filter(|session| session.ends_connection)?.ends_ms
    }

    /// Whether there are users, and its credential is removed.
    pub(in crate::kafka) fn is_revoked(&self) -> bool {
        let Some(Session { among_users: Some((principal, checked)), .. }) = &self.session else {
            return false;
        };
        let generation = principal.users().generation();
        if checked.get() != generation && principal.is_revoked() {
            return true;
        }
        checked.set(generation);
        false
    }
}

fn is_open_to_all(api: Api) -> bool {
    matches!(api, Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate)
}

pub(super) fn is_due_for_recheck(client: &Client<'_, impl Host>, api: Api) -> bool {
    let is_due =
        |session: &Session| session.checked_ms.saturating_add(session.recheck_ms) <= client.kafka.host.now_ms();
    client.sasl.borrow().session.as_ref().is_some_and(is_due) && !is_open_to_all(api)
}

/// Asks storage whether the client's token has been revoked.
pub(super) async fn recheck(client: &Client<'_, impl Host>) -> Result<(), Hangup> {
    if let Some(session) = &mut client.sasl.borrow_mut().session {
        session.checked_ms = client.kafka.host.now_ms();
    }
    let is_valid = client.kafka.storage().is_still_valid(&client.credential()).await;
    if is_valid { Ok(()) } else { Err(Hangup::Routine("its token is no longer valid")) }
}

/// Whom a request acts for, if the client may make it at this point.
pub(super) fn admit(client: &Client<'_, impl Host>, api: Api) -> Result<Principal, Hangup> {
    if is_open_to_all(api) {
        return Ok(Principal { tenant: TenantId::DEFAULT, roles: Roles::NONE });
    }
    if let Some(Session { ends_ms: Some(ends_ms), .. }) = client.sasl.borrow().session
        && ends_ms <= client.kafka.host.now_ms()
    {
        return Err(Hangup::Routine("its token has expired"));
    }
    if let Some(logins) = &client.kafka.logins {
        admit_user(client, &logins.users)?;
    }
    count_connection(client)?;
    client.principal.get().ok_or_else(|| {
        let hint = match (client.listener().sasl.is_empty(), &client.kafka.logins) {
            (true, _) => "clients of this listener need a certificate from its client CA",
            (false, Some(_)) => "clients need security.protocol=SASL_SSL or SASL_PLAINTEXT, and a credential",
            (false, None) => "clients need security.protocol=SASL_SSL or SASL_PLAINTEXT, and a token as their password",
        };
        Hangup::fault("Kafka request before authentication", hint)
    })
}

/// Checks that a client still has its credential. One that has not begun to log in acts as the holder of its certificate.
fn admit_user(client: &Client<'_, impl Host>, users: &Rc<Users>) -> Result<(), Hangup> {
    let sasl = client.sasl.borrow();
    if sasl.is_revoked() {
        return Err(Hangup::Routine("its credential is removed"));
    }
    let SaslState { exchange: None, session: None, certificate: Some(certificate) } = &*sasl else { return Ok(()) };
    let identity = users.of_certificate(&certificate.name).map_err(|_| USERS_UNKNOWN)?;
    let bearer = bearer_of(client, users, Identity { expires_s: Some(certificate.expires_s), ..identity });
    drop(sasl);
    start_session(client, "", bearer).map(drop).map_err(Hangup::Routine)
}

/// A client that has shown a password or a certificate.
fn bearer_of(client: &Client<'_, impl Host>, users: &Rc<Users>, identity: Identity) -> Bearer {
    // On a broker without tenants, the user of another one has no rights.
    let own =
        identity.proof.as_ref().map(|proof| proof.tenant).filter(|&tenant| client.kafka.host.is_one_of_many(tenant));
    let tenant = own.unwrap_or(TenantId::DEFAULT);
    Bearer {
        credential: Credential::on_behalf_of(tenant),
        roles: identity.roles,
        subject: identity.subject.clone(),
        expires_s: identity.expires_s,
        recheck_ms: u64::MAX,
        authority: Authority::Users(users.principal(Rc::new(identity), tenant, Some(client.address.ip()))),
    }
}

/// Hangs up on a client whose tenant has too many connections, as Kafka does at its limits. The client then tries again.
fn count_connection(client: &Client<'_, impl Host>) -> Result<(), Hangup> {
    match client.principal.get() {
        Some(Principal { tenant, .. }) if !client.kafka.host.admits(&client.counted, tenant) => {
            Err(Hangup::fault("refused a Kafka connection", format!("the tenant {tenant} is at its maxConnections")))
        }
        _ => Ok(()),
    }
}

pub(super) async fn serve_handshake<'c>(call: Call<'c, impl Host>, request: &sasl_handshake::Request<'_>) -> Reply<'c> {
    let_others_go_first().await;
    let listener = call.client.listener();
    let enabled = &listener.sasl;
    let frame = |error_code| {
        let mechanisms = enabled.iter().map(|mechanism| mechanism.name().into()).collect();
        call.frame(&sasl_handshake::Response { error_code, mechanisms })
    };
    if enabled.is_empty() {
        call.warn(FAILED, format_args!("the client asks for SASL, but {} is not set", listener.sasl_setting()));
        return Reply::Now(frame(ErrorCode::ILLEGAL_SASL_STATE));
    }
    let Some(mechanism) = Mechanism::named(request.mechanism).filter(|mechanism| enabled.contains(mechanism)) else {
        let reason = error_message(format_args!(
            "{} does not list the mechanism {}",
            listener.sasl_setting(),
            request.mechanism
        ));
        return Reply::Last(frame(ErrorCode::UNSUPPORTED_SASL_MECHANISM), Hangup::fault(FAILED, reason));
    };
    call.client.sasl.borrow_mut().exchange =
        Some(Exchange { mechanism, is_bare: call.version == 0, stage: Stage::First });
    Reply::Now(frame(ErrorCode::NONE))
}

pub(super) async fn serve_authenticate<'c>(
    call: Call<'c, impl Host>,
    request: sasl_authenticate::Request<'_>,
) -> Result<Reply<'c>, Hangup> {
    use sasl_authenticate::Response;
    let refuse = |error_code, reason: &str| {
        let error_message = Some(error_message(format_args!("Authentication failed: {reason}")));
        Reply::Last(
            call.frame(&Response { error_code, error_message, ..Response::default() }),
            Hangup::fault(FAILED, reason),
        )
    };
    if call.client.sasl.borrow().exchange.is_none() {
        return Ok(refuse(ErrorCode::ILLEGAL_SASL_STATE, "SaslHandshake has to come first"));
    }
    Ok(match step(call.client, request.auth_bytes).await? {
        Step::Success { length_ms, answer } => {
            let session_lifetime_ms = length_ms.cast_signed();
            Reply::Now(call.frame(&Response { auth_bytes: answer.into(), session_lifetime_ms, ..Response::default() }))
        }
        Step::Challenge(challenge) => {
            Reply::Now(call.frame(&Response { auth_bytes: challenge.into(), ..Response::default() }))
        }
        Step::Failure(reason) => refuse(ErrorCode::SASL_AUTHENTICATION_FAILED, &reason),
    })
}

/// Serves a message without a header. A failure has no message.
pub(super) async fn serve_bare<'c>(client: &Client<'_, impl Host>, message: &[u8]) -> Result<Reply<'c>, Hangup> {
    match step(client, message).await? {
        Step::Success { answer, .. } | Step::Challenge(answer) => {
            let length = Bytes::copy_from_slice(&(answer.len() as u32).to_be_bytes());
            Ok(Reply::Now(Frame { chunks: vec![length, answer.into()], charge: None }))
        }
        Step::Failure(reason) => Err(Hangup::fault(FAILED, reason)),
    }
}

/// Makes the rest of a request bulk work. Each step of a login is small, but a pool or a fleet that restarts sends hundreds at once.
async fn let_others_go_first() {
    queen_coop::spend(queen_runtime::budget_units());
    queen_runtime::yield_if_spent().await;
}

async fn step(client: &Client<'_, impl Host>, message: &[u8]) -> Result<Step, Hangup> {
    let_others_go_first().await;
    let exchange = client.sasl.borrow_mut().exchange.take().expect("the caller has checked");
    match (exchange.stage, exchange.mechanism) {
        (Stage::Confirmation(reason), _) => Ok(Step::Failure(reason)),
        (Stage::Proof(scram), _) => finish_scram(client, *scram, message),
        (Stage::First, Mechanism::Scram(hash)) => start_scram(client, hash, exchange.is_bare, message),
        (stage @ Stage::First, _) => show_token(client, Exchange { stage, ..exchange }, message).await,
    }
}

fn start_scram(
    client: &Client<'_, impl Host>,
    hash: ScramMechanism,
    is_bare: bool,
    message: &[u8],
) -> Result<Step, Hangup> {
    let logins = client.kafka.logins.as_ref().filter(|logins| logins.users.are_known()).ok_or(USERS_UNKNOWN)?;
    Ok(match logins.start_scram(hash, message) {
        Ok((scram, challenge)) => {
            let stage = Stage::Proof(Box::new(scram));
            client.sasl.borrow_mut().exchange = Some(Exchange { mechanism: Mechanism::Scram(hash), is_bare, stage });
            Step::Challenge(challenge.into())
        }
        Err(error) => Step::Failure(error.to_string()),
    })
}

fn finish_scram(client: &Client<'_, impl Host>, scram: ScramExchange, message: &[u8]) -> Result<Step, Hangup> {
    let users = &client.kafka.logins.as_ref().ok_or(USERS_UNKNOWN)?.users;
    let ScramLogin { identity, answer } = match scram.finish(message, &users.table()) {
        Ok(login) => login,
        Err(error) => return Ok(Step::Failure(error.to_string())),
    };
    match start_session(client, "", bearer_of(client, users, identity)) {
        Ok(length_ms) => count_connection(client).map(|()| Step::Success { length_ms, answer: answer.into() }),
        Err(reason) => Ok(Step::Failure(reason.to_owned())),
    }
}

async fn show_token(client: &Client<'_, impl Host>, exchange: Exchange, message: &[u8]) -> Result<Step, Hangup> {
    let credentials = match exchange.mechanism.credentials(message) {
        Ok(credentials) => credentials,
        Err(reason) => return Ok(Step::Failure(reason.to_owned())),
    };
    let (user, token) = (&*credentials.user, credentials.token);
    let login = Login { user, token, server_name: client.server_name(), address: client.address };
    let reason = match Box::pin(client.kafka.storage().authenticate(login)).await {
        Ok(bearer) => match start_session(client, user, bearer) {
            Ok(length_ms) => return count_connection(client).map(|()| Step::Success { length_ms, answer: Vec::new() }),
            Err(reason) => reason.to_owned(),
        },
        Err(refusal) if refusal.cause == Cause::Forbidden => refusal.message.into_owned(),
        // Clients give up after an error code, but try again if the connection just ends.
        Err(_) => return Err(Hangup::Routine("its token cannot be verified now")),
    };
    let Some(challenge) = exchange.mechanism.refusal_challenge() else { return Ok(Step::Failure(reason)) };
    client.sasl.borrow_mut().exchange = Some(Exchange { stage: Stage::Confirmation(reason), ..exchange });
    Ok(Step::Challenge(challenge.into()))
}

/// Lets a client act as the bearer of a credential. `user` is the label that it has given a token. Returns the length of the
/// session, as in [`Step::Success`].
fn start_session(client: &Client<'_, impl Host>, user: &str, bearer: Bearer) -> Result<u64, &'static str> {
    let Bearer { credential, roles, authority, subject, expires_s, recheck_ms } = bearer;
    let session = &mut client.sasl.borrow_mut().session;
    if let (Some(before), Some(principal)) = (&*session, client.principal.get())
        && (&*before.user, &before.subject, principal.tenant) != (user, &subject, credential.tenant)
    {
        return Err("a connection cannot change its user or its tenant");
    }
    let among_users =
        if let Authority::Users(principal) = &authority { Some((principal.clone(), Cell::new(0))) } else { None };
    let ends_connection = credential.token.is_none()
        || among_users.as_ref().is_some_and(|(principal, _)| principal.identity().proof.is_some());
    client.act_as(credential, roles, authority);
    let now_ms = client.kafka.host.now_ms();
    // Clients convert the length to nanoseconds, so it must not be huge.
    let left_ms = |expires_s: u64| expires_s.saturating_mul(1000).saturating_sub(unix_ms().cast_unsigned());
    let length_ms = expires_s.map(|expires_s| left_ms(expires_s).clamp(SESSION_MIN_MS, i32::MAX as u64));
    let ends_ms = length_ms.map(|length_ms| now_ms + length_ms);
    *session = Some(Session {
        user: user.into(),
        subject,
        checked_ms: now_ms,
        recheck_ms,
        ends_ms,
        ends_connection,
        among_users,
    });
    Ok(length_ms.unwrap_or(0))
}
