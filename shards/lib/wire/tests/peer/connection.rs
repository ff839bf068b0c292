//! Tests of the two ends of a link.

use queen_wire::{
    mesh::{Dialer, FrameError, HandshakeError, append_frame},
    peer::{
        Accepted, AcceptedEvent, Answer, AnswerError, Dialing, DialingEvent, Frame, Limits, PART_BYTES, PeerError,
        PendingWork, Read, SendError, SendFailure,
    },
};

use crate::{
    samples::{answers, asks, pop, push, request},
    support::{Pair, RawDialer, accepted, dialing, me, read_dialer_events, read_listener_events, secret},
};

fn up() -> Pair {
    Pair::up(Limits::default(), Limits::default())
}

fn claimed() -> Answer {
    Answer::Popped { messages: b"1".to_vec(), has_claim: true }
}

/// The ids of requests, in order.
fn ids(asked: &[AcceptedEvent<u32>]) -> Vec<u32> {
    asked
        .iter()
        .map(|event| if let AcceptedEvent::Request { id, .. } = event { *id } else { panic!("{event:?}") })
        .collect()
}

#[test]
fn both_ends_learn_who_the_other_is() {
    let mut pair = Pair::new(Limits::default(), Limits::default());
    assert_eq!(pair.dialing.request(&push(b"1"), 1), Err(SendFailure { error: SendError::NotUp, token: 1 }));
    pair.listener_events();
    let heard = pair.dialer_events();
    let [DialingEvent::Proved(listener)] = &heard[..] else { panic!("{heard:?}") };
    assert_eq!(listener.server_id, "b");
    let asked = pair.listener_events();
    let [AcceptedEvent::Proved(dialer)] = &asked[..] else { panic!("{asked:?}") };
    assert_eq!((dialer.server_id.as_str(), dialer.epoch, dialer.places), ("a", Some(0xabc), true));
    assert_eq!(pair.dialer_events(), []);
    assert_eq!(pair.dialing.credit(), Limits::default().credit);
}

#[test]
fn a_dialer_needs_the_secret_and_the_handshake_of_a_peer_link() {
    let fails =
        |mut sent: Vec<u8>| read_listener_events(&mut accepted(Limits::default()), &mut sent).expect_err("refused");
    let framed = |(tag, payload): (u8, Vec<u8>)| {
        let mut bytes = Vec::new();
        append_frame(&mut bytes, tag, &payload, None);
        bytes
    };
    let old = Dialer::legacy_handshake(Some(&secret("s3cret")), "a", &[1; 16]);
    assert_eq!(fails(framed(old)), PeerError::Handshake(HandshakeError::Legacy));
    let (tag, payload) = Frame::Cancel { id: 1 }.render().expect("a frame");
    assert_eq!(fails(framed((tag, payload))), PeerError::Handshake(HandshakeError::Unexpected));
    assert_eq!(fails(framed((70, vec![0; 8]))), PeerError::Handshake(HandshakeError::Unexpected));
    assert!(matches!(fails(vec![0, 0, 0x10, 1]), PeerError::Frame(FrameError::TooLarge { .. })));

    // The dialer detects a listener with another secret, and one with another label.
    let challenge = |listener: &mut Accepted<u32>, hello: (u8, Vec<u8>)| {
        read_listener_events(listener, &mut framed(hello)).expect("a challenge");
        let mut out = Vec::new();
        listener.output(&mut out, usize::MAX);
        out
    };
    let mut other = Accepted::<u32>::new(secret("other"), "b", [2; 16], Limits::default());
    let mut dialer = dialing(Limits::default());
    let mut hello = Vec::new();
    dialer.output(&mut hello, usize::MAX);
    read_listener_events(&mut other, &mut hello).expect("a challenge");
    let mut sent = Vec::new();
    other.output(&mut sent, usize::MAX);
    let error = PeerError::Handshake(HandshakeError::Mac);
    assert_eq!(read_dialer_events(&mut dialer, &mut sent), Err(error));
    assert_eq!(dialer.read(b""), Err(error), "the error is final");
    let (mesh, hello) = Dialer::new(secret("s3cret"), "queen-mesh/1", &me("a"), "b:6632", &[1; 16]);
    let sent = challenge(&mut accepted(Limits::default()), hello);
    assert_eq!(mesh.step(6, &sent[5..]).expect_err("another label"), HandshakeError::Mac);
}

/// Nodes get a new secret one after the other, and go on sending each other requests meanwhile.
#[test]
fn a_link_comes_up_while_the_secret_is_being_replaced() {
    let (limits, both) = (Limits::default(), || secret("new").replacing("old"));
    for (dialer, listener) in
        [(secret("old"), both()), (both(), secret("old")), (both(), both()), (secret("new"), both())]
    {
        let mut pair = Pair::new(limits, limits);
        pair.dialing = Dialing::new(dialer, &me("a"), "b", "b:6632", &[1; 16], limits);
        pair.accepted = Accepted::new(listener, "b", [2; 16], limits);
        pair.listener_events();
        pair.dialer_events();
        pair.listener_events();
        pair.dialer_events();
        pair.dialing.request(&push(b"1"), 1).expect("the link is up");
        assert_eq!(pair.listener_events().len(), 1);
    }
}

#[test]
fn a_dialer_refuses_a_node_that_it_did_not_dial() {
    let mut dialer = Dialing::new(secret("s3cret"), &me("a"), "c", "c:6632", &[1; 16], Limits::default());
    let (mut listener, mut forward, mut back) = (accepted(Limits::default()), Vec::new(), Vec::new());
    dialer.output(&mut forward, usize::MAX);
    read_listener_events(&mut listener, &mut forward).expect("a challenge");
    listener.output(&mut back, usize::MAX);
    assert_eq!(read_dialer_events(&mut dialer, &mut back), Err(PeerError::WrongPeer));
    dialer.output(&mut forward, usize::MAX);
    assert_eq!(forward, b"", "no proof for it");
}

#[test]
fn every_request_arrives_and_gets_its_answer() {
    let mut pair = up();
    for (token, ask) in (0..).zip(asks()) {
        pair.dialing.request(&request(ask), token).expect("sent");
    }
    let asked = pair.listener_events();
    assert_eq!(pair.accepted.outstanding(), asks().len());
    for (event, ask) in asked.iter().zip(asks()) {
        assert!(matches!(event, AcceptedEvent::Request { request: sent, .. } if *sent == request(ask)), "{event:?}");
    }
    // Answer out of order, with every kind of answer.
    let mut expected = Vec::new();
    for (id, answer) in ids(&asked).into_iter().rev().zip(answers().into_iter().cycle()) {
        match answer.clone() {
            Answer::Popped { messages, has_claim: true } => pair.accepted.deliver(id, messages, id).expect("sent"),
            answer => pair.accepted.answer(id, answer).expect("sent"),
        }
        expected.push(DialingEvent::Answer { id, token: id, answer });
    }
    assert_eq!(pair.dialer_events(), expected);
    (0..asked.len() as u32).for_each(|id| pair.dialing.settled(id));
    assert!(pair.listener_events().iter().all(|event| matches!(event, AcceptedEvent::Settled(_))));
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (0, 0));
    assert_eq!(pair.accepted.answer(0, Answer::Empty), Err(AnswerError::Gone), "it is answered already");
}

#[test]
fn a_request_is_not_outstanding_after_messages_without_a_claim() {
    let mut pair = up();
    let id = pair.dialing.request(&pop(0), 1).expect("sent");
    pair.listener_events();
    pair.accepted.answer(id, claimed()).expect("sent");
    let answer = Answer::Popped { messages: b"1".to_vec(), has_claim: false };
    assert_eq!(pair.dialer_events(), [DialingEvent::Answer { id, token: 1, answer }]);
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (0, 0));
}

#[test]
fn a_large_message_is_sent_in_parts_between_others() {
    let mut pair = up();
    for size in [PART_BYTES - 100, PART_BYTES, 3 * PART_BYTES + 1, 17 << 20] {
        let mut payload = Vec::from_iter(0..=u8::MAX).repeat(size / 256 + 1);
        payload.truncate(size);
        pair.dialing.request(&push(b"before"), 0).expect("sent");
        pair.dialing.request(&push(&payload), 1).expect("sent");
        let mut largest = 0;
        let mut asked = Vec::new();
        loop {
            let before = pair.forward.len();
            pair.dialing.output(&mut pair.forward, 1);
            largest = largest.max(pair.forward.len() - before);
            if pair.forward.is_empty() {
                break;
            }
            asked.extend(read_listener_events(&mut pair.accepted, &mut pair.forward).expect("a connection"));
        }
        assert!(largest <= PART_BYTES + 21, "no frame is larger");
        assert_eq!(pair.dialing.waiting_bytes(), 0);
        assert!(matches!(&asked[1], AcceptedEvent::Request { request, .. } if *request == push(&payload)));
        let ids = ids(&asked);
        let body = Answer::Replied(payload);
        pair.accepted.answer(ids[1], body.clone()).expect("sent");
        pair.accepted.answer(ids[0], Answer::Pushed(1)).expect("sent");
        let heard = pair.dialer_events();
        assert_eq!(heard[0], DialingEvent::Answer { id: ids[1], token: 1, answer: body });
        assert_eq!(heard[1], DialingEvent::Answer { id: ids[0], token: 0, answer: Answer::Pushed(1) });
    }
}

/// A conversation's bytes, from the dialer and from the listener.
fn conversation() -> (Vec<u8>, Vec<u8>) {
    let mut pair = Pair::new(Limits::default(), Limits::default());
    let (mut forward, mut back) = (Vec::new(), Vec::new());
    let mut turn = |pair: &mut Pair| {
        pair.dialing.output(&mut pair.forward, usize::MAX);
        forward.extend_from_slice(&pair.forward);
        let asked = pair.listener_events();
        pair.accepted.output(&mut pair.back, usize::MAX);
        back.extend_from_slice(&pair.back);
        pair.dialer_events();
        asked
    };
    turn(&mut pair);
    turn(&mut pair);
    pair.dialing.request(&push(b"{\"n\":1}"), 1).expect("sent");
    let waiting = pair.dialing.request(&pop(1_000), 2).expect("sent");
    pair.dialing.request(&pop(1_000), 3).expect("sent");
    let asked = ids(&turn(&mut pair));
    pair.accepted.answer(asked[0], Answer::Pushed(1)).expect("sent");
    pair.accepted.deliver(asked[2], b"[1]".to_vec(), 9).expect("sent");
    turn(&mut pair);
    pair.dialing.cancel(waiting);
    pair.dialing.settled(asked[2]);
    turn(&mut pair);
    (forward, back)
}

/// The events of a listener that gets the dialer's bytes in these pieces, as text. The claim of its answer is made up.
fn listener_events(pieces: &[&[u8]]) -> (Vec<String>, Option<PeerError>) {
    let (mut listener, mut input, mut events) = (accepted(Limits::default()), Vec::new(), Vec::new());
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match listener.read(&input) {
                Ok(Read::Frame { consumed, event }) => {
                    input.drain(..consumed);
                    if let Some(AcceptedEvent::Request { id: 2, .. }) = event {
                        listener.deliver(2, b"[1]".to_vec(), 9).expect("sent");
                    }
                    events.extend(event.map(|event| format!("{event:?}")));
                }
                Ok(Read::NeedMore { .. }) => break,
                Ok(Read::Hold) => panic!("the send queue is almost empty"),
                Err(error) => return (events, Some(error)),
            }
        }
    }
    (events, None)
}

#[test]
fn frames_mean_the_same_wherever_they_are_split() {
    let (forward, _) = conversation();
    let (events, error) = listener_events(&[&forward]);
    assert_eq!((events.len(), error), (6, None), "{events:?}");
    for cut in 0..forward.len() {
        let (head, tail) = forward.split_at(cut);
        assert_eq!(listener_events(&[head, tail]), (events.clone(), None), "cut at {cut}");
        let (before, error) = listener_events(&[head]);
        assert!(error.is_none() && events.starts_with(&before), "an incomplete frame causes no event");
    }
    let bytes: Vec<&[u8]> = forward.chunks(1).collect();
    assert_eq!(listener_events(&bytes), (events, None));
}

#[test]
fn a_bit_changed_anywhere_ends_the_connection() {
    let (forward, back) = conversation();
    let (events, _) = listener_events(&[&forward]);
    // There are enough bytes for any changed length, unless it is a large one.
    let padding = vec![0; 70_000];
    let frame_bytes = |at: usize| 4 + u32::from_be_bytes(*forward[at..].first_chunk().expect("a frame")) as usize;
    let proof_end = frame_bytes(0) + frame_bytes(frame_bytes(0));
    for at in 0..forward.len() {
        for bit in 0..8 {
            let mut changed = forward.clone();
            changed[at] ^= 1 << bit;
            let (before, error) = listener_events(&[&changed, &padding]);
            assert!(error.is_some() || is_large_length(&forward, at, bit), "byte {at}, bit {bit}");
            // The proof is in hexadecimal digits, whose case does not matter.
            let is_digits_case = bit == 5 && at < proof_end && forward[at].is_ascii_alphabetic();
            assert!(is_digits_case || before.len() < events.len(), "byte {at}, bit {bit}: {before:?}");
        }
    }
    // The other direction. The sealed frames begin after CHALLENGE.
    let challenge_end = 4 + u32::from_be_bytes(*back.first_chunk().expect("a frame")) as usize;
    for at in challenge_end..back.len() {
        let mut dialer = dialing(Limits::default());
        dialer.output(&mut Vec::new(), usize::MAX);
        let mut changed = [&back[..], &padding].concat();
        changed[at] ^= 0x10;
        let is_large = is_large_length(&back, at, 4);
        assert!(read_dialer_events(&mut dialer, &mut changed).is_err() || is_large, "byte {at}");
    }
}

/// Whether this bit is in a length and can make it larger than the padding.
fn is_large_length(bytes: &[u8], at: usize, bit: u32) -> bool {
    let mut start = 0;
    while start < bytes.len() {
        if (start..start + 4).contains(&at) {
            return (3 - (at - start)) * 8 + bit as usize >= 16;
        }
        start += 4 + u32::from_be_bytes(*bytes[start..].first_chunk().expect("a length")) as usize;
    }
    false
}

#[test]
fn frames_cannot_be_reflected_to_their_sender() {
    let mut pair = up();
    let id = pair.dialing.request(&push(b"1"), 1).expect("sent");
    pair.listener_events();
    pair.accepted.answer(id, Answer::Pushed(1)).expect("sent");
    let mut reflected = Vec::new();
    pair.accepted.output(&mut reflected, usize::MAX);
    assert_eq!(pair.accepted.read(&reflected), Err(PeerError::Frame(FrameError::Mac)));
    let mut reflected = Vec::new();
    pair.dialing.request(&push(b"1"), 1).expect("sent");
    pair.dialing.output(&mut reflected, usize::MAX);
    assert_eq!(pair.dialing.read(&reflected), Err(PeerError::Frame(FrameError::Mac)));
    assert_eq!(pair.dialing.request(&push(b"1"), 1), Err(SendFailure { error: SendError::NotUp, token: 1 }));
}

#[test]
fn a_claim_comes_back_once() {
    let mut pair = up();
    for token in 0..3 {
        pair.dialing.request(&pop(1_000), token).expect("sent");
    }
    for id in ids(&pair.listener_events()) {
        pair.accepted.deliver(id, b"[1]".to_vec(), 100 + id).expect("sent");
    }
    assert_eq!(pair.dialer_events().len(), 3);
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (3, 3));
    pair.dialing.settled(0);
    pair.dialing.requeue(1);
    for id in [0, 1, 77] {
        pair.dialing.settled(id);
        pair.dialing.requeue(id);
    }
    assert_eq!(pair.listener_events(), [AcceptedEvent::Settled(100), AcceptedEvent::Requeue(101)]);
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (1, 1));
}

#[test]
fn a_cancelled_request_that_waits_is_ended_by_the_listener_and_answered_once() {
    let mut pair = up();
    let id = pair.dialing.request(&pop(1_000), 5).expect("sent");
    pair.listener_events();
    assert_eq!(pair.dialing.cancel(id), Some(5));
    assert_eq!((pair.dialing.cancel(id), pair.dialing.cancel(77)), (None, None));
    assert_eq!(pair.listener_events(), [AcceptedEvent::Cancel { id }]);
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (1, 1), "until it is answered");
    let empty = Answer::Popped { messages: Vec::new(), has_claim: false };
    assert!(pair.accepted.answer(id, empty).is_err());
    assert_eq!(pair.dialer_events(), []);
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (0, 0));
}

#[test]
fn messages_that_cross_a_cancel_are_given_back() {
    // The listener answers before the cancel arrives.
    let mut pair = up();
    let id = pair.dialing.request(&pop(1_000), 5).expect("sent");
    pair.listener_events();
    pair.accepted.deliver(id, b"[1]".to_vec(), 9).expect("sent");
    assert_eq!(pair.dialing.cancel(id), Some(5));
    assert_eq!(pair.listener_events(), [], "it is answered already");
    assert_eq!(pair.dialer_events(), []);
    assert_eq!(pair.listener_events(), [AcceptedEvent::Requeue(9)]);
    // The cancel has arrived, but another shard of the node does not know it yet and answers.
    let id = pair.dialing.request(&pop(1_000), 6).expect("sent");
    pair.listener_events();
    pair.dialing.cancel(id);
    assert_eq!(pair.listener_events(), [AcceptedEvent::Cancel { id }]);
    let (_, claim) = pair.accepted.deliver(id, b"[1]".to_vec(), 10).expect_err("nobody waits");
    assert_eq!(claim, 10);
    assert_eq!((pair.dialer_events(), pair.listener_events()), (Vec::new(), Vec::new()));
    assert_eq!((pair.dialing.outstanding(), pair.accepted.outstanding()), (0, 0));
}

#[test]
fn a_cancelled_request_that_does_not_wait_is_served_all_the_same() {
    let mut pair = up();
    let id = pair.dialing.request(&pop(0), 5).expect("sent");
    assert_eq!(pair.dialing.cancel(id), Some(5));
    assert_eq!(ids(&pair.listener_events()), [id], "and no cancel");
    pair.accepted.deliver(id, b"[1]".to_vec(), 9).expect("sent");
    assert_eq!(pair.dialer_events(), []);
    assert_eq!(pair.listener_events(), [AcceptedEvent::Requeue(9)]);
}

#[test]
fn a_dialer_that_does_not_read_typed_results_gets_bodies_of_responses() {
    let mut peer = RawDialer::up(Limits::default());
    let older = Frame::Request { id: 1, waits: true, is_typed: false, request: pop(1_000) };
    peer.send(&older).expect("taken");
    peer.accepted.deliver(1, b"1,2".to_vec(), 7).expect("sent");
    let body = br#"{"queue":"q","messages":[1,2]}"#;
    let answer = [&[0, 0, 0, 1, 2, 1, 0, 0, 0, body.len() as u8], &body[..]].concat();
    assert_eq!(peer.received_raw(), [(65, answer)]);
    assert_eq!(peer.send(&Frame::Settled { id: 1 }), Ok(vec![AcceptedEvent::Settled(7)]));
}

#[test]
fn a_number_can_be_used_again_after_its_answer() {
    let mut peer = RawDialer::up(Limits::default());
    let frame = Frame::Request { id: u32::MAX, waits: true, is_typed: true, request: pop(1_000) };
    assert_eq!(ids(&peer.send(&frame).expect("taken")), [u32::MAX]);
    assert_eq!(peer.send(&frame), Err(PeerError::SameNumber));

    let mut peer = RawDialer::up(Limits::default());
    for _ in 0..3 {
        assert_eq!(ids(&peer.send(&frame).expect("taken")), [u32::MAX]);
        peer.accepted.answer(u32::MAX, Answer::Empty).expect("sent");
    }
}

#[test]
fn frames_about_unknown_requests_are_ignored() {
    let mut peer = RawDialer::up(Limits::default());
    let open = Frame::Request { id: 1, waits: true, is_typed: true, request: pop(1_000) };
    peer.send(&open).expect("taken");
    let answer = Frame::Answer { id: 1, answer: Answer::Empty };
    for frame in [Frame::Cancel { id: 5 }, Frame::Settled { id: 1 }, Frame::Requeue { id: 5 }, answer] {
        assert_eq!(peer.send(&frame), Ok(Vec::new()), "{frame:?}");
    }
    assert_eq!(peer.send_raw(99, b"a later version"), Ok(Vec::new()));
    assert_eq!(peer.accepted.outstanding(), 1);
    assert_eq!(peer.send_raw(66, b"abc").map_err(PeerError::reason), Err("malformed"));
}

#[test]
fn a_request_of_an_unknown_kind_is_refused() {
    let mut peer = RawDialer::up(Limits::default());
    let mut payload = vec![0, 0, 0, 9, 0];
    payload.extend_from_slice(&[0; 16 + 1]);
    payload.push(200);
    assert_eq!(peer.send_raw(64, &payload), Ok(Vec::new()));
    let received = peer.received();
    let [Frame::Answer { id: 9, answer: Answer::Refused(refusal) }] = &received[..] else { panic!("{received:?}") };
    assert_eq!(refusal.code, queen_wire::peer::UNSUPPORTED);
    assert_eq!(peer.accepted.outstanding(), 0);
}

#[test]
fn the_end_of_a_connection_returns_the_pending_work() {
    let mut pair = up();
    for token in 10..15 {
        pair.dialing.request(&pop(1_000), token).expect("sent");
    }
    pair.listener_events();
    pair.accepted.answer(0, Answer::Empty).expect("sent");
    pair.accepted.deliver(1, b"[1]".to_vec(), 101).expect("sent");
    assert_eq!(pair.dialer_events().len(), 2);
    pair.accepted.deliver(2, b"[1]".to_vec(), 102).expect("sent");
    pair.dialing.cancel(3);
    pair.listener_events();
    assert_eq!(pair.dialing.end(), [12, 14], "neither what was answered nor what was cancelled");
    assert_eq!(pair.accepted.end(), PendingWork { unanswered: vec![4], claims: vec![101, 102] });
}

#[test]
fn an_answer_after_the_end_gives_its_claim_back() {
    let mut pair = up();
    pair.dialing.request(&pop(1_000), 1).expect("sent");
    pair.listener_events();
    pair.accepted.read(&[0; 4]).expect_err("no frame");
    let (_, claim) = pair.accepted.deliver(0, b"[1]".to_vec(), 9).expect_err("over");
    assert_eq!(claim, 9);
    assert_eq!(pair.accepted.end(), PendingWork { unanswered: vec![0], claims: Vec::new() });
}
