//! Connections beyond the node's limit. Each gets one response: that of `/livez` if it asks for it, and otherwise 503.
//!
//! A supervisor restarts a broker whose probe fails, so a client that uses up the connections must not make it fail.

use std::{cell::RefCell, collections::VecDeque, future::poll_fn, pin::pin, rc::Rc, time::Duration};

use futures_channel::oneshot::{self, Sender};
use futures_util::future::select;
use queen_listener::net::stream::Stream;
use queen_runtime as rt;
use queen_wire::{
    http::without_blank_lines,
    json::write::Value,
    response::{self, Head},
};

use crate::{
    http::Edge,
    shard::{error::Code, refusal_log},
};

/// How many of a shard's connections may wait for their request. Their descriptors are among those reserved for it.
const WAITING_MAX: usize = 16;

/// How long one may take to send its request, and again to read the response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The most that is read of a request.
const REQUEST_BYTES_MAX: usize = 4096;

/// The connections that wait for their request, the oldest first. Dropping a sender ends that wait.
#[derive(Default)]
pub(super) struct Overflow(RefCell<VecDeque<Sender<()>>>);

impl Overflow {
    /// Answers a connection and closes it. It displaces the oldest one, so silent clients cannot keep a probe out.
    pub(super) fn answer(&self, edge: &Rc<Edge>, mut stream: Stream) {
        let (mut waiting, (place, displaced)) = (self.0.borrow_mut(), oneshot::channel());
        waiting.retain(|place| !place.is_canceled());
        if waiting.len() == WAITING_MAX {
            waiting.pop_front();
        }
        waiting.push_back(place);
        let edge = Rc::clone(edge);
        rt::spawn_local(async move {
            let mut request = Vec::new();
            rt::timeout(TIMEOUT, select(pin!(read_head(&mut stream, &mut request)), displaced)).await;
            let response = response_to(&edge, &stream, without_blank_lines(&request));
            if !stream.is_handshaking() {
                // An empty socket takes so few bytes at once, unless the client is gone.
                rt::timeout(TIMEOUT, poll_fn(|cx| stream.poll_write(cx, &response))).await;
            }
            stream.finish();
        })
        .detach();
    }
}

async fn read_head(stream: &mut Stream, request: &mut Vec<u8>) {
    let mut buffer = [0; REQUEST_BYTES_MAX];
    while !without_blank_lines(request).windows(4).any(|bytes| bytes == b"\r\n\r\n")
        && let room @ 1.. = REQUEST_BYTES_MAX - request.len()
        && let Ok(read @ 1..) = poll_fn(|cx| stream.poll_read(cx, &mut buffer[..room])).await
    {
        request.extend_from_slice(&buffer[..read]);
    }
}

fn response_to(edge: &Edge, stream: &Stream, request: &[u8]) -> Vec<u8> {
    let mut words = request.split(|byte| matches!(byte, b' ' | b'?'));
    let (mut body, mut response) = (Vec::new(), Vec::new());
    let head = if matches!((words.next(), words.next()), (Some(b"GET" | b"HEAD"), Some(b"/livez"))) {
        let (status, append) = edge.liveness();
        Value::new(&mut body).object(append);
        Head::json(status)
    } else {
        edge.metrics.counters_mut().refused += 1;
        let message = "The node has as many connections as QUEEN_HTTP_MAX_CONNECTIONS or `ulimit -n` allows; try again";
        let reason = "the limit of QUEEN_HTTP_MAX_CONNECTIONS or `ulimit -n` is reached";
        refusal_log::warn(refusal_log::address_of(stream), "refused an HTTP connection", reason);
        response::append_error(&mut body, message, Code::Overloaded.word());
        Head { retry_after_s: Code::Overloaded.retry_after_s(), ..Head::json(Code::Overloaded.status()) }
    };
    response::write(&mut response, &Head { keep_alive: false, ..head }, &body);
    if request.starts_with(b"HEAD ") {
        response.truncate(response.len() - body.len());
    }
    response
}
