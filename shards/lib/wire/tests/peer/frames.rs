//! Tests of single frames.

use queen_ids::{CallTerms, NoReplyReason};
use queen_wire::{
    mesh::SERVER_ID_BYTES_MAX,
    name::NAME_BYTES_MAX,
    peer::{
        Ack, AckStatus, Answer, Ask, BATCH_PUSHES_MAX, BatchedPush, CHUNK_BYTES_MAX, Chunk, DeclarationState,
        FieldError, Frame, MESSAGE_ID_BYTES_MAX, OPTIONS_BYTES_MAX, Purpose, Push, REFUSAL_BYTES_MAX, Refusal,
    },
};

use crate::samples::{batch, batched_pushes, declaration, frames, pop, request, text};

fn render(ask: Ask) -> Result<(u8, Vec<u8>), FieldError> {
    Frame::Request { id: 1, waits: ask.waits(), is_typed: true, request: request(ask) }.render()
}

#[test]
fn every_frame_comes_back_as_it_was_sent() {
    for frame in frames() {
        let (tag, payload) = frame.render().expect("a frame");
        assert_eq!(Frame::parse(tag, &payload), Ok(Some(frame)));
    }
}

#[test]
fn what_a_push_or_a_refusal_says_of_a_call_comes_back() {
    let terms = CallTerms { id: 7, wait_ms: 300, has_deadline: true, fails_fast: true };
    let failures = NoReplyReason::ALL.into_iter().flat_map(|why| [None, Some(7)].map(|id| Purpose::Failure(why, id)));
    let pushes = [Purpose::Call(terms), Purpose::WorkerError, Purpose::Withdrawal(7)].into_iter().chain(failures);
    let push = |purpose| {
        let (queue, partition, reply_to) = (text("q"), text("p"), Some(text("_inbox.a")));
        let ask = Ask::Push(Push { queue, partition, bytes: b"1".to_vec(), ends: vec![1], reply_to, purpose });
        Frame::Request { id: 1, waits: false, is_typed: true, request: request(ask) }
    };
    let refusal =
        Refusal { code: text("no_reply"), message: text("no"), retry_after_s: None, detail: text("too_late") };
    for frame in pushes.map(push).chain([Frame::Answer { id: 1, answer: Answer::Refused(refusal) }]) {
        let (tag, payload) = frame.render().expect("a frame");
        assert_eq!(Frame::parse(tag, &payload), Ok(Some(frame)));
    }
}

#[test]
fn an_incomplete_payload_is_an_error() {
    for frame in frames() {
        let (tag, payload) = frame.render().expect("a frame");
        for end in 0..payload.len() {
            assert_eq!(Frame::parse(tag, &payload[..end]), Err(FieldError::Short), "{frame:?} cut at {end}");
        }
    }
}

#[test]
fn bytes_after_the_last_field_are_ignored() {
    for mut frame in frames() {
        // A pop's last field is only sent under a quota.
        if let Frame::Request { request, .. } = &mut frame
            && let Ask::Pop(pop) | Ask::Look(pop) = &mut request.ask
        {
            pop.bytes_max = std::num::NonZeroU32::new(1000);
        }
        let (tag, mut payload) = frame.render().expect("a frame");
        payload.extend_from_slice(b"more");
        assert_eq!(Frame::parse(tag, &payload), Ok(Some(frame)));
    }
}

#[test]
fn a_changed_payload_is_refused_or_can_be_written_again() {
    for frame in frames() {
        let (tag, payload) = frame.render().expect("a frame");
        for at in 0..payload.len() {
            for change in [1, 0x80, 0xff] {
                let mut changed = payload.clone();
                changed[at] ^= change;
                if let Ok(Some(read)) = Frame::parse(tag, &changed)
                    && let Ok((tag, payload)) = read.render()
                {
                    assert_eq!(Frame::parse(tag, &payload), Ok(Some(read)));
                }
            }
        }
    }
}

#[test]
fn a_pop_has_the_documented_layout() {
    let (tag, payload) =
        Frame::Request { id: 0x01020304, waits: true, is_typed: true, request: pop(258) }.render().expect("a frame");
    let mut expected = vec![1, 2, 3, 4, 0b11];
    expected.extend_from_slice(&[7; 16]);
    expected.extend_from_slice(&[3, 2]);
    expected.extend_from_slice(&[0, 0, 0, 1, b'q', 0, 1, 0, 0, 0, 1, b'g', 0, 0, 0, 10, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
    assert_eq!((tag, payload), (64, expected));
}

#[test]
fn unknown_types_and_kinds_are_not_errors() {
    for tag in [0, 4, 6, 7, 63, 70, 73, 255] {
        assert_eq!(Frame::parse(tag, b"anything"), Ok(None), "{tag}");
    }
    let mut payload = vec![0, 0, 0, 9, 0b1000_0001];
    payload.extend_from_slice(&[0; 16 + 1]);
    payload.push(200);
    assert_eq!(Frame::parse(64, &payload), Ok(Some(Frame::UnknownRequest { id: 9, waits: true })));
    assert_eq!(Frame::parse(65, &[0, 0, 0, 9, 200]), Ok(Some(Frame::UnknownAnswer { id: 9 })));
    assert_eq!(Frame::UnknownAnswer { id: 9 }.render(), Err(FieldError::Value));
}

#[test]
fn fields_that_the_other_end_could_not_read_are_not_written() {
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    assert_eq!(render(Ask::Reset { queue: long.clone() }), Err(FieldError::TooLong));
    assert_eq!(render(Ask::Depth { queue: text("q"), group: Some(long) }), Err(FieldError::TooLong));
    let options_json = " ".repeat(OPTIONS_BYTES_MAX + 1);
    let declared = declaration("q", DeclarationState::Declared(options_json));
    assert_eq!(render(Ask::Declare(declared)), Err(FieldError::TooLong));
    let ack = |acks| Ask::Ack(Ack { queue: text("q"), group: None, acks });
    assert_eq!(render(ack(vec![("i".repeat(MESSAGE_ID_BYTES_MAX + 1), AckStatus::Retry)])), Err(FieldError::TooLong));
    assert_eq!(render(ack(vec![(text("i"), AckStatus::Retry); 10_001])), Err(FieldError::TooLong));
    let chunk = |bytes| Chunk {
        transfer: 1,
        index: 0,
        last: false,
        queue: text("q"),
        partition: text("p"),
        bytes,
        later_bytes: 0,
    };
    assert!(render(Ask::Chunk(chunk(vec![0; CHUNK_BYTES_MAX]))).is_ok());
    assert_eq!(render(Ask::Chunk(chunk(vec![0; CHUNK_BYTES_MAX + 1]))), Err(FieldError::TooLong));
    let answer = Answer::Moved { owner: "n".repeat(SERVER_ID_BYTES_MAX + 1) };
    assert_eq!(Frame::Answer { id: 1, answer }.render(), Err(FieldError::TooLong));
}

#[test]
fn the_ends_of_a_push_are_in_order_and_within_its_bytes() {
    let push = |ends: &[u32]| {
        let (queue, partition, bytes) = (text("q"), text("p"), b"abcd".to_vec());
        Push { queue, partition, bytes, ends: ends.to_vec(), reply_to: None, purpose: Purpose::Plain }
    };
    assert_eq!(push(&[1, 1, 4]).payloads().collect::<Vec<_>>(), [&b"a"[..], b"", b"bcd"]);
    for ends in [&[2, 1, 4][..], &[1, 3], &[1, 5], &[]] {
        assert_eq!(render(Ask::Push(push(ends))), Err(FieldError::Value), "{ends:?}");
    }
    // The same in a payload that was received: the end 1 becomes 9.
    let (tag, payload) = render(Ask::Push(push(&[1, 4]))).expect("a push");
    let at = payload.windows(8).position(|window| window == [0, 0, 0, 1, 0, 0, 0, 4]).expect("the ends") + 3;
    let mut changed = payload;
    changed[at] = 9;
    assert_eq!(Frame::parse(tag, &changed), Err(FieldError::Value));
}

#[test]
fn the_message_of_a_refusal_is_truncated_between_characters() {
    let message = "é".repeat(REFUSAL_BYTES_MAX);
    let refusal = |message| {
        Answer::Refused(Refusal { code: text("queue_full"), message, retry_after_s: None, detail: String::new() })
    };
    let (tag, payload) = Frame::Answer { id: 1, answer: refusal(message) }.render().expect("a frame");
    let answer = refusal("é".repeat(REFUSAL_BYTES_MAX / 2));
    assert_eq!(Frame::parse(tag, &payload), Ok(Some(Frame::Answer { id: 1, answer })));
}

#[test]
fn a_batch_gives_its_pushes_back_and_takes_no_more_than_a_peer_reads() {
    let (mut batch, [push, ..]) = (batch(), batched_pushes());
    let long = "q".repeat(100_000);
    assert_eq!(batch.add(&BatchedPush { queue: &long, ..push }), Err(FieldError::TooLong));
    assert!(batch.iter().eq(batched_pushes()));
    while batch.add(&push).is_ok() {}
    assert_eq!(batch.pushes(), BATCH_PUSHES_MAX);
}
