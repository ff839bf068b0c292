//! GET of one timer with its payload, and of a queue's timers.

use std::{rc::Rc, sync::Arc};

use queen_auth::Operation;
use queen_model::{
    request::Request,
    timer::{TimerLoad, TimerName, TimerRow, TimersFound},
};
use queen_wire::{
    body::BodyError,
    durable::{TimerFault, check_timer_key},
    json::write::{Value, member},
    name,
    target::Query,
};

use super::{super::render::append_headers, TimerRefusal};
use crate::http::{
    durable::{Plan, keys::error_reply, paging::rows_wanted},
    handler::{Call, Code, Edge, Frame, HandlerResult, ResponseBuffer, Route, append_array},
};

/// What the response needs from the request.
pub(in crate::http::durable) enum TimerReadPlan {
    Peek(TimerName),
    List,
}

impl Call<'_> {
    /// The timer that the path names.
    pub(super) fn timer_name(&self) -> Result<TimerName, BodyError> {
        let queue = self.path_segment(0, "queue", name::check_queue)?.unwrap_or_default();
        Ok(TimerName { queue, key: self.path_segment(1, "timerKey", check_timer_key)?.unwrap_or_default() })
    }
}

impl Edge {
    pub(crate) fn read_timers(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        match plan(call) {
            Ok((load, plan)) => {
                call.durable_queue(Operation::Read)?;
                self.serve_from_store(call, Request::Timers(load), Plan::TimerRead(plan))
            }
            Err(fault) => Ok(call.reply(out, &TimerRefusal::from(&TimerFault::from(fault)).reply())),
        }
    }
}

fn plan(call: &Call<'_>) -> Result<(TimerLoad, TimerReadPlan), BodyError> {
    let name = call.timer_name()?;
    if call.frame.route == Route::PeekTimer {
        return Ok((TimerLoad::Peek(call.tenant, name.clone()), TimerReadPlan::Peek(name)));
    }
    let query = Query::new(call.request.query);
    let after = query.once("after")?.filter(|after| !after.is_empty());
    let after = after.map(|after| check_timer_key("after", &after).map(|()| Arc::from(&*after))).transpose()?;
    let page = TimerLoad::Page { tenant: call.tenant, queue: name.queue, after, limit: rows_wanted(&query)? };
    Ok((page, TimerReadPlan::List))
}

impl TimerReadPlan {
    pub(in crate::http::durable) fn write(&self, found: &TimersFound, frame: &Frame, out: &mut ResponseBuffer) {
        if let (Self::Peek(_), [TimerRow { unreadable: Some(why), .. }]) = (self, &found.rows[..]) {
            return out.reply(frame, &error_reply(Code::TimersUnavailable, "unreadable", why));
        }
        out.object(frame, 200, |body| match self {
            Self::Peek(name) => {
                member(body, "found").boolean(!found.rows.is_empty());
                let Some(row) = found.rows.first() else { return append_name(body, name) };
                append_row(body, row);
                let record = row.record();
                member(body, "payload").base64(record.payload);
                append_headers(body, &record);
            }
            Self::List => {
                append_array(body, "rows", &found.rows, append_row);
                member(body, "truncated").boolean(found.more);
                let last = found.rows.last().filter(|_| found.more);
                member(body, "nextAfter").or_null(last, |value, row| value.text(&row.name.key));
            }
        });
    }
}

fn append_name(body: &mut Vec<u8>, name: &TimerName) {
    member(body, "queue").text(&name.queue);
    member(body, "timerKey").text(&name.key);
}

fn append_row(body: &mut Vec<u8>, row: &TimerRow) {
    append_name(body, &row.name);
    member(body, "partition").text(&row.message.partition);
    member(body, "deliverAt").time_with_us(row.deliver_us);
    member(body, "txn").text(&row.message.transaction_id);
    member(body, "messageId").plain(row.message_id().text());
    member(body, "payloadZstd").boolean(false);
    member(body, "encrypted").boolean(row.is_encrypted);
    member(body, "producerSub").or_null(row.message.sub.as_deref(), Value::text);
    member(body, "attempts").number(row.attempts.into());
    member(body, "lastError").or_null(row.last_error.as_deref(), Value::text);
    member(body, "claimed").boolean(false);
    member(body, "createdAt").time_with_us(row.created_us);
    member(body, "updatedAt").time_with_us(row.due.written_us);
}
