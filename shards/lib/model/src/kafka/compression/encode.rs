//! Compresses the records of a batch that compaction has thinned or that is too dense, in a form that all of Kafka's consumers read.

use std::io::{self, Write};

use flate2::{Compression, write::GzEncoder};
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use queen_coop as coop;

use super::{Codec, DecodeError, is_too_dense};

/// gzip compresses some 30 MB a second.
const GZIP_WORK_PER_BYTE: usize = 30;

impl Codec {
    /// The compressed form of some records, and its codec. `None` unless that is smaller.
    pub(in crate::kafka) fn shrink(self, plain: &[u8]) -> Option<(Self, Vec<u8>)> {
        let compressed = match self {
            Self::None => return None,
            Self::Gzip => gzip(plain),
            Self::Snappy => snap::raw::Encoder::new().compress_vec(plain).map_err(io::Error::from),
            Self::Lz4 => lz4(plain),
            Self::Zstd => zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL),
        };
        coop::spend_bytes(2 * plain.len());
        let compressed = compressed.ok().filter(|bytes| bytes.len() < plain.len())?;
        if is_too_dense(&compressed, plain.len()) { Self::Lz4.shrink(plain) } else { Some((self, compressed)) }
    }

    /// Appends compressed records to `out` as LZ4. They are never in memory as a whole.
    pub(in crate::kafka) fn repack(self, compressed: &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
        let mut encoder = lz4_encoder(out);
        self.stream(compressed, usize::MAX, &mut |piece| encoder.write_all(piece).map_err(|_| DecodeError::Codec))?;
        encoder.finish().map(drop).map_err(|_| DecodeError::Codec)
    }
}

fn gzip(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for step in plain.chunks(4 * coop::UNIT_BYTES) {
        encoder.write_all(step)?;
        coop::spend_bytes(GZIP_WORK_PER_BYTE * step.len());
    }
    encoder.finish()
}

fn lz4_encoder<W: Write>(out: W) -> FrameEncoder<W> {
    let frame = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Independent);
    FrameEncoder::with_frame_info(frame, out)
}

fn lz4(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = lz4_encoder(Vec::new());
    encoder.write_all(plain)?;
    Ok(encoder.finish()?)
}
