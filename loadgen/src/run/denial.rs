//! Says why a broker does not let the load generator in, and what to do about it.

use std::io::{self, ErrorKind};

use rustls::{CertificateError, Error};

use crate::plan::Target;

const GIVE_TOKEN: &str = "set QUEEN_TOKEN, or pass --token-file";

/// Whether every further request would be refused with this code too, so that there is nothing left to measure.
pub(super) fn is_final(code: &str) -> bool {
    matches!(code, "auth_required" | "invalid_token" | "token_expired" | "forbidden" | "http_401" | "http_403")
}

/// Whether the token's role does not allow the request.
pub(super) fn is_forbidden(code: &str) -> bool {
    matches!(code, "forbidden" | "http_403") || code.contains("AUTHORIZATION_FAILED")
}

/// Explains a refusal that is about access. `None` for any other.
pub(super) fn of_code(target: &Target, code: &str) -> Option<String> {
    let (url, has_token) = (&target.url, target.credentials.token.is_some());
    Some(match code {
        "tls_required" => format!("{url} speaks TLS: use https://, wss:// or kafka+tls://"),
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

/// Explains why a Kafka listener may have closed the connection. It has no way to say so itself.
pub(super) fn of_kafka_hangup(target: &Target) -> String {
    let tls = target.tls.is_none().then(|| "; if it speaks TLS, use kafka+tls://".to_owned());
    let token = target.credentials.token.is_none().then(|| format!("; if it needs a token, {GIVE_TOKEN}"));
    format!(
        "{} closed the connection: see the log of the broker{}{}",
        target.url,
        tls.unwrap_or_default(),
        token.unwrap_or_default()
    )
}

/// Explains a failed handshake of TLS.
pub(super) fn of_handshake(target: &Target, error: &io::Error) -> String {
    let url = &target.url;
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
        Some(Error::InvalidMessage(_)) => format!("{url} does not speak TLS: use http://, ws:// or kafka://"),
        None if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
            format!(
                "{url} closed the connection in the handshake: if it does not speak TLS, use http://, ws:// or kafka://"
            )
        }
        _ => format!("the TLS handshake with {url} failed: {error}"),
    }
}
