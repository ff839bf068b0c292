//! LZ4's frame format, as far as all of Kafka's consumers read it: one whole frame, whose blocks are independent.
//!
//! ```text
//! frame  := magic flags:u8 block_size:u8 content_size:u64? header_checksum:u8 block* 0:u32 content_checksum:u32?
//! block  := length:u32 data checksum:u32?        (the highest bit of the length: the data is not compressed)
//! ```
//!
//! `lz4_flex` decodes the blocks. Its reader of frames clears a buffer of the declared block size, up to 4 MiB, for each
//! frame, and takes frames that are cut short.

use std::hash::Hasher;

use lz4_flex::block::{DecompressError, decompress_into};
use twox_hash::XxHash32;

use super::{DecodeError, Input, Output, PIECE_BYTES, Workspace, require};

const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// Version 1, independent blocks, no dictionary.
const REQUIRED_FLAGS: u8 = 0b0110_0000;
const HAS_BLOCK_CHECKSUMS: u8 = 1 << 4;
const HAS_CONTENT_SIZE: u8 = 1 << 3;
const HAS_CONTENT_CHECKSUM: u8 = 1 << 2;

const UNCOMPRESSED: u32 = 1 << 31;
const END_MARK: [u8; 4] = [0; 4];

pub(super) fn decompress(bytes: &[u8], workspace: &mut Workspace, output: &mut Output<'_>) -> Result<(), DecodeError> {
    let mut input = Input(bytes);
    let header = Header::read(&mut input)?;
    let mut content_hasher = header.has(HAS_CONTENT_CHECKSUM).then(|| XxHash32::with_seed(0));
    while let length @ 1.. = u32::from_le_bytes(input.array()?) {
        let data = input.take((length & !UNCOMPRESSED) as usize)?;
        require(data.len() <= header.block_bytes_max)?;
        if header.has(HAS_BLOCK_CHECKSUMS) {
            require(u32::from_le_bytes(input.array()?) == XxHash32::oneshot(0, data))?;
        }
        let is_compressed = length & UNCOMPRESSED == 0;
        let piece = if is_compressed { header.decompress_block(data, workspace, output)? } else { data };
        // Java takes an empty block for the end.
        require(!piece.is_empty() || input.0.starts_with(&END_MARK))?;
        if let Some(hasher) = &mut content_hasher {
            hasher.write(piece);
        }
        output.put(piece)?;
    }
    if let Some(hasher) = content_hasher {
        require(u32::from_le_bytes(input.array()?) == hasher.finish_32())?;
    }
    require(input.0.is_empty() && header.content_bytes.is_none_or(|bytes| bytes == output.bytes as u64))
}

struct Header {
    flags: u8,
    block_bytes_max: usize,
    content_bytes: Option<u64>,
}

impl Header {
    fn read(input: &mut Input<'_>) -> Result<Self, DecodeError> {
        require(input.array()? == MAGIC)?;
        let start = input.0;
        let [flags, block_size] = input.array()?;
        require(flags & !(HAS_BLOCK_CHECKSUMS | HAS_CONTENT_SIZE | HAS_CONTENT_CHECKSUM) == REQUIRED_FLAGS)?;
        // From 64 KiB to 4 MiB.
        require(matches!(block_size, 0x40 | 0x50 | 0x60 | 0x70))?;
        let content_bytes =
            (flags & HAS_CONTENT_SIZE != 0).then(|| input.array().map(u64::from_le_bytes)).transpose()?;
        let checksum = XxHash32::oneshot(0, &start[..start.len() - input.0.len()]);
        require(input.array()? == [(checksum >> 8) as u8])?;
        Ok(Self { flags, block_bytes_max: 1 << (8 + 2 * (block_size >> 4)), content_bytes })
    }

    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// A block does not say how much comes out, so the buffer grows until it is enough.
    fn decompress_block<'w>(
        &self,
        data: &[u8],
        workspace: &'w mut Workspace,
        output: &Output<'_>,
    ) -> Result<&'w [u8], DecodeError> {
        let bytes_max = self.block_bytes_max.min(output.room_bytes());
        let mut bytes = workspace.buffer_bytes().max(PIECE_BYTES).min(bytes_max);
        loop {
            match decompress_into(data, workspace.buffer(bytes)) {
                Ok(length) => return Ok(workspace.buffer(length)),
                Err(DecompressError::OutputTooSmall { .. }) if bytes < bytes_max => bytes = bytes_max.min(2 * bytes),
                Err(DecompressError::OutputTooSmall { .. }) if bytes < self.block_bytes_max => {
                    return Err(DecodeError::TooLarge(output.bytes_max));
                }
                Err(_) => return Err(DecodeError::Codec),
            }
        }
    }
}
