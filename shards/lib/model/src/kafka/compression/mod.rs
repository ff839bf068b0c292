//! The codecs of record batches. The broker decompresses piece by piece, and stops at a limit. It only
//! [compresses](encode) for compaction, and what an older broker could not read.
//!
//! A decoder takes memory by what it puts out, never by the window or the block size that its input declares. Each
//! thread keeps a small [`Workspace`] from one batch to the next.

mod encode;
mod lz4;
mod workspace;
mod zstandard;

use std::{borrow::Cow, io::Read, sync::OnceLock};

use queen_coop as coop;

use self::workspace::Workspace;

/// An older broker refuses to read records of more than [`PLAIN_BYTES_MIN`] that are this many times as large as their
/// compressed form.
const RATIO_MAX: usize = 1000;
/// What a batch may hold under any memory limit, and without one.
const PLAIN_BYTES_MIN: usize = 1024 * 1024;
const PLAIN_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What replaces [`PLAIN_BYTES_MAX`] in a process with little memory.
static LOWER_PLAIN_BYTES_MAX: OnceLock<usize> = OnceLock::new();

/// Records of up to this size are decompressed and scanned in some 200 µs.
pub const QUICK_PLAIN_BYTES: usize = 256 * 1024;

/// Larger input is unlikely to stay below that.
const QUICK_INPUT_BYTES: usize = 64 * 1024;

/// A block of gzip or zstd may take microseconds to put out nothing. Those of gzip have ten bits and cannot be counted.
const QUICK_GZIP_BYTES: usize = 512;
const QUICK_ZSTD_BLOCKS: usize = 64;

/// The size of the pieces that gzip and zstd put out.
const PIECE_BYTES: usize = 64 * 1024;

/// Java's snappy library writes this and two version numbers, then blocks behind their lengths. Other clients write one
/// bare block.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

/// Snappy's best is 64 bytes from three.
const SNAPPY_RATIO_MAX: usize = 22;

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
    /// The record with this index has a varint with more bytes than its type allows.
    #[error("record {0} has a varint that is too long")]
    Varint(u32),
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
pub(crate) fn plain_bytes_max() -> usize {
    LOWER_PLAIN_BYTES_MAX.get().copied().unwrap_or(PLAIN_BYTES_MAX)
}

/// Whether records of this size have shrunk too far for an older broker. LZ4 gets to a 255th at best.
pub(super) fn is_too_dense(compressed: &[u8], plain_bytes: usize) -> bool {
    plain_bytes > (compressed.len() * RATIO_MAX).max(PLAIN_BYTES_MIN)
}

/// Takes the pieces that a decoder puts out, up to a limit.
struct Output<'a> {
    each: &'a mut dyn FnMut(&[u8]) -> Result<(), DecodeError>,
    bytes: usize,
    bytes_max: usize,
}

impl Output<'_> {
    fn room_bytes(&self) -> usize {
        self.bytes_max - self.bytes
    }

    fn require_room(&self, bytes: usize) -> Result<(), DecodeError> {
        if bytes <= self.room_bytes() { Ok(()) } else { Err(DecodeError::TooLarge(self.bytes_max)) }
    }

    fn put(&mut self, piece: &[u8]) -> Result<(), DecodeError> {
        self.require_room(piece.len())?;
        self.bytes += piece.len();
        (self.each)(piece)
    }

    fn put_all(&mut self, mut decoder: impl Read, buffer: &mut [u8]) -> Result<(), DecodeError> {
        while let length @ 1.. = decoder.read(buffer).map_err(|_| DecodeError::Codec)? {
            self.put(&buffer[..length])?;
        }
        Ok(())
    }
}

impl Codec {
    /// All codecs, by their number in a batch's attributes.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Whether these bytes take little time, provided that no more than [`QUICK_PLAIN_BYTES`] come out.
    pub(super) fn is_quick(self, bytes: &[u8]) -> bool {
        match self {
            Self::None => bytes.len() <= QUICK_PLAIN_BYTES,
            Self::Gzip => bytes.len() <= QUICK_GZIP_BYTES,
            Self::Snappy | Self::Lz4 => bytes.len() <= QUICK_INPUT_BYTES,
            Self::Zstd => bytes.len() <= QUICK_INPUT_BYTES && zstandard::count_blocks(bytes) <= QUICK_ZSTD_BLOCKS,
        }
    }

    /// What a byte of its output takes of the budget. Plain records cost by their number.
    fn work_per_byte(self) -> usize {
        match self {
            Self::None => 0,
            Self::Gzip => 3,
            Self::Snappy | Self::Lz4 | Self::Zstd => 1,
        }
    }

    /// Decompresses at most `bytes_max` bytes and gives them to `each`, in pieces. Returns their number.
    pub(super) fn stream(
        self,
        bytes: &[u8],
        bytes_max: usize,
        each: &mut dyn FnMut(&[u8]) -> Result<(), DecodeError>,
    ) -> Result<usize, DecodeError> {
        let bytes_max = if self == Self::None { bytes_max } else { bytes_max.min(plain_bytes_max()) };
        let each = &mut |piece: &[u8]| {
            coop::spend_bytes(piece.len() * self.work_per_byte());
            each(piece)
        };
        let mut output = Output { each, bytes: 0, bytes_max };
        match self {
            Self::None => output.put(bytes),
            // Resetting an inflater would take as long as making one: both clear its window.
            Self::Gzip => Workspace::with(|workspace| {
                output.put_all(flate2::bufread::MultiGzDecoder::new(bytes), workspace.buffer(PIECE_BYTES))
            }),
            Self::Snappy => Workspace::with(|workspace| snappy(bytes, workspace, &mut output)),
            Self::Lz4 => Workspace::with(|workspace| lz4::decompress(bytes, workspace, &mut output)),
            Self::Zstd => Workspace::with(|workspace| zstandard::decompress(bytes, workspace, &mut output)),
        }?;
        Ok(output.bytes)
    }

    /// Decompresses the records of a stored batch as a whole.
    pub(crate) fn decompress(self, bytes: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
        let (mut plain, bytes_max) = (Vec::new(), plain_bytes_max());
        let each = &mut |piece: &[u8]| {
            if plain.len() + piece.len() > PLAIN_BYTES_MIN {
                // Doubling the buffer up to the limit would take several times as much memory.
                plain.reserve_exact(bytes_max - plain.len());
            }
            coop::append(&mut plain, piece);
            Ok(())
        };
        match self {
            Self::None => return Ok(bytes.into()),
            // Earlier releases have stored frames that are refused today, such as those with linked blocks.
            Self::Lz4 => Workspace::with(|workspace| {
                let decoder = lz4_flex::frame::FrameDecoder::new(bytes);
                Output { each, bytes: 0, bytes_max }.put_all(decoder, workspace.buffer(PIECE_BYTES))
            })?,
            _ => self.stream(bytes, bytes_max, each).map(drop)?,
        }
        Ok(plain.into())
    }
}

/// Each block is put out whole, because any of its bytes may be copied later.
fn snappy(bytes: &[u8], workspace: &mut Workspace, output: &mut Output<'_>) -> Result<(), DecodeError> {
    let mut put_block = |block: &[u8]| {
        let length = snap::raw::decompress_len(block).map_err(|_| DecodeError::Codec)?;
        output.require_room(length)?;
        require(length <= block.len() * SNAPPY_RATIO_MAX)?;
        let buffer = workspace.buffer(length);
        snap::raw::Decoder::new().decompress(block, buffer).map_err(|_| DecodeError::Codec)?;
        output.put(buffer)
    };
    if !bytes.starts_with(XERIAL_MAGIC) {
        return put_block(bytes);
    }
    let mut blocks = Input(bytes);
    blocks.take(XERIAL_HEADER_BYTES)?;
    while !blocks.0.is_empty() {
        let length = u32::from_be_bytes(blocks.array()?);
        put_block(blocks.take(length as usize)?)?;
    }
    Ok(())
}

/// What is left of compressed bytes whose framing is being read.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        self.0.split_off(..length).ok_or(DecodeError::Codec)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        Ok(self.take(N)?.try_into().expect("it has this length"))
    }
}

fn require(holds: bool) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(DecodeError::Codec) }
}

#[cfg(test)]
mod tests;
