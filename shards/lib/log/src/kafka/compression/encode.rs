//! Compresses the records of a batch that compaction has thinned, in a form that all of Kafka's consumers read.

use std::io::{self, Write};

use flate2::{Compression, write::GzEncoder};
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

use super::Codec;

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
        let compressed = compressed.ok().filter(|bytes| bytes.len() < plain.len())?;
        if plain.len() <= super::limit_for(&compressed) {
            return Some((self, compressed));
        }
        // A huge record may shrink further than a reader would believe. LZ4 gets to a 255th at best.
        if self == Self::Lz4 { None } else { Self::Lz4.shrink(plain) }
    }
}

fn gzip(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(plain)?;
    encoder.finish()
}

fn lz4(plain: &[u8]) -> io::Result<Vec<u8>> {
    let frame = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
    encoder.write_all(plain)?;
    Ok(encoder.finish()?)
}
