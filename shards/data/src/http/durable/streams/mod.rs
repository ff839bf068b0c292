//! The routes of [streams](queen_model::stream), and what they share: finding a query, and the rights on it.
//!
//! A query belongs to those who may read its source queue and its [group](StreamQuery::group).
//!
//! What names something that is not there is answered with 200 and `"success":false`. The published clients take a 404 to mean that
//! the broker lacks the route.

mod claim;
mod cycle;
mod queries;
mod state;

use queen_auth::{Operation, Resource};
use queen_contracts::{Feature, queries::reads::GetStream};
use queen_ids::TenantId;
use queen_model::{
    id::Uuid,
    request::Failure,
    stream::{StreamId, StreamQuery},
};
use queen_wire::json::write::member;

use crate::http::handler::{ApiError, Call, Code, Edge, Guard, Reply, Right};

/// Who has sent a request, for its task.
struct Caller {
    tenant: TenantId,
    guard: Guard,
}

impl Caller {
    fn of(call: &Call<'_>) -> Self {
        Self { tenant: call.tenant, guard: call.guard.clone() }
    }

    /// Checks that it may read the source of a query, and do `operation` with its group. The error has none of their names.
    fn check(&self, query: Option<&StreamQuery>, operation: Operation) -> Result<(), ApiError> {
        let needs = |operation, what| Err(ApiError::failed(&Failure::needs(operation, what)));
        let (query, clearance) = (query.filter(|_| self.guard.has_limits()), self.guard.clearance());
        if query.is_some_and(|query| !clearance.allows(Operation::Read, Resource::Topic(&query.source_queue))) {
            needs(Operation::Read, "the Topic that the query consumes")
        } else if query.is_some_and(|query| !clearance.allows(operation, Resource::Group(&query.group()))) {
            needs(operation, "the Group that is named `streams.` and the query's name")
        } else {
            self.guard.checklist.tick(Right::Stream(operation));
            Ok(())
        }
    }
}

fn parse_id(field: &str, text: &str) -> Result<Uuid, ApiError> {
    Uuid::parse(text)
        .ok_or_else(|| ApiError::bad_request(format_args!("`{field}` must be an id that the broker has given, a UUID")))
}

/// The response to a valid request that has had no effect.
fn unsuccessful(reason: &str, error: &str) -> Reply {
    Reply::object(200, |body| {
        member(body, "success").boolean(false);
        member(body, "reason").plain(reason);
        member(body, "error").text(error);
    })
}

fn unknown_query() -> Reply {
    unsuccessful("unknown_query", "there is no query with this `query_id`; register it with POST /streams/v1/queries")
}

impl Edge {
    async fn check_streams_feature(&self) -> Result<(), ApiError> {
        match self.confirm_feature(Feature::Streams).await {
            Some(true) => Ok(()),
            Some(false) => {
                let message =
                    format!("The store feature `{}` is off: {}", Feature::Streams.name(), Feature::Streams.remedy());
                Err(ApiError::new(Code::StreamsDisabled, message))
            }
            None => Err(ApiError::new(Code::StoreUnavailable, "the store cannot tell whether it may have streams")),
        }
    }

    /// The query with an id, if the caller's tenant has it. The caller must be allowed to run it.
    async fn stream_query(&self, caller: &Caller, id: StreamId) -> Result<Option<StreamQuery>, ApiError> {
        self.check_streams_feature().await?;
        let query = self.query(GetStream { id }).await?.filter(|query| query.tenant == caller.tenant);
        caller.check(query.as_ref(), Operation::Read)?;
        if query.is_none() {
            caller.guard.checklist.waive();
        }
        Ok(query)
    }
}
