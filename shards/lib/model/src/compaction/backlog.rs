//! Finds out whether a partition is due, without reading a body.

use super::{Head, Policy, Progress, Rows};

/// A survey reads this many pages of outlines, and leaves the rest to the next one.
const PAGES_MAX: usize = 64;

/// Why a partition is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It has records or tombstones to lose.
    Records,
    /// It only has rows to merge.
    Rows,
}

/// The dirty rows of a partition that may be compacted, as far as they were surveyed. Whoever keeps it saves the next survey
/// from reading them again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    from: u64,
    next: u64,
    rows: u64,
    bytes: u64,
    /// The timestamp of the first.
    oldest_us: i64,
}

impl Backlog {
    /// How many rows it has counted.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Counts further rows, until the partition is due or there are no more.
    ///
    /// # Errors
    /// Those of `rows`.
    pub async fn survey<R: Rows>(
        &mut self,
        rows: &mut R,
        policy: &Policy,
        progress: &Progress,
        head: &Head,
    ) -> Result<Option<Reason>, R::Error> {
        let has_come = |due_us: i64| due_us <= head.now_us;
        if progress.is_unfinished || progress.tombstones_due_us.is_some_and(has_come) {
            return Ok(Some(Reason::Records));
        }
        let from = progress.dirty_from(head);
        if self.from != from || self.next > head.next {
            *self = Self { from, next: from, ..Self::default() };
        }
        let clean_bytes = progress.clean_bytes_left(head);
        for _ in 0..PAGES_MAX {
            let has_more = self.next < head.visibility.stable && self.count_page(rows, policy, head).await?;
            if self.rows > 0 && policy.is_due(self.bytes, clean_bytes, self.oldest_us, head) {
                return Ok(Some(Reason::Records));
            }
            if !has_more {
                break;
            }
        }
        Ok(progress.unmerged.filter(|&(_, due_us)| has_come(due_us)).map(|_| Reason::Rows))
    }

    /// Returns whether the rows behind the page may count too.
    async fn count_page<R: Rows>(&mut self, rows: &mut R, policy: &Policy, head: &Head) -> Result<bool, R::Error> {
        let page = rows.outlines(self.next).await?;
        for row in &page {
            if !policy.is_cleanable(row, head) {
                return Ok(false);
            }
            if self.rows == 0 {
                self.oldest_us = row.stamp_us;
            }
            (self.next, self.rows, self.bytes) = (row.next, self.rows + 1, self.bytes + row.bytes);
        }
        Ok(!page.is_empty())
    }
}
