//! The requests of one connection over HTTP, and their answers, which arrive in the same order.

use std::collections::VecDeque;

use memchr::memmem;

use super::{
    AnswerCount, Event, ProtocolError, Reason,
    http::Responses,
    missing_right,
    scan::{code_of, error_in, reason_of},
};

/// The end of a head, which separates it from the body.
pub(super) const END_OF_HEAD: &[u8] = b"\r\n\r\n";

/// The head of a request with a JSON body, up to the value of its content length.
pub(super) fn post_head(path: &str, headers: &str) -> Vec<u8> {
    format!("POST {path} HTTP/1.1\r\nHost: {headers}\r\nContent-Type: application/json\r\nContent-Length: ")
        .into_bytes()
}

/// The requests that wait for an answer. `K` is the kind of a request, which determines how the answer is parsed.
pub(super) struct Exchange<K> {
    responses: Responses,
    pending: VecDeque<K>,
    code: memmem::Finder<'static>,
    pub(super) reasons: Vec<Reason>,
}

impl<K> Exchange<K> {
    pub(super) fn new() -> Self {
        Self {
            responses: Responses::default(),
            pending: VecDeque::new(),
            code: memmem::Finder::new(b"\"code\":"),
            reasons: Vec::new(),
        }
    }

    /// Notes that a request of this kind was sent.
    pub(super) fn sent(&mut self, kind: K) -> AnswerCount {
        self.pending.push_back(kind);
        AnswerCount::One
    }

    /// Decodes the answers in `input` and returns how many bytes it consumed. `on_success` turns the body of a
    /// successful answer into events; failures are reported here.
    ///
    /// # Errors
    ///
    /// [`ProtocolError`] if the input is not HTTP, or answers a request that was never sent.
    pub(super) fn decode(
        &mut self,
        input: &[u8],
        on: &mut dyn FnMut(Event<'_>),
        mut on_success: impl FnMut(K, &[u8], &mut dyn FnMut(Event<'_>)),
    ) -> Result<usize, ProtocolError> {
        let mut taken = 0;
        while taken < input.len() {
            let Some(response) = self.responses.next(&input[taken..])? else { break };
            taken += response.bytes;
            if response.status == 100 {
                continue;
            }
            let kind = self.pending.pop_front().ok_or(ProtocolError)?;
            if (200..300).contains(&response.status) {
                on_success(kind, response.body, &mut |event| {
                    if let Event::Refused { code } | Event::PartRefused { code } = event {
                        self.reasons.extend(error_in(response.body).map(|text| Reason::new(code, text)));
                    }
                    on(event);
                });
                continue;
            }
            self.reasons.push(on_refusal(response.status, response.body, &self.code, on));
        }
        Ok(taken)
    }
}

/// Reports a response that is no success, and returns the broker's words.
pub(super) fn on_refusal(status: u16, body: &[u8], code: &memmem::Finder<'_>, on: &mut dyn FnMut(Event<'_>)) -> Reason {
    let code = code_of(status, body, code);
    match status {
        502..=504 => on(Event::Unavailable { code }),
        403 => on(Event::Refused { code: right_in(body).as_deref().unwrap_or(code) }),
        _ => on(Event::Refused { code }),
    }
    Reason::new(code, reason_of(status, body))
}

/// The code for a refusal by a broker with users, which says what is missing.
pub(super) fn right_in(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    let text = body["error"].as_str()?;
    Some(missing_right(&text[text.find("User:")?..]))
}
