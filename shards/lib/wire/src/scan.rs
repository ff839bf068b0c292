//! Finds the next byte that a JSON string must escape. The JSON scanner and the JSON writer share this loop.

/// Long strings are searched this many bytes at a time.
const BLOCK_BYTES: usize = 32;

/// A word with `byte` in each of its bytes.
const fn splat(byte: u8) -> u64 {
    u64::from_le_bytes([byte; 8])
}

/// Sets the highest bit of each byte of `word` that a JSON string must escape. Only the lowest mark is exact: a borrow
/// may set false ones above it.
#[inline]
const fn special_bytes(word: u64) -> u64 {
    let controls = word.wrapping_sub(splat(0x20)) & !word;
    let quotes = word ^ splat(b'"');
    let quotes = quotes.wrapping_sub(splat(1)) & !quotes;
    let backslashes = word ^ splat(b'\\');
    let backslashes = backslashes.wrapping_sub(splat(1)) & !backslashes;
    (controls | quotes | backslashes) & splat(0x80)
}

fn is_special(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

/// The number of leading bytes that need no escape in a JSON string: the index of the first quote, backslash or control
/// character, or the whole length.
///
/// Most strings are short, and end within the first words. The rest of a long one is skipped in blocks.
#[inline]
pub(crate) fn plain_prefix_bytes(bytes: &[u8]) -> usize {
    let Some((start, rest)) = bytes.split_first_chunk::<BLOCK_BYTES>() else { return find_by_words(bytes) };
    match find_by_words(start) {
        BLOCK_BYTES => BLOCK_BYTES + find_by_blocks(rest),
        at => at,
    }
}

fn find_by_blocks(bytes: &[u8]) -> usize {
    // `any` would stop early, which keeps the compiler from testing a block with vector instructions.
    let is_plain = |block: &&[u8; BLOCK_BYTES]| !block.iter().fold(false, |found, &byte| found | is_special(byte));
    let skipped = bytes.as_chunks().0.iter().take_while(is_plain).count() * BLOCK_BYTES;
    skipped + find_by_words(&bytes[skipped..])
}

/// The same, for a few bytes.
#[inline]
pub(crate) fn find_by_words(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let special = special_bytes(u64::from_le_bytes(*word));
        if special != 0 {
            return index * 8 + special.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8 + rest.iter().position(|&byte| is_special(byte)).unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    use super::plain_prefix_bytes;

    #[test]
    fn the_first_special_byte_is_found_at_every_distance() {
        for special in [b'"', b'\\', 0, 0x1f, b'\n'] {
            for at in 0..100 {
                let mut text = vec![b'x'; 100];
                text[at] = special;
                assert_eq!(plain_prefix_bytes(&text), at, "{special:#x} at {at}");
                text[99] = b'"';
                assert_eq!(plain_prefix_bytes(&text), at, "{special:#x} at {at}, another after it");
            }
        }
    }

    #[test]
    fn every_other_byte_is_plain() {
        let text: Vec<u8> = (0x20..=0xff).filter(|byte| *byte != b'"' && *byte != b'\\').collect();
        assert_eq!(plain_prefix_bytes(&text), text.len());
        assert_eq!(plain_prefix_bytes(b""), 0);
    }
}
