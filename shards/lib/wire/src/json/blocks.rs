//! Checks the inside of arrays and objects 64 bytes at a time, with vector instructions.
//!
//! A block begins behind a comma, and counts up to its last one. So nothing carries over from one block to the next but the
//! open brackets. Each kind of byte gets a mask with a bit for each byte, and the grammar becomes rules on which masks may
//! follow which. Adding a bit to a run of bits moves it behind the run, for all runs at once.
//!
//! It only ever says that a block is valid. Errors, escapes and line breaks are left to the [scanner](super::scanner).

use std::hint::select_unpredictable;

use fearless_simd::{Level, dispatch, prelude::*, u8x64};

use super::nesting::Levels;

const BLOCK_BYTES: usize = 64;

/// With some more bytes, so that a word can be read at any position.
type Block = [u8; BLOCK_BYTES + 8];

/// Skips blocks that begin behind a comma, for as long as they are valid and within the outermost bracket. Returns how many
/// bytes that is, up to another comma, and what is open there. `depth_max` is at most that of [`Levels`].
pub(super) fn skip(text: &[u8], levels: Levels, depth_max: u32) -> (usize, Levels) {
    dispatch!(Level::new(), simd => skip_with(simd, text, levels, depth_max))
}

// What this calls has to be inlined too, or it is compiled for the oldest CPU.
#[inline(always)]
fn skip_with(simd: impl Simd, text: &[u8], mut levels: Levels, depth_max: u32) -> (usize, Levels) {
    let mut at = 0;
    while let Some(block) = text[at..].first_chunk()
        && let Some(valid) = check(simd, block, levels, depth_max)
    {
        (at, levels) = (at + valid.bytes, valid.levels);
        if valid.is_last {
            break;
        }
    }
    (at, levels)
}

/// The valid start of a block.
struct Valid {
    bytes: usize,
    levels: Levels,
    /// Whether a bracket behind it would end the next block too.
    is_last: bool,
}

/// The positions of the bits, the lowest first.
#[inline(always)]
fn positions(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let at = (mask != 0).then_some(mask.trailing_zeros() as usize);
        mask &= mask.wrapping_sub(1);
        at
    })
}

/// All bits below the lowest of a mask.
const fn before_first(mask: u64) -> u64 {
    !mask & mask.wrapping_sub(1)
}

/// All bits up to the highest of a mask.
const fn up_to_last(mask: u64) -> u64 {
    u64::MAX.unbounded_shr(mask.leading_zeros())
}

/// Moves each bit of `starts` behind the run that it begins.
const fn behind(runs: u64, starts: u64) -> u64 {
    runs.wrapping_add(starts) & !runs
}

/// `None` if it cannot tell that anything is valid.
#[inline(always)]
fn check(simd: impl Simd, block: &Block, levels: Levels, depth_max: u32) -> Option<Valid> {
    let bytes = u8x64::from_slice(simd, &block[..BLOCK_BYTES]);
    let quotes = bytes.simd_eq(b'"').to_bitmask();
    // With the opening quote, and without the closing one.
    let strings = [1, 2, 4, 8, 16, 32].iter().fold(quotes, |mask, shift| mask ^ mask << shift);
    let outside = !(strings | quotes);
    let plain = before_first((bytes.simd_eq(b'\\') | bytes.simd_le(0x1f)).to_bitmask());
    let commas = bytes.simd_eq(b',').to_bitmask() & outside & plain;
    if commas == 0 {
        return None;
    }
    let curly = bytes | 0x20;
    let (opening, closing) = (curly.simd_eq(b'{').to_bitmask() & outside, curly.simd_eq(b'}').to_bitmask() & outside);
    let (brackets, curly) = (opening | closing, bytes.simd_eq(curly).to_bitmask());
    let mut checked = up_to_last(commas);
    let (object_starts, open) = loop {
        match follow(brackets & checked, opening, curly, levels, depth_max) {
            Ok(followed) => break followed,
            Err(bracket) => checked = up_to_last(commas & before_first(bracket)),
        }
    };
    // The bytes before which the innermost open bracket is an object's.
    let in_object = (!brackets).wrapping_add(object_starts) ^ !brackets;
    let (colons, spaces) = (bytes.simd_eq(b':').to_bitmask() & outside, bytes.simd_eq(b' ').to_bitmask() & outside);
    let atoms = outside & checked & !(commas | colons | spaces | brackets);

    let token_from = |starts: u64| behind(spaces, starts);
    let after = |tokens: u64| token_from(tokens << 1);
    let after_comma = token_from(commas << 1 | 1);
    let (objects, arrays) = (opening & curly, opening & !curly);
    let keys = after_comma & in_object | after(objects) & !closing;
    let values = after_comma & !in_object | after(arrays) & !closing | after(colons);
    let key_ends = behind(strings, keys);
    let value_ends = atoms & !(atoms >> 1) | closing | quotes & !strings & !key_ends;
    let errors = closing & (curly ^ in_object)
        | keys & !(quotes & strings)
        | after(key_ends) & !colons
        | values & !(atoms | opening | quotes & strings)
        | after(value_ends) & !(commas | closing);
    let is_valid = checked != 0 && errors & checked == 0 && are_atoms_valid(block, bytes, atoms);
    let bytes = BLOCK_BYTES - checked.leading_zeros() as usize;
    is_valid.then_some(Valid { bytes, levels: open, is_last: commas > checked })
}

/// Follows the brackets of a block. Returns where the inside of an object begins or goes on, and what is open at the end. An
/// error is the bracket that is too deep, or closes the outermost.
#[inline(always)]
fn follow(mut brackets: u64, opening: u64, curly: u64, levels: Levels, depth_max: u32) -> Result<(u64, Levels), u64> {
    let (Levels(mut open), mut into_object) = (levels, 0);
    while brackets != 0 {
        let bracket = brackets.isolate_lowest_one();
        open = select_unpredictable(bracket & opening != 0, open << 1 | u64::from(bracket & curly != 0), open >> 1);
        if open.wrapping_sub(2) >= (2 << depth_max) - 2 {
            return Err(bracket);
        }
        into_object |= bracket * (open & 1);
        brackets ^= bracket;
    }
    Ok((into_object << 1 | levels.0 & 1, Levels(open)))
}

/// Whether each run of `atoms` is a number, `true`, `false` or `null`. None reaches the end of the block.
#[inline(always)]
fn are_atoms_valid(block: &Block, bytes: u8x64<impl Simd>, atoms: u64) -> bool {
    let digits = (bytes - b'0').simd_le(9).to_bitmask();
    let (zeros, minuses, points) =
        (bytes.simd_eq(b'0').to_bitmask(), bytes.simd_eq(b'-').to_bitmask(), bytes.simd_eq(b'.').to_bitmask());
    let starts = atoms & !(atoms << 1);
    let integers = starts & digits | (starts & minuses) << 1;
    let integer_ends = behind(digits, integers);
    let fractions = (integer_ends & points) << 1;
    let exponents = (integer_ends & !points | behind(digits, fractions)) & atoms;
    // In the form `a & !digits | b & digits`, the compiler turns this back into vectors, bit by bit.
    let mut is_valid = (integers | fractions) & !digits | integers & zeros & digits >> 1 == 0;
    for at in positions(starts & !(digits | minuses)) {
        let word = u64::from_le_bytes(*block[at..].first_chunk().expect("a block has room for it"));
        let word = word & !u64::MAX.unbounded_shl(8 * (!atoms >> at).trailing_zeros());
        let is = |literal: &[u8; 8]| word == u64::from_le_bytes(*literal);
        is_valid &= is(b"true\0\0\0\0") | is(b"false\0\0\0") | is(b"null\0\0\0\0");
    }
    if exponents != 0 {
        let (letters, pluses) = ((bytes | 0x20).simd_eq(b'e').to_bitmask(), bytes.simd_eq(b'+').to_bitmask());
        let signs = exponents << 1 & (pluses | minuses);
        let powers = exponents << 1 & !signs | signs << 1;
        is_valid &= exponents & !letters | powers & !digits | behind(digits, powers) & atoms == 0;
    }
    is_valid
}
