//! What went wrong with a request, as one line without secrets.

use std::{error::Error, fmt, iter, time::Duration};

use hyper::{HeaderMap, StatusCode, header::AUTHORIZATION};
use object_store::client::{HttpError, HttpErrorKind};

use crate::{BucketError, Region};

const LINE_CHARS_MAX: usize = 300;

pub(super) const NO_SUCH_KEY: &str = "NoSuchKey";

/// An error with this reason, cut to one line.
pub(super) fn unavailable(reason: impl AsRef<str>) -> BucketError {
    let printable = reason.as_ref().chars().map(|c| if c.is_control() { ' ' } else { c });
    BucketError::Unavailable(printable.take(LINE_CHARS_MAX).collect())
}

/// The error and its causes.
fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |error| (*error).source())
}

/// The last cause of an error. Those in between only repeat it.
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    chain(error).last().unwrap_or(error).to_string()
}

/// Whom a request goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    Store,
    /// What hands out keys in a cloud.
    KeyService,
}

/// Why an exchange with a server has failed.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) peer: Peer,
    pub(super) host: String,
    pub(super) kind: Kind,
}

#[derive(Debug)]
pub(super) enum Kind {
    /// The connection has failed, with this cause.
    Broken(String),
    /// Nothing has moved for this long.
    Stalled(Duration),
    /// All connections were in use for this long.
    Busy(Duration),
    /// The answer is longer than any that was asked for.
    TooLong,
    Refused(Refusal),
}

impl Kind {
    /// Whether it is worth sending the request again.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Broken(_) => true,
            Self::Refused(refusal) => refusal.is_transient(),
            Self::Stalled(_) | Self::Busy(_) | Self::TooLong => false,
        }
    }
}

/// An answer with an error status.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    /// S3's name for it, or empty.
    pub(super) code: String,
    message: String,
    /// Where the bucket is, if the answer says so.
    region: Option<Region>,
}

impl Refusal {
    /// Reads an answer. Its body may quote the request, so little of it is kept, and nothing with one of `secrets`.
    pub(super) fn read(status: StatusCode, headers: &HeaderMap, body: &str, secrets: &[String]) -> Self {
        let element = |name: &str| {
            let (text, _) = body.split_once(&format!("<{name}>"))?.1.split_once('<')?;
            secrets.iter().all(|secret| !text.contains(secret)).then(|| text.trim())
        };
        let region = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        Self {
            status,
            code: element("Code").unwrap_or_default().to_owned(),
            message: element("Message").unwrap_or_default().to_owned(),
            region: region.or(element("Region")).and_then(Region::parse),
        }
    }

    /// What a request has that must not be shown. The secret key is never sent.
    pub(super) fn secrets(request: &HeaderMap) -> Vec<String> {
        let text = |name: &str| request.get(name)?.to_str().ok();
        let key_id = text(AUTHORIZATION.as_str()).and_then(|text| text.split_once("Credential=")?.1.split('/').next());
        key_id.into_iter().chain(text("x-amz-security-token")).map(str::to_owned).collect()
    }

    pub(super) fn is_transient(&self) -> bool {
        let is_passing = matches!(self.status.as_u16(), 408 | 409 | 429 | 500 | 502..=504);
        let was_changed_on_its_way = matches!(&*self.code, "BadDigest" | "InvalidDigest");
        is_passing || was_changed_on_its_way || matches!(&*self.code, "RequestTimeout" | "InternalError" | "SlowDown")
    }

    fn remedy(&self) -> Option<String> {
        let remedy = match (self.code.as_str(), &self.region) {
            (
                "PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException",
                Some(region),
            ) => {
                return Some(format!("the bucket is in {region}; set QUEEN_TIER_REGION"));
            }
            ("NoSuchBucket", _) => "the bucket does not exist; create it, or correct QUEEN_TIER_URL",
            ("InvalidAccessKeyId", _) => "it does not know the access key",
            ("SignatureDoesNotMatch", _) => "the secret key is wrong, or a proxy changes the request",
            ("ExpiredToken" | "InvalidToken", _) => "the session token is wrong or has expired",
            ("RequestTimeTooSkewed", _) => "its clock and this machine's differ too much",
            ("AccessDenied", _) => "the keys need s3:GetObject, s3:PutObject, s3:DeleteObject and s3:ListBucket",
            ("InvalidObjectState", _) => {
                "the object is archived; restore it, and let no lifecycle rule archive objects"
            }
            ("", _) if self.status.as_u16() < 500 => "that is no answer of S3; check QUEEN_TIER_ENDPOINT",
            _ => return None,
        };
        Some(remedy.to_owned())
    }
}

/// The store's answer, if that is what has caused an error.
pub(super) fn refusal(error: &object_store::Error) -> Option<&Refusal> {
    match Fault::behind(error)? {
        Fault { peer: Peer::Store, kind: Kind::Refused(refusal), .. } => Some(refusal),
        _ => None,
    }
}

/// Whether the object does not exist. A missing bucket has 404 too, and so has a proxy without a route.
pub(super) fn is_no_such_key(error: &object_store::Error) -> bool {
    refusal(error).is_some_and(|refusal| refusal.code == NO_SUCH_KEY)
}

pub(super) fn failed(error: object_store::Error) -> BucketError {
    unavailable(cause(&error))
}

impl Fault {
    /// The one that has caused an error.
    pub(super) fn behind(error: &object_store::Error) -> Option<&Self> {
        chain(error).find_map(|error| error.downcast_ref())
    }
}

impl From<Fault> for HttpError {
    /// Every request of a bucket may be repeated, and `object_store` repeats those that fail with `Request`.
    fn from(fault: Fault) -> Self {
        Self::new(if fault.kind.is_transient() { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, fault)
    }
}

impl Error for Fault {}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = &self.host;
        if self.peer == Peer::KeyService {
            f.write_str("QUEEN_TIER_CLOUD_CREDENTIALS: cannot get keys: ")?;
        }
        match &self.kind {
            Kind::Broken(cause) if cause.contains("InvalidContentType") => {
                write!(f, "{host} does not speak TLS; check the scheme and the port of QUEEN_TIER_ENDPOINT")
            }
            Kind::Broken(cause) => write!(f, "the connection to {host} has failed: {cause}"),
            Kind::Stalled(time) => write!(f, "{host} has not answered for {time:?}"),
            Kind::Busy(time) => write!(f, "all connections to {host} have been busy for {time:?}"),
            Kind::TooLong => write!(f, "the answer of {host} is too long"),
            Kind::Refused(refusal) => {
                let reason = refusal.status.canonical_reason().filter(|_| refusal.code.is_empty());
                write!(f, "{host} answers {} {}", refusal.status.as_u16(), reason.unwrap_or(&refusal.code))?;
                if self.peer == Peer::KeyService {
                    return Ok(());
                }
                let more = refusal.remedy().unwrap_or_else(|| refusal.message.clone());
                if more.is_empty() { Ok(()) } else { write!(f, ": {more}") }
            }
        }
    }
}
