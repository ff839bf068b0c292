//! Natural numbers of any size, from decimal digits to big-endian bytes and back. The work grows with the square of the
//! length, which callers limit.

use std::fmt::Write;

/// Nine digits are converted at a time.
const GROUP_DIGITS: usize = 9;
const GROUP: u64 = 1_000_000_000;

/// The bytes of a number minus `less`, without leading zeros. The number is at least `less`.
pub(super) fn to_bytes(digits: &str, less: bool) -> Vec<u8> {
    let groups = digits.as_bytes().rchunks(GROUP_DIGITS).rev();
    let groups = groups.map(|group| group.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0')));
    let mut words = rebase::<GROUP, { 1 << 32 }>(groups, 0);
    let mut borrows = less;
    for word in &mut words {
        (*word, borrows) = word.overflowing_sub(borrows.into());
    }
    words.iter().rev().flat_map(|word| word.to_be_bytes()).skip_while(|byte| *byte == 0).collect()
}

/// The digits of a number plus `more`. The number is not 0.
pub(super) fn to_digits(bytes: &[u8], more: bool) -> String {
    let words = bytes.rchunks(4).rev().map(|word| word.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)));
    let mut digits = String::new();
    for group in rebase::<{ 1 << 32 }, GROUP>(words, more.into()).iter().rev() {
        let width = if digits.is_empty() { 0 } else { GROUP_DIGITS };
        write!(digits, "{group:0width$}").expect("a string takes everything");
    }
    digits
}

/// Converts places of one base, the highest first, to places of another, the lowest first, and adds `more`.
fn rebase<const FROM: u64, const TO: u64>(places: impl Iterator<Item = u64>, more: u64) -> Vec<u32> {
    let mut result = Vec::new();
    for (factor, mut carry) in places.map(|place| (FROM, place)).chain([(1, more)]) {
        for place in &mut result {
            carry += u64::from(*place) * factor;
            (*place, carry) = ((carry % TO) as u32, carry / TO);
        }
        while carry > 0 {
            result.push((carry % TO) as u32);
            carry /= TO;
        }
    }
    result
}
