//! Tests of the limits of a link.

use queen_wire::peer::{
    AcceptedEvent, Answer, AnswerError, Ask, DialingEvent, FieldError, Frame, Limits, PART_BYTES, PeerError, Read,
    SendError, SendFailure,
};

use crate::{
    samples::{pop, push, request},
    support::{Pair, RawDialer, read_listener_events},
};

fn up(limits: Limits) -> Pair {
    Pair::up(limits, limits)
}

fn unsent(error: SendError, token: u32) -> Result<u32, SendFailure<u32>> {
    Err(SendFailure { error, token })
}

fn reply(bytes: usize) -> Answer {
    Answer::Replied(vec![b'x'; bytes])
}

fn code(heard: &DialingEvent<u32>) -> &str {
    match heard {
        DialingEvent::Answer { answer: Answer::Refused(refusal), .. } => &refusal.code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_request_that_does_not_wait_needs_a_credit() {
    let mut pair = up(Limits { credit: 4, ..Limits::default() });
    for token in 0..4 {
        pair.dialing.request(&push(b"1"), token).expect("a credit");
    }
    let waiting = pair.dialing.waiting_bytes();
    assert_eq!(pair.dialing.request(&push(b"1"), 4), unsent(SendError::NoCredit, 4));
    assert_eq!(pair.dialing.request(&pop(0), 4), unsent(SendError::NoCredit, 4));
    assert_eq!(pair.dialing.waiting_bytes(), waiting, "nothing is sent");
    pair.dialing.request(&pop(1), 5).expect("one that waits needs none");
    pair.listener_events();
    // An answer brings a credit back only if its request needed one.
    pair.accepted.answer(4, Answer::Empty).expect("sent");
    pair.dialer_events();
    assert_eq!(pair.dialing.credit(), 0);
    pair.accepted.answer(2, Answer::Pushed(1)).expect("sent");
    pair.dialer_events();
    assert_eq!(pair.dialing.credit(), 1);
    pair.dialing.request(&push(b"1"), 6).expect("a credit");
}

#[test]
fn credits_come_back_in_batches_and_none_is_lost() {
    let mut pair = up(Limits { credit: 10, ..Limits::default() });
    for round in 0..100 {
        for token in 0..=round % 10 {
            pair.dialing.request(&push(b"1"), token).expect("a credit");
        }
        for event in pair.listener_events() {
            let AcceptedEvent::Request { id, .. } = event else { panic!("{event:?}") };
            pair.accepted.answer(id, Answer::Pushed(1)).expect("sent");
        }
        pair.dialer_events();
        assert!(pair.dialing.credit() > 8, "fewer than a quarter are held back, here two");
        // Continue until all ten are back.
        while pair.dialing.credit() < 10 {
            pair.dialing.request(&push(b"1"), 0).expect("a credit");
            for event in pair.listener_events() {
                let AcceptedEvent::Request { id, .. } = event else { panic!("{event:?}") };
                pair.accepted.answer(id, Answer::Pushed(1)).expect("sent");
            }
            pair.dialer_events();
        }
    }
}

#[test]
fn a_request_without_a_credit_ends_the_connection() {
    let mut peer = RawDialer::up(Limits { credit: 2, ..Limits::default() });
    for id in 0..2 {
        peer.send(&Frame::Request { id, waits: false, is_typed: true, request: push(b"1") }).expect("a credit");
    }
    let third = Frame::Request { id: 2, waits: false, is_typed: true, request: push(b"1") };
    assert_eq!(peer.send(&third), Err(PeerError::NoCredit));
}

#[test]
fn a_cancelled_request_gives_its_credit_back_with_its_answer() {
    let mut peer = RawDialer::up(Limits { credit: 2, ..Limits::default() });
    peer.send(&Frame::Request { id: 0, waits: false, is_typed: true, request: push(b"1") }).expect("a credit");
    assert_eq!(peer.send(&Frame::Cancel { id: 0 }), Ok(vec![AcceptedEvent::Cancel { id: 0 }]));
    assert_eq!(peer.received(), []);
    assert_eq!(peer.accepted.answer(0, Answer::Pushed(1)), Err(AnswerError::Gone));
    assert_eq!(peer.received(), [Frame::Answer { id: 0, answer: Answer::Cancelled }, Frame::Credit { requests: 1 }]);
}

#[test]
fn the_number_of_outstanding_requests_is_limited() {
    let few = Limits { outstanding_max: 2, ..Limits::default() };
    let mut pair = Pair::up(few, Limits::default());
    pair.dialing.request(&pop(1), 0).expect("one");
    pair.dialing.request(&pop(1), 1).expect("two");
    assert_eq!(pair.dialing.request(&pop(1), 2), unsent(SendError::TooMany, 2));
    pair.listener_events();
    pair.accepted.deliver(0, b"[1]".to_vec(), 9).expect("sent");
    pair.dialer_events();
    assert_eq!(pair.dialing.request(&pop(1), 2), unsent(SendError::TooMany, 2), "the first one has a claim");
    pair.dialing.settled(0);
    pair.dialing.request(&pop(1), 2).expect("settled");

    // The listener has the lower limit: it refuses.
    let mut pair = Pair::up(Limits::default(), few);
    for token in 0..3 {
        pair.dialing.request(&if token == 2 { push(b"1") } else { pop(1) }, token).expect("sent");
    }
    assert_eq!(pair.listener_events().len(), 2);
    let heard = pair.dialer_events();
    assert_eq!((heard.len(), code(&heard[0])), (1, "overloaded"));
}

#[test]
fn requests_to_a_peer_that_does_not_read_are_refused() {
    let mut pair = up(Limits { waiting_bytes_max: 100_000, message_bytes_max: 500_000, ..Limits::default() });
    pair.dialing.request(&push(&[0; 99_000]), 0).expect("nothing waits");
    pair.dialing.request(&push(&[0; 400_000]), 1).expect("one of any size, where there is room at all");
    assert_eq!(pair.dialing.request(&push(b"1"), 2), unsent(SendError::Full, 2));
    assert_eq!(pair.dialing.request(&pop(1), 3), unsent(SendError::Full, 3));
    pair.listener_events();
    pair.dialing.request(&push(b"1"), 4).expect("it was sent");
    // A cancel is sent even if the queue is full.
    pair.listener_events();
    let id = pair.dialing.request(&pop(1), 5).expect("sent");
    pair.listener_events();
    pair.dialing.request(&push(&[0; 101_000]), 6).expect("sent");
    pair.dialing.cancel(id);
    assert!(pair.listener_events().iter().any(|event| matches!(event, AcceptedEvent::Cancel { .. })));
}

#[test]
fn messages_above_the_size_limit_are_not_sent() {
    let limits = Limits { message_bytes_max: 1_000_000, ..Limits::default() };
    let mut pair = up(limits);
    assert_eq!(pair.dialing.request(&push(&[0; 1_000_000]), 0), unsent(SendError::TooLarge, 0));
    let long = request(Ask::Reset { queue: "q".repeat(600) });
    assert_eq!(pair.dialing.request(&long, 0), unsent(SendError::Field(FieldError::TooLong), 0));
    assert_eq!(pair.dialing.credit(), limits.credit, "no credit is lost");
    let id = pair.dialing.request(&pop(1), 0).expect("sent");
    pair.listener_events();
    let (error, claim) = pair.accepted.deliver(id, vec![0; 1_000_000], 9).expect_err("too large");
    assert_eq!((error, claim), (AnswerError::TooLarge, 9));
    assert_eq!(code(&pair.dialer_events()[0]), "payload_too_large");
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (0, 0));
}

#[test]
fn endless_parts_end_the_connection() {
    let mut peer = RawDialer::up(Limits { message_bytes_max: 5 * PART_BYTES / 2, ..Limits::default() });
    let part = vec![0; PART_BYTES];
    assert_eq!(peer.send_raw(70, &part), Ok(Vec::new()));
    assert_eq!(peer.send_raw(70, &part), Ok(Vec::new()));
    assert_eq!(peer.send_raw(70, &part), Err(PeerError::TooLarge));
}

#[test]
fn a_listener_with_a_full_queue_stops_reading_and_refuses_large_answers() {
    let limits = Limits { waiting_bytes_max: 10_000, credit: 4, ..Limits::default() };
    let mut pair = Pair::up(Limits::default(), limits);
    for token in 0..4 {
        pair.dialing.request(&push(b"1"), token).expect("a credit");
    }
    for token in 4..7 {
        pair.dialing.request(&pop(1), token).expect("sent");
    }
    pair.listener_events();
    pair.accepted.answer(0, reply(20_000)).expect("one of any size");
    assert_eq!(pair.accepted.answer(1, reply(3_000)), Err(AnswerError::Full));
    pair.accepted.answer(2, reply(1_000)).expect("small answers are always accepted");
    let (error, claim) = pair.accepted.deliver(4, vec![b' '; 3_000], 9).expect_err("no room");
    assert_eq!((error, claim), (AnswerError::Full, 9));
    // Nothing more is read, and no credit is sent.
    pair.dialing.request(&pop(1), 7).expect("sent");
    pair.dialing.output(&mut pair.forward, usize::MAX);
    assert_eq!(pair.accepted.read(&pair.forward), Ok(Read::Hold));
    assert_eq!(pair.dialing.credit(), 0);
    // Until the queue has been sent.
    let heard = pair.dialer_events();
    assert_eq!(heard.len(), 4);
    assert_eq!((code(&heard[1]), code(&heard[3])), ("overloaded", "overloaded"));
    assert_eq!(read_listener_events(&mut pair.accepted, &mut pair.forward).expect("a connection").len(), 1);
    pair.dialer_events();
    assert_eq!(pair.dialing.credit(), 3);
}
