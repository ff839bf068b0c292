//! The result of a pop: encoded messages, and the claim on them.

use queen_ephemeral::Claim;
use queen_listener::net::budget::{Charge, UnsentBudget};

/// The largest response that is not charged to the node's budget for unsent responses.
pub(crate) const UNCHARGED_MAX_BYTES: usize = 64 * 1024;

/// Messages, encoded for the client, and their charge to the node's budget for unsent responses.
#[derive(Debug, Default)]
pub struct Messages {
    /// JSON objects with commas between them.
    pub(crate) json: Vec<u8>,
    pub(crate) charge: Option<Charge>,
}

impl Messages {
    /// Charges the messages to the node's budget if they are larger than [`UNCHARGED_MAX_BYTES`]. `None` if it has no
    /// room.
    pub(crate) fn charged(json: Vec<u8>, unsent: &UnsentBudget) -> Option<Self> {
        if json.len() <= UNCHARGED_MAX_BYTES {
            return Some(json.into());
        }
        let charge = unsent.charge(json.len())?;
        Some(Self { json, charge: Some(charge) })
    }
}

impl From<Vec<u8>> for Messages {
    fn from(json: Vec<u8>) -> Self {
        Self { json, charge: None }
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
