//! Registers and deletes queries. State is removed in steps, so that no commit waits for long.

use std::{rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::{
    reads::FindStream,
    writes::{ClearState, PutStream, RemoveStream},
};
use queen_model::stream::{QUERIES_MAX, StreamId, StreamQuery};
use queen_wire::{durable::streams::parse_query, json::write::member, name};

use super::Caller;
use crate::http::{
    durable::new_id,
    handler::{ApiError, Call, Code, Edge, HandlerResult, Reply},
};

/// How often a registration is tried while others change the same query.
const TRIES_MAX: usize = 4;

impl Edge {
    pub(crate) fn register_stream(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_query(call.request.body, call).map_err(ApiError::bad_request)?;
        let query = StreamQuery {
            id: new_id(),
            tenant: call.tenant,
            name: body.name.into(),
            source_queue: body.source_queue.into(),
            config_hash: body.config_hash.into(),
        };
        call.guard.check_consume(&query.source_queue, &query.group())?;
        call.guard.check_queues(Operation::Write, body.sink_queue.as_deref())?;
        let (edge, caller, reset) = (Rc::clone(self), Caller::of(call), body.reset);
        Ok(call.respond_with(async move { edge.register(&caller, query, reset).await }))
    }

    /// The id of `new` only counts if there is no query with its name.
    async fn register(&self, caller: &Caller, new: StreamQuery, reset: bool) -> Result<Reply, ApiError> {
        self.check_streams_feature().await?;
        let mut is_known = false;
        for _ in 0..TRIES_MAX {
            let old = self.query(FindStream { tenant: new.tenant, name: Arc::clone(&new.name) }).await?;
            let query = StreamQuery { id: old.as_ref().map_or(new.id, |old| old.id), ..new.clone() };
            is_known = old.is_some();
            caller.check(old.as_ref(), Operation::Read)?;
            caller.guard.checklist.require_all()?;
            match &old {
                None => self.check_durable_storage(new.tenant, new.bytes().cast_unsigned())?,
                Some(old) => {
                    if reset {
                        // The old hash stays until the state is gone, so an interrupted reset has to be asked for again.
                        self.clear_state(old.id).await?;
                    } else if old.config_hash != new.config_hash {
                        return Ok(changed(old));
                    }
                }
            }
            if old.as_ref() == Some(&query)
                || self.query(PutStream { query: query.clone(), replaced_hash: old.map(|old| old.config_hash) }).await?
            {
                return Ok(registered(&query, query.id == new.id, reset));
            }
        }
        Err(if is_known {
            ApiError::overloaded("Other registrations keep changing this query")
        } else {
            let message =
                format!("The tenant has {QUERIES_MAX} queries; delete some with DELETE /streams/v1/queries/NAME");
            ApiError::new(Code::StreamLimit, message)
        })
    }

    pub(crate) fn delete_stream(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let name = call.segment(0, "name", name::check)?;
        call.guard.check(Operation::Delete, Resource::Group(&StreamQuery::group_of(&name)))?;
        let (edge, caller) = (Rc::clone(self), Caller::of(call));
        Ok(call.respond_with(async move {
            let query = edge.query(FindStream { tenant: caller.tenant, name: Arc::clone(&name) }).await?;
            caller.check(query.as_ref(), Operation::Delete)?;
            if let Some(query) = &query {
                caller.guard.checklist.require_all()?;
                // Nothing finds the state without the query. The second round takes what cycles have written meanwhile.
                edge.clear_state(query.id).await?;
                edge.query(RemoveStream { id: query.id }).await?;
                edge.clear_state(query.id).await?;
            }
            Ok(Reply::object(200, |body| {
                member(body, "success").boolean(true);
                member(body, "name").text(&name);
                member(body, "deleted").boolean(query.is_some());
            }))
        }))
    }

    async fn clear_state(&self, query: StreamId) -> Result<(), ApiError> {
        while self.query(ClearState { query }).await? {}
        Ok(())
    }
}

fn registered(query: &StreamQuery, is_fresh: bool, reset: bool) -> Reply {
    Reply::object(200, |body| {
        member(body, "success").boolean(true);
        member(body, "query_id").plain(query.id.text());
        member(body, "name").text(&query.name);
        member(body, "config_hash").text(&query.config_hash);
        member(body, "fresh").boolean(is_fresh);
        member(body, "reset").boolean(reset && !is_fresh);
    })
}

fn changed(StreamQuery { name, config_hash, .. }: &StreamQuery) -> Reply {
    let error = format!(
        "config_hash mismatch: the state of the query {name:?} was made by other operators, with the hash {config_hash:?}; \
         register with `reset` to delete that state, or under another name"
    );
    Reply::with_code(Some(Code::StreamChanged), |body| {
        member(body, "success").boolean(false);
        member(body, "error").text(&error);
        member(body, "code").plain(Code::StreamChanged.word());
    })
}
