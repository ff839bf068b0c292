//! GET consumer-groups/…: how far consumer groups are behind.

use std::rc::Rc;

use queen_auth::{Operation, Resource};
use queen_model::{
    groups::{GroupPosition, GroupSum, GroupsFound, GroupsRequest, GroupsView},
    kafka::groups::Presence,
    row::{GroupRow, QUEUE_MODE},
};
use queen_wire::{
    json::write::{Value, element, member},
    name,
    target::Query,
};

use super::{paging, render::append_time_with_zone, resources::append_unfinished};
use crate::http::handler::{Call, Edge, Frame, HandlerResult, ResponseBuffer, Route};

/// The most rows of an answer, and how many it has without a `limit`.
const ROWS_MAX: u32 = 10_000;

/// `minLagSeconds` if the query has none.
const LAG_S: i64 = 3600;

/// A group is lagging if its oldest message is older than this.
const LAGGING_US: i64 = 300 * US_PER_S;

const US_PER_S: i64 = 1_000_000;

/// The requested list, and its query without the place of the page.
struct GroupsPlan {
    list: List,
    query: String,
}

enum List {
    Groups,
    Lagging,
    Partitions,
}

impl Edge {
    pub(crate) fn consumer_groups(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let query = Query::new(call.request.query);
        let limit = paging::limit(&query, ROWS_MAX, ROWS_MAX)?;
        let after = paging::place(&query)?;
        let mut own_query = format!("limit={limit}");
        let (view, list) = match call.frame.route {
            Route::ConsumerGroups => (GroupsView::Sums, List::Groups),
            Route::LaggingGroups => {
                let lag_s = paging::number(&query, "minLagSeconds")?.unwrap_or(LAG_S);
                own_query += &format!("&minLagSeconds={lag_s}");
                // Whole seconds are compared, as the answer has them.
                let lag_us = lag_s.saturating_add(1).saturating_mul(US_PER_S).saturating_sub(1);
                (GroupsView::Older(lag_us), List::Lagging)
            }
            _ => {
                let group = call.segment(0, "group", name::check_partition)?;
                call.guard.check(Operation::Describe, Resource::Group(&group))?;
                (GroupsView::One(group), List::Partitions)
            }
        };
        let request = GroupsRequest {
            tenant: call.tenant,
            view,
            after,
            limit: limit as usize,
            clearance: call.guard.clearance(),
        };
        let plan = GroupsPlan { list, query: own_query };
        let free = |found: GroupsFound| {
            queen_coop::drop_all(found.sums);
            queen_coop::drop_all(found.positions);
        };
        self.serve_list(call, request, free, move |found, frame, out| plan.write(found, frame, out))
    }
}

impl GroupsPlan {
    fn write(&self, found: &GroupsFound, frame: &Frame, out: &mut ResponseBuffer) {
        let link = found.next.as_ref().map(|next| paging::link_to_next(&self.query, next));
        out.with_body(&frame.with_header_lines(&link.unwrap_or_default()), 200, |body| match self.list {
            List::Groups => {
                Value::new(body).array(&found.sums, |sum, value| append_sum(sum, found.kafka.get(&sum.group), value))
            }
            List::Lagging => Value::new(body)
                .array(&found.positions, |row, value| append_lagging(row, found.kafka.get(&row.group), value)),
            List::Partitions => Value::new(body).object(|body| append_by_queue(body, found)),
        });
    }
}

/// Whether a row is about a named group, or about the consumers that name none.
fn kind(group: &str, kafka: Option<&Presence>) -> &'static str {
    match kafka {
        Some(_) => "kafka",
        None if group == QUEUE_MODE => "queueMode",
        None => "group",
    }
}

fn seconds(age_us: Option<i64>) -> u64 {
    (age_us.unwrap_or(0) / US_PER_S).unsigned_abs()
}

fn append_paused(body: &mut Vec<u8>, row: Option<&GroupRow>) {
    if row.is_some_and(|row| row.is_paused) {
        member(body, "paused").boolean(true);
    }
}

fn append_sum(sum: &GroupSum, kafka: Option<&Presence>, value: Value<'_>) {
    let state = match sum.age_us {
        Some(age_us) if age_us > LAGGING_US => "Lagging",
        _ if sum.consumed > 0 => "Stable",
        _ => "Dead",
    };
    value.object(|body| {
        member(body, "name").text(&sum.group);
        member(body, "kind").plain(kind(&sum.group, kafka));
        member(body, "queueName").text(&sum.queue);
        member(body, "topics").array([&sum.queue], |queue, value| value.text(queue));
        member(body, "members").number(kafka.map_or(sum.cursors, |kafka| kafka.members.into()));
        member(body, "partitionCursors").number(sum.cursors);
        member(body, "partitionsWithLag").number(sum.behind);
        member(body, "totalLag").number(sum.pending);
        append_unfinished(body, sum.unfinished);
        member(body, "maxTimeLag").number(seconds(sum.age_us));
        member(body, "state").text(kafka.map_or(state, |kafka| &kafka.state));
        if let Some(kafka) = kafka {
            member(body, "groupType").plain(kafka.group_type.name());
        }
        member(body, "storage").plain("segments");
        member(body, "conflation").boolean(sum.row.as_ref().is_some_and(|row| row.conflation));
        append_paused(body, sum.row.as_ref());
        member(body, "subscriptionMode").or_null(sum.row.as_ref(), |value, row| value.text(&row.mode));
        for (name, us) in [
            ("subscriptionTimestamp", sum.row.as_ref().map(|row| row.from_us)),
            ("subscriptionCreatedAt", sum.row.as_ref().map(|row| row.created_us)),
        ] {
            member(body, name).or_null(us, append_time_with_zone);
        }
    });
}

fn append_lagging(row: &GroupPosition, kafka: Option<&Presence>, value: Value<'_>) {
    let lag_s = seconds(row.age_us);
    value.object(|body| {
        member(body, "consumer_group").text(&row.group);
        member(body, "kind").plain(kind(&row.group, kafka));
        member(body, "queue_name").text(&row.place.queue);
        member(body, "partition_name").text(&row.partition);
        member(body, "partition_id").plain(row.id.text());
        member(body, "worker_id").or_null(row.lease, |value, lease| value.plain(lease.text()));
        member(body, "offset_lag").number(row.pending);
        member(body, "time_lag_seconds").number(lag_s);
        member(body, "lag_hours").json(format!("{:.2}", lag_s as f64 / 3600.0).as_bytes());
        member(body, "oldest_unconsumed_at").or_null(row.oldest_us, Value::time_with_ms);
        member(body, "last_consumed_at").null();
        append_paused(body, row.row.as_ref());
    });
}

/// Appends a member for each queue, with the group's partitions.
fn append_by_queue(body: &mut Vec<u8>, found: &GroupsFound) {
    for rows in found.positions.chunk_by(|one, next| one.place.queue == next.place.queue) {
        let first = &rows[0];
        if !matches!(body.last(), Some(b'{')) {
            body.push(b',');
        }
        Value::new(body).text(&first.place.queue);
        body.push(b':');
        Value::new(body).object(|body| {
            let kafka = found.kafka.get(&first.group);
            member(body, "kind").plain(kind(&first.group, kafka));
            if let Some(kafka) = kafka {
                member(body, "members").number(kafka.members.into());
                member(body, "state").text(&kafka.state);
            }
            member(body, "conflation").boolean(first.row.as_ref().is_some_and(|row| row.conflation));
            append_paused(body, first.row.as_ref());
            member(body, "partitions").elements(|body| {
                for row in rows {
                    append_position(element(body), row);
                }
            });
        });
    }
}

fn append_position(value: Value<'_>, row: &GroupPosition) {
    value.object(|body| {
        member(body, "partition").text(&row.partition);
        member(body, "workerId").or_null(row.lease, |value, lease| value.plain(lease.text()));
        member(body, "totalConsumed").number(row.consumed);
        member(body, "offsetLag").number(row.pending);
        member(body, "timeLagSeconds").number(seconds(row.age_us));
        member(body, "leaseActive").boolean(row.is_leased);
        member(body, "lastConsumedAt").null();
        append_unfinished(body, row.unfinished);
        if let Some(until_us) = row.delayed_until_us {
            member(body, "delayedUntil").time_with_ms(until_us);
        }
    });
}

#[cfg(test)]
mod tests {
    use queen_model::{groups::PartitionPageKey, id::Uuid};

    use super::*;

    fn text(append: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut body = Vec::new();
        append(&mut body);
        String::from_utf8(body).expect("text")
    }

    fn sum(group: &str, age_us: Option<i64>, consumed: u64) -> String {
        let row = GroupRow {
            group: group.into(),
            mode: "all".into(),
            from_us: 0,
            created_us: 1_500_000,
            conflation: true,
            is_paused: false,
        };
        let row = (group != QUEUE_MODE).then_some(row);
        let (queue, group) = ("q".into(), group.into());
        let sum = GroupSum {
            queue,
            group,
            row,
            cursors: 3,
            behind: 2,
            pending: 9,
            age_us,
            consumed,
            unfinished: Default::default(),
        };
        text(|body| append_sum(&sum, None, Value::new(body)))
    }

    #[test]
    fn a_row_says_what_kind_of_group_it_is_about() {
        assert_eq!(
            sum("g", Some(1_999_999), 1),
            r#"{"name":"g","kind":"group","queueName":"q","topics":["q"],"members":3,"partitionCursors":3,"partitionsWithLag":2,"totalLag":9,"maxTimeLag":1,"state":"Stable","storage":"segments","conflation":true,"subscriptionMode":"all","subscriptionTimestamp":"1970-01-01T00:00:00.000000+00:00","subscriptionCreatedAt":"1970-01-01T00:00:01.500000+00:00"}"#
        );
        let queue_mode = sum(QUEUE_MODE, None, 0);
        assert!(queue_mode.contains(r#""kind":"queueMode""#) && queue_mode.contains(r#""subscriptionMode":null"#));
    }

    #[test]
    fn a_group_is_lagging_after_five_minutes_and_dead_if_it_never_consumed() {
        for (age_us, consumed, state) in
            [(Some(300_000_001), 1, "Lagging"), (Some(300_000_000), 1, "Stable"), (None, 0, "Dead")]
        {
            assert!(sum("g", age_us, consumed).contains(&format!(r#""state":"{state}""#)), "{age_us:?}");
        }
    }

    #[test]
    fn partitions_are_grouped_by_queue() {
        let row = |queue: &str, partition: &str| GroupPosition {
            place: PartitionPageKey { queue: queue.into(), partition: 1 },
            partition: partition.into(),
            id: Uuid([0x11; 16]),
            group: "g".into(),
            row: None,
            has_cursor: true,
            pending: 2,
            oldest_us: Some(1_500_000),
            age_us: Some(9_000_000),
            consumed: 4,
            lease: Some(Uuid([0x22; 16])),
            is_leased: true,
            next: 0,
            run_end: None,
            delayed_until_us: None,
            unfinished: Default::default(),
        };
        let partition = r#""workerId":"22222222-2222-2222-2222-222222222222","totalConsumed":4,"offsetLag":2,"timeLagSeconds":9,"leaseActive":true,"lastConsumedAt":null}"#;
        let rows = [row("a\"", "p"), row("a\"", "r"), row("b", "p")];
        assert_eq!(
            text(|body| Value::new(body).object(|body| append_by_queue(
                body,
                &GroupsFound { positions: rows.to_vec(), ..GroupsFound::default() }
            ))),
            format!(
                r#"{{"a\"":{{"kind":"group","conflation":false,"partitions":[{{"partition":"p",{partition},{{"partition":"r",{partition}]}},"b":{{"kind":"group","conflation":false,"partitions":[{{"partition":"p",{partition}]}}}}"#
            )
        );
        let lagging = text(|body| append_lagging(&rows[2], None, Value::new(body)));
        let expected = r#""offset_lag":2,"time_lag_seconds":9,"lag_hours":0.00,"oldest_unconsumed_at":"1970-01-01T00:00:01.500Z","last_consumed_at":null}"#;
        assert!(lagging.ends_with(expected), "{lagging}");
    }
}
