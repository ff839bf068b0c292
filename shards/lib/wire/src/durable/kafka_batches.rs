//! The member of a push that divides its items into Kafka's batches: `"kafkaBatches": [{"count": …, "producerId"?: …,
//! "epoch"?: …, "sequence"?: …, "hasPredecessor"?: …}, …]`.

use super::{ITEMS_MAX, push::Item};
use crate::body::BodyError;
use crate::body::fields::{self, Member, Minimum, required};
use crate::json::{JsonError, Scanner};

pub(super) const KAFKA_BATCHES: &str = "kafkaBatches";

/// No item with an envelope is smaller.
const ITEM_BYTES_MIN: usize = 56;

/// Consecutive items of one partition, which are stored whole or not at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KafkaBatch {
    /// Their number, at least 1.
    pub count: u32,
    /// Their idempotent producer.
    pub producer: Option<BatchProducer>,
    /// Whether an earlier batch of that producer has to be stored first.
    pub has_predecessor: bool,
}

/// The producer of a batch. No number is beyond what Kafka's signed integers hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchProducer {
    /// Its id.
    pub id: u64,
    /// Its epoch.
    pub epoch: u16,
    /// The sequence number of the first record.
    pub sequence: u32,
}

/// How many items a body of this size may have if they are batches. A batch cannot be split over several pushes, and
/// the memory that items take has to stay in proportion to their body.
pub(super) fn items_max(body_bytes: usize) -> usize {
    ITEMS_MAX.max(body_bytes / ITEM_BYTES_MIN)
}

pub(super) fn kafka_batches(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Member<Vec<KafkaBatch>>, JsonError> {
    let mut batches = Vec::new();
    let listed = fields::collect(scanner, KAFKA_BATCHES, depth_max, ITEMS_MAX, &mut batches, batch)?;
    Ok(listed.map(|count| count.map(|_| batches)))
}

fn batch(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Result<KafkaBatch, BodyError>, JsonError> {
    let (mut count, mut id, mut epoch, mut sequence) = (Ok(None), Ok(None), Ok(None), Ok(None));
    let mut has_predecessor = Ok(None);
    fields::match_members!(scanner, depth_max, |field| {
        "count" => count = fields::integer(scanner, field, depth_max, Minimum::One)?,
        "producerId" => id = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
        "epoch" => epoch = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
        "sequence" => sequence = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
        "hasPredecessor" => has_predecessor = fields::boolean(scanner, field, depth_max)?,
    })?;
    Ok((|| {
        let producer = match (&id, &epoch, &sequence) {
            (Ok(None), Ok(None), Ok(None)) => None,
            _ => Some(BatchProducer {
                id: signed::<i64>(id, "producerId", "an integer from 0 to 2^63 - 1")?.cast_unsigned(),
                epoch: signed::<i16>(epoch, "epoch", "an integer from 0 to 32767")?.cast_unsigned(),
                sequence: signed::<i32>(sequence, "sequence", "an integer from 0 to 2^31 - 1")?.cast_unsigned(),
            }),
        };
        let count = signed::<i32>(count, "count", "the number of the batch's items")?.cast_unsigned();
        Ok(KafkaBatch { count, producer, has_predecessor: has_predecessor? == Some(true) })
    })())
}

/// A number that has to be there, and to fit its type in Kafka's protocol.
fn signed<T: TryFrom<u64>>(member: Member<u64>, field: &'static str, expected: &'static str) -> Result<T, BodyError> {
    T::try_from(required(member, field, expected)?).map_err(|_| BodyError::wrong(field, expected))
}

/// Checks that the batches cover the items, and that each is for one partition.
pub(super) fn check(batches: &[KafkaBatch], mut items: &[Item<'_>]) -> Result<(), BodyError> {
    let uncovered = || BodyError::wrong(KAFKA_BATCHES, "batches whose counts add up to `items`");
    for (index, batch) in batches.iter().enumerate() {
        let own = items.split_off(..batch.count as usize).ok_or_else(uncovered)?;
        if own.iter().any(|item| item.queue != own[0].queue || item.partition != own[0].partition) {
            let field = format!("{KAFKA_BATCHES}[{index}]").into();
            return Err(BodyError::Wrong { field, expected: "of items with the same queue and partition" });
        }
    }
    if items.is_empty() { Ok(()) } else { Err(uncovered()) }
}

#[cfg(test)]
mod tests {
    use crate::durable::parse_push;

    fn counts(items: &str, batches: &str) -> Result<Vec<u32>, String> {
        let body = format!(r#"{{"items":[{items}],"kafkaBatches":[{batches}]}}"#);
        let push = parse_push(body.as_bytes(), 8).map_err(|error| error.to_string())?;
        Ok(push.kafka_batches.iter().map(|batch| batch.count).collect())
    }

    #[test]
    fn batches_have_to_cover_the_items_partition_by_partition_and_name_a_whole_producer() {
        let items = r#"{"queue":"q","payload":1},{"queue":"q","payload":2},{"queue":"q","partition":"p","payload":3}"#;
        assert_eq!(counts(items, r#"{"count":2,"producerId":7,"epoch":0,"sequence":0},{"count":1}"#), Ok(vec![2, 1]));
        for (batches, expected) in [
            ("", "add up"),
            (r#"{"count":2}"#, "add up"),
            (r#"{"count":2},{"count":2}"#, "add up"),
            (r#"{"count":3}"#, "`kafkaBatches[0]` must be of items with the same"),
            (r#"{"count":0}"#, "`count` must be"),
            (r#"{"count":2,"sequence":0}"#, "`producerId` is missing"),
            (r#"{"count":2,"producerId":7,"epoch":32768,"sequence":0}"#, "`epoch` must be"),
            (r#"{"count":2,"producerId":7,"epoch":0,"sequence":2147483648}"#, "`sequence` must be"),
        ] {
            let message = counts(items, batches).expect_err(batches);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn a_batch_may_have_more_items_than_a_push_if_they_are_as_large_as_envelopes() {
        let of = |item: &str| counts(&vec![item; 25_000].join(","), r#"{"count":25000}"#);
        assert_eq!(of(r#"{"queue":"q","partition":"","payload":{"k":null,"v":null}}"#), Ok(vec![25_000]));
        assert_eq!(of(r#"{"queue":"q","payload":1}"#), Err("`items` has more than 20000 elements".into()));
    }
}
