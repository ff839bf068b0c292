//! The bytes of a Rembus link.

use std::collections::BTreeSet;

use queen_rembus::{
    cbor::Reader,
    frame::{self, Frame, FrameId},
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
    fn note_subscribed(&self, _: &str, _: &str) {}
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

/// Checks four rules. The bytes hold the same WebSocket messages however they are split. A frame that is translated to
/// JSON and back is a frame of the same kind. Whatever a router is sent, it only sends frames. A value keeps its
/// meaning between JSON and CBOR.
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
        upstreams: Vec::new(),
        admins: BTreeSet::from(["a".into()]),
        names_max: 3,
        topics_max: 3,
        tables_bytes_max: 4096,
        reserved_bytes_max: 4096,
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
        from_json(message);
        from_cbor(message);
        if let Ok(frame) = Frame::read(message)
            && let Ok(text) = json::from_frame(message)
            // The list around a single argument may be one level too many.
            && let back = json::to_frame(&text)
            && back != Err(json::Error::TooDeep)
        {
            let back = back.expect("what was written can be read");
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

/// A text that is converted is JSON, and gives an item that a frame can have.
fn from_json(bytes: &[u8]) {
    let is_json = queen_wire::json::validate(bytes, u32::MAX).is_ok();
    let args = json::from_payload(bytes, false);
    assert_eq!(args != Err(json::Error::NotJson), is_json);
    if let Ok(text) = str::from_utf8(bytes)
        && let Ok(message) = json::to_frame(text)
    {
        let mut elements = Reader::new(&message);
        (0..elements.array().expect("a list")).for_each(|_| assert!(elements.item().is_ok(), "{text}"));
        assert!(elements.rest().is_empty(), "{text}");
    }
    let Ok(args) = args else { return };
    assert!(Frame::read(&frame::call(FrameId([0; 8]), "t", &args)).is_ok());
    let (back, _) = json::to_payload(&args).expect("a payload");
    // `$cbor` may stand for a plain value, which comes back as that.
    if let Ok(sent) = serde_json::from_slice::<serde_json::Value>(bytes)
        && !sent.to_string().contains(json::OPAQUE)
    {
        assert!(is_same(&sent, &serde_json::from_str(&back).expect("JSON")), "{back}");
    }
    from_cbor(&args);
}

/// Whether two values are the same. `serde_json` may read the last bits of a double differently from two spellings.
fn is_same(a: &serde_json::Value, b: &serde_json::Value) -> bool {
    use serde_json::Value::{Array, Number, Object};
    match (a, b) {
        (Array(a), Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        (Object(a), Object(b)) => a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| is_same(a, b)),
        (Number(a), Number(b)) if a.is_f64() && b.is_f64() => {
            let bits = |number: &serde_json::Number| number.as_f64().expect("a double").to_bits();
            bits(a).abs_diff(bits(b)) <= 8
        }
        _ => a == b,
    }
}

/// Any item gives JSON, and that JSON stays as it is on a way through CBOR.
fn from_cbor(bytes: &[u8]) {
    let Ok(args) = Reader::new(bytes).item() else { return };
    let (payload, is_list) = json::to_payload(args).expect("a payload");
    assert_eq!(queen_wire::json::validate(payload.as_bytes(), u32::MAX), Ok(()), "{payload}");
    match json::from_payload(payload.as_bytes(), is_list) {
        Ok(back) => assert_eq!(json::to_payload(&back), Ok((payload, is_list))),
        Err(error) => assert_eq!(error, json::Error::TooDeep, "{payload}"),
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
