//! Requests and responses that are too large for one poll. The same code serves them, but [in slices](rt::sliced_in_parts),
//! and with a response buffer of their own, because other connections use the shard's during the pauses.
//!
//! A binary body can be small and unpack to much. It is only known for one once it is here, and is then served from a
//! [copy](super::key_wait).

use std::{future::poll_fn, task::Poll};

use queen_coop as coop;
use queen_runtime as rt;
use queen_wire::{
    binary::{Form, Packed},
    http::{Limits, Request},
};

use super::{Abort, Connection, Pace, ResponseBuffer};
use crate::http::routes::{RouteMatch, resolve};

/// What a request's body amounts to.
#[derive(Clone, Copy)]
pub(super) struct Weight {
    /// Its size, or what it unpacks to if that is more.
    pub(super) bytes: usize,
    /// Whether it is binary, and takes more than one poll.
    pub(super) needs_slices: bool,
    pub(super) is_ephemeral: bool,
}

/// Whether a request with this target is for ephemeral queues, as far as the budget for requests is concerned.
pub(super) fn is_ephemeral(target: &[u8]) -> bool {
    target.starts_with(b"/api/v1/ephemeral/")
}

impl Weight {
    /// It may pause.
    pub(super) fn of(request: &Request<'_>, limits: &Limits) -> Self {
        let (body, is_ephemeral) = (request.body, is_ephemeral(request.path.as_bytes()));
        let packed = Form::of(body).and_then(|form| coop::pausable(|| Packed::read(body, form)).ok());
        // Any other is refused before it is unpacked.
        let packed = packed.filter(|packed| packed.unpacked_bytes() <= limits.body_bytes_max);
        packed.map_or(Self { bytes: body.len(), needs_slices: false, is_ephemeral }, |packed| Self {
            bytes: body.len().max(packed.unpacked_bytes() as usize),
            needs_slices: packed.units() > rt::budget_units(),
            is_ephemeral,
        })
    }
}

impl Connection {
    /// Serves the complete requests in the connection's own buffer, or makes room there for the rest of one.
    pub(super) async fn serve_large(&mut self) -> Result<(), Abort> {
        if let Some(request) = self.input.decoder.head(&self.input.bytes) {
            self.take_turns_as_sender(&request);
        }
        self.in_slices(|this, out| {
            if let Some(capacity) = this.input.next_capacity() {
                if !this.input.reserve(capacity, &this.edge.limits) {
                    return this.refuse(out);
                }
                let bytes = &mut this.input.bytes;
                coop::pausable(|| coop::grow(bytes, capacity));
            }
            this.serve_input(Pace::InSlices, out);
        })
        .await
    }

    /// Runs `respond` as bulk work, and sends what it has written.
    pub(super) async fn in_slices(
        &mut self,
        respond: impl FnOnce(&mut Self, &mut ResponseBuffer),
    ) -> Result<(), Abort> {
        let mut out = ResponseBuffer::default();
        rt::sliced_in_parts(usize::MAX, || respond(self, &mut out)).await;
        self.edge.out.borrow_mut().count_refusals_of(&out);
        poll_fn(|cx| Poll::Ready(self.send(cx, &mut out))).await
    }

    /// Finds the tenant before the request waits for its turn. Behind a proxy it may differ from that of the one before.
    pub(super) fn take_turns_as_sender(&self, request: &Request<'_>) {
        if let RouteMatch::Route { route, .. } = resolve(request.method, request.path)
            && let Ok(caller) = self.edge.caller_of(request, route, &self.stream, &self.client)
            && let Ok(tenant) = self.edge.tenant_of(&caller, route, request)
        {
            rt::name_task(route.name());
            rt::set_tenant(tenant.turn_key());
        }
    }
}
