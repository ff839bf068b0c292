//! GET messages: a list of messages, and one message in detail.

use std::{collections::BTreeSet, rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::reads::{GetMessage, ListMessages};
use queen_model::{
    browse::{
        GroupProgress, MessageDetail, MessageList, MessagePage, MessageRow, MessageStatus, PartitionProgress,
        digest_of_id,
    },
    clearance::Clearance,
    record::{Content, Record, decode},
    row::QUEUE_MODE,
};
use queen_wire::{
    durable::MessageQuery,
    json::write::{Value, member},
};

use super::render::{Payloads, append_transaction_id};
use crate::http::handler::{ApiError, Call, Code, Edge, HandlerOutcome, HandlerResult, ResponseBuffer, append_array};

/// About the size of a message in a list, without its payload.
const ROW_BYTES: usize = 1024;

impl Edge {
    pub(crate) fn messages(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let query = MessageQuery::parse(call.request.query).map_err(ApiError::bad_request)?;
        let filter = call.guard.list_filter(Operation::Read, query.queue.as_deref())?;
        let clearance = call.guard.clearance();
        let status = query.status.as_deref().map(MessageStatus::from_word);
        if status == Some(None) {
            let instead = "no message has it; there are pending, processing, completed and dead_letter";
            call.value_ignored("status", query.status.as_deref().unwrap_or_default(), instead);
            out.with_body(&call.frame, 200, |body| append_page(body, &MessagePage::default(), None, 0, &clearance));
            return Ok(HandlerOutcome::Done);
        }
        let name = |name: Option<std::borrow::Cow<'_, str>>| name.map(|name| Arc::from(&*name));
        let list = MessageList {
            tenant: call.tenant,
            queue: name(query.queue),
            partition: name(query.partition),
            namespace: name(query.namespace),
            task: name(query.task),
            status: status.flatten(),
            from_us: query.from_us,
            to_us: query.to_us,
            skip: query.page.offset,
            limit: query.page.limit,
            clearance: filter,
        };
        let (plain, bytes_max) = (call.plain_payloads()?, self.node.config.rendered_bytes_max());
        self.serve_read(call, ListMessages { list }, move |page, frame, out| {
            out.with_body(frame, 200, |body| append_page(body, page, plain, bytes_max, &clearance));
        })
    }

    pub(crate) fn message(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (address, plain) = (call.message_address()?, call.plain_payloads()?);
        let check = |detail: &Option<MessageDetail>| {
            detail.as_ref().map(drop).ok_or_else(|| ApiError::new(Code::MessageNotFound, "Message not found"))
        };
        let clearance = call.guard.clearance();
        self.serve_of_partition(call, address.partition, GetMessage { address }, check, move |body, detail| {
            append_detail(body, detail.as_ref().expect("it is checked"), plain, &clearance);
        })
    }
}

/// `{"messages":[…],"mode":{…},"total","more"}`. `total` is the number of messages on the page.
fn append_page(body: &mut Vec<u8>, page: &MessagePage, plain: Option<bool>, bytes_max: usize, clearance: &Clearance) {
    // Each payload is there twice.
    let mut bytes = 0;
    let fitting = page.rows.iter().take_while(|row| {
        bytes += 2 * row.record.len();
        bytes <= bytes_max
    });
    let rows = &page.rows[..fitting.count().max(1).min(page.rows.len())];
    Value::new(body).object(|body| {
        body.reserve(rows.iter().map(|row| 2 * row.record.len() + ROW_BYTES).sum());
        append_array(body, "messages", rows, |body, row| append_row(body, row, plain, clearance));
        append_mode(body, rows.iter().map(|row| &*row.progress));
        member(body, "total").number(rows.len() as u64);
        member(body, "more").boolean(page.more || rows.len() < page.rows.len());
    });
}

/// Appends how the messages are consumed: without a group, by named groups, or both.
fn append_mode<'p>(body: &mut Vec<u8>, partitions: impl Iterator<Item = &'p PartitionProgress>) {
    let groups: BTreeSet<_> = partitions.flat_map(|progress| &progress.groups).map(|group| &*group.group).collect();
    let has_queue_mode = groups.contains(QUEUE_MODE);
    let named = groups.len() - usize::from(has_queue_mode);
    member(body, "mode").object(|body| {
        member(body, "type").plain(match (has_queue_mode, named) {
            (false, 0) => "none",
            (true, 0) => "queue",
            (false, _) => "bus",
            (true, _) => "hybrid",
        });
        member(body, "hasQueueMode").boolean(has_queue_mode);
        member(body, "busGroupsCount").number(named as u64);
    });
}

/// Appends what the list and the details have in common.
fn append_message(body: &mut Vec<u8>, row: &MessageRow, plain: Option<bool>) {
    let (queue, partition, id) = (&row.progress.queue, &row.progress.partition, row.id());
    let record = decode(&row.record).map(|(record, _)| record).unwrap_or_default();
    member(body, "id").plain(id.text());
    append_transaction_id(member(body, "transactionId"), &record, id);
    member(body, "partitionId").plain(partition.id.text());
    member(body, "partition").text(&partition.name);
    member(body, "queue").text(&queue.name);
    member(body, "queuePath").text(&format!("{}/{}", queue.name, partition.name));
    member(body, "namespace").text(&queue.namespace);
    member(body, "task").text(&queue.task);
    member(body, "status").plain(row.status.word());
    member(body, "traceId").or_null(record.trace, |value, trace| value.plain(trace.text()));
    member(body, "producerSub").or_null(record.sub, |value, sub| value.text(&String::from_utf8_lossy(sub)));
    member(body, "createdAt").time_with_ms(row.stamp_us);
    let leased_until_us = row.progress.groups.iter().filter_map(|group| group.leased_until_us(row.offset)).max();
    member(body, "leaseExpiresAt").or_null(leased_until_us, Value::time_with_ms);
    let record = if row.record.is_empty() { Record { content: Content::Null, ..record } } else { record };
    Payloads::new(plain.unwrap_or(row.progress.queue.options.topic.plain_payloads)).append(
        body,
        &["data", "payload"],
        &record,
    );
    member(body, "isEncrypted").boolean(row.is_encrypted);
}

fn append_row(body: &mut Vec<u8>, row: &MessageRow, plain: Option<bool>, clearance: &Clearance) {
    append_message(body, row, plain);
    let record = decode(&row.record).map(|(record, _)| record).unwrap_or_default();
    let digest = digest_of_id(record.id.unwrap_or(&row.id().text()));
    member(body, "txnHash").plain(digest.to_string().replace('-', ""));
    member(body, "queueStatus").plain(row.status.word());
    member(body, "busStatus").object(|body| {
        let consumed = row.progress.named_groups().filter(|group| group.has_consumed(row.offset)).count();
        member(body, "consumedBy").number(consumed as u64);
        member(body, "totalGroups").number(row.progress.named_groups().count() as u64);
    });
    if clearance.allows(Operation::DescribeConfigs, Resource::Topic(&row.progress.queue.name)) {
        member(body, "queuePriority").signed(row.progress.queue.options.priority);
    }
    member(body, "payloadAvailable").boolean(!row.record.is_empty());
    member(body, "segment").object(|body| {
        member(body, "seq").number(row.base);
        member(body, "frameIdx").number(row.offset - row.base);
    });
}

fn append_detail(
    body: &mut Vec<u8>,
    MessageDetail { row, letter }: &MessageDetail,
    plain: Option<bool>,
    clearance: &Clearance,
) {
    append_message(body, row, plain);
    member(body, "errorMessage").or_null(letter.as_ref(), |value, (error, _)| value.text(error));
    member(body, "retryCount").signed(letter.as_ref().map_or(0, |(_, retries)| *retries));
    append_mode(body, std::iter::once(&*row.progress));
    let options = &row.progress.queue.options;
    if clearance.allows(Operation::DescribeConfigs, Resource::Topic(&row.progress.queue.name)) {
        member(body, "queueConfig").object(|body| {
            member(body, "leaseTime").signed(options.lease_s);
            member(body, "retryLimit").signed(options.retry_limit);
            super::configure::append_optional(body, options);
            member(body, "retryDelay").signed(options.retry_delay_ms);
            member(body, "ttl").signed(options.ttl_s);
            member(body, "priority").signed(options.priority);
        });
    }
    let groups = row.progress.groups.iter();
    let groups = groups.filter(|group| clearance.allows(Operation::Describe, Resource::Group(&group.group)));
    append_array(body, "consumerGroups", groups, |body, group: &GroupProgress| {
        for name in ["name", "group"] {
            member(body, name).text(&group.group);
        }
        member(body, "consumed").boolean(group.has_consumed(row.offset));
        member(body, "leaseExpiresAt").or_null(group.leased_until_us(row.offset), Value::time_with_ms);
    });
}

#[cfg(test)]
mod tests {
    use queen_ids::TenantId;
    use queen_model::{
        id::Uuid,
        options::QueueOptions,
        record::{Record, encode},
        row::{PartitionRow, QueueRow},
    };

    use super::*;

    fn row(groups: Vec<GroupProgress>) -> MessageRow {
        let queue = QueueRow {
            id: Uuid::default(),
            tenant: TenantId::DEFAULT,
            name: "q".into(),
            namespace: "n".into(),
            task: "".into(),
            created_us: 0,
            options: QueueOptions::default(),
        };
        let partition = PartitionRow {
            id: Uuid([0x11; 16]),
            number: 3,
            queue: queue.id,
            name: "p\"".into(),
            log_start: 0,
            next: 9,
            stamp_us: 0,
            mark: None,
            ahead_us: 0,
            has_tail: false,
            visibility: None,
            epochs: Default::default(),
        };
        let mut record = Vec::new();
        encode(&mut record, &Record { id: Some(b"t"), payload: b"[1.50]", ..Record::default() });
        let progress = PartitionProgress { queue, partition, groups };
        let status = progress.status(5, false);
        MessageRow {
            progress: Arc::new(progress),
            offset: 5,
            base: 4,
            stamp_us: 1_500_000,
            status,
            record,
            is_encrypted: false,
        }
    }

    fn group(name: &str, next: u64, leased: Option<(u64, i64)>) -> GroupProgress {
        GroupProgress { group: name.into(), next, leased, spans: Default::default() }
    }

    fn text(append: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut body = Vec::new();
        Value::new(&mut body).object(append);
        String::from_utf8(body).expect("text")
    }

    #[test]
    fn a_row_says_what_became_of_the_message_in_each_kind_of_group() {
        let row = row(vec![group(QUEUE_MODE, 6, None), group("a", 6, None), group("b", 2, Some((7, 2_000_000)))]);
        let text = text(|body| append_row(body, &row, None, &Clearance::default()));
        for part in [
            r#""queuePath":"q/p\"","namespace":"n","task":"","status":"processing""#,
            r#""leaseExpiresAt":"1970-01-01T00:00:02.000Z","data":[1.50],"payload":[1.50],"isEncrypted":false"#,
            r#""queueStatus":"processing","busStatus":{"consumedBy":1,"totalGroups":2},"queuePriority":0"#,
            r#""payloadAvailable":true,"segment":{"seq":4,"frameIdx":1}}"#,
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let (_, digest) = text.split_once(r#""txnHash":""#).expect("a digest");
        assert!(digest[..32].bytes().all(|byte| byte.is_ascii_hexdigit()) && digest.as_bytes()[32] == b'"');
    }

    #[test]
    fn the_mode_follows_from_the_groups() {
        for (groups, expected) in [
            (vec![], r#"{"mode":{"type":"none","hasQueueMode":false,"busGroupsCount":0}}"#),
            (vec![QUEUE_MODE], r#"{"mode":{"type":"queue","hasQueueMode":true,"busGroupsCount":0}}"#),
            (vec!["a", "b"], r#"{"mode":{"type":"bus","hasQueueMode":false,"busGroupsCount":2}}"#),
            (vec!["a", QUEUE_MODE], r#"{"mode":{"type":"hybrid","hasQueueMode":true,"busGroupsCount":1}}"#),
        ] {
            let row = row(groups.into_iter().map(|name| group(name, 0, None)).collect());
            assert_eq!(text(|body| append_mode(body, [&*row.progress, &*row.progress].into_iter())), expected);
        }
    }

    #[test]
    fn details_name_each_group_and_the_error_of_the_dead_letter() {
        let detail = MessageDetail { row: row(vec![group("a", 6, None)]), letter: Some(("no".to_owned(), 3)) };
        let text = text(|body| append_detail(body, &detail, None, &Clearance::default()));
        for part in [
            r#""errorMessage":"no","retryCount":3"#,
            r#""queueConfig":{"leaseTime":300,"retryLimit":3,"retryDelay":1000,"ttl":3600,"priority":0}"#,
            r#""consumerGroups":[{"name":"a","group":"a","consumed":true,"leaseExpiresAt":null}]}"#,
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }

    #[test]
    fn a_damaged_message_has_no_payload() {
        let row = MessageRow { record: Vec::new(), ..row(Vec::new()) };
        let text = text(|body| append_row(body, &row, None, &Clearance::default()));
        assert!(
            text.contains(r#""data":null,"payload":null"#) && text.contains(r#""payloadAvailable":false"#),
            "{text}"
        );
    }
}
