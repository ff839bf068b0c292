//! The bytes of a Rembus link.

use std::collections::BTreeSet;

use queen_rembus::{
    frame::Frame,
    json,
    router::{Config, Grant, Host, LinkId, Output, Policy, Router},
};
use queen_wire::websocket::{Decoder, Event, Fault};

/// Everybody has every key.
struct AnyKey;

impl Host for AnyKey {
    fn is_queue(&self, _: &str, _: &str) -> bool {
        false
    }
    fn note_wanted(&self, _: &str, _: &str) {}
    fn grant(&self, _: &str) -> Result<Grant, Box<str>> {
        Ok(Grant::default())
    }
    fn is_key(&self, _: &[u8]) -> bool {
        true
    }
    fn has_signed(&self, _: &[u8], _: &[u8], _: &[u8]) -> bool {
        true
    }
    fn can_sign(&self) -> bool {
        false
    }
    fn sign(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// Checks three rules. The bytes hold the same WebSocket messages however they are split. A frame that is translated to
/// JSON and back is a frame of the same kind. Whatever a router is sent, it only sends frames.
pub fn rembus(data: &[u8]) {
    let whole = messages(data, data.len());
    assert_eq!(whole, messages(data, 1));
    let name = "b".into();
    let config = Config {
        name,
        version: "",
        port: 1,
        policy: Policy::RoundRobin,
        overwrites: true,
        needs_proof: false,
        relays: true,
        above: Vec::new(),
        admins: BTreeSet::from(["a".into()]),
        names_max: 3,
        topics_max: 3,
        tables_bytes_max: 4096,
        held_bytes_max: 4096,
        calls_max: 3,
        unacked_max: 3,
        seed: 1,
    };
    let mut router = Router::new(config, AnyKey, 0);
    (0..3).for_each(|link| router.accepted(LinkId(link), None, 0));
    // The input itself is a message, too, and so are its halves.
    let halves = data.split_at(data.len() / 2);
    let all = whole.0.iter().map(Vec::as_slice).chain([data, halves.0, halves.1]);
    for (at, message) in (0..).zip(all) {
        if let Ok(frame) = Frame::read(message)
            && let Ok(text) = json::from_frame(message)
        {
            let back = json::to_frame(&text).expect("what was written can be read");
            let back = Frame::read(&back).expect("a frame");
            assert_eq!(std::mem::discriminant(&frame), std::mem::discriminant(&back), "{text}");
        }
        router.receive(LinkId(at % 3), &message.to_vec().into(), at * 700);
        router.turn(at * 700);
        for output in router.take_output() {
            if let Output::Send { message, .. } = output {
                assert!(Frame::read(&message).is_ok(), "{message:x?}");
            }
        }
    }
}

/// The messages in `data`, read in pieces of `piece` bytes, and the fault that ended them, if any.
fn messages(data: &[u8], piece: usize) -> (Vec<Vec<u8>>, Option<Fault>) {
    let (mut decoder, mut found, mut input) = (Decoder::new(false, 1 << 16), Vec::new(), Vec::new());
    for bytes in data.chunks(piece.max(1)) {
        input.extend_from_slice(bytes);
        let decoded = decoder.decode(&mut input, &mut |event| match event {
            Event::Text(text) => found.push(text.as_bytes().to_vec()),
            Event::Binary(bytes) => found.push(bytes.to_vec()),
            other => found.push(format!("{other:?}").into_bytes()),
        });
        match decoded {
            Ok(consumed) => drop(input.drain(..consumed)),
            Err(fault) => return (found, Some(fault)),
        }
    }
    (found, None)
}
