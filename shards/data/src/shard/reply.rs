//! The result of a pop: its messages as JSON, and the claim on them.

use std::sync::Arc;

use queen_coop as coop;
use queen_ephemeral::{Claim, Delivery, DetachedDelivery, Message};
use queen_listener::net::budget::{Charge, UnsentBudget};
use queen_wire::json::write::{append_string, append_u64};

/// The largest response that is not charged to the node's budget for unsent responses.
pub(crate) const UNCHARGED_MAX_BYTES: usize = 64 * 1024;

/// The bytes of an encoded message besides its payload and twice its partition's name: braces, keys, epoch, sequence and
/// attempts.
const MESSAGE_OVERHEAD_BYTES: usize = 96;

/// Room for the head and the end of the response, so that a large buffer need not grow for them.
const FRAME_BYTES: usize = 1024;

const REPLY_TO: &[u8] = b",\"replyTo\":";
const DEADLINE: &[u8] = b",\"deadlineMs\":";

/// Messages for a client, and their charge to the node's budget for unsent responses.
#[derive(Debug, Default)]
pub struct Messages {
    json: Vec<u8>,
    /// In place of `json`. The engine cannot pause, so the receiver encodes a large delivery.
    unencoded: Option<Box<Unencoded>>,
    pub(crate) charge: Option<Charge>,
    /// Their number. Another node does not say it.
    pub(crate) count: Option<u32>,
}

#[derive(Debug)]
struct Unencoded {
    delivery: DetachedDelivery,
    id_prefix: Arc<str>,
}

impl Messages {
    /// Charges the messages to the node's budget if they are larger than [`UNCHARGED_MAX_BYTES`]. `None` if it has no
    /// room.
    pub(crate) fn charged(json: Vec<u8>, unsent: &UnsentBudget) -> Option<Self> {
        let charge = if json.len() > UNCHARGED_MAX_BYTES { Some(unsent.charge(json.len())?) } else { None };
        Some(Self { json, unencoded: None, charge, count: None })
    }

    /// The same for a delivery that is encoded later, to about `bytes`.
    pub(super) fn detached(
        delivery: &Delivery<'_>,
        bytes: usize,
        id_prefix: &Arc<str>,
        unsent: &UnsentBudget,
    ) -> Option<Self> {
        let charge = Some(unsent.charge(bytes)?);
        let unencoded = Some(Box::new(Unencoded { delivery: delivery.detach(), id_prefix: Arc::clone(id_prefix) }));
        Some(Self { json: Vec::new(), unencoded, charge, count: Some(delivery.messages().len() as u32) })
    }

    pub(super) fn counted(self, count: usize) -> Self {
        Self { count: Some(count as u32), ..self }
    }

    /// About the size of their JSON.
    pub(crate) fn bytes(&self) -> usize {
        self.charge.as_ref().map_or(self.json.len(), Charge::answer_bytes)
    }

    /// Takes the messages, as JSON objects with commas between them. It may pause.
    pub(crate) fn take_json(&mut self) -> Vec<u8> {
        let Some(unencoded) = self.unencoded.take() else { return std::mem::take(&mut self.json) };
        let mut json = Vec::with_capacity(self.bytes() + FRAME_BYTES);
        coop::pausable(|| encode(unencoded.delivery.messages(), &unencoded.id_prefix, &mut Vec::new(), &mut json));
        json
    }
}

/// About the size of its messages as JSON.
pub(super) fn encoded_bytes(delivery: &Delivery<'_>) -> usize {
    delivery.bytes(|partition| MESSAGE_OVERHEAD_BYTES + 2 * partition.len(), REPLY_TO.len() + DEADLINE.len() + 8)
}

/// Appends messages as JSON objects with commas between them. Payloads are copied as they were pushed. `quoted` is scratch
/// space.
pub(super) fn encode<'m>(
    messages: impl Iterator<Item = Message<'m>>,
    id_prefix: &str,
    quoted: &mut Vec<u8>,
    out: &mut Vec<u8>,
) {
    // Successive messages of the same partition share its escaped name.
    let mut quoted_from: Option<&str> = None;
    for (index, message) in messages.enumerate() {
        if !quoted_from.is_some_and(|name| std::ptr::eq(name, message.partition)) {
            quoted.clear();
            append_string(quoted, message.partition);
            quoted_from = Some(message.partition);
        }
        coop::spend_bytes(MESSAGE_OVERHEAD_BYTES);
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(b"{\"id\":\"");
        out.extend_from_slice(id_prefix.as_bytes());
        out.extend_from_slice(&quoted[1..quoted.len() - 1]);
        out.push(b':');
        append_u64(out, message.sequence);
        if message.attempts > 1 {
            out.push(b'.');
            append_u64(out, u64::from(message.attempts));
        }
        out.extend_from_slice(b"\",\"partition\":");
        out.extend_from_slice(quoted);
        out.extend_from_slice(b",\"attempts\":");
        append_u64(out, u64::from(message.attempts));
        out.extend_from_slice(b",\"payload\":");
        coop::append(out, message.payload);
        if let Some(inbox) = message.reply_to {
            out.extend_from_slice(REPLY_TO);
            append_string(out, inbox);
        }
        if let Some(left_ms) = message.deadline_ms {
            out.extend_from_slice(DEADLINE);
            append_u64(out, left_ms);
        }
        out.push(b'}');
    }
}

/// The result of a pop.
#[derive(Debug)]
pub struct PopResult {
    /// `None` if the node has no room for the response. Then the claim has to be requeued.
    pub messages: Option<Messages>,
    /// Confirm it once the messages are written, and requeue it if they cannot be. `None` if there are no messages.
    pub claim: Option<Claim>,
}

impl PopResult {
    /// The result of a pop that found no messages.
    pub(crate) fn nothing() -> Self {
        Self { messages: Some(Messages::default()), claim: None }
    }
}
