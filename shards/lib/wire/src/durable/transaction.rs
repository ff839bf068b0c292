//! The body of a transaction: `{"operations": [push or ack, …], "requiredLeases"?: […], "kv"?: [operation, …],
//! "timers"?: [operation, …], "ifQueueIds"?: {…}}`.

use std::borrow::Cow;

use super::ack::{self, Ack, read_group};
use super::conditions::{self, Comparisons, Misnamed};
use super::keys::{KeyCall, KeyFault, KeyList, KeyOp};
use super::push::DEFAULT_PARTITION;
use super::queue_ids::{IF_QUEUE_IDS, QueueIds, queue_ids};
use super::timers::{TimerFault, TimerList, TimerOp, timer_ops};
use super::{checked, free_text, kafka_timestamp, queue, text};
use crate::body::fields::{self, Member, required};
use crate::body::{BodyError, Context};
use crate::headers::Headers;
use crate::json::{JsonError, RawString, Scanner};
use crate::name;

/// The maximum number of messages and acks in a transaction.
pub const STEPS_MAX: usize = 50_000;

/// The maximum number of different leases that a transaction may require.
pub const LEASES_MAX: usize = 1000;

/// What a push without a payload stores.
const NO_PAYLOAD: &str = "{}";

/// A transaction, as it was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction<'a> {
    /// The messages and acks, at most [`STEPS_MAX`]. Their order is that of the results.
    pub steps: Vec<Step<'a>>,
    /// The ids of the leases that have to be valid, sorted and without repetitions.
    pub leases: Vec<Cow<'a, str>>,
    /// The operations on keys.
    pub keys: Vec<KeyOp<'a>>,
    /// The operations on timers.
    pub timers: Vec<TimerOp<'a>>,
    /// The ids that the queues of its messages must have.
    pub queue_ids: QueueIds<'a>,
}

/// A message or an ack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// A message to push.
    Push(TransactionPush<'a>),
    /// An ack, and its consumer group. `None` is queue mode.
    Ack(Option<Cow<'a, str>>, Ack<'a>),
}

/// A message that a transaction pushes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionPush<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The partition's name: `Default` if the item names none.
    pub partition: Cow<'a, str>,
    /// The transaction id that the producer gave. Never empty.
    pub transaction_id: Option<Cow<'a, str>>,
    /// The trace id, which may be any string.
    pub trace_id: Option<Cow<'a, str>>,
    /// The payload: JSON text.
    pub payload: &'a str,
    /// Its headers.
    pub headers: Headers<'a>,
    /// The timestamp in the payload, if that is an envelope, in milliseconds since 1970.
    pub kafka_time_ms: Option<i64>,
}

/// Why a transaction is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionFault {
    /// Something other than an operation on keys or timers is wrong.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// An operation on keys is wrong.
    #[error("in `kv`: {0}")]
    Keys(#[from] KeyFault),
    /// An operation on a timer is wrong.
    #[error("in `timers`: {0}")]
    Timers(#[from] TimerFault),
}

/// Reads the body of a transaction.
///
/// # Errors
/// [`TransactionFault`]. A payload may be nested `depth_max` deep.
pub fn parse_transaction(body: &[u8], context: impl Context) -> Result<Transaction<'_>, TransactionFault> {
    parse(body, context, true)
}

impl<'a> Transaction<'a> {
    /// Reads the head of a [binary](crate::binary) body. Its messages come behind it, so it may be empty.
    pub(crate) fn parse_head(head: &'a [u8], context: impl Context) -> Result<Self, TransactionFault> {
        if head.is_empty() { Ok(Self::default()) } else { parse(head, context, false) }
    }
}

fn parse(body: &[u8], context: impl Context, is_whole: bool) -> Result<Transaction<'_>, TransactionFault> {
    let (mut transaction, keys, timers) = fields::body(body, context, |scanner, depth_max| {
        let (mut listed, mut steps, mut required_leases) = (Ok(None), Vec::new(), Ok(None));
        let (mut keys, mut timers, mut ids) = (Ok(None), Ok(None), Ok(None));
        let (mut misnamed, mut comparisons) = (None, Comparisons::default());
        fields::match_members!(scanner, depth_max, |field, key| {
            "operations" => {
                steps.clear();
                listed = fields::list_of(scanner, field, depth_max, STEPS_MAX, |scanner, index| {
                    let read = operation(scanner, depth_max, &mut steps)?;
                    Ok(read.map_err(|fault| fault.of_part(format!("{field}[{index}]").into())))
                })?;
            },
            "requiredLeases" => required_leases = leases(scanner, depth_max)?,
            "kv" => keys = key_list(scanner, depth_max)?,
            IF_QUEUE_IDS => ids = queue_ids(scanner, depth_max)?,
            "timers" => timers = timer_list(scanner, depth_max)?,
            else => {
                if misnamed.is_none() && comparisons.take() {
                    misnamed = Misnamed::find(key, conditions::OF_TRANSACTION);
                }
                false
            },
        })?;
        Ok((|| {
            let (listed, keys) = (listed?, keys?.unwrap_or_default());
            let timers = timers?.unwrap_or_default();
            if let Some(misnamed) = misnamed {
                return Err(misnamed.into());
            }
            if is_whole && listed.is_none() && keys.is_empty() && timers.count == 0 {
                return Err(BodyError::Missing { field: "operations".into(), expected: "an array of pushes and acks" });
            }
            if steps.len() > STEPS_MAX {
                return Err(BodyError::TooMany { field: "operations", max: STEPS_MAX });
            }
            let leases = required_leases?.unwrap_or_default();
            let queue_ids = ids?.unwrap_or_default();
            Ok((Transaction { steps, leases, queue_ids, ..Transaction::default() }, keys, timers))
        })())
    })?;
    transaction.keys = keys.ops(KeyCall::Transaction)?;
    transaction.timers = timer_ops(timers)?;
    Ok(transaction)
}

/// Reads an operation and adds its steps. Once there are more than [`STEPS_MAX`] steps, none is added any more.
fn operation<'a>(
    scanner: &mut Scanner<'a>,
    depth_max: u32,
    steps: &mut Vec<Step<'a>>,
) -> Result<Result<(), BodyError>, JsonError> {
    let (mut kind, mut listed, mut items) = (Ok(None), Ok(None), Vec::new());
    let (mut message, mut ack) = (Message::default(), ack::Members::default());
    let (mut group, mut consumer_group) = (Ok(None), Ok(None));
    let (before, mut misplaced) = (steps.len(), None);
    fields::match_members!(scanner, depth_max, |field, key| {
        "type" => kind = free_text(scanner, field, depth_max)?,
        "items" => {
            items.clear();
            listed = fields::list_of(scanner, field, depth_max, STEPS_MAX, |scanner, index| {
                let mut item = Message::default();
                fields::members(scanner, depth_max, |scanner, key| item.read(scanner, key, depth_max))?;
                let item = item.push().map_err(|fault| fault.of_part(format!("{field}[{index}]").into()));
                Ok(item.map(|item| {
                    if before + items.len() <= STEPS_MAX {
                        queen_coop::push(&mut items, Step::Push(item));
                    }
                }))
            })?;
        },
        "consumerGroup" => consumer_group = read_group(scanner, field, depth_max)?,
        "group" => group = read_group(scanner, field, depth_max)?,
        else => {
            misplaced = misplaced
                .or_else(|| ["kv", "timers", "requiredLeases", IF_QUEUE_IDS].into_iter().find(|name| key.is(name)));
            // A push and an ack both have a transaction id, with different rules.
            message.read(scanner, key, depth_max)? || ack.read(scanner, key, depth_max)?
        },
    })?;
    let is_message = matches!((&kind, &listed), (Ok(Some(kind)), Ok(None)) if kind == "push");
    if let Some((key, _)) = message.headers.filter(|_| !is_message) {
        scanner.note_ignored(key);
    }
    Ok((|| {
        let expected = "\"push\" or \"ack\"; `kv` is an array beside `operations`";
        let kind = required(kind, "type", expected)?;
        if let Some(field) = misplaced {
            return Err(BodyError::wrong(field, "beside `operations`, not in one of them"));
        }
        let step = match &*kind {
            "push" if matches!(listed, Ok(None)) => Step::Push(message.push()?),
            "push" => {
                listed?;
                if steps.is_empty() {
                    *steps = items;
                } else {
                    for item in items {
                        queen_coop::spend_bytes(size_of_val(&item));
                        queen_coop::push(steps, item);
                    }
                }
                return Ok(());
            }
            "ack" => {
                ack.transaction_id = message.transaction_id.map(|id| id.map(RawString::decode_lossy));
                Step::Ack(fields::group(group, consumer_group)?, ack.ack()?)
            }
            _ => return Err(BodyError::wrong("type", expected)),
        };
        if before <= STEPS_MAX {
            queen_coop::push(steps, step);
        }
        Ok(())
    })())
}

/// The members of a message that were read so far.
struct Message<'a> {
    queue: Member<Cow<'a, str>>,
    partition: Member<Cow<'a, str>>,
    transaction_id: Member<RawString<'a>>,
    trace_id: Option<&'a str>,
    payload: Option<&'a str>,
    /// Another name for the payload.
    data: Option<&'a str>,
    /// With the member's name, for a place where it has no effect.
    headers: Option<(RawString<'a>, Headers<'a>)>,
    kafka_time_ms: Member<i64>,
}

impl Default for Message<'_> {
    fn default() -> Self {
        Self {
            queue: Ok(None),
            partition: Ok(None),
            transaction_id: Ok(None),
            trace_id: None,
            payload: None,
            data: None,
            headers: None,
            kafka_time_ms: Ok(None),
        }
    }
}

impl<'a> Message<'a> {
    /// Reads a member if a message has it; false if not.
    fn read(&mut self, scanner: &mut Scanner<'a>, key: RawString<'a>, depth_max: u32) -> Result<bool, JsonError> {
        let json = |scanner: &mut Scanner<'a>| scanner.value(depth_max).map(|span| Some(scanner.text(span)));
        if key.is("queue") {
            self.queue = queue(scanner, depth_max)?;
        } else if key.is("payload") {
            self.payload = json(scanner)?;
        } else if key.is("data") {
            self.data = json(scanner)?;
        } else if key.is("transactionId") {
            self.transaction_id = fields::string(scanner, || "transactionId".into(), depth_max)?;
        } else if key.is("partition") {
            self.partition = text(scanner, "partition", depth_max, name::check_partition)?;
        } else if key.is("traceId") {
            self.trace_id = json(scanner)?;
        } else if key.is("headers") {
            self.headers = Some((key, Headers::read(scanner, key, depth_max)?));
        } else if key.is("kafkaTimestamp") {
            self.kafka_time_ms = kafka_timestamp(scanner, depth_max)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn push(self) -> Result<TransactionPush<'a>, BodyError> {
        let id = self.transaction_id?.map(|id| checked(id, "transactionId", name::check_transaction_id)).transpose()?;
        Ok(TransactionPush {
            queue: required(self.queue, "queue", "a string")?,
            partition: self.partition?.unwrap_or(Cow::Borrowed(DEFAULT_PARTITION)),
            transaction_id: id.filter(|id| !id.is_empty()),
            trace_id: self.trace_id.and_then(RawString::of).map(RawString::decode_lossy),
            payload: self.payload.or(self.data).unwrap_or(NO_PAYLOAD),
            headers: self.headers.map(|(_, headers)| headers).unwrap_or_default(),
            kafka_time_ms: self.kafka_time_ms?,
        })
    }
}

/// Reads the required leases. Empty ids are left out: they belong to messages that were delivered without a lease.
fn leases<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<Vec<Cow<'a, str>>>, JsonError> {
    let wrong = || BodyError::wrong("requiredLeases", "an array of strings");
    if scanner.peek() != Some(b'[') {
        return fields::null_or(scanner, depth_max, wrong);
    }
    let (mut leases, mut faults) = (Vec::new(), Ok(()));
    scanner.elements(|scanner| {
        if leases.len() == STEPS_MAX {
            faults = Err(BodyError::TooMany { field: "requiredLeases", max: STEPS_MAX });
            return scanner.value(depth_max).map(drop);
        }
        match fields::string(scanner, || "requiredLeases".into(), depth_max)? {
            Ok(Some(lease)) => leases.push(lease.decode_lossy()),
            Ok(None) | Err(_) => faults = Err(wrong()),
        }
        Ok(())
    })?;
    leases.retain(|lease| !lease.is_empty());
    leases.sort_unstable();
    leases.dedup();
    if leases.len() > LEASES_MAX {
        faults = Err(BodyError::TooMany { field: "requiredLeases", max: LEASES_MAX });
    }
    Ok(faults.map(|()| Some(leases)))
}

fn key_list<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<KeyList<'a>>, JsonError> {
    if scanner.peek() == Some(b'[') {
        return KeyList::read(scanner, depth_max).map(Ok);
    }
    fields::null_or(scanner, depth_max, || BodyError::wrong("kv", "an array of objects"))
}

fn timer_list<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<TimerList<'a>>, JsonError> {
    if scanner.peek() == Some(b'[') {
        return TimerList::read(scanner, depth_max).map(Ok);
    }
    fields::null_or(scanner, depth_max, || BodyError::wrong("timers", "an array of objects"))
}

#[cfg(test)]
mod tests {
    use super::super::KeyReason;
    use super::*;

    fn parse(body: &str) -> Result<Transaction<'_>, TransactionFault> {
        parse_transaction(body.as_bytes(), 8)
    }

    fn message(body: &str) -> String {
        parse(body).expect_err(body).to_string()
    }

    fn push(payload: &str) -> TransactionPush<'_> {
        let (queue, partition, headers) = ("q".into(), "Default".into(), Headers::default());
        TransactionPush {
            queue,
            partition,
            transaction_id: None,
            trace_id: None,
            payload,
            headers,
            kafka_time_ms: None,
        }
    }

    #[test]
    fn a_condition_in_the_wrong_place_is_refused() {
        let push = r#""type":"push","queue":"q","payload":1"#;
        for name in ["kv", "requiredLeases"] {
            let message = message(&format!(r#"{{"operations":[{{{push},"{name}":[]}}]}}"#));
            assert!(message.contains(name) && message.contains("beside `operations`"), "{message}");
        }
        for name in ["once", "keys"] {
            assert!(message(&format!(r#"{{"operations":[{{{push}}}],"{name}":[]}}"#)).contains("kv"));
        }
    }

    #[test]
    fn steps_are_in_the_order_of_the_results() {
        let body = r#"{"kv":null,"timers":[ ],"requiredLeases":["l2","","l1","l2"],"operations":[
            {"type":"push","items":[{"queue":"q","payload":{"b" : 1.50},"traceId":"x"},{"data":[1],"queue":"q","traceId":7}]},
            {"transactionId":"t\ud800","partitionId":"p","type":"ack","leaseId":"l1","consumerGroup":"g"},
            {"queue":"q","partition":"p","type":"push","transactionId":"t"},
            {"type":"push","queue":"q","transactionId":"","payload":null,"data":1}]}"#;
        let transaction = parse(body).expect("a transaction");
        assert_eq!(transaction.leases, ["l1", "l2"]);
        let (transaction_id, partition_id, lease_id) = (Some("t\u{fffd}".into()), Some("p".into()), Some("l1".into()));
        let ack = Ack { transaction_id, partition_id, lease_id, ..Ack::default() };
        let expected = [
            Step::Push(TransactionPush { trace_id: Some("x".into()), ..push(r#"{"b" : 1.50}"#) }),
            Step::Push(push("[1]")),
            Step::Ack(Some("g".into()), ack),
            Step::Push(TransactionPush { partition: "p".into(), transaction_id: Some("t".into()), ..push("{}") }),
            Step::Push(push("null")),
        ];
        assert_eq!(transaction.steps, expected);
    }

    #[test]
    fn operations_may_only_be_missing_beside_keys() {
        assert_eq!(parse(r#"{"operations":[]}"#), Ok(Transaction::default()));
        let alone = parse(r#"{"kv":[{"op":"get","ns":"n","key":"k"}]}"#).expect("a transaction");
        assert_eq!((alone.steps.len(), alone.keys.len()), (0, 1));
        for body in ["{}", r#"{"kv":[]}"#, r#"{"operations":null,"timers":[]}"#] {
            assert_eq!(message(body), "`operations` is missing: it must be an array of pushes and acks");
        }
    }

    #[test]
    fn mistakes_are_named_with_their_place() {
        let kinds = "\"push\" or \"ack\"; `kv` is an array beside `operations`";
        for (operations, expected) in [
            ("{}", "`operations` must be an array".to_owned()),
            ("[{}]", format!("in `operations[0]`: `type` is missing: it must be {kinds}")),
            (r#"[{"type":"kv"}]"#, format!("in `operations[0]`: `type` must be {kinds}")),
            (r#"[{"type":"push"}]"#, "in `operations[0]`: `queue` is missing: it must be a string".to_owned()),
            (
                r#"[{"type":"push","items":[{"queue":""}]}]"#,
                "in `operations[0]`: in `items[0]`: `queue` is empty".to_owned(),
            ),
            (r#"[{"type":"ack","leaseId":1}]"#, "in `operations[0]`: `leaseId` must be a string".to_owned()),
        ] {
            assert_eq!(message(&format!(r#"{{"operations":{operations}}}"#)), expected);
        }
        for (member, expected) in [
            (r#""kv":{}"#, "`kv` must be an array of objects"),
            (r#""requiredLeases":[1]"#, "`requiredLeases` must be an array of strings"),
            (r#""timers":{}"#, "`timers` must be an array of objects"),
            (r#""timers":[7]"#, "in `timers`: in operation 0: an operation must be an object"),
        ] {
            assert_eq!(message(&format!(r#"{{"operations":[],{member}}}"#)), expected);
        }
        // Members of an ack do not have to be right in a push, nor the other way round.
        assert!(parse(r#"{"operations":[{"type":"push","queue":"q","leaseId":1}]}"#).is_ok());
        assert!(parse(r#"{"operations":[{"type":"ack","queue":1}]}"#).is_ok());
    }

    #[test]
    fn a_transaction_takes_50_000_steps_1000_leases_and_64_operations_on_keys() {
        let list = |element: &str, count| format!("[{}]", vec![element; count].join(","));
        let items = |count| format!(r#"{{"type":"push","items":{}}}"#, list(r#"{"queue":"q"}"#, count));
        let body = |last: &str| format!(r#"{{"operations":[{},{}{last}]}}"#, items(25_000), items(25_000));
        assert_eq!(parse(&body("")).map(|transaction| transaction.steps.len()), Ok(50_000));
        for last in [r#",{"type":"ack"}"#, r#",{"type":"push","queue":"q"}"#, &format!(",{0},{0}", items(9))] {
            assert_eq!(message(&body(last)), "`operations` has more than 50000 elements");
        }
        let leases = |count| {
            let ids: Vec<String> = (0..count).map(|id| format!(r#""{id}""#)).collect();
            format!(r#"{{"operations":[],"requiredLeases":[{}]}}"#, ids.join(","))
        };
        assert_eq!(parse(&leases(1000)).map(|transaction| transaction.leases.len()), Ok(1000));
        assert_eq!(message(&leases(1001)), "`requiredLeases` has more than 1000 elements");
        let reason = |op, count| match parse(&format!(r#"{{"kv":{}}}"#, list(op, count))) {
            Err(TransactionFault::Keys(fault)) => Some(fault.reason),
            _ => None,
        };
        let get = r#"{"op":"get","ns":"n","key":"k"}"#;
        assert_eq!((reason(get, 64), reason(get, 65)), (None, Some(KeyReason::TooManyOps)));
        let page = r#"{"op":"getPrefix","ns":"n","prefix":"p"}"#;
        assert_eq!(reason(page, 1), Some(KeyReason::PrefixInTransaction));
    }
}
