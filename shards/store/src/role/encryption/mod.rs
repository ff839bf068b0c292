//! The store role's part of [encryption](queen_storage::encryption). The [`gate`] lets a commit through, holds it back or refuses
//! it, and the [`ledger`] is what it knows of the keys that queues need.

pub(crate) mod gate;
mod ledger;

use queen_contracts::{Control, Feature};

use crate::{config::StoreConfig, error::StoreError};

const LOG_TARGET: &str = "queen_store::encryption";

/// Says at the start which keys the broker has. `control` is `None` if the database is unavailable.
///
/// # Errors
/// If the key is malformed and the store has the feature. No release has opened such a store. With any other, they started
/// whatever the key was, and so does this one: without a key, it refuses what needs one. Also if encryption is required
/// and the store lacks the feature.
pub(super) fn check_keys(config: &StoreConfig, control: Option<&Control>) -> Result<(), StoreError> {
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
