//! Encryption at rest, as far as both databases share it. [`queen_log::encryption`] has the keys and the sealed forms.
//!
//! ```text
//! payloads  seals what a commit writes, and opens what a job has read
//! gate      the part of the store role that lets a commit through, holds it back or refuses it
//! ledger    what the gate knows of the keys that queues need
//! plain     has plaintext listed that this broker may have written to encrypted queues
//! rotation  moves old payloads to the present key
//! job       what those ask of a database
//! ```
//!
//! The database lists the keys that each queue's payloads may be sealed with. A key is listed before the first such payload
//! is written, and leaves the list when a pass over the queue has left none. So the list tells which brokers may serve a
//! queue, and when a key can go. Plaintext in a queue that asks for encryption is listed in the same way, as no key.
//!
//! Brokers that share a database also tell every few seconds which key they write with. Nothing is moved away from a key
//! that is still written with, so brokers with different present keys never work against each other.

mod gate;
mod job;
mod ledger;
pub(crate) mod payloads;
mod plain;
mod rotation;

use std::time::Duration;

use queen_contracts::{Control, Feature};
use queen_log::{options::QueueOptions, row::QueueRow};

pub(crate) use self::{
    gate::{Gate, JOB},
    job::{PAGE_BYTES, PAGE_ROWS, number_of, seal_of},
    rotation::Rotation,
};
pub use self::{
    job::{Copies, KeyJob, KeyOutcome, KeyTable, LetterCopy, QueueKeyRow, Seal, TimerCopy},
    plain::PlainWrites,
};
use crate::{StoreConfig, StoreError};

const LOG_TARGET: &str = "queen_store::encryption";

/// How often a broker reads the list, and tells which key it writes with.
const INTERVAL: Duration = Duration::from_secs(3);

/// For how long after that it starts commits with the key.
const TERM: Duration = Duration::from_secs(10);

/// After this time, in microseconds, the others take it that the broker has stopped. It is also the time in which all brokers
/// learn that a queue asks for encryption.
pub(crate) const SILENCE_MAX_US: i64 = 15_000_000;

/// Warns if new options end a queue's encryption. Some clients send every option, also those that their user never named.
pub(crate) fn warn_if_turned_off(queue: &QueueRow, new: &QueueOptions) {
    if queue.options.encryption_enabled && !new.encryption_enabled {
        tracing::warn!(
            target: LOG_TARGET,
            tenant = %queue.tenant,
            queue = &*queue.name,
            "encryptionEnabled is turned off, so new messages are not encrypted; QUEEN_ENCRYPTION_REQUIRED would prevent that"
        );
    }
}

/// Says at the start which keys the broker has. `control` is `None` if the database is unavailable.
///
/// # Errors
/// If the key is malformed and the store has the feature. No release has opened such a store. With any other, they started
/// whatever the key was, and so does this one: without a key, it refuses what needs one. Also if encryption is required
/// and the store lacks the feature.
pub(crate) fn check_keys(config: &StoreConfig, control: Option<&Control>) -> Result<(), StoreError> {
    let (keys, malformed) = (&config.keys, config.malformed_key);
    let is_on = control.map(|control| control.features.contains(Feature::Encryption));
    if config.requires_encryption && is_on == Some(false) {
        return Err(StoreError::EncryptionIsOff);
    }
    match (malformed.map(StoreError::MalformedKey), keys.present()) {
        (Some(error), _) if is_on == Some(true) => return Err(error),
        (Some(error), _) => tracing::error!(target: LOG_TARGET, "nothing is encrypted: {error}"),
        (None, Some(present)) => {
            let previous: Vec<_> = keys.ids().skip(1).collect();
            tracing::info!(target: LOG_TARGET, %present, ?previous, "the ids of the encryption keys");
            if is_on == Some(false) {
                tracing::warn!(
                    target: LOG_TARGET,
                    "no queue is encrypted: the store feature encryption is off; {}",
                    Feature::Encryption.remedy()
                );
            }
        }
        (None, None) => {}
    }
    Ok(())
}
