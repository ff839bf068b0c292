//! The bytes of a peer link, before and after its handshake. No input may cause a panic. Frames must be rendered as
//! they were read, and every request and every claim must end exactly once.

use std::collections::BTreeSet;

use queen_ids::TenantId;
use queen_wire::{
    mesh::{Dialer, Framing, Identity, Listener, ListenerStep, Next, Secret, append_frame},
    peer::{
        Accepted, AcceptedEvent, Answer, Ask, Dialing, DialingEvent, Frame, LABEL, Limits, PeerError, Pop, Read,
        Request,
    },
};

const LIMITS: Limits = Limits { outstanding_max: 4, waiting_bytes_max: 1 << 10, message_bytes_max: 4 << 10, credit: 2 };

/// Checks three rules, with the bytes as frames without MACs. A frame that parses is unchanged after it is rendered and
/// parsed again. The bytes do not authenticate a peer to either end, no matter how they are split. After the handshake,
/// both ends report every request once and end every claim once.
pub fn peer(data: &[u8]) {
    for (tag, payload) in frames_in(data) {
        if let Ok(Some(frame)) = Frame::parse(tag, payload)
            && let Ok((tag, payload)) = frame.render()
        {
            assert_eq!(Frame::parse(tag, &payload), Ok(Some(frame)));
        }
    }
    assert_eq!(refusals(data, data.len()), refusals(data, 1));
    send_to_listener(data);
    send_to_dialer(data);
}

/// The frames in `data`.
fn frames_in(data: &[u8]) -> Vec<(u8, &[u8])> {
    let (mut framing, mut frames, mut rest) = (Framing::unauthenticated(), Vec::new(), data);
    framing.trust(None);
    while let Ok(Next::Frame { tag, payload, consumed }) = framing.next(rest) {
        frames.push((tag, payload));
        rest = &rest[consumed..];
    }
    frames
}

fn secret() -> Secret {
    Secret::new("not in any seed").expect("a secret").replacing("nor this one")
}

fn me() -> Identity {
    Identity { server_id: "me".to_owned(), http_addr: String::new(), epoch: 1, lacks_users: false }
}

fn dialing() -> (Dialing<u32>, Vec<u8>) {
    let (mut dialing, mut hello) = (Dialing::new(secret(), &me(), "there", "there:1", &[1; 16], LIMITS), Vec::new());
    dialing.output(&mut hello, usize::MAX);
    (dialing, hello)
}

/// The errors with which the two ends, listener first, refuse the bytes of a peer that does not know the secret.
fn refusals(data: &[u8], piece: usize) -> [Option<PeerError>; 2] {
    let mut accepted = Accepted::<u32>::new(secret(), "there", [2; 16], LIMITS);
    let (mut dialing, _) = dialing();
    [refusal(data, piece, |input| accepted.read(input)), refusal(data, piece, |input| dialing.read(input))]
}

fn refusal<E>(
    data: &[u8],
    piece: usize,
    mut read: impl FnMut(&[u8]) -> Result<Read<E>, PeerError>,
) -> Option<PeerError> {
    let mut input = Vec::new();
    for bytes in data.chunks(piece.max(1)) {
        input.extend_from_slice(bytes);
        loop {
            match read(&input) {
                Ok(Read::NeedMore { bytes }) => {
                    assert!(bytes > input.len());
                    break;
                }
                Ok(Read::Frame { consumed, event }) => {
                    assert!(event.is_none(), "unauthenticated bytes caused an event");
                    input.drain(..consumed);
                }
                Ok(Read::Hold) => panic!("the read is held back, although nothing is outstanding"),
                Err(error) => return Some(error),
            }
        }
    }
    None
}

/// Sends the frames to a listener, as a dialer that knows the secret.
fn send_to_listener(data: &[u8]) {
    let (dialer, hello) = Dialer::new(secret(), LABEL, &me(), "there:1", &[1; 16]);
    let mut accepted = Accepted::<usize>::new(secret(), "there", [2; 16], LIMITS);
    let (mut sent, mut output) = (Vec::new(), Vec::new());
    append_frame(&mut sent, hello.0, &hello.1, None);
    accepted.read(&sent).expect("a HELLO");
    accepted.output(&mut output, usize::MAX);
    let challenge = frames_in(&output);
    let step = dialer.step(challenge[0].0, challenge[0].1).expect("a challenge");
    let mut seal = step.proven.seals.expect("keys").forward;
    sent.clear();
    append_frame(&mut sent, step.send.0, &step.send.1, None);
    accepted.read(&sent).expect("a proof");

    let (mut open_requests, mut claims) = (BTreeSet::new(), Vec::new());
    for (tag, payload) in frames_in(data) {
        sent.clear();
        append_frame(&mut sent, tag, payload, Some(&mut seal));
        let event = match accepted.read(&sent) {
            Ok(Read::Frame { consumed, event }) => {
                assert_eq!(consumed, sent.len());
                event
            }
            Ok(Read::NeedMore { .. }) => panic!("a complete frame needs more bytes"),
            // The listener reads nothing more until its output is taken, which happens here.
            Ok(Read::Hold) => {
                accepted.output(&mut output, usize::MAX);
                let Ok(Read::Frame { event, .. }) = accepted.read(&sent) else { break };
                event
            }
            Err(_) => break,
        };
        match event {
            Some(AcceptedEvent::Request { id, request }) => {
                assert!(open_requests.insert(id), "request {id} was reported twice");
                if let Ask::Push(push) = &request.ask {
                    assert_eq!(push.payloads().map(<[u8]>::len).sum::<usize>(), push.bytes.len());
                }
                if let Ask::Batch(batch) = &request.ask {
                    assert_eq!(batch.iter().count(), batch.pushes());
                }
                match id % 3 {
                    0 => {}
                    1 => {
                        // Whether or not this answer can be sent, the request has ended.
                        let _ = accepted.answer(id, Answer::Replied(payload.to_vec()));
                        open_requests.remove(&id);
                    }
                    _ => {
                        if accepted.deliver(id, payload.to_vec(), claims.len()).is_ok() {
                            claims.push(true);
                        }
                        open_requests.remove(&id);
                    }
                }
            }
            Some(AcceptedEvent::EndWait { .. }) => {}
            Some(AcceptedEvent::Cancel { id }) => assert!(open_requests.contains(&id)),
            Some(AcceptedEvent::Settled(claim) | AcceptedEvent::Requeue(claim)) => {
                assert!(std::mem::take(&mut claims[claim]), "claim {claim} ended twice");
            }
            Some(AcceptedEvent::Proved(_)) => panic!("the handshake was reported twice"),
            None => {}
        }
        assert!(accepted.outstanding() <= LIMITS.outstanding_max);
    }
    let left = accepted.end();
    assert!(left.unanswered.iter().all(|id| open_requests.contains(id)));
    left.claims.iter().for_each(|&claim| assert!(std::mem::take(&mut claims[claim]), "claim {claim} ended twice"));
    assert!(!claims.contains(&true), "a claim was lost");
}

/// Sends the frames to a dialer that has requests outstanding, as a listener that knows the secret.
fn send_to_dialer(data: &[u8]) {
    let (mut dialing, hello) = dialing();
    let mut listener = Listener::new(Some(secret()), LABEL, "there", false, [2; 16]);
    let hello = frames_in(&hello);
    let Ok(ListenerStep::Send((tag, payload))) = listener.step(hello[0].0, hello[0].1) else {
        panic!("expected a challenge")
    };
    let (mut sent, mut output) = (Vec::new(), Vec::new());
    append_frame(&mut sent, tag, &payload, None);
    dialing.read(&sent).expect("a challenge");
    dialing.output(&mut output, usize::MAX);
    let proof = frames_in(&output);
    let Ok(ListenerStep::Proven(proven)) = listener.step(proof[0].0, proof[0].1) else { panic!("expected a proof") };
    let mut seal = proven.seals.expect("keys").back;

    let pop = |wait_ms| {
        let (queue, partition, group) = ("q".to_owned(), None, None);
        let ask = Ask::Pop(Pop { queue, partition, group, batch: 1, bytes_max: None, auto_ack: false, wait_ms });
        Request { tenant: TenantId::DEFAULT, access: 0, ask }
    };
    let mut tokens = BTreeSet::new();
    for (turn, (tag, payload)) in (0..).zip(frames_in(data)) {
        if dialing.request(&pop(u64::from(turn % 2)), turn).is_ok() {
            tokens.insert(turn);
        }
        if turn % 5 == 4
            && let Some(token) = dialing.cancel(turn / 2)
        {
            assert!(tokens.remove(&token));
        }
        sent.clear();
        append_frame(&mut sent, tag, payload, Some(&mut seal));
        match dialing.read(&sent) {
            Ok(Read::Frame { event: Some(DialingEvent::Answer { id, token, answer }), .. }) => {
                assert!(tokens.remove(&token), "request {token} was answered twice");
                if matches!(answer, Answer::Popped { .. }) && token % 3 > 0 {
                    dialing.settled(id);
                }
            }
            Ok(Read::Frame { event: None, consumed }) => assert_eq!(consumed, sent.len()),
            Ok(other) => panic!("{other:?}"),
            Err(_) => break,
        }
        assert!(dialing.outstanding() <= LIMITS.outstanding_max);
        dialing.output(&mut output, 100);
    }
    assert_eq!(dialing.end().into_iter().collect::<BTreeSet<_>>(), tokens, "some requests did not end");
}
