//! DELETE of a queue and everything in it.

use std::{rc::Rc, sync::Arc};

use queen_auth::Operation;
use queen_model::request::Request;
use queen_wire::json::write::member;

use super::Plan;
use crate::http::handler::{Call, Edge, Frame, HandlerResult, ResponseBuffer};

impl Edge {
    pub(crate) fn durable_delete(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let queue = call.durable_queue(Operation::Delete)?;
        let request = Request::Delete { tenant: call.tenant, queue: Arc::clone(&queue) };
        self.serve_from_store(call, request, Plan::Delete(queue))
    }
}

/// The status is always 200, also if the queue did not exist.
pub(super) fn write(queue: &str, existed: bool, frame: &Frame, out: &mut ResponseBuffer) {
    out.object(frame, 200, |body| {
        member(body, "deleted").boolean(existed);
        member(body, "existed").boolean(existed);
        member(body, "queue").text(queue);
        if !existed {
            member(body, "message").plain("There is no such queue");
        }
    });
}
