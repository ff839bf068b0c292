//! Limits a list to the queues on which its client may do something.

use queen_ids::TenantId;
use queen_model::clearance::{Clearance, Operation, Resource};
use queen_runtime as rt;
use tokio_postgres::types::Type;

use super::values::{Id, get};
use crate::connection::session::{QueryError, Session, Sql};

const QUEUES: Sql = Sql { text: "SELECT id, name FROM queen.queue WHERE tenant = $1", types: &[Type::UUID] };

/// The condition that the queue with this id is among the [`allowed_queues`] in a parameter. With `ANY`, the server would go
/// through them for each row.
macro_rules! is_allowed {
    ($id:expr, $parameter:literal) => {
        concat!("(", $parameter, " IS NULL OR ", $id, " IN (SELECT unnest(", $parameter, ")))")
    };
}
pub(super) use is_allowed;

/// The ids of the tenant's queues on which a client may do something. `None` stands for all.
pub(super) async fn allowed_queues(
    session: &Session,
    tenant: TenantId,
    clearance: &Clearance,
    operation: Operation,
) -> Result<Option<Vec<Id>>, QueryError> {
    if !clearance.is_limited() {
        return Ok(None);
    }
    let mut ids = Vec::new();
    for row in session.query(&QUEUES, &[&Id::from(tenant)]).await? {
        if clearance.allows(operation, Resource::Topic(get(&row, 1)?)) {
            ids.push(get(&row, 0)?);
        }
        rt::yield_if_spent().await;
    }
    Ok(Some(ids))
}
