//! Calls to one broker over HTTP.
//!
//! Redirects are never followed, so the token goes only where the user has sent it.

mod explain;
mod options;
mod proxy;
mod unix;

use std::{
    collections::BTreeSet,
    net::IpAddr,
    path::PathBuf,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::{
    Agent,
    http::{self, HeaderMap, Uri},
    tls::{Certificate, RootCerts, TlsConfig},
    unversioned::resolver::DefaultResolver,
};

pub(crate) use self::options::Options;
use self::{options::UNIX_SCHEME, unix::UnixConnector};
use crate::{
    error::{Error, Result, unless},
    output::note,
};

/// The largest answer that is read.
const ANSWER_BYTES_MAX: u64 = 512 << 20;

/// The first and the longest pause before a request is repeated.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

const TENANT_HEADER: &str = "x-queen-tenant";

/// The most texts about what was ignored that one command prints.
const IGNORED_MAX: usize = 100;

/// A dot is escaped too, or `..` would leave the path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// A name as a segment of a path, or as a value in a query.
pub(crate) fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// When a failed request is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    Never,
    /// Only if the broker has said that it did nothing.
    IfRefused,
    /// After any failure that may pass, for as long as the timeout.
    Briefly,
    /// The same, until it succeeds.
    Forever,
}

impl Retry {
    /// For reads of a command that follows a queue, or does not.
    pub(crate) fn following(follows: bool) -> Self {
        if follows { Self::Forever } else { Self::Briefly }
    }
}

#[derive(Debug)]
pub(crate) struct Request {
    method: &'static str,
    /// The path and the query.
    target: String,
    body: Option<String>,
    /// How long the broker may wait or work by design.
    wait: Duration,
    retry: Retry,
}

impl Request {
    pub(crate) fn get(path: &str) -> Self {
        Self { method: "GET", target: path.to_owned(), body: None, wait: Duration::ZERO, retry: Retry::Never }
    }

    pub(crate) fn delete(path: &str) -> Self {
        Self { method: "DELETE", ..Self::get(path) }
    }

    pub(crate) fn post(path: &str, body: String) -> Self {
        Self { method: "POST", body: Some(body), ..Self::get(path) }
    }

    pub(crate) fn put(path: &str, body: String) -> Self {
        Self { method: "PUT", ..Self::post(path, body) }
    }

    /// Adds a parameter to the query, if it has a value.
    pub(crate) fn with(mut self, name: &str, value: Option<&str>) -> Self {
        if let Some(value) = value {
            let separator = if self.target.contains('?') { '&' } else { '?' };
            self.target += &format!("{separator}{name}={}", escaped(value));
        }
        self
    }

    pub(crate) fn waiting(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    pub(crate) fn retrying(self, retry: Retry) -> Self {
        Self { retry, ..self }
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    /// What was asked for, without the query.
    url: String,
    pub(crate) status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// What the broker has ignored of the request. The header may come several times.
    fn ignored(&self) -> impl Iterator<Item = &str> {
        self.headers.get_all("x-queen-ignored").iter().filter_map(|value| value.to_str().ok())
    }

    /// Whether the broker names this member of the request as ignored.
    pub(crate) fn ignores(&self, name: &str) -> bool {
        self.ignored().flat_map(|text| text.split(", ")).any(|note| note.split([' ', '=']).next() == Some(name))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(|_| Error::Failed(self.foreign()))
    }
}

/// A broker, and who calls it. It has no `Debug`, because of the token.
pub(crate) struct Client {
    agent: Agent,
    url: Uri,
    /// The URL as the user has given it, without a slash at its end.
    base: String,
    token: Option<String>,
    tenant: Option<String>,
    ca_file: Option<PathBuf>,
    timeout: Duration,
    /// Until something has answered, a missing answer is more likely a wrong URL than a restart.
    has_answered: AtomicBool,
    /// What the user has been told of that the broker ignores.
    ignored: Mutex<BTreeSet<String>>,
}

impl Client {
    pub(crate) fn new(options: &Options) -> Result<Self> {
        let (url, socket) = options.address()?;
        Self::connect(url, socket, options.token()?, options.tenant()?, options.ca_file(), options.timeout)
    }

    fn connect(
        url: Uri,
        socket: Option<PathBuf>,
        token: Option<String>,
        tenant: Option<String>,
        ca_file: Option<PathBuf>,
        timeout: Duration,
    ) -> Result<Self> {
        let roots = if is_encrypted(&url) { options::authorities(ca_file.as_deref())? } else { Vec::new() };
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::from(roots.iter().map(|root| Certificate::from_der(root).to_owned())))
            .unversioned_rustls_crypto_provider(queen_trust::provider());
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .proxy(proxy::for_url(&url))
            .max_redirects(0)
            .http_status_as_error(false)
            .timeout_connect(Some(timeout))
            .user_agent(concat!("queen/", env!("CARGO_PKG_VERSION")));
        let (base, agent) = match socket {
            None => (url.to_string().trim_end_matches('/').to_owned(), config.build().new_agent()),
            Some(path) => (
                format!("{UNIX_SCHEME}{}", path.display()),
                Agent::with_parts(config.build(), UnixConnector(path), DefaultResolver::default()),
            ),
        };
        let has_answered = AtomicBool::new(false);
        Ok(Self { agent, url, base, token, tenant, ca_file, timeout, has_answered, ignored: Mutex::default() })
    }

    /// The same caller at another member of the cluster, by the address that the broker has for it.
    pub(crate) fn member(&self, address: &str, timeout: Duration) -> Result<Self> {
        let unusable = |why| Error::Failed(format!("its address {address} {why}: ask it with --url"));
        let url = options::base_url(address).map_err(|_| unusable("is no URL"))?;
        if is_local(&url) && !is_local(&self.url) {
            return Err(unusable("is only valid on its own machine"));
        }
        if self.token.is_some() && is_encrypted(&self.url) && !is_encrypted(&url) {
            return Err(unusable("would get the token without TLS"));
        }
        Self::connect(url, None, self.token.clone(), self.tenant.clone(), self.ca_file.clone(), timeout)
    }

    pub(crate) fn url(&self) -> &str {
        &self.base
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Fails if a tenant was named that the broker would ignore. The default tenant's queues would be hit instead.
    pub(crate) fn check_tenant(&self) -> Result {
        let Some(tenant) = &self.tenant else { return Ok(()) };
        let request = Request::get("/auth/me");
        let me: Value = self.call(&request)?;
        let is_heeded = if me["standalone"] == true {
            // Without tokens that answer is always the same. But only a broker with tenants checks the header.
            let answer = self.exchange(&request, Some("none"))?;
            unless("bad_tenant", self.success(answer))?.is_none()
        } else {
            me["tenant_id"] == tenant.as_str()
        };
        let fault = "the broker has no tenants: leave out --tenant and QUEEN_TENANT, or give it QUEEN_TENANCY_HEADER";
        if is_heeded { Ok(()) } else { Err(Error::Usage(fault.into())) }
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T> {
        self.call(&Request::get(target))
    }

    pub(crate) fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        self.send(request)?.json()
    }

    /// Asks a probe, whose 503 is an answer too.
    pub(crate) fn probe<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let answer = self.exchange(&Request::get(path), self.tenant.as_deref())?;
        match answer.json() {
            Ok(report) if answer.status == 503 => Ok(report),
            _ => self.success(answer)?.json(),
        }
    }

    /// Visits all pages of a listing that names the next one in its header `Link`.
    pub(crate) fn each_page<T: DeserializeOwned>(&self, first: &str, mut visit: impl FnMut(T) -> Result) -> Result {
        let (path, mut target) = (first.split_once('?').map_or(first, |(path, _)| path), first.to_owned());
        loop {
            let answer = self.send(&Request::get(&target))?;
            visit(answer.json()?)?;
            let link = answer.header("link").and_then(|link| link.strip_prefix("<?")?.split_once('>'));
            match link.map(|(query, _)| format!("{path}?{query}")) {
                Some(next) if next == target => return Err(Error::Failed(answer.foreign())),
                Some(next) => target = next,
                None => return Ok(()),
            }
        }
    }

    /// Visits the rows of a listing that names its next page in `nextAfter`: all of them, or the first `limit`. Returns their
    /// number.
    pub(crate) fn each_row(
        &self,
        path: &str,
        prefix: Option<&str>,
        limit: Option<u64>,
        visit: impl FnMut(Value) -> Result,
    ) -> Result<u64> {
        self.each_row_in(["rows", "nextAfter"], path, prefix, limit, visit)
    }

    /// The same for a listing with other names for its rows and its next page.
    pub(crate) fn each_row_in(
        &self,
        [rows_member, next_member]: [&str; 2],
        path: &str,
        prefix: Option<&str>,
        limit: Option<u64>,
        mut visit: impl FnMut(Value) -> Result,
    ) -> Result<u64> {
        const PAGE_ROWS: u64 = 1000;
        let (mut count, mut after) = (0, None::<String>);
        loop {
            let wanted = limit.map_or(PAGE_ROWS, |limit| limit.saturating_sub(count).min(PAGE_ROWS));
            if wanted == 0 {
                return Ok(count);
            }
            let request = Request::get(path).with("prefix", prefix).with("after", after.as_deref());
            let answer = self.send(&request.with("limit", Some(&wanted.to_string())))?;
            let mut page: serde_json::Map<String, Value> = answer.json()?;
            let Some(Value::Array(rows)) = page.remove(rows_member) else {
                return Err(Error::Failed(answer.foreign()));
            };
            count += rows.len() as u64;
            rows.into_iter().try_for_each(&mut visit)?;
            match page.remove(next_member) {
                Some(Value::String(next)) if after.as_ref() == Some(&next) => {
                    return Err(Error::Failed(answer.foreign()));
                }
                Some(Value::String(next)) => after = Some(next),
                _ => return Ok(count),
            }
        }
    }

    /// Sends a request, as often as its [`Retry`] allows, and returns an answer that is a success.
    pub(crate) fn send(&self, request: &Request) -> Result<Answer> {
        let (mut first_failure, mut pause) = (None, BACKOFF_MIN);
        loop {
            let error = match self.exchange(request, self.tenant.as_deref()).and_then(|answer| self.success(answer)) {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let is_first = first_failure.is_none();
            let has_time = first_failure.get_or_insert_with(Instant::now).elapsed() < self.timeout;
            let may_pass = error.is_transient() && self.has_answered.load(Ordering::Relaxed);
            match request.retry {
                Retry::IfRefused if has_time && error.code() == "rate_limited" => {}
                Retry::Briefly if has_time && may_pass => {}
                Retry::Forever if may_pass && is_first => note(&format!("{error}; trying again")),
                Retry::Forever if may_pass => {}
                _ => return Err(error),
            }
            thread::sleep(pause);
            pause = BACKOFF_MAX.min(pause * 2);
        }
    }

    fn success(&self, answer: Answer) -> Result<Answer> {
        if (200..300).contains(&answer.status) { Ok(answer) } else { Err(self.refused(&answer)) }
    }

    fn exchange(&self, request: &Request, tenant: Option<&str>) -> Result<Answer> {
        let url = format!("{}{}", self.base, request.target);
        let uri = format!("{}{}", self.url.to_string().trim_end_matches('/'), request.target);
        let mut head = http::Request::builder().method(request.method).uri(uri).header("accept", "application/json");
        if let Some(token) = &self.token {
            head = head.header("authorization", format!("Bearer {token}"));
        }
        if let Some(tenant) = tenant {
            head = head.header(TENANT_HEADER, tenant);
        }
        let timeout = self.timeout + request.wait;
        let response = match &request.body {
            Some(body) => self.run(head.header("content-type", "application/json").body(body.as_bytes()), timeout),
            None => self.run(head.body(()), timeout),
        };
        let (head, mut body) = response.map_err(|error| self.unreachable(&error))?.into_parts();
        let body =
            body.with_config().limit(ANSWER_BYTES_MAX).read_to_vec().map_err(|error| self.unreachable(&error))?;
        self.has_answered.store(true, Ordering::Relaxed);
        let url = url.split('?').next().unwrap_or_default().to_owned();
        let answer = Answer { url, status: head.status.as_u16(), headers: head.headers, body };
        self.note_ignored(&answer);
        Ok(answer)
    }

    /// Prints what the broker has ignored, once, however many requests the command makes.
    fn note_ignored(&self, answer: &Answer) {
        let mut told = self.ignored.lock().unwrap_or_else(PoisonError::into_inner);
        for text in answer.ignored() {
            if told.len() < IGNORED_MAX && told.insert(text.to_owned()) {
                note(&format!("the broker ignores {}", self.quote(text)));
            }
        }
    }

    fn run(
        &self,
        request: http::Result<http::Request<impl ureq::AsSendBody>>,
        timeout: Duration,
    ) -> std::result::Result<http::Response<ureq::Body>, ureq::Error> {
        self.agent.run(self.agent.configure_request(request?).timeout_global(Some(timeout)).build())
    }
}

fn is_encrypted(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// Whether a URL means this machine.
fn is_local(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(url: &str) -> Client {
        Client::connect(url.parse().unwrap(), None, Some("secret".into()), None, None, Duration::from_secs(1)).unwrap()
    }

    #[test]
    fn a_member_does_not_get_the_token_in_the_clear_or_at_the_wrong_machine() {
        assert!(client("https://a.example").member("https://b.example:6632", Duration::ZERO).is_ok());
        assert!(client("https://a.example").member("http://b.example:6632", Duration::ZERO).is_err());
        assert!(client("http://a.example").member("http://127.0.0.1:6632", Duration::ZERO).is_err());
        assert!(client("http://localhost").member("http://[::1]:6632", Duration::ZERO).is_ok());
    }
}
