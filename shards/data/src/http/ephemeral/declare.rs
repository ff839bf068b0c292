//! POST configure, which declares a queue, and DELETE queue.

use std::rc::Rc;

use queen_auth::{Operation, Resource::Topic};
use queen_contracts::{Feature, queries::reads::GetDeclaration};
use queen_ephemeral::Limits;
use queen_ids::QueueKey;
use queen_wire::{
    body::{Options, parse_configure},
    json::write::member,
};
use serde_json::Value;

use super::reads::append_failed;
use crate::{
    http::{
        handler::{ApiError, Call, Code, Edge, HandlerResult, Reply},
        ignored::ignored_line,
    },
    shard::{
        engine::check_not_inbox,
        protocol::{Answer, Ask, ConfigureAsk, Configured, Deleted},
    },
};

impl Edge {
    pub(crate) fn configure(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_configure(call.request.body, call)?;
        check_not_inbox(&body.queue)?;
        let change = call.guard.check(Operation::AlterConfigs, Topic(&body.queue));
        if call.guard.check_create(&body.queue).is_err() {
            change.clone()?;
        }
        let key = QueueKey { tenant: call.tenant, queue: body.queue };
        let ask = Box::new(ConfigureAsk {
            key,
            options_text: body.options_text,
            options: body.options,
            is_amendment: body.is_amendment,
        });
        let defaults = self.engine.borrow().default_limits();
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            if let Err(refusal) = change {
                return Ok(configured_reply(&edge.declared_already(ask).await?.ok_or(refusal)?, &defaults));
            }
            if ask.options.names_sla {
                edge.check_feature("sla", Feature::EphemeralSla).await?;
            }
            if ask.options.sla.is_some_and(queen_sla::Target::is_on_replies) {
                edge.check_feature("sla", Feature::ReplySla).await?;
                edge.check_members_know(ask.key.tenant, Feature::ReplySla).await?;
            }
            if ask.options.sharded.is_some() && !edge.is_sharded(ask.key.tenant, &ask.key.queue) {
                edge.check_feature("sharded", Feature::ShardedQueues).await?;
                edge.check_members_know(ask.key.tenant, Feature::ShardedQueues).await?;
            }
            match edge.ask_owner(Ask::Configure(ask))?.await.answer {
                Answer::Configured(configured) => Ok(configured_reply(&configured, &defaults)),
                Answer::Refused(error) => Err(*error),
                other => unreachable!("asked to configure a queue, got {other:?}"),
            }
        }))
    }

    /// The stored declaration, if this one would not change it.
    async fn declared_already(&self, ask: Box<ConfigureAsk>) -> Result<Option<Configured>, ApiError> {
        let stored = self.store.try_query(GetDeclaration { key: ask.key.clone() })?.await;
        let Some((text, updated_at_ms)) = stored.map_err(|_| store_unavailable())? else { return Ok(None) };
        let [Ok(asked), Ok(stored)] = [&ask.options_text, &text].map(|text| serde_json::from_str(text)) else {
            return Ok(None);
        };
        let is_same = includes(&stored, &asked) && (ask.is_amendment || includes(&asked, &stored));
        Ok(is_same.then(|| Configured { ask, updated_at_ms, failed: Vec::new() }))
    }

    async fn check_feature(&self, option: &str, feature: Feature) -> Result<(), ApiError> {
        match self.confirm_feature(feature).await {
            Some(true) => Ok(()),
            Some(false) => {
                let message = format!("`{option}` needs the store feature {}: {}", feature.name(), feature.remedy());
                Err(ApiError::new(Code::EphemeralBadRequest, message))
            }
            None => Err(store_unavailable()),
        }
    }

    pub(crate) fn delete(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let key = Box::new(QueueKey { tenant: call.tenant, queue: call.queue()? });
        call.guard.check(Operation::Delete, Topic(&key.queue))?;
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            match edge.ask_owner(Ask::Delete(key))?.await.answer {
                Answer::Deleted(deleted) => Ok(deleted_reply(&deleted)),
                Answer::Refused(error) => Err(*error),
                other => unreachable!("asked to delete a queue, got {other:?}"),
            }
        }))
    }
}

fn store_unavailable() -> ApiError {
    ApiError::new(Code::EphemeralUnavailable, "The store is unavailable; try again")
}

/// Whether options have every value of `part`. An absent one is null.
fn includes(options: &Value, part: &Value) -> bool {
    match part {
        Value::Object(members) => members.iter().all(|(name, value)| includes(&options[name], value)),
        value => options == value,
    }
}

/// `{"queue","deleted","declared"}`. If some nodes could not be told, `failed` lists them.
fn deleted_reply(deleted: &Deleted) -> Reply {
    Reply::object(200, |body| {
        member(body, "queue").text(&deleted.key.queue);
        member(body, "deleted").boolean(deleted.existed);
        member(body, "declared").boolean(deleted.was_declared);
        if !deleted.failed.is_empty() {
            append_failed(body, &deleted.failed);
        }
    })
}

/// `{"queue","options","updatedAt"}`, with the options as they were sent. If some nodes could not be told, `failed`
/// lists them.
fn configured_reply(configured: &Configured, defaults: &Limits) -> Reply {
    let header_lines = ignored_line(ineffective_options(&configured.ask.options, defaults)).into();
    let reply = Reply::object(201, |body| {
        member(body, "queue").text(&configured.ask.key.queue);
        member(body, "options").json(configured.ask.options_text.as_bytes());
        member(body, "updatedAt")
            .time_with_ms(configured.updated_at_ms.saturating_mul(1000).try_into().unwrap_or(i64::MAX));
        if !configured.failed.is_empty() {
            append_failed(body, &configured.failed);
        }
    });
    Reply { header_lines, ..reply }
}

/// A note for each option that is stored as it was sent, but does not apply that way on this node.
fn ineffective_options(options: &Options, defaults: &Limits) -> Vec<String> {
    let numbers = [
        ("maxBytes", options.max_bytes, defaults.max_bytes, Some("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES")),
        ("maxLength", options.max_length, defaults.max_length, Some("QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH")),
        ("leaseSeconds", options.lease_seconds, defaults.lease_ms / 1000, None),
        ("retryLimit", options.retry_limit, u64::from(defaults.retry_limit), None),
    ];
    let notes = numbers.into_iter().filter_map(|(name, asked, default, cap)| match (asked?, cap) {
        (0, _) => Some(format!("{name}=0 (it means the default of {default})")),
        (asked, Some(cap)) if asked > default => Some(format!("{name}={asked} ({cap} limits it to {default})")),
        _ => None,
    });
    let is_incomplete = options.window_buffer.is_some_and(|window| (window.ms == 0) != (window.count == 0));
    notes.chain(is_incomplete.then(|| "windowBuffer (it needs both ms and count)".to_owned())).collect()
}
