//! Turns a failed request into its cause and the next step.

use std::io::ErrorKind;

use rustls::CertificateError;
use serde_json::Value;

use super::{Answer, Client};
use crate::{
    error::Error,
    output::{duration, shortened},
};

/// The most that is shown of a text from the other side, in columns.
const MESSAGE_COLUMNS_MAX: usize = 1000;

impl Client {
    /// Why no answer came.
    pub(super) fn unreachable(&self, error: &ureq::Error) -> Error {
        let url = &self.base;
        let tls = match error {
            ureq::Error::Rustls(tls) => Some(tls),
            ureq::Error::Io(io) => io.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()),
            _ => None,
        };
        let mut message = match (error, tls) {
            (
                _,
                Some(rustls::Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                )),
            ) => {
                format!(
                    "the certificate of {url} is from an unknown authority: name it with --ca-file or QUEEN_CA_FILE"
                )
            }
            (_, Some(rustls::Error::InvalidMessage(_))) => format!("{url} does not speak TLS: try http://"),
            (_, Some(tls)) => format!("no TLS connection with {url}: {tls}"),
            (ureq::Error::Io(io), _) if io.kind() == ErrorKind::ConnectionRefused => {
                format!("nothing listens at {url}: start the broker, or name it with --url or QUEEN_URL")
            }
            (ureq::Error::Timeout(_), _) => {
                format!("no answer from {url} within {}: --timeout allows more", duration(self.timeout))
            }
            (ureq::Error::Protocol(_), _) => {
                format!("{url} does not answer in HTTP: check the port, and whether it needs https://")
            }
            (ureq::Error::BodyExceedsLimit(_), _) => return Error::Failed(format!("the answer of {url} is too large")),
            (ureq::Error::Io(io), _) => format!("no answer from {url}: {io}; check its scheme, host and port"),
            _ => format!("no answer from {url}: {error}; check its scheme, host and port"),
        };
        if let Some(proxy) = self.agent.config().proxy() {
            message += &format!(" (through the proxy {}:{}, which NO_PROXY avoids)", proxy.host(), proxy.port());
        }
        Error::Unreachable { message, may_recover: tls.is_none() }
    }

    /// Why an answer is no success.
    pub(super) fn refused(&self, answer: &Answer) -> Error {
        let (url, status) = (&self.base, answer.status);
        let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let code = body["code"].as_str().unwrap_or_default();
        // The errors of keys, locks and timers have their sentence in `detail`.
        let said = body["detail"].as_str().or(body["error"].as_str()).map(|text| self.quote(text));
        let message = match (status, code, said) {
            (300..=399, ..) => {
                let location = answer.header("location").unwrap_or_default();
                let place = location.split(['?', '#']).next().and_then(|place| place.rsplit('@').next());
                let place = self.quote(place.unwrap_or_default());
                format!("{url} redirects to {place}, which is not followed: give --url the broker's own address")
            }
            (401, ..) if self.token.is_none() => format!("{url} needs a token: set QUEEN_TOKEN, or use --token-file"),
            (401, _, Some(said)) => format!("{url} refuses the token: {said}; get a new token or API key"),
            (_, "forbidden", Some(said)) => format!("the token does not allow this: {said}; use one with more rights"),
            (_, "tls_required", _) => format!("{url} speaks TLS: use https://"),
            (_, "no_such_route" | "method_not_allowed", _) => format!(
                "the broker has no route {}: it is of an older release and needs an upgrade, or the URL has a wrong path",
                answer.url
            ),
            (_, "maintenance", Some(said)) => format!("{said}; `queen maintenance off` ends it"),
            (_, _, Some(said)) if !code.is_empty() => format!("{said} ({status} {})", self.quote(code)),
            (_, _, Some(said)) => format!("{url} answered {status}: {said}"),
            (_, _, None) => answer.foreign(),
        };
        Error::Refused { status, code: code.to_owned(), message }
    }

    /// A text from the other side, which may repeat the token.
    pub(super) fn quote(&self, text: &str) -> String {
        let text = self.token.as_ref().map_or_else(|| text.to_owned(), |token| text.replace(token, "(not shown)"));
        shortened(&text, MESSAGE_COLUMNS_MAX)
    }
}

impl Answer {
    /// What to say about an answer that no broker gives. Its body is not shown: error pages repeat headers.
    pub(super) fn foreign(&self) -> String {
        let is_html = self.body.trim_ascii_start().starts_with(b"<");
        let what = if is_html { "an HTML page" } else { "something else" };
        format!(
            "{} answered {} with {what} in place of the broker's JSON: check the URL, and any proxy in front of the broker",
            self.url, self.status
        )
    }
}
