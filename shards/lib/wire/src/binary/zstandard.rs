//! Decompresses the zstd frames of a binary body in small steps, and never to more than they declare.

use queen_coop as coop;
use zstd::zstd_safe::{DCtx, InBuffer, OutBuffer, get_error_name, get_frame_content_size};

use super::Malformed;

/// Other frames than those that begin so are skipped by decoders, or are of older formats.
const MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";

/// The most that a step reads. It may be thousands of blocks that have tables to build and nothing to put out.
const INPUT_STEP_BYTES: usize = 8 * coop::UNIT_BYTES;

/// A compressed byte costs as much work as this many plain ones.
const INPUT_WORK_FACTOR: usize = 4;

/// The size that a frame declares for its content.
pub(super) fn declared_bytes(frame: &[u8]) -> Result<u64, Malformed> {
    let declared = get_frame_content_size(frame).ok().filter(|_| frame.starts_with(MAGIC));
    let declared = declared.ok_or_else(|| Malformed::new("expected a zstd frame"))?;
    declared.ok_or_else(|| Malformed::new("a zstd frame must declare its content size"))
}

/// It has no dictionary. Its window is no larger than the content of a frame.
pub(super) struct Decoder(DCtx<'static>);

impl Decoder {
    pub(super) fn new() -> Self {
        Self(DCtx::create())
    }

    /// Appends the content of `frame`, which must be exactly one frame. After an error the decoder is of no use.
    pub(super) fn append(&mut self, mut frame: &[u8], plain: &mut Vec<u8>) -> Result<(), Malformed> {
        let (mut at, end) = (plain.len(), plain.len() + declared_bytes(frame)? as usize);
        loop {
            plain.resize(end.min(at + coop::STEP_BYTES), 0);
            let mut input = InBuffer::around(&frame[..frame.len().min(INPUT_STEP_BYTES)]);
            let mut output = OutBuffer::around(&mut plain[at..]);
            let step = self.0.decompress_stream(&mut output, &mut input);
            let wanted = step.map_err(|code| Malformed(format!("zstd: {}", get_error_name(code))))?;
            let (read, written) = (input.pos(), output.pos());
            (frame, at) = (&frame[read..], at + written);
            coop::spend_bytes(coop::UNIT_BYTES + INPUT_WORK_FACTOR * read + written);
            let fault = match wanted {
                0 if !frame.is_empty() => "bytes follow the zstd frame",
                0 if at < end => "the zstd frame has less content than it declares",
                0 => return Ok(()),
                _ if read > 0 || written > 0 => continue,
                _ if frame.is_empty() => "unexpected end in the zstd frame",
                _ => "the zstd frame has more content than it declares",
            };
            return Err(Malformed::new(fault));
        }
    }
}
