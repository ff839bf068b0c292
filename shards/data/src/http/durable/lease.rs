//! POST lease/:lease/extend: extends the lease on everything that a pop claimed.

use std::rc::Rc;

use queen_model::{
    id::Uuid,
    request::{ExtendRequest, Extended, Request},
};
use queen_wire::{
    durable::{EXTEND_DEFAULT_S, parse_extend},
    json::write::{Value, member},
};

use super::Plan;
use crate::http::{
    handler::{Call, Edge, Frame, HandlerResult, ResponseBuffer},
    ignored::ignored_body,
};

impl Edge {
    pub(crate) fn extend_lease(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        // Any text is accepted. One that is not a lease id is treated like an expired lease.
        let lease = call.segment(0, "leaseId", |_, _| Ok(()))?;
        // A refusal would let the lease end, and its messages would be processed twice.
        let seconds = parse_extend(call.request.body, call).unwrap_or_else(|fault| {
            call.add_header_lines(&ignored_body(&fault, "the extension is 60 seconds"));
            EXTEND_DEFAULT_S
        });
        let request = ExtendRequest {
            tenant: call.tenant,
            lease: Uuid::parse(&lease),
            seconds,
            clearance: call.guard.clearance(),
        };
        self.serve_from_store(call, Request::Extend(request), Plan::Extend(lease))
    }
}

/// The status is always 200. The expiry has three names, for three generations of clients.
pub(super) fn write(lease: &str, extended: Extended, frame: &Frame, out: &mut ResponseBuffer) {
    out.object(frame, 200, |body| {
        member(body, "leaseId").text(lease);
        member(body, "success").boolean(extended.renewed > 0);
        member(body, "renewed").number(extended.renewed.into());
        for name in ["newExpiresAt", "expiresAt", "lease_expires_at"] {
            member(body, name).or_null(extended.until_us, Value::time_with_us);
        }
    });
}
