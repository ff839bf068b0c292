//! Encryption at rest: the keys of a broker, and the sealed forms of bodies and other bytes.
//!
//! ```text
//! sealed body  := header ciphertext trailer     the header of its stored form, with bit 0x80 in the form byte
//! sealed bytes := 0xff 0xff ciphertext trailer  a dead letter, a timer's message, a record of the spool, a stream's state
//! trailer      := key_id:u32be salt:16 counter:u64be tag:16
//! ```
//!
//! The cipher is AES-256-GCM. Each seal draws a salt, and derives a subkey of its own from it with HKDF-SHA-256. So no subkey
//! comes near the cipher's limits, and a cloned machine repeats no nonce. The tag also covers the header and the place that
//! the bytes belong to, so they cannot be opened in another row. The trailer comes last, so that a buffer is opened where
//! it is.
//!
//! The log only marks what is to be encrypted. A store seals it, and opens it before the log sees it again.
//!
//! The key's id is in the body and not in a column, so no statement changes for plain queues. In return, key rotation
//! reads every body of its queues.

mod key;
mod list;
mod plain;
mod status;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use queen_coop as coop;
use queen_ids::TenantId;
use ring::aead::{Aad, NONCE_LEN, Nonce, Tag};

use self::key::Salt;
pub use self::{
    key::{Key, KeyId, MalformedKey},
    list::{KeyTable, QueueKeyRow, Seal},
    plain::PlainWrites,
    status::{EncryptionStatus, KeyUse},
};
use crate::{
    id::{PartitionId, Uuid},
    row::SegmentRow,
    stored::{self, StoredBody},
    stream::StateOwner,
};

/// How much longer a body gets when it is sealed.
pub const TRAILER_BYTES: usize = 44;

/// No encoded record begins like this.
const SEALED_BYTES_START: [u8; 2] = [0xff, 0xff];

/// What sealed bytes are for. They can only be opened for the same purpose.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    /// The record of the dead letter with this id.
    Letter(Uuid),
    /// The message of a timer.
    Timer {
        /// The tenant.
        tenant: TenantId,
        /// The queue's name.
        queue: &'a str,
        /// The timer's key.
        key: &'a str,
    },
    /// A record of the spool.
    Spool,
    /// The value of a stream's state with this key.
    State(StateOwner, &'a [u8]),
}

impl Purpose<'_> {
    /// The data that the tag covers besides the ciphertext.
    fn context(self) -> Vec<u8> {
        match self {
            Self::Letter(id) => [b"L", &id.0[..]].concat(),
            Self::Timer { tenant, queue, key } => {
                [b"T", &tenant.0[..], &(queue.len() as u64).to_be_bytes(), queue.as_bytes(), key.as_bytes()].concat()
            }
            Self::Spool => b"S".to_vec(),
            Self::State(owner, key) => [b"R", &owner.partition.0[..], &owner.query.0, key].concat(),
        }
    }
}

/// The same for a segment's body.
fn context_of_body(partition: PartitionId, base: u64, header: &[u8]) -> Vec<u8> {
    [b"B", &partition.0[..], &base.to_be_bytes(), header].concat()
}

/// Something is encrypted with a key that this broker does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{start} {0}, which this broker does not have: add it to QUEEN_ENCRYPTION_KEY or QUEEN_ENCRYPTION_KEY_PREVIOUS",
    start = MissingKey::TEXT_START
)]
pub struct MissingKey(pub KeyId);

impl MissingKey {
    /// How its text begins, which a store gives as the reason of a failure.
    pub const TEXT_START: &str = "messages are encrypted with the key";
}

/// Why sealed bytes were not opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// They are unchanged, and a broker with the key can open them.
    #[error(transparent)]
    Missing(#[from] MissingKey),
    /// Their tag is wrong. The buffer is of no use afterwards.
    #[error("encrypted bytes were changed, or belong to another place")]
    Damaged,
}

/// The end of everything that is sealed.
struct Trailer {
    key: KeyId,
    salt: Salt,
    counter: [u8; 8],
    tag: [u8; 16],
}

impl Trailer {
    /// `None` if the bytes are too few.
    fn at_end_of(bytes: &[u8]) -> Option<Self> {
        let (rest, &tag) = bytes.split_last_chunk()?;
        let (rest, &counter) = rest.split_last_chunk()?;
        let (rest, &salt) = rest.split_last_chunk()?;
        Some(Self { key: KeyId::of(u32::from_be_bytes(*rest.last_chunk()?))?, salt, counter, tag })
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        for field in [&self.key.number().to_be_bytes()[..], &self.salt, &self.counter, &self.tag] {
            bytes.extend_from_slice(field);
        }
    }
}

/// The library takes a message whole, at some 4 GB a second. Deriving its subkey takes a microsecond or two.
fn spend_on_cipher(bytes: &[u8]) {
    coop::spend_bytes(2 * coop::UNIT_BYTES + bytes.len() / 4);
}

fn nonce(counter: [u8; 8]) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - counter.len()..].copy_from_slice(&counter);
    Nonce::assume_unique_for_key(nonce)
}

/// Whether bytes begin as sealed ones do.
#[must_use]
pub fn is_sealed(bytes: &[u8]) -> bool {
    bytes.starts_with(&SEALED_BYTES_START)
}

/// The key that bytes are sealed with, if they are.
#[must_use]
pub fn key_of(bytes: &[u8]) -> Option<KeyId> {
    Some(Trailer::at_end_of(bytes.strip_prefix(&SEALED_BYTES_START)?)?.key)
}

/// The key in the trailer that sealed bytes end with.
#[must_use]
pub fn key_of_trailer(trailer: &[u8; TRAILER_BYTES]) -> Option<KeyId> {
    Some(Trailer::at_end_of(trailer)?.key)
}

/// The key that a body in its stored form is sealed with, if it is.
#[must_use]
pub fn key_of_body(stored: &[u8]) -> Option<KeyId> {
    Some(Trailer::at_end_of(&stored[stored::sealed_header_bytes(stored)?..])?.key)
}

/// The keys of a broker: the present one, with which it writes, and the previous ones. The default has none. Clones share
/// the count of nonces.
#[derive(Clone, Default)]
pub struct KeyRing(Arc<Ring>);

#[derive(Default)]
struct Ring {
    /// The present key comes first.
    keys: Vec<Key>,
    /// `None` without keys.
    draw_salt: Option<Box<dyn Fn() -> Salt + Send + Sync>>,
    nonces_used: AtomicU64,
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

impl KeyRing {
    /// `draw_salt` must give new random bytes at each call. A key that is given twice counts once.
    #[must_use]
    pub fn new(
        present: Key,
        previous: impl IntoIterator<Item = Key>,
        draw_salt: impl Fn() -> [u8; 16] + Send + Sync + 'static,
    ) -> Self {
        let mut keys: Vec<Key> = Vec::new();
        for key in std::iter::once(present).chain(previous) {
            if keys.iter().all(|known| known.id() != key.id()) {
                keys.push(key);
            }
        }
        Self(Arc::new(Ring { keys, draw_salt: Some(Box::new(draw_salt)), nonces_used: AtomicU64::new(0) }))
    }

    /// The key with which the broker writes.
    #[must_use]
    pub fn present(&self) -> Option<KeyId> {
        self.ids().next()
    }

    /// All keys, the present one first.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.keys.iter().map(Key::id)
    }

    /// Whether it has this key.
    #[must_use]
    pub fn has(&self, id: KeyId) -> bool {
        self.find(id).is_ok()
    }

    /// Seals bytes with the present key. Without one, they stay as they are.
    pub fn seal(&self, purpose: Purpose<'_>, bytes: &mut Vec<u8>) {
        if let Some(key) = self.present() {
            bytes.reserve_exact(SEALED_BYTES_START.len() + TRAILER_BYTES);
            bytes.splice(..0, SEALED_BYTES_START);
            self.encrypt(key, &purpose.context(), bytes, SEALED_BYTES_START.len());
        }
    }

    /// Opens bytes, and returns the key that they were sealed with. Those that are not sealed stay as they are.
    ///
    /// # Errors
    /// [`OpenError`]
    pub fn open(&self, purpose: Purpose<'_>, bytes: &mut Vec<u8>) -> Result<Option<KeyId>, OpenError> {
        if !is_sealed(bytes) {
            return Ok(None);
        }
        let key = self.decrypt(&purpose.context(), bytes, SEALED_BYTES_START.len())?;
        bytes.drain(..SEALED_BYTES_START.len());
        Ok(Some(key))
    }

    /// Seals the body of the segment at `base`, unless it is sealed. It cannot be compressed afterwards.
    ///
    /// # Panics
    /// If the ring lacks the key.
    pub fn seal_body(&self, key: KeyId, partition: PartitionId, base: u64, body: &mut StoredBody) {
        // The cache and the answers to consumers share the body's buffers, so this takes one copy.
        let Some((mut sealed, header_bytes)) = body.copy_to_seal(TRAILER_BYTES) else { return };
        let context = context_of_body(partition, base, &sealed[..header_bytes]);
        self.encrypt(key, &context, &mut sealed, header_bytes);
        *body = sealed.into();
    }

    /// Opens the body of a row, and returns the key that it was sealed with. `None` if it is not sealed, and also if it is
    /// damaged: then it counts as sealed still, which [`Packer::unpack`](stored::Packer::unpack) reports.
    ///
    /// # Errors
    /// [`MissingKey`]. The row is unchanged then.
    pub fn open_row(&self, row: &mut SegmentRow) -> Result<Option<KeyId>, MissingKey> {
        let Some(header_bytes) = stored::sealed_header_bytes(&row.data) else { return Ok(None) };
        let context = context_of_body(row.partition, row.base, &row.data[..header_bytes]);
        match self.decrypt(&context, &mut row.data, header_bytes) {
            Ok(key) => {
                stored::mark_opened(&mut row.data);
                Ok(Some(key))
            }
            Err(OpenError::Missing(missing)) => Err(missing),
            Err(OpenError::Damaged) => Ok(None),
        }
    }

    fn find(&self, id: KeyId) -> Result<&Key, MissingKey> {
        self.0.keys.iter().find(|key| key.id() == id).ok_or(MissingKey(id))
    }

    /// Encrypts the bytes from `start` on, and appends the trailer.
    fn encrypt(&self, key: KeyId, context: &[u8], bytes: &mut Vec<u8>, start: usize) {
        let salt = self.0.draw_salt.as_ref().expect("a ring with keys has it")();
        let subkey = self.find(key).expect("the key is one of this ring").subkey(&salt);
        let counter = self.0.nonces_used.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let tag = subkey.seal_in_place_separate_tag(nonce(counter), Aad::from(context), &mut bytes[start..]);
        let tag = tag.ok().and_then(|tag| tag.as_ref().try_into().ok()).expect("the cipher takes up to 64 GiB");
        Trailer { key, salt, counter, tag }.append_to(bytes);
        spend_on_cipher(bytes);
    }

    /// Decrypts the bytes from `start` on, and removes the trailer.
    fn decrypt(&self, context: &[u8], bytes: &mut Vec<u8>, start: usize) -> Result<KeyId, OpenError> {
        let trailer = Trailer::at_end_of(&bytes[start..]).ok_or(OpenError::Damaged)?;
        let (subkey, end) = (self.find(trailer.key)?.subkey(&trailer.salt), bytes.len() - TRAILER_BYTES);
        let (nonce, tag) = (nonce(trailer.counter), Tag::from(trailer.tag));
        subkey
            .open_in_place_separate_tag(nonce, Aad::from(context), tag, &mut bytes[start..end], 0..)
            .map_err(|_| OpenError::Damaged)?;
        bytes.truncate(end);
        spend_on_cipher(bytes);
        Ok(trailer.key)
    }
}
