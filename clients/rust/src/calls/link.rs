//! One connection that carries calls, by the route `requests`.
//!
//! If pipelining reaches the broker, batches follow each other at once, and open calls pass from one response to the
//! next. Through an HTTP proxy, a link carries one batch at a time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem::take,
    ops::Range,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout_at};

use super::{Backlog, OpenCall};
use crate::{
    Error, Result,
    brokers::{BATCH_BYTES_MAX, Brokers, CONNECT_TIMEOUT, connect},
    connection::{Connection, Endpoint},
    error::Outcome,
    json::{append, parse},
};

const ROUTE: &str = "ephemeral/requests";
const EMPTY_BATCH: &[u8] = br#"{"requests":[],"pipelined":true}"#;
/// How long after a call's timeout the broker has to report it, or it counts as silent.
const GRACE: Duration = Duration::from_secs(1);
/// So many ids fit into a batch.
const CANCELS_MAX: usize = BATCH_BYTES_MAX / "18446744073709551615,".len();

/// A line of a response. Those that pass the open calls on or announce a stop have no id.
#[derive(Deserialize)]
struct Line<'a> {
    id: Option<u64>,
    #[serde(borrow)]
    reply: Option<&'a RawValue>,
    status: Option<u16>,
    #[serde(default)]
    stopping: bool,
}

pub(super) struct Link {
    brokers: Arc<Brokers>,
    connection: Connection,
    can_pipeline: bool,
    /// Whether the latest batch needs the connection for itself.
    is_exclusive: bool,
    /// Whether it only finishes its open calls, because the broker has failed or stops.
    is_draining: bool,
    open: BTreeMap<u64, OpenCall>,
    next_id: u64,
    /// The ids of each batch whose response has not ended, oldest first.
    batches: VecDeque<Range<u64>>,
}

impl Link {
    pub async fn open(brokers: Arc<Brokers>) -> Result<Self> {
        if brokers.token.is_missing() {
            brokers.token.replace(0).await?;
        }
        let endpoint = brokers.current();
        let (connection, can_pipeline) = probe(endpoint, ROUTE, EMPTY_BATCH).await.inspect_err(|error| {
            if !brokers.token.may_cure(error) {
                brokers.fail_over(endpoint);
            }
        })?;
        let (open, batches) = Default::default();
        Ok(Self {
            brokers,
            connection,
            can_pipeline,
            is_exclusive: false,
            is_draining: false,
            open,
            next_id: 0,
            batches,
        })
    }

    /// Whether a batch that begins with this call can be sent now.
    pub fn takes(&self, call: &OpenCall, now: Instant) -> bool {
        if !self.is_current() {
            false
        } else if self.is_idle() {
            self.connection.is_reusable(now)
        } else {
            !self.is_exclusive && !self.connection.is_closing() && call.bytes() <= BATCH_BYTES_MAX
        }
    }

    /// Whether calls wait for the client's broker on it.
    pub fn awaits_replies(&self) -> bool {
        self.is_current() && !self.open.is_empty()
    }

    /// The queues of its open calls.
    pub fn queues(&self) -> BTreeSet<&[u8]> {
        self.open.values().map(OpenCall::queue).collect()
    }

    fn is_current(&self) -> bool {
        !self.is_draining && Arc::ptr_eq(&self.connection.endpoint, self.brokers.current())
    }

    pub fn is_idle(&self) -> bool {
        self.batches.is_empty() && self.open.is_empty()
    }

    /// Queues a batch of the first calls that wait, up to so many.
    pub fn send(&mut self, backlog: &mut Backlog, count_max: usize, now: Instant) {
        let (mut count, mut bytes) = (0, 0);
        for call in backlog.calls.iter().take(count_max) {
            if count > 0 && (call.goes_alone || backlog.calls[0].goes_alone || bytes + call.bytes() > BATCH_BYTES_MAX) {
                break;
            }
            (count, bytes) = (count + 1, bytes + call.bytes());
        }
        let first_id = self.next_id;
        let mut body = Vec::with_capacity(bytes + 32);
        body.extend_from_slice(br#"{"requests":["#);
        for _ in 0..count {
            let Some(call) = backlog.calls.pop_front().and_then(|call| backlog.end_if_late(call, now)) else {
                continue;
            };
            append(&mut body, if self.next_id == first_id { r#"{"id":"# } else { r#",{"id":"# }, self.next_id);
            let left_ms = (call.deadline - now).as_millis() as u64 + 1;
            // An older broker knows only this.
            append(&mut body, r#","timeout":"#, left_ms);
            if call.has_deadline {
                append(&mut body, r#","deadline":"#, left_ms);
            }
            body.extend_from_slice(&call.members);
            self.open.insert(self.next_id, call);
            self.next_id += 1;
        }
        if self.next_id == first_id {
            return;
        }
        self.is_exclusive = !self.can_pipeline || bytes > BATCH_BYTES_MAX;
        body.extend_from_slice(if self.is_exclusive { b"]}" } else { br#"],"pipelined":true}"# });
        self.connection.send("POST", ROUTE, &body);
        self.batches.push_back(first_id..self.next_id);
    }

    /// Queues an empty batch, whose response takes over the open calls.
    fn collect(&mut self, cancelled: &[u64]) {
        let mut body = Vec::new();
        append(&mut body, r#"{"requests":[],"pipelined":true,"cancel":"#, cancelled);
        body.push(b'}');
        self.connection.send("POST", ROUTE, &body);
        self.batches.push_back(0..0);
    }

    /// Ends overdue and cancelled calls, and returns whether the link is still of use.
    pub fn sweep(&mut self, now: Instant, has_token: bool) -> bool {
        for (_, call) in self.open.extract_if(.., |_, call| call.deadline + GRACE < now) {
            call.end(Err(Error::silent()));
            if !std::mem::replace(&mut self.is_draining, true) {
                self.brokers.fail_over(&self.connection.endpoint);
            }
        }
        if self.is_idle() {
            return self.is_current() && self.connection.is_reusable(now);
        }
        let cancelled: Vec<_> =
            self.open.iter().filter(|(_, call)| call.caller.is_closed()).map(|(id, _)| *id).collect();
        let is_cancel_unread = self.batches.iter().skip(1).any(Range::is_empty);
        if has_token && !self.is_exclusive && !is_cancel_unread && (!cancelled.is_empty() || self.batches.is_empty()) {
            self.collect(&cancelled[..cancelled.len().min(CANCELS_MAX)]);
        }
        // Closing the connection cancels its calls too.
        !(self.is_exclusive || self.is_draining) || cancelled.len() < self.open.len()
    }

    /// Writes batches and delivers replies. Ready once the connection is gone.
    pub fn poll(&mut self, context: &mut Context<'_>, backlog: &mut Backlog) -> Poll<()> {
        let error = loop {
            if let Err(error) = ready!(self.connection.poll_input(context)).and_then(|()| self.read(backlog)) {
                break error;
            }
        };
        if !self.open.is_empty() || self.next_id == 0 && !backlog.calls.is_empty() {
            self.drain(Error::new("unreachable", &error.message), backlog);
        }
        take(&mut self.open).into_values().for_each(|call| call.end(Err(error.clone())));
        Poll::Ready(())
    }

    fn read(&mut self, backlog: &mut Backlog) -> Result<()> {
        loop {
            let searched = self.connection.decoder.body.len();
            let is_complete = self.connection.advance()?;
            if self.connection.decoder.head.status == 200
                && let Some(end) = memchr::memrchr(b'\n', &self.connection.decoder.body[searched..])
            {
                let lines = self.connection.take(searched + end + 1);
                self.deliver(&lines, backlog)?;
            }
            if !is_complete {
                return Ok(());
            }
            let ids = self.batches.pop_front().ok_or_else(|| Error::bad_response("a response without a request"))?;
            if let Err(error) = self.connection.finish() {
                self.handle_refusal(ids, error, backlog);
            }
            if self.connection.decoder.head.closes {
                // The broker has not read the later batches.
                for ids in take(&mut self.batches) {
                    backlog.calls.extend(self.open.extract_if(ids, |_, _| true).map(|(_, call)| call));
                }
                return Err(Error::new("connection_lost", "the broker has closed the connection"));
            }
        }
    }

    fn deliver(&mut self, lines: &Bytes, backlog: &mut Backlog) -> Result<()> {
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', lines) {
            let text = &lines[std::mem::replace(&mut start, end + 1)..end];
            let line: Line<'_> = parse(text)?;
            if line.stopping && !std::mem::replace(&mut self.is_draining, true) {
                self.brokers.fail_over(&self.connection.endpoint);
            }
            let result: Result<Bytes> = match (line.reply, line.status) {
                (Some(reply), _) => Ok(lines.slice_ref(reply.get().as_bytes())),
                (None, None) => Ok(Bytes::from_static(b"null")),
                (None, Some(_)) => Err(parse::<Outcome>(text)?.into()),
            };
            let Some(call) = line.id.and_then(|id| self.open.remove(&id)) else { continue };
            match result {
                Err(error) if error.is_not_sent => {
                    backlog.delayed.push(call);
                    backlog.failures.get_or_insert((0, error));
                }
                Err(error) if error.is_unserved() => {
                    backlog.calls.push_back(call);
                    self.drain(error, backlog);
                }
                result => {
                    call.end(result);
                    backlog.woken += 1;
                    (backlog.failures, backlog.has_renewed) = (None, false);
                }
            }
        }
        Ok(())
    }

    fn drain(&mut self, cause: Error, backlog: &mut Backlog) {
        if !std::mem::replace(&mut self.is_draining, true) {
            self.brokers.fail_over(&self.connection.endpoint);
            backlog.note_failure(cause);
        }
    }

    /// A broker pushes nothing of a batch that it refuses. A proxy's 5xx makes no such promise.
    fn handle_refusal(&mut self, ids: Range<u64>, error: Error, backlog: &mut Backlog) {
        if self.brokers.token.may_cure(&error) {
            // Once there is a new token, a batch or a sweep collects the earlier calls.
            backlog.calls.extend(self.open.extract_if(ids, |_, _| true).map(|(_, call)| call));
            backlog.refusal = Some(error);
            return;
        }
        let count = ids.end - ids.start;
        for (_, call) in self.open.extract_if(ids, |_, _| true) {
            match error.status {
                _ if error.is_unserved() => backlog.calls.push_back(call),
                Some(400 | 403 | 413) if count > 1 => backlog.calls.push_back(OpenCall { goes_alone: true, ..call }),
                _ => call.end(Err(error.clone())),
            }
        }
        if error.is_transient {
            self.drain(error, backlog);
        }
        // If an empty batch is refused too, the next sweep tries again.
        if count > 0 && self.batches.is_empty() && !self.open.is_empty() {
            self.collect(&[]);
        }
    }
}

/// Connects, and finds out whether pipelining reaches the broker: then the first of two empty requests gets a line.
pub(crate) async fn probe(endpoint: &Arc<Endpoint>, route: &str, empty: &[u8]) -> Result<(Connection, bool)> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let mut connection = connect(endpoint, deadline).await?;
    for _ in 0..2 {
        connection.send("POST", route, empty);
    }
    let responses = async {
        let first = connection.response().await?;
        if connection.is_closing() || connection.response().await.is_err() || connection.is_closing() {
            return Ok((connect(endpoint, deadline).await?, false));
        }
        Ok((connection, first.starts_with(br#"{"open":"#)))
    };
    match timeout_at(deadline, responses).await.unwrap_or_else(|_| Err(Error::silent())) {
        Err(error) if error.is_transient && error.status.is_none() => Err(Error::new("unreachable", error.message)),
        result => result,
    }
}
