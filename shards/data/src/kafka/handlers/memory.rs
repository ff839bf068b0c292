//! The memory that a request takes besides its frame. A byte or two on the wire make an array element, and each of
//! these becomes structs, an entry in the response, and perhaps an error message. So a request with many elements
//! starts only when the node's budget has room for them.

use queen_runtime as rt;
use queen_wire::kafka::{
    Api, DecodeError, Replacements, RequestBody, count_elements_lossy, decode_request_lossy, decode_request_within,
};

use super::{BUDGET_PAUSE, CHANGES_MAX, Call, Hangup, Host, UNCHARGED_BYTES};
use crate::{
    kafka::config::ELEMENT_BYTES,
    net::requests::{Reservation, Turn},
};

/// What the description of a topic's configs takes.
const DESCRIPTION_BYTES: usize = 8 * 1024;

/// What the response about a new topic takes, with its configs.
const NEW_TOPIC_BYTES: usize = 1024;

/// The body of a request, and the owner of what replaces its strings that are not UTF-8.
#[derive(Clone, Copy)]
pub(super) struct Body<'a>(pub(super) &'a [u8], pub(super) &'a Replacements);

/// What the elements of a request hold of the budget, until it is answered.
pub(super) struct ElementMemory {
    _reservation: Reservation,
    _turn: Option<Turn>,
}

impl<H: Host> Call<'_, H> {
    /// Decodes a request once there is memory to serve it. If that is much, `memory` holds it.
    pub(super) async fn decode<'a, R: RequestBody<'a>>(
        self,
        Body(body, replacements): Body<'a>,
        memory: &mut Option<Box<ElementMemory>>,
    ) -> Result<R, Hangup> {
        let elements_max = self.kafka.config.elements_max();
        let (request, elements) = match decode_request_within::<R>(body, self.version, elements_max) {
            Ok((request, elements)) => (Some(request), elements),
            Err(DecodeError::InvalidUtf8) => (None, count_elements_lossy::<R>(body, self.version, elements_max)?),
            Err(error) => return Err(error.into()),
        };
        let bytes = match R::API {
            Api::DescribeConfigs => elements * DESCRIPTION_BYTES,
            Api::CreateTopics => elements * ELEMENT_BYTES + elements.min(CHANGES_MAX) * NEW_TOPIC_BYTES,
            _ => elements * ELEMENT_BYTES,
        };
        // These have small responses, or shorten them when memory is short.
        let is_routine = matches!(R::API, Api::Produce | Api::Fetch | Api::Heartbeat) && body.len() <= UNCHARGED_BYTES;
        let mut is_admitted = is_routine && bytes <= UNCHARGED_BYTES || self.admit(bytes, memory);
        if let Some(request) = request.filter(|_| is_admitted) {
            return Ok(request);
        }
        while !is_admitted {
            Box::pin(rt::sleep(BUDGET_PAUSE)).await;
            is_admitted = self.admit(bytes, memory);
        }
        Ok(decode_request_lossy(body, self.version, replacements)?)
    }

    /// Whether a request may start whose elements take `bytes`.
    fn admit(self, bytes: usize, memory: &mut Option<Box<ElementMemory>>) -> bool {
        let host = self.kafka.host();
        // Its response cannot be refused, so it is not made while too many others are unread.
        if host.unsent().is_overdrawn() {
            return false;
        }
        if bytes <= UNCHARGED_BYTES {
            return true;
        }
        let (mut reservation, mut turn) = (host.requests().reservation(), None);
        if !reservation.try_resize(bytes) {
            turn = self.kafka.shared().serving_turns.take();
            if turn.is_none() {
                return false;
            }
            reservation.resize(bytes);
        }
        *memory = Some(Box::new(ElementMemory { _reservation: reservation, _turn: turn }));
        true
    }
}
