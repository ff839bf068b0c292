//! The binary bodies of pushes and transactions. The parser of JSON pushes is the oracle for what may be accepted.

use std::ops::Range;

use queen_wire::{
    binary::{Form, Packed},
    durable::{Step, parse_push},
};
use serde_json::json;

use crate::push::DEPTH_MAX;

/// The limit for bodies.
const BYTES_MAX: u64 = 1024 * 1024;

/// A message's queue, partition, transaction id and payload.
type Message = (String, String, Option<String>, Vec<u8>);

/// Checks that an accepted body is whole, and has only messages that a JSON push could have. Few changes leave a zstd
/// frame valid, so the bytes are also tried as the content of one: as groups, and as a count with that many frames.
pub fn binary_body(data: &[u8]) {
    check(data);
    let length = |bytes: &[u8]| (bytes.len() as u32).to_le_bytes();
    let compress = |bytes| zstd::bulk::compress(bytes, 1).expect("it is in memory");
    if let Some(groups) = data.strip_prefix(b"QPB1\x04") {
        assert_eq!(check(&[&b"QPB1\x05"[..], &length(groups), &compress(groups)].concat()), read(data));
    }
    if let Some((count, frames)) = data.split_first() {
        let frame = compress(frames);
        let groups = [&b"\x01\0\0\0\x01\0q\0\0"[..], &[*count, 0, 0, 0], &length(&frame), &frame].concat();
        assert_eq!(check(&[&b"QPB1\x08"[..], &groups].concat()), check(&[&b"QTB1\0\0\0\0\0"[..], &groups].concat()));
    }
}

fn check(body: &[u8]) -> Option<Vec<Message>> {
    let messages = read(body)?;
    assert_eq!((read(&body[..body.len() - 1]), read(&[body, b"\0"].concat())), (None, None));
    for (queue, partition, id, payload) in &messages {
        let payload = str::from_utf8(payload).expect("JSON is text");
        let (queue, partition, id) = (json!(queue), json!(partition), json!(id));
        let json = format!(
            r#"{{"items":[{{"queue":{queue},"partition":{partition},"transactionId":{id},"payload":{payload}}}]}}"#
        );
        let items = parse_push(json.as_bytes(), DEPTH_MAX).expect("the same message is valid in JSON").items;
        assert!(items.len() == 1 && json[Range::from(items[0].payload)] == *payload);
    }
    Some(messages)
}

/// The messages of a body, if it is accepted.
fn read(body: &[u8]) -> Option<Vec<Message>> {
    let form = Form::of(body)?;
    let packed = Packed::read(body, form).ok().filter(|packed| packed.unpacked_bytes() <= BYTES_MAX)?;
    let unpacked = packed.unpack().ok()?;
    assert!(unpacked.payloads().len() as u64 <= packed.unpacked_bytes());
    Some(match form {
        Form::Push => {
            let items = unpacked.push(DEPTH_MAX).ok()?.items.into_iter().map(|item| {
                let payload = unpacked.payloads()[Range::from(item.payload)].to_vec();
                (item.queue.into(), item.partition.into(), item.transaction_id.map(String::from), payload)
            });
            items.collect()
        }
        Form::Transaction => {
            let pushes = unpacked.transaction(DEPTH_MAX).ok()?.ok()?.steps.into_iter().filter_map(|step| {
                let Step::Push(push) = step else { return None };
                Some((
                    push.queue.into(),
                    push.partition.into(),
                    push.transaction_id.map(String::from),
                    push.payload.into(),
                ))
            });
            pushes.collect()
        }
    })
}
