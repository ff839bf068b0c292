//! The ids by which requests demand the very queues that they have seen, and not new ones with the same names.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::{QueueId, Uuid},
    request::{Answer, QueueIds, Request},
    row::QueueRow,
};
use queen_wire::{body::BodyError, durable};

use crate::{
    http::handler::{ApiError, Edge},
    shard::protocol::payload_of,
};

/// Reads an id in the member or parameter `field`.
pub(super) fn parse_id(field: &'static str, text: &str) -> Result<Uuid, BodyError> {
    Uuid::parse(text).ok_or(BodyError::Wrong { field: field.into(), expected: "an id, which is a UUID" })
}

/// Reads an id, if there is one.
pub(super) fn parse_optional_id(field: &'static str, text: Option<&str>) -> Result<Option<Uuid>, ApiError> {
    text.map(|text| parse_id(field, text)).transpose().map_err(ApiError::bad_request)
}

/// Reads the ids of `ifQueueIds`.
pub(super) fn parse_queue_ids(ids: &durable::QueueIds<'_>) -> Result<QueueIds, BodyError> {
    ids.iter().map(|(queue, id)| Ok((Arc::from(&**queue), parse_id("ifQueueIds.*", id)?))).collect()
}

impl Edge {
    /// Reads a queue's row. `None` if there is no such queue, or if it has another id than the given one.
    pub(super) async fn queue_row(
        &self,
        tenant: TenantId,
        name: &Arc<str>,
        id: Option<QueueId>,
    ) -> Result<Option<Box<QueueRow>>, ApiError> {
        let row = payload_of!(Answer::Queue, self.ask_log(Request::Queue { tenant, name: Arc::clone(name) }).await?);
        Ok(row.filter(|row| id.is_none_or(|id| id == row.id)))
    }
}
