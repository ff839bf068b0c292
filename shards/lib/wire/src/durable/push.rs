//! The body of a push: `{"items": [{"queue": …, "payload": …, "partition"?: …, "transactionId"?: …,
//! "headers"?: {…}}, …], "ifQueueIds"?: {…}, "spool"?: …, "kafkaBatches"?: […]}`.

use std::borrow::Cow;

use super::kafka_batches::{self, KAFKA_BATCHES, KafkaBatch, kafka_batches};
use super::queue_ids::{IF_QUEUE_IDS, QueueIds, queue_ids};
use super::{ITEMS_MAX, kafka_timestamp, queue, text};
use crate::body::fields::{self, required};
use crate::body::{BodyError, Context, Span};
use crate::headers::Headers;
use crate::json::{JsonError, Scanner};
use crate::name;

/// The partition of an item or an entry without a `partition`.
pub(super) const DEFAULT_PARTITION: &str = "Default";

/// A push, as it was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Push<'a> {
    /// The messages, in order.
    pub items: Vec<Item<'a>>,
    /// The ids that their queues must have.
    pub queue_ids: QueueIds<'a>,
    /// Whether it says that it must not be spooled.
    pub forbids_spool: bool,
    /// The batches that the items make, if it names any.
    pub kafka_batches: Vec<KafkaBatch>,
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The partition's name: `Default` if the item names none.
    pub partition: Cow<'a, str>,
    /// The transaction id that the producer gave.
    pub transaction_id: Option<Cow<'a, str>>,
    /// Where the payload is in the body.
    pub payload: Span,
    /// Its headers.
    pub headers: Headers<'a>,
    /// The timestamp in the payload, if that is an envelope, in milliseconds since 1970.
    pub kafka_time_ms: Option<i64>,
}

/// Reads the body of a push.
///
/// A payload may be nested `depth_max` deep; the levels around it do not count.
///
/// # Errors
/// [`BodyError`]: one invalid item is enough to refuse the whole body.
pub fn parse_push(body: &[u8], context: impl Context) -> Result<Push<'_>, BodyError> {
    let depth_max = context.depth_max();
    match parse_within(body, context, ITEMS_MAX)? {
        Ok(push) => Ok(push),
        Err(_) => parse_within(body, depth_max, kafka_batches::items_max(body.len()))?,
    }
}

/// The inner error is that of batches with too many items. Only the end of a body may tell that it has batches.
fn parse_within(
    body: &[u8],
    context: impl Context,
    items_max: usize,
) -> Result<Result<Push<'_>, BodyError>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut listed, mut items, mut ids) = (Ok(None), Vec::new(), Ok(None));
        let (mut spool, mut batches) = (Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            IF_QUEUE_IDS => ids = queue_ids(scanner, depth_max)?,
            "spool" => spool = fields::boolean(scanner, field, depth_max)?,
            KAFKA_BATCHES => batches = kafka_batches(scanner, depth_max)?,
            "items" => listed = fields::collect(scanner, field, depth_max, items_max, &mut items, item)?,
        })?;
        if let (Err(excess @ BodyError::TooMany { .. }), Ok(Some(_))) = (&listed, &batches) {
            return Ok(Ok(Err(excess.clone())));
        }
        Ok(required(listed, "items", "an array of objects").and(ids).and_then(|ids| {
            let batches = batches?;
            batches.as_ref().map_or(Ok(()), |batches| kafka_batches::check(batches, &items))?;
            let (queue_ids, kafka_batches) = (ids.unwrap_or_default(), batches.unwrap_or_default());
            Ok(Ok(Push { items, queue_ids, forbids_spool: spool? == Some(false), kafka_batches }))
        }))
    })
}

fn item<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Result<Item<'a>, BodyError>, JsonError> {
    let (mut queue_name, mut partition, mut transaction_id, mut payload) = (Ok(None), Ok(None), Ok(None), None);
    let (mut headers, mut kafka_time_ms) = (Headers::default(), Ok(None));
    fields::match_members!(scanner, depth_max, |field, key| {
        "queue" => queue_name = queue(scanner, depth_max)?,
        "payload" => payload = Some(scanner.value(depth_max)?),
        "transactionId" => transaction_id = text(scanner, field, depth_max, name::check_transaction_id)?,
        "partition" => partition = text(scanner, field, depth_max, name::check_partition)?,
        "headers" => headers = Headers::read(scanner, key, depth_max)?,
        "kafkaTimestamp" => kafka_time_ms = kafka_timestamp(scanner, depth_max)?,
    })?;
    Ok((|| {
        Ok(Item {
            queue: required(queue_name, "queue", "a string")?,
            partition: partition?.unwrap_or(Cow::Borrowed(DEFAULT_PARTITION)),
            transaction_id: transaction_id?,
            payload: required(Ok(payload), "payload", "any JSON value")?.into(),
            headers,
            kafka_time_ms: kafka_time_ms?,
        })
    })())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::{Push, parse_push};

    fn message(body: &str) -> String {
        parse_push(body.as_bytes(), 8).expect_err(body).to_string()
    }

    #[test]
    fn items_keep_their_order_and_their_bytes() {
        let payload = "{\"b\" : 1.50,\t\"a\":[ \"\\ud800\", \"\\u0000\" ]\n}";
        let body = format!(
            r#"{{"x":1,"items":[{{"payload": {payload} ,"queue":"a b/c:\u00e9","traceId":7}},
            {{"transactionId":"","partition":"","payload":null,"queue":"q"}}]}}"#
        );
        let items = parse_push(body.as_bytes(), 8).expect("a push").items;
        assert_eq!(items.len(), 2);
        assert_eq!((&*items[0].queue, &*items[0].partition, &items[0].transaction_id), ("a b/c:é", "Default", &None));
        assert_eq!(&body[Range::from(items[0].payload)], payload);
        assert_eq!((&*items[1].partition, items[1].transaction_id.as_deref()), ("", Some("")));
        assert_eq!(&body[Range::from(items[1].payload)], "null");
    }

    #[test]
    fn null_is_the_default_and_the_last_list_counts() {
        let body = r#"{"items":[{}],"items":[{"queue":"q","payload":1,"partition":null,"transactionId":null}]}"#;
        let items = parse_push(body.as_bytes(), 8).expect("a push").items;
        assert_eq!((&*items[0].partition, &items[0].transaction_id), ("Default", &None));
        assert_eq!(parse_push(br#"{"items":[]}"#, 8), Ok(Push::default()));
    }

    #[test]
    fn missing_and_invalid_fields_are_named_with_their_item() {
        let long = "q".repeat(256);
        for (items, expected) in [
            ("7".into(), "`items` must be an array".into()),
            ("[1]".into(), "`items[0]` must be an object".into()),
            (r#"[{"payload":1}]"#.into(), "in `items[0]`: `queue` is missing: it must be a string".into()),
            (
                r#"[{"queue":"q","payload":1},{"queue":"q","data":1}]"#.into(),
                "in `items[1]`: `payload` is missing: it must be any JSON value".into(),
            ),
            (r#"[{"queue":5,"payload":1}]"#.into(), "in `items[0]`: `queue` must be a string".into()),
            (r#"[{"queue":"","payload":1}]"#.into(), "in `items[0]`: `queue` is empty".into()),
            (
                format!(r#"[{{"queue":"{long}","payload":1}}]"#),
                "in `items[0]`: `queue` is longer than 255 characters".into(),
            ),
            (
                r#"[{"queue":"q","partition":"\u0001","payload":1}]"#.into(),
                "in `items[0]`: `partition` holds a control character".into(),
            ),
            (
                r#"[{"queue":"q","transactionId":"\ud800","payload":1}]"#.into(),
                "in `items[0]`: `transactionId` holds half of a surrogate pair".into(),
            ),
        ] as [(String, String); 9]
        {
            assert_eq!(message(&format!(r#"{{"items":{items}}}"#)), expected);
        }
        assert_eq!(message("{}"), "`items` is missing: it must be an array of objects");
        assert_eq!(message("[]"), "the body must be a JSON object");
        assert_eq!(message(""), "the body is not valid JSON: unexpected end at byte 0");
    }

    #[test]
    fn a_push_takes_20_000_items_and_not_one_more() {
        let body = |count| format!(r#"{{"items":[{}]}}"#, vec![r#"{"queue":"q","payload":1}"#; count].join(","));
        assert_eq!(parse_push(body(20_000).as_bytes(), 8).map(|push| push.items.len()), Ok(20_000));
        assert_eq!(message(&body(20_001)), "`items` has more than 20000 elements");
    }
}
