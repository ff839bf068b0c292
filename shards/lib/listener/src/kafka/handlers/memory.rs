//! The memory that a request takes besides its frame. A byte or two on the wire make an array element, and each of
//! these becomes structs, an entry in the response, and perhaps an error message. So a request with many elements
//! starts only when the node's budget has room for them. A response that grows with what is stored is charged as it grows.

use queen_wire::kafka::{
    Api, DecodeError, QUICK_ELEMENTS, Replacements, RequestBody, count_elements_lossy, decode_request_lossy,
    decode_request_within,
};

use super::{BUDGET_PAUSE, CHANGES_MAX, Call, Hangup, Host, UNCHARGED_BYTES, pacing};
use crate::{
    kafka::config::ELEMENT_BYTES,
    net::{
        budget::{Charge, UnsentBudget},
        requests::{Reservation, Turn},
    },
};

/// What the description of a topic's configs takes.
const DESCRIPTION_BYTES: usize = 8 * 1024;

/// What the response about a new topic takes, with its configs.
const NEW_TOPIC_BYTES: usize = 1024;

/// The largest response.
pub(super) const RESPONSE_BYTES_MAX: usize = 100 * 1024 * 1024;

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
        let (version, elements_max) = (self.version, self.kafka.config.elements_max());
        let decode = move |elements_max| match decode_request_within::<R>(body, version, elements_max) {
            Ok((request, elements)) => Ok((Some(request), elements)),
            Err(DecodeError::InvalidUtf8) => Ok((None, count_elements_lossy::<R>(body, version, elements_max)?)),
            Err(error) => Err(error),
        };
        // The size says little about the work, because batches are not read.
        let (request, elements) = match decode(elements_max.min(QUICK_ELEMENTS)) {
            Err(DecodeError::TooManyElements(_)) => {
                Box::pin(pacing::sliced(elements_max, || decode(elements_max))).await
            }
            decoded => decoded,
        }?;
        let bytes = match R::API {
            Api::DescribeConfigs => elements * DESCRIPTION_BYTES,
            Api::CreateTopics => elements * ELEMENT_BYTES + elements.min(CHANGES_MAX) * NEW_TOPIC_BYTES,
            _ => elements * ELEMENT_BYTES,
        };
        // These have small responses, or shorten them when memory is short.
        let is_routine = matches!(
            R::API,
            Api::Produce
                | Api::Fetch
                | Api::ShareFetch
                | Api::ShareAcknowledge
                | Api::Heartbeat
                | Api::ConsumerGroupHeartbeat
                | Api::ShareGroupHeartbeat
        ) && body.len() <= UNCHARGED_BYTES;
        let mut is_admitted = is_routine && bytes <= UNCHARGED_BYTES || self.admit(bytes, memory);
        if let Some(request) = request.filter(|_| is_admitted) {
            return Ok(request);
        }
        while !is_admitted {
            self.client.pause(BUDGET_PAUSE).await;
            is_admitted = self.admit(bytes, memory);
        }
        Ok(Box::pin(pacing::sliced(elements, || decode_request_lossy(body, version, replacements))).await?)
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

/// What a response holds of the node's budget while it is built, if its size is only known part by part.
#[derive(Default)]
pub(super) struct ResponseMemory {
    bytes: usize,
    charge: Option<Charge>,
}

impl ResponseMemory {
    /// Waits for the memory of the first part. Later ones must not wait, because other requests may need what it holds.
    pub(super) async fn wait_for(&mut self, call: Call<'_, impl Host>, bytes: usize) -> Result<(), Hangup> {
        *self = Self { bytes, charge: call.reserve_bytes(bytes).await? };
        Ok(())
    }

    /// Adds a part, if the budget has room for it.
    pub(super) fn try_add(&mut self, budget: &UnsentBudget, part_bytes: usize) -> bool {
        let bytes = self.bytes + part_bytes;
        if part_bytes > 0 && bytes > UNCHARGED_BYTES {
            // Only a single charge may be larger than the budget.
            let had_charge = self.charge.take().is_some();
            self.charge = budget.charge(bytes);
            if self.charge.is_none() {
                self.charge = had_charge.then(|| budget.charge_anyway(self.bytes));
                return false;
            }
        }
        self.bytes = bytes;
        true
    }

    /// Whether a response may be larger by this part.
    pub(super) fn has_room_within_limit(&self, call: Call<'_, impl Host>, part_bytes: usize) -> bool {
        self.bytes + part_bytes <= call.kafka.config.within_limit(RESPONSE_BYTES_MAX)
    }

    /// Adds a part, if both that limit and the budget have room for it.
    pub(super) fn try_add_within_limit(&mut self, call: Call<'_, impl Host>, part_bytes: usize) -> bool {
        self.has_room_within_limit(call, part_bytes) && self.try_add(call.kafka.host.unsent(), part_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_grows_while_the_budget_has_room() {
        const PART_BYTES: usize = 2 * UNCHARGED_BYTES;
        let budget = UnsentBudget::new(3 * PART_BYTES as u64);
        let (mut one, mut other) = (ResponseMemory::default(), ResponseMemory::default());
        assert!(one.try_add(&budget, PART_BYTES) && other.try_add(&budget, PART_BYTES));
        assert!(!one.try_add(&budget, 2 * PART_BYTES));
        assert_eq!(budget.used(), 2 * PART_BYTES as u64);
        drop(other);
        assert!(one.try_add(&budget, 9 * PART_BYTES), "a response that is alone may be larger than the budget");
        drop(one);
        assert_eq!(budget.used(), 0);
    }
}
