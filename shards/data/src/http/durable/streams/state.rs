//! Reads the state of a partition, and lists the partitions that have some.

use std::{collections::BTreeSet, rc::Rc};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::reads::{ListStatePartitions, ReadState, STATE_PAGE_BYTES};
use queen_coop as coop;
use queen_model::{
    request::Failure,
    stream::{StateOwner, StatePartition, StateRow, StateSelection, Unreadable},
};
use queen_wire::{
    durable::streams::{STATE_VALUE_BYTES_MAX, StateRead, parse_partition_page, parse_state_read},
    json::write::member,
};

use super::{Caller, parse_id, unknown_query};
use crate::http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, append_array};

/// The most bytes of state in one response. Clients know no pages, and would take a part for the whole.
const READ_BYTES_MAX: i64 = 2 * STATE_VALUE_BYTES_MAX as i64;

/// A read may have this many bytes however small the budget for unsent responses is.
const READ_BYTES_MIN: usize = 8 << 20;

/// The memory of a listed partition with the longest names, as a row and in the response.
const PARTITION_BYTES: usize = 8 << 10;

/// Size in bytes of a rendered row without its key and value.
const ROW_BYTES: usize = 72;

impl Edge {
    pub(crate) fn read_stream_state(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_state_read(call.request.body, call).map_err(ApiError::bad_request)?;
        let (query, partition) = (parse_id("query_id", &body.query_id)?, parse_id("partition_id", &body.partition_id)?);
        let ranges = coop::pausable(|| ranges(&body)).into();
        let selection = StateSelection { owner: StateOwner { query, partition }, ranges, ripe_at: body.ripe_at };
        let (edge, caller) = (Rc::clone(self), Caller::of(call));
        Ok(call.respond_with_items(selection.ranges.len(), async move {
            if edge.stream_query(&caller, query).await?.is_none() {
                return Ok(unknown_query());
            }
            edge.check_partition(&caller.guard, caller.tenant, partition, &[Operation::Read]).await?;
            edge.state_reply(selection).await
        }))
    }

    /// Every cycle reads its state, which is mostly small. Only a large one waits for its turn among the large reads.
    async fn state_reply(&self, selection: StateSelection) -> Result<Reply, ApiError> {
        let room_bytes = self.node.config.list_bytes_max().max(READ_BYTES_MIN);
        let read_bytes_max = READ_BYTES_MAX.min(room_bytes as i64);
        for max_bytes in [STATE_PAGE_BYTES, read_bytes_max] {
            let read = self.store.query_with_room(ReadState { selection: selection.clone(), max_bytes });
            let (found, _room) = read.await.map_err(|failure| ApiError::failed(&failure))?;
            match found {
                Ok(rows) => {
                    if let Some(reply) = rows_reply(rows, 2 * room_bytes).await {
                        return Ok(reply);
                    }
                }
                Err(Unreadable::TooLarge) => {}
                Err(Unreadable::Sealed(error)) => {
                    return Err(ApiError::failed(&Failure::Unavailable(error.to_string().into())));
                }
            }
        }
        let cause =
            if read_bytes_max < READ_BYTES_MAX { ", which is all that QUEEN_HTTP_MAX_UNSENT_BYTES allows" } else { "" };
        let message = format!(
            "The rows have more than {read_bytes_max} bytes together{cause}; narrow the read with `keys` or `key_prefix`, or \
             spread the stream over more partitions"
        );
        Err(ApiError::new(Code::StateTooLarge, message))
    }

    pub(crate) fn list_stream_partitions(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_partition_page(call.request.body, call).map_err(ApiError::bad_request)?;
        let query = parse_id("query_id", &body.query_id)?;
        let after = body.after.map(|after| parse_id("after", &after)).transpose()?.unwrap_or_default();
        let fitting = u32::try_from(self.node.config.list_bytes_max() / PARTITION_BYTES).unwrap_or(u32::MAX);
        let (limit, untouched_ms) = (body.limit.min(fitting), body.untouched_for_ms);
        let (edge, caller) = (Rc::clone(self), Caller::of(call));
        Ok(call.respond_with(async move {
            if edge.stream_query(&caller, query).await?.is_none() {
                return Ok(unknown_query());
            }
            // One more tells whether there is another page.
            let read = edge.store.query_with_room(ListStatePartitions { query, after, limit: limit + 1 });
            let (mut page, _room) = read.await.map_err(|failure| ApiError::failed(&failure))?;
            let has_more = page.len() > limit as usize;
            page.truncate(limit as usize);
            let next = page.last().map(|last| last.id).filter(|_| has_more);
            let clearance = caller.guard.clearance();
            let shown = page.iter().inspect(|_| coop::spend(1)).filter_map(
                |StatePartition { id, names, updated_us, age_us }| {
                    let (partition, queue) = names.as_ref()?;
                    let is_shown = (age_us / 1000).max(0).cast_unsigned() >= untouched_ms
                        && clearance.allows(Operation::Read, Resource::Topic(queue));
                    is_shown.then_some((id, partition, queue, *updated_us))
                },
            );
            let reply = Reply::list(page.len(), |body| {
                member(body, "success").boolean(true);
                append_array(body, "partitions", shown, |body, (id, partition, queue, updated_us)| {
                    member(body, "partition_id").plain(id.text());
                    member(body, "partition").text(partition);
                    member(body, "queue").text(queue);
                    member(body, "updated_at").time_with_us(updated_us);
                });
                member(body, "next").or_null(next, |value, id| value.plain(id.text()));
            });
            Ok(reply.await)
        }))
    }
}

/// The ranges of the keys that a read asks for.
fn ranges(StateRead { keys, key_prefix, .. }: &StateRead<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let prefix = key_prefix.as_bytes();
    if keys.is_empty() {
        // UTF-8 has no such byte.
        return vec![(prefix.to_vec(), [prefix, &[0xff]].concat())];
    }
    let mut sorted = BTreeSet::new();
    for key in keys.iter().map(|key| key.as_bytes()).filter(|key| key.starts_with(prefix)) {
        coop::spend(1);
        sorted.insert(key);
    }
    sorted.into_iter().map(|key| (coop::copy(key), key.to_vec())).collect()
}

/// At most how many bytes JSON's escapes add to a text. It may pause.
fn escape_bytes(text: &[u8]) -> usize {
    coop::spend_bytes(text.len());
    text.iter().map(|&byte| if byte < b' ' { 5 } else { usize::from(matches!(byte, b'"' | b'\\')) }).sum()
}

/// `None` if the response would exceed `bytes_max`.
async fn rows_reply(rows: Vec<StateRow>, bytes_max: usize) -> Option<Reply> {
    let bytes: usize = rows.iter().map(|row| ROW_BYTES + row.key.len() + row.value.len()).sum();
    let escapes = || rows.iter().map(|row| escape_bytes(&row.key)).sum::<usize>();
    let bytes = bytes + queen_runtime::sliced(rows.len(), escapes).await;
    if bytes > bytes_max {
        return None;
    }
    let reply = Reply::list(rows.len() + bytes / coop::UNIT_BYTES, |body| {
        body.reserve(bytes + coop::UNIT_BYTES);
        member(body, "success").boolean(true);
        append_array(body, "rows", rows, |body, row| {
            member(body, "key").text(&String::from_utf8_lossy(&row.key));
            member(body, "value").json(&row.value);
            member(body, "updated_at").time_with_us(row.updated_us);
        });
    });
    Some(reply.await)
}
