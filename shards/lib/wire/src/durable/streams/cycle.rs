//! The body of a cycle: `{"query_id", "partition_id", "consumer_group"?, "state_ops"?: […], "push_items"?: […], "ack"?: {…},
//! "release_lease"?}`.

use std::borrow::Cow;

use super::{check_key, partition_id, query_id, rounded};
use crate::body::fields::{self, Member, Minimum, required};
use crate::body::{BodyError, Context};
use crate::durable::{Choice, STEPS_MAX, ack::read_group, free_text, push::DEFAULT_PARTITION, queue, text};
use crate::headers::Headers;
use crate::json::{JsonError, Scanner};
use crate::name;

const TYPE: Choice = Choice { field: "type", words: ["upsert", "delete"], expected: r#""upsert" or "delete""# };

/// What an item without a payload stores, as in a transaction.
const NO_PAYLOAD: &str = "{}";

/// A cycle, as it was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CycleBody<'a> {
    /// The text of the query's id.
    pub query_id: Cow<'a, str>,
    /// The text of the partition's id.
    pub partition_id: Cow<'a, str>,
    /// The consumer group, unless it is the query's own.
    pub group: Option<Cow<'a, str>>,
    /// The changes of state, in order.
    pub state_ops: Vec<StateOp<'a>>,
    /// The output, without the items that name no queue.
    pub items: Vec<SinkItem<'a>>,
    /// Whether there were such items.
    pub has_skipped_items: bool,
    /// The ack of its input.
    pub ack: Option<CycleAck<'a>>,
    /// Whether the lease ends.
    pub release_lease: bool,
}

/// A change of one row of state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateOp<'a> {
    /// Its key.
    pub key: Cow<'a, str>,
    /// JSON text of any size. `None` deletes the row.
    pub value: Option<&'a str>,
    /// The value's member `windowEnd`, rounded up, if that is a number.
    pub window_end: Option<i64>,
}

/// A message that a cycle pushes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinkItem<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The partition's name: `Default` if the item's is missing or empty.
    pub partition: Cow<'a, str>,
    /// Its `transactionId`, or else its `messageId`. Never empty.
    pub transaction_id: Option<Cow<'a, str>>,
    /// JSON text.
    pub payload: &'a str,
    /// Its headers.
    pub headers: Headers<'a>,
}

/// The ack of a cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CycleAck<'a> {
    /// The last message that the cycle has consumed. Never empty.
    pub transaction_id: Option<Cow<'a, str>>,
    /// The text of the lease's id.
    pub lease_id: Cow<'a, str>,
    /// The status, as in any ack.
    pub status: Option<Cow<'a, str>>,
    /// How many messages it has consumed. Only a cycle that ends its lease may leave that out.
    pub count: Option<u64>,
}

/// Reads the body of a cycle.
///
/// # Errors
/// [`BodyError`], naming the member. A value or a payload may be nested `depth_max` deep.
pub fn parse_cycle(body: &[u8], context: impl Context) -> Result<CycleBody<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut query, mut partition, mut group) = (Ok(None), Ok(None), Ok(None));
        let (mut listed_ops, mut state_ops, mut listed_items, mut items) = (Ok(None), Vec::new(), Ok(None), Vec::new());
        let (mut own_ack, mut release) = (Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "query_id" => query = free_text(scanner, field, depth_max)?,
            "partition_id" => partition = free_text(scanner, field, depth_max)?,
            "consumer_group" => group = read_group(scanner, field, depth_max)?,
            "state_ops" => {
                listed_ops = fields::collect(scanner, field, depth_max, STEPS_MAX, &mut state_ops, state_op)?;
            },
            "push_items" => {
                items.clear();
                listed_items = fields::list_of(scanner, field, depth_max, STEPS_MAX, |scanner, index| {
                    let keep = |item: Option<_>| item.into_iter().for_each(|item| queen_coop::push(&mut items, item));
                    let read = item(scanner, depth_max)?.map(keep);
                    Ok(read.map_err(|fault| fault.of_part(format!("{field}[{index}]").into())))
                })?;
            },
            "ack" => own_ack = fields::part(scanner, field, depth_max, |scanner| ack(scanner, depth_max))?,
            "release_lease" => release = fields::boolean(scanner, field, depth_max)?,
        })?;
        Ok((|| {
            let (query_id, partition_id) = (query_id(query)?, partition_id(partition)?);
            listed_ops?;
            let has_skipped_items = listed_items?.unwrap_or_default() > items.len();
            let (ack, release_lease) = (own_ack?, release?.unwrap_or(true));
            if !release_lease && ack.as_ref().is_some_and(|ack| ack.count.is_none()) {
                let expected = "the number of consumed messages, since the lease stays";
                return Err(BodyError::Missing { field: "ack.count".into(), expected });
            }
            Ok(CycleBody {
                query_id,
                partition_id,
                group: group?,
                state_ops,
                items,
                has_skipped_items,
                ack,
                release_lease,
            })
        })())
    })
}

fn state_op<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Result<StateOp<'a>, BodyError>, JsonError> {
    let (mut is_delete, mut own_key, mut given) = (Ok(None), Ok(None), None);
    fields::match_members!(scanner, depth_max, |field| {
        "type" => is_delete = TYPE.read(scanner, depth_max)?,
        "key" => own_key = text(scanner, field, depth_max, check_key)?,
        "value" => given = Some(value(scanner, depth_max)?),
    })?;
    Ok((|| {
        let (is_delete, key) = (required(is_delete, "type", TYPE.expected)?, required(own_key, "key", "a string")?);
        if is_delete {
            return Ok(StateOp { key, value: None, window_end: None });
        }
        let (value, window_end) = required(Ok(given), "value", "any JSON value")?;
        Ok(StateOp { key, value: Some(value), window_end })
    })())
}

/// Reads any value, and finds its `windowEnd` on the way.
fn value<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<(&'a str, Option<i64>), JsonError> {
    if scanner.peek() != Some(b'{') || depth_max == 0 {
        return scanner.value(depth_max).map(|span| (scanner.text(span), None));
    }
    let (start, mut window_end) = (scanner.offset(), None);
    scanner.members(|scanner, key| {
        let span = scanner.value(depth_max - 1)?;
        if key.is("windowEnd") {
            window_end = rounded(scanner.text(span), f64::ceil);
        }
        Ok(())
    })?;
    Ok((scanner.text(start..scanner.offset()), window_end))
}

/// An item that names no queue is `None`.
fn item<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<SinkItem<'a>>, JsonError> {
    let (mut queue_name, mut partition, mut transaction_id, mut message_id) = (Ok(None), Ok(None), Ok(None), Ok(None));
    let (mut payload, mut data, mut headers) = (None, None, Headers::default());
    let json = |scanner: &mut Scanner<'a>| scanner.value(depth_max).map(|span| Some(scanner.text(span)));
    fields::match_members!(scanner, depth_max, |field, key| {
        "queue" => queue_name = queue(scanner, depth_max)?,
        "partition" => partition = text(scanner, field, depth_max, name::check_partition)?,
        "payload" => payload = json(scanner)?,
        "data" => data = json(scanner)?,
        "transactionId" => transaction_id = text(scanner, field, depth_max, name::check_transaction_id)?,
        "headers" => headers = Headers::read(scanner, key, depth_max)?,
        "messageId" => message_id = text(scanner, field, depth_max, name::check_transaction_id)?,
    })?;
    Ok((|| {
        let partition = not_empty(partition?).unwrap_or(Cow::Borrowed(DEFAULT_PARTITION));
        let transaction_id = not_empty(transaction_id?).or(not_empty(message_id?));
        let payload = payload.or(data).unwrap_or(NO_PAYLOAD);
        Ok(queue_name?.map(|queue| SinkItem { queue, partition, transaction_id, payload, headers }))
    })())
}

fn ack<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Result<CycleAck<'a>, BodyError>, JsonError> {
    let (mut transaction_id, mut lease_id, mut status, mut count) = (Ok(None), Ok(None), Ok(None), Ok(None));
    fields::match_members!(scanner, depth_max, |field| {
        "transactionId" => transaction_id = free_text(scanner, field, depth_max)?,
        "leaseId" => lease_id = free_text(scanner, field, depth_max)?,
        "status" => status = free_text(scanner, field, depth_max)?,
        "count" => count = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
    })?;
    Ok((|| {
        let (transaction_id, lease_id) = (not_empty(transaction_id?), lease_id?.unwrap_or_default());
        Ok(CycleAck { transaction_id, lease_id, status: status?, count: count? })
    })())
}

fn not_empty(text: Option<Cow<'_, str>>) -> Option<Cow<'_, str>> {
    text.filter(|text| !text.is_empty())
}
