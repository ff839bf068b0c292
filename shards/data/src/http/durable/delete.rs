//! DELETE of a queue and everything in it.

use std::{rc::Rc, sync::Arc};

use queen_model::request::Request;
use queen_wire::json::write::{Value, member};

use super::Plan;
use crate::{
    http::{
        Edge,
        connection::{Frame, ResponseBuffer},
        dispatch::{Call, HandlerOutcome},
    },
    shard::error::ApiError,
};

/// The queue to delete.
pub(super) struct DeletePlan(Arc<str>);

impl Edge {
    pub(crate) fn durable_delete(self: &Rc<Self>, call: &Call<'_>) -> Result<HandlerOutcome, ApiError> {
        let queue = call.durable_queue()?;
        let request = Request::Delete { tenant: call.tenant, queue: Arc::clone(&queue) };
        self.serve_from_store(call, request, Plan::Delete(DeletePlan(queue)))
    }
}

impl DeletePlan {
    /// The status is always 200, also if the queue did not exist.
    pub(super) fn write(&self, existed: bool, frame: &Frame, out: &mut ResponseBuffer) {
        out.with_body(frame, 200, |body| {
            Value::new(body).object(|body| {
                member(body, "deleted").boolean(existed);
                member(body, "existed").boolean(existed);
                member(body, "queue").text(&self.0);
                if !existed {
                    member(body, "message").plain("There is no such queue");
                }
            });
        });
    }
}
