//! POST partitions/changed: the partitions that were written to since a given time, in pages.

use std::{rc::Rc, sync::Arc};

use queen_auth::Operation;
use queen_contracts::queries::reads::ListChanged;
use queen_fabric::slice;
use queen_ids::TenantId;
use queen_model::read::{ChangedEntry, ChangedPartitions, ChangedRow};
use queen_wire::{durable::parse_changed, json::write::member};

use crate::http::handler::{ApiError, Call, Edge, Frame, HandlerResult, ResponseBuffer, append_array};

/// The size of a row in the response, with the longest name.
const ROW_BYTES_MAX: usize = 160 + queen_wire::name::PARTITION_BYTES_MAX;

/// What the response needs from the request.
struct ChangedPlan {
    tenant: TenantId,
    /// In the order of the request.
    entries: Vec<Entry>,
}

struct Entry {
    queue: Arc<str>,
    limit: u32,
    /// The cursor is not from this queue, so the store was not asked for this entry.
    bad_cursor: bool,
}

impl Edge {
    pub(crate) fn changed_partitions(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let entries = parse_changed(call.request.body, call).map_err(ApiError::bad_request)?;
        call.guard.check_queues(Operation::Describe, entries.iter().map(|entry| &*entry.queue))?;
        let tenant = call.tenant;
        let (mut planned, mut asked) = (Vec::with_capacity(entries.len()), Vec::with_capacity(entries.len()));
        // The entries share one response. Those that get less than their limit have a `next`.
        let rows_max = (self.node.config.rendered_bytes_max() / ROW_BYTES_MAX / entries.len().max(1)).max(1);
        for mut entry in entries {
            entry.limit = (entry.limit as usize).min(rows_max) as u32;
            let queue: Arc<str> = (&*entry.queue).into();
            let after = entry.after.as_deref().map_or(Some(0), |cursor| parse_cursor(cursor, tenant, &queue));
            planned.push(Entry { queue: Arc::clone(&queue), limit: entry.limit, bad_cursor: after.is_none() });
            if let Some(after) = after {
                asked.push(ChangedEntry { queue, since_us: entry.since_us, after, limit: entry.limit });
            }
        }
        let plan = ChangedPlan { tenant, entries: planned };
        self.serve_read(call, ListChanged { tenant, entries: asked }, move |found, frame, out| {
            plan.write(found, frame, out)
        })
    }
}

/// The cursor of the page after a partition: the queue's hash and the partition's number.
fn cursor(tenant: TenantId, queue: &str, number: u64) -> String {
    format!("{:016x}-{number}", slice::slice(tenant, queue))
}

/// The partition's number in a cursor. `None` if it is not a cursor of this queue.
fn parse_cursor(text: &str, tenant: TenantId, queue: &str) -> Option<u64> {
    let (_, number) = text.split_once('-')?;
    let number = number.parse().ok()?;
    (cursor(tenant, queue, number) == text).then_some(number)
}

impl ChangedPlan {
    /// `200 {"safeTime","safeTimeDegraded","entries":[{"queue","partitions","next"} or {"queue","error"}, …]}`.
    fn write(&self, found: &ChangedPartitions, frame: &Frame, out: &mut ResponseBuffer) {
        let mut pages = found.entries.iter();
        out.object(frame, 200, |body| {
            member(body, "safeTime").time_with_us(found.safe_us);
            member(body, "safeTimeDegraded").boolean(false);
            append_array(body, "entries", &self.entries, |body, entry| {
                member(body, "queue").text(&entry.queue);
                if entry.bad_cursor {
                    return member(body, "error").plain("BAD_CURSOR");
                }
                match pages.next().and_then(Option::as_ref) {
                    Some(rows) => self.append_page(body, entry, rows),
                    None => member(body, "error").plain(super::UNKNOWN),
                }
            });
        });
    }

    fn append_page(&self, body: &mut Vec<u8>, entry: &Entry, rows: &[ChangedRow]) {
        append_array(body, "partitions", rows, |body, row| {
            member(body, "name").text(&row.name);
            member(body, "id").plain(row.id.text());
            // -1 if the partition has never had a message.
            member(body, "lastOffset").signed(row.next as i64 - 1);
            member(body, "logStart").number(row.log_start);
            member(body, "lastWriteAt").time_with_us(row.stamp_us);
        });
        let last = rows.last().filter(|_| rows.len() >= entry.limit as usize);
        member(body, "next").or_null(last, |value, last| {
            value.plain(cursor(self.tenant, &entry.queue, last.number));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantId = TenantId([7; 16]);

    #[test]
    fn a_cursor_is_valid_for_its_own_queue_only() {
        let text = cursor(TENANT, "q", 1_000);
        assert_eq!(parse_cursor(&text, TENANT, "q"), Some(1_000));
        assert_eq!(parse_cursor(&text, TENANT, "r"), None);
        assert_eq!(parse_cursor(&text, TenantId::DEFAULT, "q"), None);
        let padded = text.replace('-', "-0");
        for foreign in ["", "1000", "-1000", "x-1000", &padded] {
            assert_eq!(parse_cursor(foreign, TENANT, "q"), None, "{foreign}");
        }
    }

    #[test]
    fn a_full_page_names_the_next_one() {
        let entry = |limit| Entry { queue: "q".into(), limit, bad_cursor: false };
        let row = |number| ChangedRow {
            name: "p".into(),
            id: queen_model::id::Uuid([0x11; 16]),
            number,
            next: 3,
            log_start: 1,
            stamp_us: 0,
        };
        let plan = ChangedPlan { tenant: TENANT, entries: Vec::new() };
        let mut body = b"{".to_vec();
        plan.append_page(&mut body, &entry(1), &[row(4)]);
        assert_eq!(
            String::from_utf8(body).expect("text"),
            format!(
                r#"{{"partitions":[{{"name":"p","id":"11111111-1111-1111-1111-111111111111","lastOffset":2,"logStart":1,"lastWriteAt":"1970-01-01T00:00:00.000000Z"}}],"next":"{}""#,
                cursor(TENANT, "q", 4)
            )
        );
        let mut body = b"{".to_vec();
        plan.append_page(&mut body, &entry(2), &[row(4)]);
        assert!(body.ends_with(b"],\"next\":null"));
    }
}
