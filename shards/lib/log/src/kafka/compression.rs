//! The codecs of record batches. The broker only decompresses, and stops at a limit.

use std::{borrow::Cow, io::Read, sync::OnceLock};

/// The records of a batch may be this many times as large as their compressed form, within the next two limits.
const RATIO_MAX: usize = 1000;
/// What any batch may hold. A full batch of identical records compresses better than [`RATIO_MAX`] allows.
const PLAIN_BYTES_MIN: usize = 1024 * 1024;
const PLAIN_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What replaces [`PLAIN_BYTES_MAX`] in a process with little memory.
static LOWER_PLAIN_BYTES_MAX: OnceLock<usize> = OnceLock::new();

/// zstd may ask for a window of 8 MiB, which is enough for all levels up to 19.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// Java's snappy library writes this and two version numbers, then blocks behind their lengths. Other clients write one
/// bare block.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// Not at all.
    None,
    /// gzip.
    Gzip,
    /// Snappy, bare or in Java's framing.
    Snappy,
    /// LZ4's frame format.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// Why the records of a batch cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The codec is unknown, or rejects the bytes.
    #[error("the records cannot be decompressed with the batch's codec")]
    Codec,
    /// They are larger than this many bytes.
    #[error("the records decompress to more than {0} bytes")]
    TooLarge(usize),
    /// The record with this index is malformed.
    #[error("record {0} has lengths that do not add up, or a wrong offset delta")]
    Record(u32),
    /// There are more or fewer than the header says.
    #[error("the number of records differs from the count in the batch's header")]
    Count,
}

/// Lowers the size up to which batches are opened, for a process that may use `limit_bytes` of memory. On its way to an
/// HTTP consumer a batch is held several times over. Only the first call counts.
pub fn fit_memory_limit(limit_bytes: u64) {
    LOWER_PLAIN_BYTES_MAX
        .get_or_init(|| (limit_bytes / 32).clamp(PLAIN_BYTES_MIN as u64, PLAIN_BYTES_MAX as u64) as usize);
}

/// The most that the records of a batch may decompress to.
pub(super) fn plain_bytes_max() -> usize {
    LOWER_PLAIN_BYTES_MAX.get().copied().unwrap_or(PLAIN_BYTES_MAX)
}

impl Codec {
    /// All codecs, by their number in a batch's attributes.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    pub(super) fn decompress(self, bytes: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
        let limit = (bytes.len() * RATIO_MAX).clamp(PLAIN_BYTES_MIN, plain_bytes_max());
        let plain = match self {
            Self::None => return Ok(bytes.into()),
            Self::Gzip => read_up_to(flate2::bufread::MultiGzDecoder::new(bytes), limit),
            Self::Snappy => snappy(bytes, limit),
            Self::Lz4 => read_up_to(lz4_flex::frame::FrameDecoder::new(bytes), limit),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(bytes).map_err(|_| DecodeError::Codec)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(|_| DecodeError::Codec)?;
                read_up_to(decoder, limit)
            }
        };
        plain.map(Cow::Owned)
    }
}

fn read_up_to(mut decoder: impl Read, limit: usize) -> Result<Vec<u8>, DecodeError> {
    let mut plain = Vec::new();
    for step_limit in [PLAIN_BYTES_MIN, limit] {
        let room = (step_limit + 1 - plain.len()) as u64;
        decoder.by_ref().take(room).read_to_end(&mut plain).map_err(|_| DecodeError::Codec)?;
        if plain.len() <= step_limit {
            return Ok(plain);
        }
        // Doubling the buffer up to the limit would take several times as much memory.
        plain.reserve_exact(limit + 1 - plain.len());
    }
    Err(DecodeError::TooLarge(limit))
}

fn snappy(bytes: &[u8], limit: usize) -> Result<Vec<u8>, DecodeError> {
    let mut plain = Vec::new();
    let mut add_block = |block: &[u8]| {
        let start = plain.len();
        let end = start + snap::raw::decompress_len(block).map_err(|_| DecodeError::Codec)?;
        if end > limit {
            return Err(DecodeError::TooLarge(limit));
        }
        plain.resize(end, 0);
        snap::raw::Decoder::new().decompress(block, &mut plain[start..]).map_err(|_| DecodeError::Codec)
    };
    if bytes.starts_with(XERIAL_MAGIC) {
        let mut blocks = bytes.get(XERIAL_HEADER_BYTES..).ok_or(DecodeError::Codec)?;
        while !blocks.is_empty() {
            let (length, rest) = blocks.split_first_chunk().ok_or(DecodeError::Codec)?;
            let (block, rest) =
                rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or(DecodeError::Codec)?;
            add_block(block)?;
            blocks = rest;
        }
    } else {
        add_block(bytes)?;
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snappy_is_read_in_both_framings() {
        let block = snap::raw::Encoder::new().compress_vec(b"abc").unwrap();
        assert_eq!(Codec::Snappy.decompress(&block).unwrap(), &b"abc"[..]);
        let length = (block.len() as u32).to_be_bytes();
        let framed = [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1], &length, &block, &length, &block].concat();
        assert_eq!(Codec::Snappy.decompress(&framed).unwrap(), &b"abcabc"[..]);
    }

    #[test]
    fn bombs_stop_at_the_limit() {
        let zeros = |bytes| zstd::bulk::compress(&vec![0; bytes], 1).unwrap();
        assert!(Codec::Zstd.decompress(&zeros(PLAIN_BYTES_MIN)).is_ok());
        assert_eq!(Codec::Zstd.decompress(&zeros(PLAIN_BYTES_MIN + 1)), Err(DecodeError::TooLarge(PLAIN_BYTES_MIN)));
        assert_eq!(Codec::Snappy.decompress(b"\xff\xff\xff\xff\x07"), Err(DecodeError::TooLarge(PLAIN_BYTES_MIN)));
    }
}
