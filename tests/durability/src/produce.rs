//! A producer. It pushes one or several messages with transaction ids to one or more partitions, and repeats the
//! request until it is answered. Sometimes it repeats an answered request.

use std::{sync::atomic::Ordering, thread, time::Duration};

use queen_testing::Random;
use serde_json::json;

use crate::{
    cluster,
    history::{Message, MessageNumber, PushRecord, PushStatus},
    load::Shared,
    wire::{Client, Item},
};

/// The largest number of messages in a push. Half of the pushes have one.
const BATCH_MAX: u64 = 20;

/// The random number stream of the padding.
const PAD_STREAM: u64 = 0x9ad;

/// Pushes until the producers are told to stop.
pub fn run(shared: &Shared, mut client: Client, producer: usize) {
    let mut random = Random::stream(shared.seed, producer as u64);
    // The next sequence number of each partition.
    let mut sequences = vec![0; shared.config.partitions];
    while !shared.stop_producers.load(Ordering::Relaxed) {
        let count = if random.chance(50) { 1 } else { random.within(2..=BATCH_MAX) };
        let messages: Vec<_> = (0..count).map(|_| next(shared, producer, &mut sequences, &mut random)).collect();
        push_until_answered(shared, &mut client, &messages, &mut random);
        thread::sleep(Duration::from_micros(random.within(0..=8_000)));
    }
}

/// A message to push, with its payload.
struct Outgoing {
    number: MessageNumber,
    partition: usize,
    transaction_id: String,
    payload: String,
}

fn next(shared: &Shared, producer: usize, sequences: &mut [u64], random: &mut Random) -> Outgoing {
    let partition = random.below(sequences.len());
    let sequence = sequences[partition];
    sequences[partition] += 1;
    // Half of the producers use UUIDs like the published clients, the others readable ids.
    let transaction_id = match producer % 2 {
        0 => uuid_v7(random),
        _ => format!("order {partition}/{producer}/{sequence}"),
    };
    let mut history = shared.history();
    let number = history.messages.len();
    history.messages.push(Message { partition, producer, sequence, transaction_id: transaction_id.clone() });
    drop(history);
    let payload = json!({"message": number, "pad": pad(number)}).to_string();
    Outgoing { number, partition, transaction_id, payload }
}

/// The padding in the payload of a message. It is derived from the message's number, so that changed bytes are
/// detected. One in twenty is long.
pub fn pad(number: MessageNumber) -> String {
    let mut random = Random::stream(number as u64, PAD_STREAM);
    let bytes = if random.chance(5) { random.within(2_000..=20_000) } else { random.within(0..=500) };
    (0..bytes).map(|_| char::from(b'a' + random.below(26_u8))).collect()
}

fn push_until_answered(shared: &Shared, client: &mut Client, messages: &[Outgoing], random: &mut Random) {
    let mut is_retry = false;
    loop {
        let items: Vec<_> = messages
            .iter()
            .map(|message| Item {
                partition: partition_name(message.partition),
                transaction_id: &message.transaction_id,
                payload: message.payload.clone(),
            })
            .collect();
        let broker = client.broker();
        match client.push(&items) {
            Ok(answers) => {
                // A broker repeats a push whose home is silent, and may then find the first attempt.
                let has_duplicate = answers.iter().any(|answer| answer.status == PushStatus::Duplicate);
                is_retry = is_retry || has_duplicate && cluster::may_have_repeated(broker);
                let mut history = shared.history();
                history.pushes.extend(messages.iter().zip(answers).map(|(message, answer)| PushRecord {
                    message: message.number,
                    status: answer.status,
                    message_id: answer.message_id,
                    offset: answer.offset,
                    is_retry,
                }));
                drop(history);
                if random.chance(95) {
                    return;
                }
            }
            Err(error) => shared.record_error(error),
        }
        is_retry = true;
    }
}

/// The name of the partition with this number.
pub fn partition_name(number: usize) -> String {
    format!("p{number}")
}

/// A new UUID of version 7.
fn uuid_v7(random: &mut Random) -> String {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let (time, high, low) = (since.as_millis() as u64, random.next_u64(), random.next_u64());
    format!(
        "{:08x}-{:04x}-7{:03x}-{:04x}-{:012x}",
        (time >> 16) & 0xffff_ffff,
        time & 0xffff,
        high & 0xfff,
        0x8000 | ((high >> 16) & 0x3fff),
        low & 0xffff_ffff_ffff
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_a_valid_version_7_uuid() {
        let mut random = Random::stream(1, 1);
        let (first, second) = (uuid_v7(&mut random), uuid_v7(&mut random));
        assert_ne!(first, second);
        assert_eq!(first.len(), 36);
        assert_eq!(&first[14..15], "7");
        assert!(matches!(&first[19..20], "8" | "9" | "a" | "b"), "{first}");
    }
}
