//! Calls. Each caller serializes its request and hands it to one task, the `dispatcher`. That sends whatever has
//! arrived as a batch on a `link`, which matches the replies.

mod dispatcher;
mod link;

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, timeout_at},
};

pub(crate) use self::link::probe;
use crate::{
    Call, Client, Error, Result,
    brokers::{BATCH_BYTES_MAX, CONNECTIONS_MAX, WAIT_MAX},
    json::{append, append_payload, append_queue},
};

const OPEN_BYTES_MAX: usize = 64 << 20;
/// Below the 10,000 messages that a queue holds by default.
const OPEN_CALLS_MAX: usize = 8192;
const PREFIX_BYTES_MAX: usize = r#"{"id":18446744073709551615,"timeout":300000,"deadline":300000,"#.len();

pub(crate) struct Calls {
    /// Started by the first call. `bytes` bounds the channel.
    dispatcher: OnceLock<mpsc::UnboundedSender<OpenCall>>,
    bytes: Arc<Semaphore>,
    /// Large calls take a link each, and have to leave some for the others.
    large: Semaphore,
}

impl Calls {
    pub fn new() -> Self {
        Self {
            dispatcher: OnceLock::new(),
            bytes: Arc::new(Semaphore::new(OPEN_BYTES_MAX)),
            large: Semaphore::new(CONNECTIONS_MAX / 2),
        }
    }
}

struct OpenCall {
    /// The end of its JSON object, after `id`, `timeout` and `deadline`.
    members: Vec<u8>,
    /// How much of that names its queue.
    queue_bytes: usize,
    deadline: Instant,
    /// Whether the broker is told that this is a deadline.
    has_deadline: bool,
    /// Whether it was in a batch that one bad call may have spoilt.
    goes_alone: bool,
    /// Closed if the call is cancelled.
    caller: oneshot::Sender<Result<Bytes, Box<Error>>>,
    _permit: OwnedSemaphorePermit,
}

impl OpenCall {
    /// At least what it adds to a batch.
    fn bytes(&self) -> usize {
        self.members.len() + PREFIX_BYTES_MAX
    }

    fn queue(&self) -> &[u8] {
        &self.members[..self.queue_bytes]
    }

    fn end(self, result: Result<Bytes>) {
        let _ = self.caller.send(result.map_err(Box::new));
    }
}

/// The calls that wait for a link, and what links report to the dispatcher.
#[derive(Default)]
struct Backlog {
    calls: VecDeque<OpenCall>,
    /// Those that the broker could not forward. The next sweep queues them again.
    delayed: Vec<OpenCall>,
    /// The number of failures since a broker last took a batch, and the latest of them.
    failures: Option<(usize, Error)>,
    /// Callers that got a reply since the last batch, and may be about to call again.
    woken: usize,
    /// A 401 that another token may cure.
    refusal: Option<Error>,
    /// Whether the token was renewed since the last reply.
    has_renewed: bool,
}

impl Backlog {
    fn note_failure(&mut self, error: Error) {
        self.failures = Some((self.failure_count() + 1, error));
    }

    /// Returns an unsent call, unless it is cancelled or its time is up.
    fn end_if_late(&self, call: OpenCall, now: Instant) -> Option<OpenCall> {
        if now < call.deadline && !call.caller.is_closed() {
            return Some(call);
        }
        call.end(Err(self.failures.as_ref().map_or_else(Error::busy, |(_, error)| error.clone())));
        None
    }

    fn failure_count(&self) -> usize {
        self.failures.as_ref().map_or(0, |(count, _)| *count)
    }
}

impl Client {
    /// Sends a request to an ephemeral queue, and returns a worker's reply. Dropping the future cancels the call. Without a
    /// [deadline](Call::deadline), a request that was sent may still be served.
    ///
    /// # Errors
    /// `worker_error`, or `no_reply` with its [`reason`](Error::reason), or `timeout` a second late if the broker is silent. A
    /// request that may have been pushed is never sent again.
    pub async fn call<'a, R: DeserializeOwned>(
        &self,
        queue: impl Into<Call<'a>>,
        payload: &(impl Serialize + ?Sized),
    ) -> Result<R> {
        let options = queue.into();
        let limit = options.deadline.or(self.brokers.deadline);
        let timeout = options.timeout.into_iter().chain(limit).min().unwrap_or(self.brokers.timeout);
        let deadline = Instant::now() + timeout.min(WAIT_MAX);
        let mut members = Vec::with_capacity(256);
        append_queue(&mut members, ",", options.queue, None);
        let queue_bytes = members.len();
        if let Some(partition) = options.partition {
            append(&mut members, r#","partition":"#, partition);
        }
        self.append_headers(&mut members, options.headers);
        if options.fail_fast == Some(true) {
            members.extend_from_slice(br#","failFast":true"#);
        }
        append_payload(&mut members, r#","payload":"#, payload, "}")?;

        let too_many = |_| Error::new("unreachable", "the client has too many open calls");
        let is_large = members.len() + PREFIX_BYTES_MAX > BATCH_BYTES_MAX;
        let _link = if is_large {
            timeout_at(deadline, self.calls.large.acquire()).await.map_err(too_many)?.ok()
        } else {
            None
        };
        let bytes = members.len().clamp(OPEN_BYTES_MAX / OPEN_CALLS_MAX, OPEN_BYTES_MAX) as u32;
        let permit = match Arc::clone(&self.calls.bytes).try_acquire_many_owned(bytes) {
            Ok(permit) => permit,
            Err(_) => {
                let permit = timeout_at(deadline, Arc::clone(&self.calls.bytes).acquire_many_owned(bytes)).await;
                permit.map_err(too_many)?.map_err(|_| Error::closed())?
            }
        };
        let (caller, reply) = oneshot::channel();
        let call = OpenCall {
            members,
            queue_bytes,
            deadline,
            has_deadline: limit.is_some(),
            goes_alone: false,
            caller,
            _permit: permit,
        };
        self.calls
            .dispatcher
            .get_or_init(|| dispatcher::start(Arc::clone(&self.brokers)))
            .send(call)
            .map_err(|_| Error::closed())?;
        let reply = reply.await.map_err(|_| Error::closed())?.map_err(|error| *error)?;
        serde_json::from_slice(&reply).map_err(|error| Error::new("bad_payload", error))
    }
}
