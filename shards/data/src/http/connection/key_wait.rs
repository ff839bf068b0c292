//! Requests that wait for a signing key: the key of their token is still being fetched.
//!
//! The connection keeps a copy of the request and handles it again once the fetch has ended. Until then it reads
//! nothing. Other connections are not affected.
//!
//! A copy is handled in slices. So a small request that [needs them](super::large) comes here too, and waits for no fetch.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use queen_listener::net::requests::Reservation;
use queen_runtime as rt;
use queen_wire::http::{Method, Request, browser::Provenance};

use super::{Abort, Connection, Frame, Next, ResponseBuffer, lack_of_room, large::Weight, timing::Handled};
use crate::{
    http::{Edge, call::HandlerOutcome},
    shard::error::{ApiError, Code},
};

/// How long a request waits for its key. This is shorter than the timeouts of clients.
pub(super) const KEY_TIMEOUT: Duration = Duration::from_secs(5);

/// How often to check whether the key fetch has ended. Such a wait is rare: keys change a few times a year.
pub(super) const KEY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A copy of a request whose token has not been verified yet.
pub(super) struct UnverifiedRequest {
    started: Instant,
    /// The request can be handled once this many key fetches have ended.
    until: u64,
    method: Method,
    path: String,
    query: Option<String>,
    keep_alive: bool,
    http10: bool,
    tenant: Option<Vec<u8>>,
    authorization: Option<Vec<u8>>,
    /// Its sender has passed the check, so only the response needs this.
    allowed_origin: Option<String>,
    conditions: Option<Vec<u8>>,
    body: Vec<u8>,
    weight: Weight,
    _memory: Reservation,
}

impl UnverifiedRequest {
    /// Copies a request.
    ///
    /// # Errors
    ///
    /// When the node's budget for requests has no room for it.
    pub(super) fn new(
        edge: &Rc<Edge>,
        request: &Request<'_>,
        weight: Weight,
        started: Instant,
        until: u64,
    ) -> Result<Self, ApiError> {
        let pieces = [
            request.conditions.map_or(0, <[u8]>::len),
            request.path.len(),
            request.query.map_or(0, str::len),
            request.body.len(),
        ];
        let mut memory = edge.requests.reservation();
        if !memory.try_resize(pieces.iter().sum::<usize>() + request.authorization.map_or(0, <[u8]>::len)) {
            return Err(ApiError::buffered());
        }
        Ok(Self {
            started,
            until,
            method: request.method,
            path: request.path.to_owned(),
            query: request.query.map(str::to_owned),
            keep_alive: request.keep_alive,
            http10: request.http10,
            tenant: request.tenant.map(<[u8]>::to_owned),
            authorization: request.authorization.map(<[u8]>::to_owned),
            allowed_origin: edge.allowed_origin(request).map(str::to_owned),
            conditions: request.conditions.map(<[u8]>::to_owned),
            body: request.body.to_owned(),
            weight,
            _memory: memory,
        })
    }

    fn request(&self) -> Request<'_> {
        Request {
            method: self.method,
            path: &self.path,
            query: self.query.as_deref(),
            keep_alive: self.keep_alive,
            http10: self.http10,
            tenant: self.tenant.as_deref(),
            authorization: self.authorization.as_deref(),
            upgrade: None,
            websocket_key: None,
            is_websocket_13: None,
            provenance: Provenance {
                origin: self.allowed_origin.as_deref().map(str::as_bytes),
                ..Provenance::default()
            },
            conditions: self.conditions.as_deref(),
            body: &self.body,
        }
    }
}

/// Whether `until` key fetches have ended.
pub(super) fn is_fetch_done(edge: &Edge, until: u64) -> bool {
    let keys = edge.node.auth.as_ref().and_then(|auth| auth.keys.as_ref());
    keys.is_none_or(|keys| keys.fetches_done() >= until)
}

/// The error for a request that has waited for its key in vain.
pub(super) fn key_is_missing() -> ApiError {
    ApiError::new(Code::AuthUnavailable, "The token's signing key is still being fetched; try again")
}

impl Connection {
    /// Waits for the signing key of a request's token, then handles the request.
    pub(super) async fn await_key(&mut self, mut unverified: Box<UnverifiedRequest>) -> Result<(), Abort> {
        self.timer.disarm();
        let deadline = unverified.started + KEY_TIMEOUT;
        loop {
            while !is_fetch_done(&self.edge, unverified.until)
                && Instant::now() < deadline
                && !self.edge.node.is_stopping()
            {
                rt::sleep(KEY_POLL_INTERVAL).await;
            }
            self.take_turns_as_sender(&unverified.request());
            let mut handled = HandlerOutcome::Done;
            Box::pin(self.in_slices(|this, out| handled = this.handle_again(&unverified, out))).await?;
            match handled {
                HandlerOutcome::Done => return Ok(()),
                HandlerOutcome::Pending(pending) => {
                    self.copies.set_ephemeral(unverified.weight.is_ephemeral);
                    self.copies.resize(pending.memory_bytes(unverified.weight.bytes));
                    self.next = Next::AwaitResponse(Box::new(pending));
                    return Ok(());
                }
                HandlerOutcome::KeyPending { until } => unverified.until = until,
            }
        }
    }

    /// Handles the request again, and writes its response if that is complete. Refuses the request if it still has no
    /// key, and its timeout is over or the node is stopping.
    fn handle_again(&mut self, unverified: &UnverifiedRequest, out: &mut ResponseBuffer) -> HandlerOutcome {
        let edge = Rc::clone(&self.edge);
        let (request, now) = (unverified.request(), Instant::now());
        // The copies that were admitted together with this one have since been charged for their items.
        if let Some(refusal) = lack_of_room(&edge, unverified.weight) {
            out.reply(&Frame::last(now), &refusal.into());
            self.next = Next::Close;
            return HandlerOutcome::Done;
        }
        let (route, mut handled) = edge.handle(&request, None, now, &self.stream, (&self.tenant, &self.client), out);
        if let HandlerOutcome::Pending(pending) = &handled {
            let times = Handled { request: &request, route, started: now, ended: Instant::now() };
            self.timing.parked(&edge, &self.stream, &times, pending);
        }
        let mut keep_alive = unverified.keep_alive;
        let is_last_try = now >= unverified.started + KEY_TIMEOUT || edge.node.is_stopping();
        if is_last_try && matches!(handled, HandlerOutcome::KeyPending { .. }) {
            out.reply(&Frame::last(now), &key_is_missing().into());
            keep_alive = false;
            handled = HandlerOutcome::Done;
        }
        if matches!(handled, HandlerOutcome::Done) {
            edge.metrics.observe_request(route as usize, unverified.started.elapsed());
            self.next = self.next_after_wait(keep_alive && !edge.node.is_stopping());
        }
        handled
    }
}
