//! The keys for encryption at rest.

use queen_runtime as rt;
use queen_store::{Key, KeyRing, MalformedKey};

use super::{Secret, SettingError};

const KEY: &str = "QUEEN_ENCRYPTION_KEY";
pub(super) const PREVIOUS: &str = "QUEEN_ENCRYPTION_KEY_PREVIOUS";
const REQUIRED: &str = "QUEEN_ENCRYPTION_REQUIRED";

/// The keys as they were given.
#[derive(Clone, Debug, Default)]
pub struct Encryption {
    /// `QUEEN_ENCRYPTION_KEY`
    pub key: Option<Secret>,
    /// `QUEEN_ENCRYPTION_KEY_PREVIOUS`: keys, separated by commas or line ends.
    pub previous: Option<Secret>,
    /// `QUEEN_ENCRYPTION_REQUIRED`: whether every queue is encrypted.
    pub is_required: bool,
}

impl Encryption {
    /// The keys. There are none if the present one is [malformed](Self::malformed_key).
    #[must_use]
    pub fn key_ring(&self) -> KeyRing {
        let ring = |present| KeyRing::new(present, self.previous().flatten(), rt::random::salt);
        self.present().and_then(Result::ok).map(ring).unwrap_or_default()
    }

    /// Whether there is a key to write with.
    #[must_use]
    pub fn has_key(&self) -> bool {
        matches!(self.present(), Some(Ok(_)))
    }

    /// What is wrong with the present key. Earlier releases started with any value, so this is no error of the settings:
    /// the store decides, by whether it has the feature.
    #[must_use]
    pub fn malformed_key(&self) -> Option<MalformedKey> {
        self.present()?.err()
    }

    /// The same for a check of the settings alone.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let consequence = "nothing is encrypted, and a store with the feature encryption stops the start";
        self.malformed_key().map(|fault| format!("{KEY} {fault}: {consequence}"))
    }

    /// What is wrong with a set-up that has previous keys, or requires encryption.
    pub(super) fn error(&self) -> Option<SettingError> {
        if self.is_required && self.key.is_none() {
            let expected = format!("false, or {KEY} set to 64 hex digits, such as `openssl rand -hex 32` prints");
            return Some(SettingError { name: REQUIRED, value: "true".to_owned(), expected });
        }
        if !self.is_required && self.previous.is_none() {
            return None;
        }
        let wrong_previous = || (1..).zip(self.previous()).find_map(|(place, key)| Some((place, key.err()?)));
        let (name, expected) = match self.present() {
            None => {
                (PREVIOUS, format!("unset where {KEY} is unset: a broker that reads encrypted queues also writes them"))
            }
            Some(Err(fault)) => {
                (KEY, format!("64 hex digits, such as `openssl rand -hex 32` prints; the value {fault}"))
            }
            Some(Ok(_)) => {
                let (place, fault): (u32, _) = wrong_previous()?;
                (PREVIOUS, format!("keys of 64 hex digits, separated by commas; key {place} {fault}"))
            }
        };
        Some(SettingError { name, value: Secret::HIDDEN.to_owned(), expected })
    }

    fn present(&self) -> Option<Result<Key, MalformedKey>> {
        self.key.as_ref().map(|key| key.reveal().parse())
    }

    fn previous(&self) -> impl Iterator<Item = Result<Key, MalformedKey>> {
        let texts = self.previous.iter().flat_map(|keys| keys.reveal().split([',', '\n']));
        texts.filter(|text| !text.trim().is_empty()).map(str::parse)
    }
}
