//! The bodies of request, requests and exchange. serde_json is the oracle for which bodies are accepted and for every span.

use std::ops::Range;

use queen_wire::body::{Span, parse_exchange, parse_request, parse_requests};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::push::{DEPTH_MAX, Push};

#[derive(Deserialize)]
struct Exchange<'a> {
    #[serde(borrow)]
    pushes: Option<Vec<Push<'a>>>,
    pop: Option<Pop>,
}

#[derive(Deserialize)]
struct Pop {
    queue: String,
    batch: Option<u64>,
    wait: Option<bool>,
}

#[derive(Deserialize)]
struct Request<'a> {
    queue: String,
    #[serde(borrow)]
    payload: &'a RawValue,
}

#[derive(Deserialize)]
struct Requests<'a> {
    #[serde(borrow)]
    requests: Vec<Call<'a>>,
    cancel: Option<Vec<u64>>,
}

#[derive(Deserialize)]
struct Call<'a> {
    id: u64,
    queue: String,
    #[serde(borrow)]
    payload: &'a RawValue,
}

/// Checks an accepted body: every span is a whole JSON value, the spans belong to the pushes in order without a gap,
/// and if serde_json reads the body, it reads the same.
pub fn exchange_body(data: &[u8]) {
    let payload = |span: &Span| {
        let payload = &data[Range::from(*span)];
        assert!(queen_wire::json::validate(payload, DEPTH_MAX).is_ok());
        assert_eq!(payload.trim_ascii(), payload);
        payload
    };
    let mut spans = Vec::new();
    if let Ok(ours) = parse_exchange(data, DEPTH_MAX, &mut spans) {
        let payloads: Vec<&[u8]> = spans.iter().map(payload).collect();
        let mut next = 0;
        for push in ours.pushes.iter().flatten() {
            assert_eq!(push.spans.start, next);
            next = push.spans.end;
        }
        assert_eq!(next, spans.len());
        if let Ok(theirs) = serde_json::from_slice::<Exchange<'_>>(data) {
            assert_eq!(ours.pushes.is_some(), theirs.pushes.is_some());
            for (ours, theirs) in ours.pushes.iter().flatten().zip(theirs.pushes.iter().flatten()) {
                assert_eq!(ours.push.queue, theirs.queue);
                let expected = theirs.messages.iter().map(|message| message.payload.get().as_bytes());
                assert!(payloads[ours.spans.clone()].iter().copied().eq(expected));
            }
            assert_eq!(ours.pop.is_some(), theirs.pop.is_some());
            if let (Some(ours), Some(theirs)) = (ours.pop, theirs.pop) {
                assert_eq!(ours.queue, theirs.queue);
                assert_eq!(u64::from(ours.batch), theirs.batch.unwrap_or(1).min(10_000));
                assert_eq!(ours.wait, theirs.wait.unwrap_or(false));
            }
        }
    }
    if let Ok(ours) = parse_requests(data, DEPTH_MAX) {
        let calls = Vec::from_iter(ours.requests.iter().map(|(id, it)| (*id, &*it.queue, payload(&it.payload))));
        if let Ok(theirs) = serde_json::from_slice::<Requests<'_>>(data) {
            assert!(theirs.requests.iter().map(|it| (it.id, &*it.queue, it.payload.get().as_bytes())).eq(calls));
            assert_eq!(ours.cancel, theirs.cancel.unwrap_or_default());
        }
    }
    if let Ok(ours) = parse_request(data, DEPTH_MAX) {
        let payload = payload(&ours.payload);
        if let Ok(theirs) = serde_json::from_slice::<Request<'_>>(data) {
            assert_eq!((&*ours.queue, payload), (&*theirs.queue, theirs.payload.get().as_bytes()));
        }
    }
}
