//! GET dlq: dead letters, the newest first.

use std::rc::Rc;

use queen_auth::Operation;
use queen_contracts::queries::reads::ListLetters;
use queen_model::{
    id::Uuid,
    letter::{LetterList, LetterPage, LetterRow},
    record::decode,
};
use queen_wire::{
    durable::{LetterQuery, Page},
    json::write::member,
};

use super::render::{append_headers, append_payload};
use crate::http::handler::{ApiError, Call, Edge, HandlerResult, append_array};

/// Maximum size of the records in a response, in bytes. A response has one letter at least.
const RECORD_BYTES_MAX: u32 = 8 * 1024 * 1024;

impl Edge {
    pub(crate) fn letters(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let query = LetterQuery::parse(call.request.query).map_err(ApiError::bad_request)?;
        let not_a_cursor = || ApiError::bad_request("`after` must be the `pagination.next` of another page");
        let after = query.after.map(|text| parse_cursor(&text).ok_or_else(not_a_cursor)).transpose()?;
        let list = LetterList {
            tenant: call.tenant,
            clearance: call.guard.list_filter(Operation::Read, query.queue.as_deref())?,
            queue: query.queue.map(|queue| (&*queue).into()),
            group: query.group.map(|group| (&*group).into()),
            after,
            skip: query.page.offset,
            limit: query.page.limit,
            max_bytes: RECORD_BYTES_MAX,
        };
        self.serve_object(call, ListLetters { list }, move |body, page| append_page(body, page, query.page))
    }
}

/// The cursor of the page after a letter: when it failed, and its id.
fn cursor(row: &LetterRow) -> String {
    format!("{}-{}", row.failed_us, row.letter.id)
}

pub(super) fn parse_cursor(text: &str) -> Option<(i64, Uuid)> {
    let (failed_us, id) = text.split_once('-')?;
    Some((failed_us.parse().ok()?, Uuid::parse(id)?))
}

/// `"messages":[…],"pagination":{"limit","offset","next"},"total"`.
fn append_page(body: &mut Vec<u8>, page: &LetterPage, asked: Page) {
    append_array(body, "messages", &page.rows, append_letter);
    member(body, "pagination").object(|body| {
        member(body, "limit").number(asked.limit.into());
        member(body, "offset").number(asked.offset.into());
        let last = page.rows.last().filter(|_| page.more);
        member(body, "next").or_null(last, |value, last| value.plain(cursor(last)));
    });
    member(body, "total").number(page.rows.len() as u64);
}

fn append_letter(body: &mut Vec<u8>, row: &LetterRow) {
    let letter = &row.letter;
    let record = decode(&letter.record).map(|(record, _)| record);
    member(body, "id").plain(letter.id.text());
    member(body, "transactionId").text(&letter.transaction_id);
    member(body, "partitionId").plain(letter.partition.text());
    member(body, "queue").text(&row.queue);
    member(body, "partition").text(&row.partition);
    member(body, "consumerGroup").text(&letter.group);
    member(body, "errorMessage").text(&letter.error);
    member(body, "retryCount").signed(letter.retries);
    member(body, "data").or_null(record, |value, record| append_payload(value, &record));
    append_headers(body, &record.unwrap_or_default());
    let sub = record.and_then(|record| record.sub);
    member(body, "producerSub").or_null(sub, |value, sub| value.text(&String::from_utf8_lossy(sub)));
    for name in ["createdAt", "failedAt"] {
        member(body, name).time_with_ms(row.failed_us);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use queen_model::{
        record::{Record, encode},
        row::DeadLetter,
    };

    use super::*;

    /// A letter of the message at this offset in partition `number`.
    pub(in crate::http::durable) fn letter(number: u64, offset: u64, record: &Record<'_>) -> LetterRow {
        let mut encoded = Vec::new();
        encode(&mut encoded, record);
        LetterRow {
            letter: DeadLetter {
                id: Uuid([number as u8, offset as u8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
                partition: Uuid([0x11; 16]),
                offset,
                group: "g".into(),
                transaction_id: "t\"".into(),
                error: "no".into(),
                retries: 3,
                record: encoded,
                encrypted_in: None,
            },
            failed_us: 1_500_999,
            queue: "q".into(),
            partition: format!("p{number}").into(),
            number,
        }
    }

    #[test]
    fn a_letter_has_every_member_and_its_payload_byte_for_byte() {
        let record = Record { id: Some(b"t\""), payload: b"{\"b\" : 1.50 }", ..Record::default() };
        let mut body = b"{".to_vec();
        append_letter(&mut body, &letter(1, 2, &record));
        assert_eq!(
            String::from_utf8(body).expect("text"),
            r#"{"id":"01020000-0000-0000-0000-000000000000","transactionId":"t\"","partitionId":"11111111-1111-1111-1111-111111111111","queue":"q","partition":"p1","consumerGroup":"g","errorMessage":"no","retryCount":3,"data":{"b" : 1.50 },"producerSub":null,"createdAt":"1970-01-01T00:00:01.500Z","failedAt":"1970-01-01T00:00:01.500Z""#
        );
    }

    #[test]
    fn a_cursor_names_the_last_letter() {
        let last = letter(1, 2, &Record::default());
        assert_eq!(parse_cursor(&cursor(&last)), Some((1_500_999, last.letter.id)));
        for text in ["", "5", "5-", "x-01020000-0000-0000-0000-000000000000", "5-0102"] {
            assert_eq!(parse_cursor(text), None, "{text}");
        }
    }
}
