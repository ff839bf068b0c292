//! Zstandard's frames (RFC 8878).
//!
//! A producer that streams does not know how much is to come, and declares the window of its level: at level 22 that is
//! 128 MiB, even for five bytes. libzstd would allocate it. But no match reaches back further than the frame's start, so
//! the decoder is shown a header whose window is only as large as what can come out.

use zstd::zstd_safe::{InBuffer, OutBuffer, ResetDirective, get_frame_content_size};

use super::{DecodeError, Input, Output, Workspace, require};

const MAGIC: u32 = 0xfd2f_b528;
/// With any value in the lowest four bits.
const SKIPPABLE_MAGIC: u32 = 0x184d_2a50;

/// Flags of a frame. A single segment has a content size instead of a window.
const SINGLE_SEGMENT: u8 = 1 << 5;
const HAS_CHECKSUM: u8 = 1 << 2;

/// Where the byte is that describes the window.
const WINDOW_AT: usize = 5;
/// That byte for 128 KiB. A smaller window would also limit the size of blocks.
const BLOCK_WINDOW: u8 = 7 << 3;
/// That byte for 128 MiB. Consumers refuse more.
const WINDOW_MAX: u8 = 17 << 3;

const BLOCK_BYTES_MAX: usize = 128 * 1024;

pub(super) fn decompress(bytes: &[u8], workspace: &mut Workspace, output: &mut Output<'_>) -> Result<(), DecodeError> {
    let mut input = Input(bytes);
    while !input.0.is_empty() {
        if let Some(frame) = Frame::read(&mut input)? {
            frame.decompress(workspace, output)?;
        }
    }
    Ok(())
}

/// The number of blocks in the frames before the first one that is malformed.
pub(super) fn count_blocks(bytes: &[u8]) -> usize {
    let mut input = Input(bytes);
    std::iter::from_fn(|| Frame::read(&mut input).ok()).flatten().map(|frame| frame.blocks).sum()
}

/// A whole frame, of which only the headers have been read.
struct Frame<'a> {
    bytes: &'a [u8],
    window: Option<u8>,
    blocks: usize,
    /// The most that these blocks can put out.
    plain_bytes_max: usize,
}

impl<'a> Frame<'a> {
    /// `None` for a frame that decoders skip.
    fn read(input: &mut Input<'a>) -> Result<Option<Self>, DecodeError> {
        let (start, magic) = (input.0, u32::from_le_bytes(input.array()?));
        if magic & !0xf == SKIPPABLE_MAGIC {
            let length = u32::from_le_bytes(input.array()?);
            return input.take(length as usize).map(|_| None);
        }
        require(magic == MAGIC)?;
        let [flags] = input.array()?;
        let window = (flags & SINGLE_SEGMENT == 0).then(|| input.array().map(u8::from_le_bytes)).transpose()?;
        require(window.is_none_or(|window| window <= WINDOW_MAX))?;
        let dictionary_id_bytes = [0, 1, 2, 4][usize::from(flags & 0b11)];
        let content_size_bytes = [usize::from(window.is_none()), 2, 4, 8][usize::from(flags >> 6)];
        input.take(dictionary_id_bytes + content_size_bytes)?;
        let (mut blocks, mut plain_bytes_max, mut is_last) = (0, 0, false);
        while !is_last {
            let [low, middle, high] = input.array()?;
            let size = u32::from_le_bytes([low, middle, high, 0]) as usize >> 3;
            // Plain bytes, one byte that is repeated, or compressed ones.
            let (stored_bytes, plain_bytes) = match (low >> 1) & 0b11 {
                0 => (size, size),
                1 => (1, size),
                2 => (size, BLOCK_BYTES_MAX),
                _ => return Err(DecodeError::Codec),
            };
            input.take(stored_bytes)?;
            (blocks, plain_bytes_max, is_last) = (blocks + 1, plain_bytes_max + plain_bytes, low & 1 != 0);
        }
        input.take(if flags & HAS_CHECKSUM != 0 { 4 } else { 0 })?;
        Ok(Some(Self { bytes: &start[..start.len() - input.0.len()], window, blocks, plain_bytes_max }))
    }

    fn decompress(&self, workspace: &mut Workspace, output: &mut Output<'_>) -> Result<(), DecodeError> {
        match (get_frame_content_size(self.bytes).map_err(|_| DecodeError::Codec)?, self.window) {
            // libzstd allocates no more than the content needs.
            (Some(content_bytes), window) => {
                let (content_bytes, bytes_before) = (content_bytes as usize, output.bytes);
                require(content_bytes <= self.plain_bytes_max)?;
                output.require_room(content_bytes)?;
                let window_bytes = window.map_or(content_bytes, window_bytes).min(content_bytes);
                decode(&[self.bytes], window_bytes, workspace, output)?;
                require(output.bytes - bytes_before == content_bytes)
            }
            (None, declared) => {
                let declared = declared.ok_or(DecodeError::Codec)?;
                let needed_bytes = self.plain_bytes_max.min(output.room_bytes());
                let window = (BLOCK_WINDOW..declared).find(|&window| window_bytes(window) >= needed_bytes);
                let window = window.unwrap_or(declared);
                let parts = [&self.bytes[..WINDOW_AT], &[window], &self.bytes[WINDOW_AT + 1..]];
                decode(&parts, window_bytes(window), workspace, output)
            }
        }
    }
}

/// The size that the byte for a window stands for: five bits of exponent, and three of eighths.
fn window_bytes(window: u8) -> usize {
    (8 + usize::from(window & 0b111)) << (7 + (window >> 3))
}

/// Decodes the frame that these parts make.
fn decode(
    parts: &[&[u8]],
    window_bytes: usize,
    workspace: &mut Workspace,
    output: &mut Output<'_>,
) -> Result<(), DecodeError> {
    let (context, buffer) = workspace.zstd(window_bytes);
    context.reset(ResetDirective::SessionOnly).map_err(|_| DecodeError::Codec)?;
    for part in parts {
        let mut input = InBuffer::around(part);
        loop {
            let mut piece = OutBuffer::around(&mut *buffer);
            let is_done = context.decompress_stream(&mut piece, &mut input).map_err(|_| DecodeError::Codec)? == 0;
            let length = piece.pos();
            output.put(&buffer[..length])?;
            if is_done {
                return require(input.pos() == part.len());
            }
            if input.pos() == part.len() && length < buffer.len() {
                break;
            }
        }
    }
    Err(DecodeError::Codec)
}
