//! The rules of `Rewrite`, which writes the surviving bodies of a holder again so that the holder can be freed.
//!
//! It clears the thinnest sealed holder, but only while all of them together are more than half dead. So they take at
//! most twice their live bytes. The thinnest is then more than half dead itself, so clearing it writes less than it
//! frees, and writes are at most doubled. Plain retention by age kills holders whole, and copies nothing.

use std::cmp::Ordering;

/// A step writes this much again, and then lets other jobs have their turn.
pub(crate) const STEP_BYTES: u64 = 8 * 1024 * 1024;

/// The maximum number of rows that a step changes.
pub const STEP_ROWS: u32 = 1024;

/// How much of a sealed holder is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HolderUse {
    /// The holder's number.
    pub number: i64,
    /// What it takes on the disk.
    pub bytes: u64,
    /// The size of the bodies that rows name.
    pub live_bytes: u64,
}

impl HolderUse {
    fn dead_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }

    /// Orders by the share of live bytes, and then by age.
    fn by_thinness(&self, other: &Self) -> Ordering {
        let scaled = |this: &Self, by: &Self| u128::from(this.live_bytes) * u128::from(by.bytes.max(1));
        scaled(self, other).cmp(&scaled(other, self)).then(self.number.cmp(&other.number))
    }
}

/// How badly space is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Holders may take twice their live bytes.
    Normal,
    /// The disk is full: a holder is worth clearing if a tenth of it is dead.
    DiskFull,
    /// The feature is being turned off: every holder is cleared.
    Leaving,
}

/// The holder to clear next, if any. Holders without live bytes do not count: they are freed as they are.
pub fn holder_to_clear(sealed: impl IntoIterator<Item = HolderUse>, need: Need) -> Option<HolderUse> {
    let (mut live_bytes, mut dead_bytes) = (0u64, 0u64);
    let thinnest = sealed
        .into_iter()
        .filter(|holder| holder.live_bytes > 0)
        .inspect(|holder| {
            live_bytes = live_bytes.saturating_add(holder.live_bytes);
            dead_bytes = dead_bytes.saturating_add(holder.dead_bytes());
        })
        .min_by(HolderUse::by_thinness)?;
    let is_worth_it = match need {
        Need::Normal => dead_bytes > live_bytes,
        Need::DiskFull => thinnest.dead_bytes() >= thinnest.bytes.div_ceil(10),
        Need::Leaving => true,
    };
    is_worth_it.then_some(thinnest)
}

/// How many bodies of these sizes a step takes, from the first on. One is taken whatever its size.
pub fn step_len(sizes_bytes: impl IntoIterator<Item = u64>) -> usize {
    let mut total_bytes = 0u64;
    let fits = |(index, bytes): &(usize, u64)| {
        total_bytes = total_bytes.saturating_add(*bytes);
        *index == 0 || total_bytes <= STEP_BYTES
    };
    sizes_bytes.into_iter().enumerate().take(STEP_ROWS as usize).take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The choice among holders of 100 bytes, which are numbered from 0.
    fn choice(live_bytes: &[u64], need: Need) -> Option<i64> {
        let holders = (0..).zip(live_bytes).map(|(number, &live_bytes)| HolderUse { number, bytes: 100, live_bytes });
        holder_to_clear(holders, need).map(|holder| holder.number)
    }

    #[test]
    fn the_thinnest_holder_is_cleared_only_while_all_together_are_more_than_half_dead() {
        assert_eq!(choice(&[90, 10, 50], Need::Normal), None);
        assert_eq!(choice(&[90, 10, 49], Need::Normal), Some(1));
        assert_eq!(choice(&[20, 20], Need::Normal), Some(0), "the older of two equals");
        assert_eq!(choice(&[], Need::Normal), None);
    }

    #[test]
    fn retention_by_age_copies_nothing() {
        assert_eq!(choice(&[0, 0, 0, 3, 100, 100], Need::Normal), None);
    }

    #[test]
    fn thinness_is_a_share_and_not_a_size() {
        let small = HolderUse { number: 1, bytes: 10, live_bytes: 9 };
        let large = HolderUse { number: 2, bytes: 1000, live_bytes: 100 };
        assert_eq!(holder_to_clear([small, large], Need::Normal), Some(large));
    }

    #[test]
    fn on_a_full_disk_a_tenth_is_worth_it() {
        assert_eq!(choice(&[100, 91], Need::DiskFull), None);
        assert_eq!(choice(&[100, 90], Need::DiskFull), Some(1));
    }

    #[test]
    fn leaving_clears_even_a_full_holder() {
        assert_eq!(choice(&[0, 100], Need::Leaving), Some(1));
        assert_eq!(choice(&[0], Need::Leaving), None);
    }

    #[test]
    fn a_step_is_limited_by_bytes_and_rows_but_never_empty() {
        assert_eq!(step_len([STEP_BYTES / 2; 3]), 2);
        assert_eq!(step_len([3 * STEP_BYTES, 1]), 1);
        assert_eq!(step_len(std::iter::repeat(1)), STEP_ROWS as usize);
        assert_eq!(step_len([]), 0);
    }
}
