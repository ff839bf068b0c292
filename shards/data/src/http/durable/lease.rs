//! POST lease/:lease/extend: extends the lease on everything that a pop claimed.

use std::{rc::Rc, sync::Arc};

use queen_model::{
    id::Uuid,
    request::{ExtendRequest, Extended, Request},
};
use queen_wire::{
    durable::{EXTEND_DEFAULT_S, parse_extend},
    json::write::{Value, member},
};

use super::Plan;
use crate::{
    http::{
        Edge,
        connection::{Frame, ResponseBuffer},
        dispatch::{Call, HandlerOutcome},
        ignored::ignored_body,
    },
    shard::error::ApiError,
};

/// The lease id as it is in the path, which may be any text.
pub(super) struct ExtendPlan(Arc<str>);

impl Edge {
    pub(crate) fn extend_lease(self: &Rc<Self>, call: &Call<'_>) -> Result<HandlerOutcome, ApiError> {
        // Any text is accepted. One that is not a lease id is treated like an expired lease.
        let lease = call.path_segment(0, "leaseId", |_, _| Ok(())).map_err(|fault| ApiError::bad_request(&fault))?;
        let lease = lease.expect("the route has a lease in its path");
        // A refusal would let the lease end, and its messages would be processed twice.
        let seconds = parse_extend(call.request.body, call).unwrap_or_else(|fault| {
            call.add_header_lines(&ignored_body(&fault, "the extension is 60 seconds"));
            EXTEND_DEFAULT_S
        });
        let request = ExtendRequest { tenant: call.tenant, lease: Uuid::parse(&lease), seconds };
        self.serve_from_store(call, Request::Extend(request), Plan::Extend(ExtendPlan(lease)))
    }
}

impl ExtendPlan {
    /// The status is always 200. The expiry has three names, for three generations of clients.
    pub(super) fn write(&self, extended: Extended, frame: &Frame, out: &mut ResponseBuffer) {
        out.with_body(frame, 200, |body| {
            Value::new(body).object(|body| {
                member(body, "leaseId").text(&self.0);
                member(body, "success").boolean(extended.renewed > 0);
                member(body, "renewed").number(extended.renewed.into());
                for name in ["newExpiresAt", "expiresAt", "lease_expires_at"] {
                    member(body, name).or_null(extended.until_us, Value::time_with_us);
                }
            });
        });
    }
}
