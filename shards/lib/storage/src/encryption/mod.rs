//! Encryption at rest, as far as both databases share it. [`queen_model::encryption`] has the keys and the sealed forms.
//!
//! The database lists the keys that each queue's payloads may be sealed with. A key is listed before the first such payload
//! is written, and leaves the list when a pass over the queue has left none. So the list tells which brokers may serve a
//! queue, and when a key can go. Plaintext in a queue that asks for encryption is listed in the same way, as no key.
//!
//! Brokers that share a database also tell every few seconds which key they write with. Nothing is moved away from a key
//! that is still written with, so brokers with different present keys never work against each other.

mod copies;
pub mod payloads;

use std::time::Duration;

use queen_model::{options::QueueOptions, row::QueueRow};

pub use self::copies::{LetterCopy, ListedKey, PAGE_BYTES, PAGE_ROWS, StateCopy, TimerCopy, number_of, seal_of};

const LOG_TARGET: &str = "queen_store::encryption";

/// How often a broker reads the list, and tells which key it writes with.
pub const INTERVAL: Duration = Duration::from_secs(3);

/// After this time, in microseconds, the others take it that the broker has stopped. It is also the time in which all brokers
/// learn that a queue asks for encryption.
pub const SILENCE_MAX_US: i64 = 15_000_000;

/// Warns if new options end a queue's encryption. Some clients send every option, also those that their user never named.
pub fn warn_if_turned_off(queue: &QueueRow, new: &QueueOptions) {
    if queue.options.encryption_enabled && !new.encryption_enabled {
        tracing::warn!(
            target: LOG_TARGET,
            tenant = %queue.tenant,
            queue = &*queue.name,
            "encryptionEnabled is turned off, so new messages are not encrypted; QUEEN_ENCRYPTION_REQUIRED would prevent that"
        );
    }
}
