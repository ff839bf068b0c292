use std::io::Write;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use queen_testing::Random;

use super::*;

/// Noise that repeats after 200 KB, so that matches reach back over several pieces.
fn sample(bytes: usize) -> Vec<u8> {
    let mut random = Random::new(1);
    let noise: Vec<_> = (0..bytes.min(200_000)).map(|_| b'a' + random.below(4) as u8).collect();
    noise.into_iter().cycle().take(bytes).collect()
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn bare_snappy(plain: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(plain).unwrap()
}

fn xerial_snappy(plain: &[u8]) -> Vec<u8> {
    let blocks = plain.chunks(32 * 1024).map(bare_snappy);
    let blocks = blocks.flat_map(|block| [&(block.len() as u32).to_be_bytes()[..], &block].concat());
    XERIAL_MAGIC.iter().copied().chain([0, 0, 0, 1, 0, 0, 0, 1]).chain(blocks).collect()
}

fn lz4(plain: &[u8], frame: FrameInfo) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn lz4_with_checksums(plain: &[u8]) -> Vec<u8> {
    let frame = FrameInfo::new().block_size(BlockSize::Max4MB).block_checksums(true).content_checksum(true);
    lz4(plain, frame.content_size(Some(plain.len() as u64)))
}

/// A frame without a content size, as Java writes it, that declares a window of 2 to the power of `window_log`.
fn streamed_zstd(plain: &[u8], window_log: u8) -> Vec<u8> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
    encoder.write_all(plain).unwrap();
    encoder.flush().unwrap();
    let mut frame = encoder.finish().unwrap();
    frame[5] = (window_log - 10) << 3;
    frame
}

fn all_framings(plain: &[u8]) -> Vec<(Codec, Vec<u8>)> {
    let (first, second) = plain.split_at(plain.len() / 3);
    let skippable = b"\x51\x2a\x4d\x18\x02\0\0\0ab".to_vec();
    vec![
        (Codec::Gzip, gzip(plain)),
        (Codec::Gzip, [gzip(first), gzip(second)].concat()),
        (Codec::Snappy, bare_snappy(plain)),
        (Codec::Snappy, xerial_snappy(plain)),
        (Codec::Lz4, lz4(plain, FrameInfo::new().block_size(BlockSize::Max64KB))),
        (Codec::Lz4, lz4_with_checksums(plain)),
        (Codec::Zstd, zstd::bulk::compress(plain, 1).unwrap()),
        (Codec::Zstd, streamed_zstd(plain, 27)),
        (Codec::Zstd, [streamed_zstd(first, 21), skippable, zstd::bulk::compress(second, 1).unwrap()].concat()),
    ]
}

fn streamed(codec: Codec, bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, DecodeError> {
    let mut plain = Vec::new();
    codec.stream(bytes, bytes_max, &mut |piece| {
        plain.extend_from_slice(piece);
        Ok(())
    })?;
    Ok(plain)
}

#[test]
fn every_framing_is_read_up_to_the_limit_and_no_further() {
    for plain in [5, PIECE_BYTES, 300_000].map(sample) {
        for (number, (codec, bytes)) in all_framings(&plain).into_iter().enumerate() {
            let less = plain.len() - 1;
            assert_eq!(streamed(codec, &bytes, less).err(), Some(DecodeError::TooLarge(less)), "framing {number}");
            assert!(streamed(codec, &bytes, plain.len()).unwrap() == plain, "framing {number}");
            assert!(codec.decompress(&bytes).unwrap() == plain, "framing {number}");
        }
    }
}

#[test]
fn input_that_is_cut_short_or_goes_on_is_refused() {
    let plain = sample(100);
    for (number, (codec, bytes)) in all_framings(&plain).into_iter().enumerate() {
        for length in 0..bytes.len() {
            let read = streamed(codec, &bytes[..length], usize::MAX);
            assert_ne!(read.as_ref(), Ok(&plain), "framing {number}, cut at {length}");
        }
        let longer = [&bytes[..], b"\0"].concat();
        assert_eq!(streamed(codec, &longer, usize::MAX), Err(DecodeError::Codec), "framing {number}");
    }
}

#[test]
fn lz4_with_any_byte_changed_fails_a_checksum() {
    let bytes = lz4_with_checksums(&sample(100));
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 0x10;
        assert_eq!(streamed(Codec::Lz4, &changed, usize::MAX), Err(DecodeError::Codec), "byte {at}");
    }
}

#[test]
fn linked_lz4_blocks_are_refused_but_can_be_read_where_they_are_stored() {
    let plain = sample(100_000);
    let linked = lz4(&plain, FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Linked));
    assert_eq!(streamed(Codec::Lz4, &linked, usize::MAX).err(), Some(DecodeError::Codec));
    assert!(Codec::Lz4.decompress(&linked).unwrap() == plain);
}

#[test]
fn memory_is_taken_by_what_comes_out_and_kept_for_the_next_batch() {
    let kept_bytes = || Workspace::with(|workspace| workspace.memory_bytes());
    for (codec, bytes) in [(Codec::Zstd, streamed_zstd(b"hello", 27)), (Codec::Lz4, lz4_with_checksums(&[0; 100]))] {
        streamed(codec, &bytes, usize::MAX).unwrap();
        assert!((PIECE_BYTES..1 << 20).contains(&kept_bytes()), "{codec:?} keeps {} bytes", kept_bytes());
    }
    streamed(Codec::Zstd, &streamed_zstd(&sample(3 << 20), 27), usize::MAX).unwrap();
    assert_eq!(kept_bytes(), 0, "a large window is not kept");
}

#[test]
fn a_zstd_window_that_consumers_refuse_is_refused() {
    assert_eq!(streamed(Codec::Zstd, &streamed_zstd(b"hello", 28), usize::MAX), Err(DecodeError::Codec));
}

#[test]
fn bombs_stop_at_the_limit() {
    let zeros = |bytes| zstd::bulk::compress(&vec![0; bytes], 1).unwrap();
    let frames = zeros(PLAIN_BYTES_MIN).repeat(PLAIN_BYTES_MAX / PLAIN_BYTES_MIN);
    assert_eq!(Codec::Zstd.decompress(&frames).map(|plain| plain.len()), Ok(PLAIN_BYTES_MAX));
    let too_large = Some(DecodeError::TooLarge(PLAIN_BYTES_MAX));
    assert_eq!(Codec::Zstd.decompress(&[frames, zeros(1)].concat()).err(), too_large);
    assert_eq!(Codec::Snappy.decompress(b"\xff\xff\xff\xff\x07").err(), too_large);
}

#[test]
fn many_small_zstd_blocks_are_not_quick() {
    let frame = zstd::bulk::compress(b"a", 1).unwrap();
    assert!(Codec::Zstd.is_quick(&frame.repeat(QUICK_ZSTD_BLOCKS)));
    assert!(!Codec::Zstd.is_quick(&frame.repeat(QUICK_ZSTD_BLOCKS + 1)));
}
