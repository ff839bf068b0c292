//! A key as operators give it, and what is derived from it: its id and its subkeys.

use std::{fmt, num::NonZeroU32, str::FromStr};

use ring::{
    aead::{AES_256_GCM, LessSafeKey, UnboundKey},
    hkdf::{self, HKDF_SHA256, Prk},
};

const KEY_BYTES: usize = 32;

/// What a subkey is derived with.
pub(super) type Salt = [u8; 16];

/// Names a key without telling anything about it. It is displayed as 8 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyId(NonZeroU32);

impl KeyId {
    /// The id with this number. No key has the number 0.
    #[must_use]
    pub fn of(number: u32) -> Option<Self> {
        NonZeroU32::new(number).map(Self)
    }

    /// Its number.
    #[must_use]
    pub fn number(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a text is no key. It does not repeat any of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedKey {
    /// It has this many characters.
    #[error("has {0} characters instead of 64")]
    Length(usize),
    /// The character at this place, counted from 1, is wrong.
    #[error("has something else than a hex digit as character {0}")]
    Character(usize),
}

/// A key of 256 bits. It is parsed from 64 hex digits, with any white space around them.
#[derive(Clone)]
pub struct Key {
    id: KeyId,
    secret: Prk,
}

impl Key {
    /// The key with these bytes.
    #[must_use]
    pub fn new(bytes: &[u8; KEY_BYTES]) -> Self {
        let secret = hkdf::Salt::new(HKDF_SHA256, b"queen encryption at rest").extract(bytes);
        Self { id: id_of(&secret), secret }
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.id
    }

    pub(super) fn subkey(&self, salt: &Salt) -> LessSafeKey {
        let info: [&[u8]; 2] = [b"subkey", salt];
        LessSafeKey::new(UnboundKey::from(self.secret.expand(&info, &AES_256_GCM).expect("one block is not too much")))
    }
}

fn id_of(secret: &Prk) -> KeyId {
    let mut block = [0; 32];
    secret.expand(&[b"id"], HKDF_SHA256).and_then(|output| output.fill(&mut block)).expect("the size is a block's");
    let [first, second, third, fourth, ..] = block;
    KeyId(NonZeroU32::new(u32::from_be_bytes([first, second, third, fourth])).unwrap_or(NonZeroU32::MIN))
}

impl FromStr for Key {
    type Err = MalformedKey;

    fn from_str(text: &str) -> Result<Self, MalformedKey> {
        let (text, mut bytes) = (text.trim(), [0; KEY_BYTES]);
        let length = text.chars().count();
        if length != 2 * KEY_BYTES {
            return Err(MalformedKey::Length(length));
        }
        for (at, character) in text.chars().enumerate() {
            let digit = character.to_digit(16).ok_or(MalformedKey::Character(at + 1))?;
            bytes[at / 2] = (bytes[at / 2] << 4) | digit as u8;
        }
        Ok(Self::new(&bytes))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("id", &self.id).finish_non_exhaustive()
    }
}
