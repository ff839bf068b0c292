//! SaslHandshake and SaslAuthenticate: a client shows a token, for which storage gives it a tenant and roles.
//!
//! It may show another one on the same connection before the first expires (KIP-368).

use bytes::Bytes;
use queen_auth::Roles;
use queen_ids::TenantId;
use queen_kafka::sasl::Mechanism;
use queen_wire::kafka::{Api, ErrorCode, error_message, sasl_authenticate, sasl_handshake};

use super::{Call, Frame, Hangup, Host, Reply};
use crate::kafka::{
    client::{Client, Principal},
    host::Millis,
    storage::{Bearer, Cause, Login, Storage},
    unix_ms,
};

/// The shortest session. A token is accepted for a moment after its end, because clocks differ.
const SESSION_MIN_MS: u64 = 1_000;

const FAILED: &str = "Kafka authentication failed";

/// How far a client has come with SASL.
#[derive(Default)]
pub(in crate::kafka) struct SaslState {
    /// The exchange that the last handshake has begun.
    exchange: Option<Exchange>,
    session: Option<Session>,
}

struct Exchange {
    mechanism: Mechanism,
    /// After version 0 of the handshake, the messages come in frames without a header.
    is_bare: bool,
    /// Why the token was refused, while the client has yet to confirm that.
    refusal: Option<String>,
}

struct Session {
    user: Box<str>,
    subject: Option<Box<str>>,
    /// When storage was last asked about the token, and how often it is.
    checked_ms: Millis,
    recheck_ms: u64,
    ends_ms: Option<Millis>,
}

/// What a client's message leads to.
enum Step {
    /// It has a session of this length in milliseconds, or with 0 one without an end.
    Success(u64),
    Challenge(&'static [u8]),
    Failure(String),
}

impl SaslState {
    pub(in crate::kafka) fn expects_bare_message(&self) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.is_bare)
    }

    /// The subject of the client's token.
    pub(super) fn subject(&self) -> Option<&str> {
        self.session.as_ref()?.subject.as_deref()
    }
}

fn is_open_to_all(api: Api) -> bool {
    matches!(api, Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate)
}

pub(super) fn is_due_for_recheck(client: &Client<'_, impl Host>, api: Api) -> bool {
    let is_due = |session: &Session| session.checked_ms + session.recheck_ms <= client.kafka.host.now_ms();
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
    count_connection(client)?;
    client.principal.get().ok_or_else(|| {
        Hangup::fault(
            "Kafka request before authentication",
            "clients need security.protocol=SASL_SSL or SASL_PLAINTEXT, and a token as their password",
        )
    })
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

pub(super) fn serve_handshake<'c>(call: Call<'c, impl Host>, request: &sasl_handshake::Request<'_>) -> Reply<'c> {
    let enabled = &call.kafka.config.sasl;
    let frame = |error_code| {
        let mechanisms = enabled.iter().map(|mechanism| mechanism.name().into()).collect();
        call.frame(&sasl_handshake::Response { error_code, mechanisms })
    };
    if enabled.is_empty() {
        call.warn(FAILED, "the client asks for SASL, but QUEEN_KAFKA_SASL is not set");
        return Reply::Now(frame(ErrorCode::ILLEGAL_SASL_STATE));
    }
    let Some(mechanism) = Mechanism::named(request.mechanism).filter(|mechanism| enabled.contains(mechanism)) else {
        let reason = error_message(format_args!("QUEEN_KAFKA_SASL does not list the mechanism {}", request.mechanism));
        return Reply::Last(frame(ErrorCode::UNSUPPORTED_SASL_MECHANISM), Hangup::fault(FAILED, reason));
    };
    call.client.sasl.borrow_mut().exchange = Some(Exchange { mechanism, is_bare: call.version == 0, refusal: None });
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
        Step::Success(length_ms) => {
            Reply::Now(call.frame(&Response { session_lifetime_ms: length_ms.cast_signed(), ..Response::default() }))
        }
        Step::Challenge(challenge) => {
            Reply::Now(call.frame(&Response { auth_bytes: challenge.into(), ..Response::default() }))
        }
        Step::Failure(reason) => refuse(ErrorCode::SASL_AUTHENTICATION_FAILED, &reason),
    })
}

/// Serves a message without a header. Success is an empty frame.
pub(super) async fn serve_bare<'c>(client: &Client<'_, impl Host>, message: &[u8]) -> Result<Reply<'c>, Hangup> {
    let frame = |content: &'static [u8]| {
        let length = Bytes::copy_from_slice(&(content.len() as u32).to_be_bytes());
        Reply::Now(Frame { chunks: vec![length, content.into()], charge: None })
    };
    match step(client, message).await? {
        Step::Success(_) => Ok(frame(&[])),
        Step::Challenge(challenge) => Ok(frame(challenge)),
        Step::Failure(reason) => Err(Hangup::fault(FAILED, reason)),
    }
}

async fn step(client: &Client<'_, impl Host>, message: &[u8]) -> Result<Step, Hangup> {
    let exchange = client.sasl.borrow_mut().exchange.take().expect("the caller has checked");
    if let Some(reason) = exchange.refusal {
        return Ok(Step::Failure(reason));
    }
    let credentials = match exchange.mechanism.credentials(message) {
        Ok(credentials) => credentials,
        Err(reason) => return Ok(Step::Failure(reason.to_owned())),
    };
    let (user, token) = (&*credentials.user, credentials.token);
    let login = Login { user, token, server_name: client.server_name(), address: client.address };
    let reason = match Box::pin(client.kafka.storage().authenticate(login)).await {
        Ok(bearer) => match start_session(client, user, bearer) {
            Ok(length_ms) => return count_connection(client).map(|()| Step::Success(length_ms)),
            Err(reason) => reason.to_owned(),
        },
        Err(refusal) if refusal.cause == Cause::Forbidden => refusal.message.into_owned(),
        // Clients give up after an error code, but try again if the connection just ends.
        Err(_) => return Err(Hangup::Routine("its token cannot be verified now")),
    };
    let Some(challenge) = exchange.mechanism.refusal_challenge() else { return Ok(Step::Failure(reason)) };
    client.sasl.borrow_mut().exchange = Some(Exchange { refusal: Some(reason), ..exchange });
    Ok(Step::Challenge(challenge))
}

/// Lets a client act as the bearer of its token. Returns the length of the session, as in [`Step::Success`].
fn start_session(client: &Client<'_, impl Host>, user: &str, bearer: Bearer) -> Result<u64, &'static str> {
    let Bearer { credential, roles, authority, subject, expires_s, recheck_ms } = bearer;
    let session = &mut client.sasl.borrow_mut().session;
    if let (Some(before), Some(principal)) = (&*session, client.principal.get())
        && (&*before.user, &before.subject, principal.tenant) != (user, &subject, credential.tenant)
    {
        return Err("a connection cannot change its user or its tenant");
    }
    client.act_as(credential, roles, authority);
    let now_ms = client.kafka.host.now_ms();
    // Clients convert the length to nanoseconds, so it must not be huge.
    let left_ms = |expires_s: u64| expires_s.saturating_mul(1000).saturating_sub(unix_ms().cast_unsigned());
    let length_ms = expires_s.map(|expires_s| left_ms(expires_s).clamp(SESSION_MIN_MS, i32::MAX as u64));
    let ends_ms = length_ms.map(|length_ms| now_ms + length_ms);
    *session = Some(Session { user: user.into(), subject, checked_ms: now_ms, recheck_ms, ends_ms });
    Ok(length_ms.unwrap_or(0))
}
