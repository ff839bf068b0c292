//! Reads the acknowledgements for one partition.

use std::ops::Range;

use queen_model::kafka::share::ShareAck;
use queen_wire::kafka::{ErrorCode, share_fetch::AcknowledgementBatch};

use crate::{KafkaError, count_partition};

/// The acks as ascending ranges with one type each. `may_renew` is the request's `IsRenewAck`.
///
/// # Errors
/// `INVALID_REQUEST`
pub fn read_acks(batches: &[AcknowledgementBatch], may_renew: bool) -> Result<Vec<(Range<u64>, ShareAck)>, KafkaError> {
    let mut acks = Vec::<(Range<u64>, ShareAck)>::new();
    for &AcknowledgementBatch { first_offset, last_offset, acknowledge_types: ref types } in batches {
        let invalid = |fault: &str| {
            let message = format_args!("The acknowledgement of the offsets {first_offset} to {last_offset} {fault}");
            Err(KafkaError::new(ErrorCode::INVALID_REQUEST, message))
        };
        let (mut from, last) = (first_offset.cast_unsigned(), last_offset.cast_unsigned());
        if !(0..=last_offset).contains(&first_offset) || acks.last().is_some_and(|(before, _)| from < before.end) {
            return invalid("is not in ascending order");
        }
        let offsets_per_type = match last + 1 - from {
            offsets if types.len() == 1 => offsets,
            offsets if types.len() as u64 == offsets => 1,
            _ => return invalid("needs one type, or one for each offset"),
        };
        for code in types {
            count_partition();
            let ack = match code {
                // 0 is for an offset without a record.
                0 | 1 => ShareAck::Accept,
                2 => ShareAck::Release,
                3 => ShareAck::Reject,
                4 if may_renew => ShareAck::Renew,
                4 => return invalid("renews without IsRenewAck"),
                _ => return invalid(&format!("has the unknown type {code}")),
            };
            let to = from + offsets_per_type;
            match acks.last_mut() {
                Some((before, its_ack)) if before.end == from && *its_ack == ack => before.end = to,
                _ => acks.push((from..to, ack)),
            }
            from = to;
        }
    }
    Ok(acks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(first_offset: i64, last_offset: i64, types: &[i8]) -> AcknowledgementBatch {
        AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types.into() }
    }

    #[test]
    fn neighbours_of_one_type_become_one_range() {
        use ShareAck::{Accept, Reject, Release, Renew};
        let acks = read_acks(&[batch(0, 4, &[1]), batch(5, 8, &[0, 2, 2, 3]), batch(10, i64::MAX, &[4])], true);
        assert_eq!(acks.unwrap(), [(0..6, Accept), (6..8, Release), (8..9, Reject), (10..1 << 63, Renew)]);
    }

    #[test]
    fn bad_ranges_and_types_are_refused() {
        let ranges = [batch(-1, 9, &[1]), batch(6, 5, &[1]), batch(3, 4, &[1])];
        for bad in ranges.into_iter().chain([&[][..], &[1, 1], &[4], &[5], &[-1]].map(|types| batch(5, 7, types))) {
            assert!(read_acks(&[batch(2, 3, &[1]), bad.clone()], false).is_err(), "{bad:?}");
        }
    }
}
