//! Counts errors in bounded memory. Among too many different ones it forgets the rarest, so frequent ones still stand out.

use std::cmp::Reverse;

use hashbrown::HashMap;
use queen_model::letter_errors::{LetterError, PREVIEW_BYTES};

/// The most different errors that are counted exactly.
const ERRORS_MAX: usize = 1000;

/// An error, and the number of its letters.
type Row = (LetterError, u64);

#[derive(Default)]
pub(super) struct Tally {
    rows: HashMap<[u8; 16], Row>,
    counted: u64,
    has_forgotten: bool,
}

impl Tally {
    pub(super) fn add(&mut self, error: LetterError) {
        self.counted += 1;
        self.rows.entry(error.digest).or_insert((error, 0)).1 += 1;
        if self.rows.len() > ERRORS_MAX {
            let kept = self.drain_most_frequent(ERRORS_MAX / 2);
            self.rows.extend(kept.into_iter().map(|row| (row.0.digest, row)));
            self.has_forgotten = true;
        }
    }

    /// The number of all letters, also those of forgotten errors.
    pub(super) fn counted(&self) -> u64 {
        self.counted
    }

    /// If not, the count of an error is a lower bound.
    pub(super) fn is_exact(&self) -> bool {
        !self.has_forgotten
    }

    /// The most memory that it takes now.
    pub(super) fn bytes(&self) -> usize {
        self.rows.allocation_size() + self.rows.len() * PREVIEW_BYTES
    }

    /// The first rows by count, and then by text.
    pub(super) fn most_frequent(mut self, limit: usize) -> Vec<Row> {
        let mut rows = self.drain_most_frequent(limit);
        rows.sort_unstable_by(|one, other| rank(one).cmp(&rank(other)));
        rows
    }

    /// Removes all rows, and returns the most frequent in any order.
    fn drain_most_frequent(&mut self, limit: usize) -> Vec<Row> {
        let mut rows: Vec<_> = self.rows.drain().map(|(_, row)| row).collect();
        if rows.len() > limit {
            rows.select_nth_unstable_by(limit, |one, other| rank(one).cmp(&rank(other)));
            rows.truncate(limit);
        }
        rows
    }
}

fn rank((error, count): &Row) -> impl Ord {
    (Reverse(count), &error.preview, error.digest)
}
