//! The errors of dead letters, as the store scans them. No index has them, and they can be of any length. So a scan goes
//! through a queue in bounded steps, and returns only the digest and the beginning of each error.

use ring::digest::{SHA256, digest};

use crate::{id::Uuid, letter::LetterPlace};

/// How much of an error's text a scan returns.
pub const PREVIEW_BYTES: usize = 256;

/// A step ends with the letter that brings what it has read to this size.
pub const STEP_BYTES: u64 = 2 * 1024 * 1024;

/// The error of a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LetterError {
    /// The first half of the SHA-256 of its whole text.
    pub digest: [u8; 16],
    /// The whole characters in its first [`PREVIEW_BYTES`].
    pub preview: Box<str>,
    /// Whether the text is longer than that.
    pub is_truncated: bool,
}

impl LetterError {
    /// From the whole text.
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        Self::from_parts(digest(&SHA256, text).as_ref(), text)
    }

    /// From the SHA-256 of a text, and its beginning. That has to exceed [`PREVIEW_BYTES`] if the text does.
    #[must_use]
    pub fn from_parts(sha256: &[u8], beginning: &[u8]) -> Self {
        let first_bytes = &beginning[..beginning.len().min(PREVIEW_BYTES)];
        let preview = first_bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let digest = sha256.first_chunk().copied().unwrap_or_default();
        Self { digest, preview: preview.into(), is_truncated: preview.len() < beginning.len() }
    }
}

/// What a step looks at: a letter, or a partition without any.
#[derive(Debug)]
pub struct ScannedRow {
    /// The partition's number.
    pub number: u64,
    /// The letter's offset and id.
    pub letter: Option<(u64, Uuid)>,
    /// What counts towards [`STEP_BYTES`].
    pub bytes: u64,
    /// Its error, if the letter is selected.
    pub error: Option<LetterError>,
}

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorPage {
    /// The selected letters, in order. There may be none although later steps find some.
    pub letters: Vec<(LetterPlace, LetterError)>,
    /// The place after which the next step begins. `None` at the end of the queue.
    pub next: Option<LetterPlace>,
    /// The store's time, in microseconds since 1970. It may be 0 if there are no partitions.
    pub now_us: i64,
}

impl ErrorPage {
    /// Takes up to `limit` rows, or [`STEP_BYTES`].
    ///
    /// # Errors
    /// That of the first row that has one.
    pub fn of<E>(rows: impl Iterator<Item = Result<ScannedRow, E>>, limit: u32, now_us: i64) -> Result<Self, E> {
        let (mut letters, mut bytes) = (Vec::new(), 0);
        for (count, row) in (1..).zip(rows) {
            let row = row?;
            let (offset, id) = row.letter.unwrap_or((i64::MAX.cast_unsigned(), Uuid::default()));
            let place = LetterPlace { number: row.number, offset, id };
            letters.extend(row.error.map(|error| (place, error)));
            bytes += row.bytes;
            if count == limit || bytes >= STEP_BYTES {
                return Ok(Self { letters, next: Some(place), now_us });
            }
        }
        Ok(Self { letters, next: None, now_us })
    }
}
