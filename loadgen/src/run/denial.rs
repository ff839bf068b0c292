//! Says why a broker does not let the load generator in, and what to do about it.

use std::io::{self, ErrorKind};

use rustls::{CertificateError, Error};

use crate::{
    driver::{LOGIN_REFUSED, MISSING_RIGHT, NO_PIPELINING},
    plan::{DriverKind, Plan, Target},
};

const GIVE_TOKEN: &str = "set QUEEN_TOKEN, or pass --token-file";
const GIVE_PASSWORD: &str = "pass --user and --password-file";

/// Whether every further request would be refused with this code too, so that there is nothing left to measure.
pub(super) fn is_final(code: &str) -> bool {
    matches!(code, "auth_required" | "invalid_token" | "token_expired" | "http_401" | LOGIN_REFUSED | NO_PIPELINING)
        || is_forbidden(code)
}

/// Whether the client lacks a role or a right.
pub(super) fn is_forbidden(code: &str) -> bool {
    matches!(code, "forbidden" | "http_403") || code.starts_with(MISSING_RIGHT)
}

/// The schemes of the plan's protocol, without TLS and with it.
fn schemes(plan: &Plan) -> (&'static str, &'static str) {
    match plan.driver {
        DriverKind::Queen | DriverKind::Durable => ("http://", "https://"),
        DriverKind::Kafka => ("kafka://", "kafka+tls://"),
        DriverKind::Nats | DriverKind::JetStream => ("nats://", "nats+tls://"),
        DriverKind::Redis => ("redis://", "rediss://"),
        DriverKind::Rembus => ("ws://", "wss://"),
    }
}

/// Explains a refusal that is about access, or that is final. `None` for any other.
pub(super) fn of_code(plan: &Plan, url: &str, code: &str) -> Option<String> {
    let (has_token, has_password) = (plan.credentials.token.is_some(), plan.credentials.password.is_some());
    if code == NO_PIPELINING {
        return Some(format!(
            "{url} does not pass pipelined requests on: name the brokers or a TCP balancer, or use --style verbs"
        ));
    }
    if let Some(right) = code.strip_prefix(MISSING_RIGHT) {
        let role = if has_token { "; without such a rule, the token needs the role read-write" } else { "" };
        return Some(format!("{url} does not allow this: {right}. A run's queues have the prefix lg-{role}"));
    }
    Some(match code {
        "tls_required" => format!("{url} speaks TLS: use {}", schemes(plan).1),
        LOGIN_REFUSED if has_password => format!("{url} does not accept the login: check --user and the password"),
        LOGIN_REFUSED => format!("{url} needs a login: {GIVE_PASSWORD}"),
        code if code.starts_with("UNSUPPORTED_SASL") => {
            format!("{url} has another mechanism of SASL: name it with --sasl. For SCRAM, {GIVE_PASSWORD}")
        }
        code if code.starts_with("ILLEGAL_SASL") => format!("{url} takes no login: leave out --user and the password"),
        "no_responders" => format!("{url} has no JetStream for this account: enable it, or run another scenario"),
        "auth_required" | "http_401" if !has_token => format!("{url} needs a token (401): {GIVE_TOKEN}"),
        "token_expired" => format!("the token has expired at {url} (401): get one that lasts for the whole run"),
        "auth_required" | "invalid_token" | "http_401" => {
            format!("{url} does not accept the token (401): check that it is whole, and from this broker's issuer")
        }
        "bad_tenant" => format!("{url} takes only a UUID as a tenant (400): check --tenant and QUEEN_TENANT"),
        "feature_gated" => format!(
            "the tenant has no grant for ephemeral queues at {url} (403): ask an operator for one, or run a durable scenario"
        ),
        code if is_forbidden(code) => format!(
            "{url} does not allow this with the token (403): it needs the role read-write, and --tenant may only repeat its tenant"
        ),
        _ => return None,
    })
}

/// Explains why Kafka or Redis may have closed the connection. They have no way to say so themselves.
pub(super) fn of_hangup(plan: &Plan, target: &Target) -> String {
    let tls = target.tls.is_none().then(|| format!("; if it speaks TLS, use {}", schemes(plan).1));
    let is_anonymous = plan.credentials.token.is_none() && plan.credentials.password.is_none();
    let token = (is_anonymous && plan.driver == DriverKind::Kafka)
        .then(|| format!("; if it needs a token, {GIVE_TOKEN}; for a password, {GIVE_PASSWORD}"));
    format!(
        "{} closed the connection: see the log of the broker{}{}",
        target.url,
        tls.unwrap_or_default(),
        token.unwrap_or_default()
    )
}

/// Explains a failed handshake of TLS.
pub(super) fn of_handshake(plan: &Plan, url: &str, error: &io::Error) -> String {
    let (plain, _) = schemes(plan);
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            format!(
                "the certificate of {url} is from an unknown authority: name its PEM file with --ca-file or QUEEN_CA_FILE"
            )
        }
        Some(Error::InvalidCertificate(
            fault @ (CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }),
        )) => format!("the certificate of {url} is for another name ({fault}): use that in --target"),
        Some(Error::InvalidCertificate(fault)) => format!("the certificate of {url} cannot be trusted: {fault}"),
        Some(Error::InvalidMessage(_)) => format!("{url} does not speak TLS: use {plain}"),
        None if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
            format!(
                "{url} closed the connection in the handshake: it may have too many; if it does not speak TLS, use {plain}"
            )
        }
        None if error.kind() == ErrorKind::WouldBlock => {
            format!("{url} did not answer the handshake: if it does not speak TLS, use {plain}")
        }
        _ => format!("the TLS handshake with {url} failed: {error}"),
    }
}
