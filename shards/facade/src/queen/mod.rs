//! The only way to Queen: hyper's HTTP/1 client on the executor's own sockets.
//!
//! A [`Call`] waits for a turn, takes an idle `link` or has `dial` open one, and ends as an [`Answer`] or a [`Refusal`].
//! Long polls have turns of their own, so they cannot keep short calls waiting. A write is never sent twice, and no
//! redirect is followed: it would take a client's token elsewhere.

mod call;
mod config;
mod dial;
mod error_body;
mod link;
mod notices;
mod parent;
mod request;
mod response;
#[cfg(test)]
mod tests;

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use hyper::Method;
use queen_fabric::budget::Pool;
use queen_ids::TenantId;
use queen_listener::{
    kafka::storage::{Cause, Credential, Refusal},
    net::semaphore::Semaphore,
};
use queen_runtime as rt;

pub use self::config::{QueenConfig, QueenConfigError};
pub(crate) use self::{
    call::{Answer, AnswerRoom, Call, WAIT_MAX, escaped},
    request::{Caller, is_token},
    response::PAUSE_MAX_MS,
};
use self::{
    dial::Dialer,
    error_body::ErrorBody,
    link::{Link, READ_BYTES_MAX, Scratch},
    request::request,
};

/// The time for a call, without the wait of a long poll. It is below the request timeout of every Kafka client.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The connections of an executor: for short calls, for long polls, and idle ones.
const SHORT_CALLS_MAX: usize = 256;
const LONG_POLLS_MAX: usize = 1024;
const IDLE_LINKS_MAX: usize = 256;

/// How long a connection may have been idle. A server may close it just when a request is on its way, and a write cannot
/// be sent again then. So a write only takes one that is younger than the idle timeouts of common servers.
const IDLE_MAX: Duration = Duration::from_secs(50);
const IDLE_BEFORE_WRITE_MAX: Duration = Duration::from_millis(1500);

/// Queen, as one executor reaches it.
pub(crate) struct Queen {
    config: Arc<QueenConfig>,
    dialer: Dialer,
    short_calls: Semaphore,
    long_polls: Semaphore,
    /// The one that was used last is at the back.
    idle: RefCell<VecDeque<Box<Link>>>,
    scratch: Scratch,
}

impl Queen {
    pub(crate) fn new(config: Arc<QueenConfig>) -> Self {
        Self {
            dialer: Dialer::new(Arc::clone(&config)),
            short_calls: Semaphore::new(SHORT_CALLS_MAX),
            long_polls: Semaphore::new(LONG_POLLS_MAX),
            idle: RefCell::default(),
            scratch: Rc::new(RefCell::new(vec![0; READ_BYTES_MAX].into())),
            config,
        }
    }

    /// Makes a call with the token of a credential, or with that of the process if it has none. Two calls in flight have
    /// no order. Dropping the future closes its connection.
    ///
    /// # Errors
    /// The statuses 401 and 403, 429, 3xx, 408 and 5xx, and a call without an answer. Other statuses are the caller's.
    pub(crate) async fn call(&self, credential: &Credential, call: Call) -> Result<Answer, Refusal> {
        let caller = self.caller_for(credential)?;
        let answer = self.send(caller, &call).await.inspect_err(|refusal| self.count_failure(refusal))?;
        if let (401, Some(token)) = (answer.status, &credential.token) {
            self.config.notices.doubt(token);
        }
        if answer.status == 404 && call.method == Method::GET && !answer.is_queue_missing() {
            let detail = format!("QUEEN_URL is {}, and has to end before /api/v1", self.config.url());
            self.config.notices.warn(&format!("Queen does not know the route {}", call.route()), &detail);
        }
        let Some(refusal) = self.refusal(caller, &answer) else { return Ok(answer) };
        self.count_failure(&refusal);
        if refusal.cause == Cause::Forbidden {
            // Many of Kafka's responses have no room for the sentence.
            let whose = match (&credential.token, caller.token) {
                (Some(_), _) => "a client's token",
                (None, Some(_)) => "QUEEN_TOKEN",
                (None, None) => "a client, because QUEEN_TOKEN is not set",
            };
            let subject = format!("Queen has refused {} {} to {whose}: {}", call.method, call.route(), refusal.message);
            self.config.notices.warn(&subject, &format!("status {}", answer.status));
        }
        Err(refusal)
    }

    /// How many [calls](Self::call) of any executor Queen has not answered, or has refused for their credential.
    pub(crate) fn failed_calls(&self) -> u64 {
        self.config.notices.failed_calls()
    }

    fn count_failure(&self, refusal: &Refusal) {
        if matches!(refusal.cause, Cause::Unavailable | Cause::Unreached | Cause::Forbidden) {
            self.config.notices.count_failed_call();
        }
    }

    /// Who makes the calls for a credential.
    pub(crate) fn caller_for<'c>(&'c self, credential: &'c Credential) -> Result<Caller<'c>, Refusal> {
        let (token, server_name) = (credential.token.as_deref(), credential.server_name.as_deref());
        if token.is_none() && server_name.is_none() && credential.tenant != TenantId::DEFAULT {
            return Err(Refusal::new(Cause::Forbidden, "The facade has no token of this tenant"));
        }
        Ok(Caller { token: token.or(self.config.token.as_deref()), server_name })
    }

    /// The process as a caller.
    pub(crate) fn own_caller(&self) -> Caller<'_> {
        Caller { token: self.config.token.as_deref(), server_name: None }
    }

    /// Makes a call, and returns the answer whatever its status.
    pub(crate) async fn send(&self, caller: Caller<'_>, call: &Call) -> Result<Answer, Refusal> {
        let (timeout, is_sent) = (CALL_TIMEOUT + call.wait, Cell::new(false));
        // Boxed, because it is large and every future that calls Queen would be.
        let reason = match rt::timeout(timeout, Box::pin(self.exchange(caller, call, &is_sent))).await {
            Some(Ok(answer)) => return Ok(answer),
            Some(Err(reason)) => reason,
            None => format!("no answer within {} s", timeout.as_secs()),
        };
        self.config.notices.is_away(&format!("{}: {reason}", self.config.url()));
        let cause = if is_sent.get() { Cause::Unavailable } else { Cause::Unreached };
        Err(Refusal::new(cause, format!("Queen cannot be reached ({reason}); try again")))
    }

    /// The refusal that an answer stands for, if its status is one that every caller treats alike.
    pub(crate) fn refusal(&self, caller: Caller<'_>, answer: &Answer) -> Option<Refusal> {
        let (status, notices) = (answer.status, &self.config.notices);
        if !matches!(status, 300..=399 | 401 | 403 | 408 | 429 | 500..) {
            notices.has_answered();
            return None;
        }
        let ErrorBody { code, sentence } = ErrorBody::read_without(status, &answer.body, caller.token);
        let (cause, message) = match status {
            401 | 403 => return Some(Refusal::new(Cause::Forbidden, sentence)),
            429 => {
                let subject = match code.as_deref() {
                    Some("queue_full") => "a Kafka producer is throttled by the maxSize of its topic",
                    _ => "a Kafka client is throttled by a quota",
                };
                self.warn(subject, &sentence);
                return Some(Refusal::new(Cause::Throttled { pause_ms: answer.pause_ms }, sentence));
            }
            503 if code.as_deref() == Some("maintenance") => return Some(Refusal::new(Cause::Maintenance, sentence)),
            300..=399 => {
                (Cause::Unavailable, format!("QUEEN_URL leads to a redirect ({status}), which is not followed"))
            }
            _ => (Cause::Unavailable, format!("Queen has answered {status}: {sentence}")),
        };
        notices.is_away(&message);
        Some(Refusal::new(cause, message))
    }

    /// The budget for answers, and for what is made from them.
    pub(crate) fn answers(&self) -> &Pool {
        &self.config.answers
    }

    /// Logs, once in the life of the process, that this Queen lacks a feature.
    pub(crate) fn lacks(&self, feature: &'static str, consequence: &str) {
        self.config.notices.lacks(feature, consequence);
    }

    /// Logs a warning, at most once a minute for each subject.
    pub(crate) fn warn(&self, subject: &str, detail: &str) {
        self.config.notices.warn(subject, detail);
    }

    /// Whether Queen has answered 401 to this token, on any executor, since this was last asked.
    pub(crate) fn take_doubt(&self, token: &str) -> bool {
        self.config.notices.take_doubt(token)
    }

    async fn exchange(&self, caller: Caller<'_>, call: &Call, is_sent: &Cell<bool>) -> Result<Answer, String> {
        let _turn = if call.wait.is_zero() { &self.short_calls } else { &self.long_polls }.acquire().await;
        let mut idle = self.take_idle(if call.is_repeatable { IDLE_MAX } else { IDLE_BEFORE_WRITE_MAX });
        loop {
            let request = request(&self.config, caller, call).map_err(|error| error.to_string())?;
            let may_repeat = call.is_repeatable && idle.is_some();
            let mut link = match idle.take() {
                Some(link) => link,
                None => Link::new(self.dialer.dial().await?, Rc::clone(&self.scratch)).await?,
            };
            is_sent.set(true);
            let answer = link.exchange(request, &self.config, call.room).await;
            if answer.is_ok() {
                self.keep(link);
            }
            if answer.is_ok() || !may_repeat {
                return answer;
            }
        }
    }

    fn take_idle(&self, idle_max: Duration) -> Option<Box<Link>> {
        let mut idle = self.idle.borrow_mut();
        while idle.pop_front_if(|link| link.used.elapsed() > IDLE_MAX).is_some() {}
        std::iter::from_fn(|| idle.pop_back().filter(|link| link.used.elapsed() <= idle_max))
            .find(|link| link.is_open())
    }

    fn keep(&self, link: Box<Link>) {
        let mut idle = self.idle.borrow_mut();
        if link.is_idle() && idle.len() < IDLE_LINKS_MAX {
            idle.push_back(link);
        }
    }
}
