//! One compaction of one partition, in steps. Each step reads some rows, and writes at most once.

use std::ops::Range;

use super::{Head, Outline, Policy, Progress, Reason, Rewritten, Row, RowVersion, Rows, key_map::KeyMap};
use crate::{
    encryption::KeyId,
    kafka::{aborted::AbortedWindow, batch::RecordBatch, compression},
    segment::{
        SegmentError,
        compacted::{CompactedRow, Message, RowBuilder, Verdict, for_each_message},
    },
    stored::Packer,
};

/// A row spans fewer offsets, since a batch counts them in 31 bits.
const ROW_OFFSETS_MAX: u64 = 1 << 30;

/// Fewer young rows are not worth coming back for.
const UNMERGED_ROWS_MIN: u64 = 8;

/// A run gives up if rows change under this many steps in a row.
const CONFLICTS_MAX: u32 = 8;

/// A step ends with the row that brings its output to this many [rows](Limits::row_bytes), however little it has read.
const STEP_OUTPUT_ROWS: usize = 16;

/// What a run may use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of the map of keys, which takes 25 bytes for each. Those that do not fit wait for the next run.
    pub map_bytes: usize,
    /// A row is merged with the next one while it is smaller than this.
    pub row_bytes: usize,
    /// A younger row is not merged into another, because the store may need its key to refuse a stale append.
    pub merge_age_us: i64,
    /// For the hashes of keys. Producers must not know it.
    pub seed: u64,
}

impl Limits {
    /// Those of a broker. The map has 64 MiB, or less in a process with [little memory](compression::fit_memory_limit).
    #[must_use]
    pub fn new(merge_age_us: i64, seed: u64) -> Self {
        Self { map_bytes: compression::plain_bytes_max(), row_bytes: 256 * 1024, merge_age_us, seed }
    }
}

/// What a step has led to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Another one is needed.
    More,
    /// The run is over, and this is to be stored.
    Done(Progress),
    /// The run has given up, because rows keep changing under it.
    Interrupted,
    /// The run has given up at a damaged row. Its keys are unknown, and may come back with a repair.
    Damaged(SegmentError),
}

/// A compaction of a partition. It may be dropped between any two steps.
#[derive(Debug)]
pub struct Run {
    policy: Policy,
    limits: Limits,
    head: Head,
    reason: Reason,
    /// What is stored at the end.
    progress: Progress,
    keys: KeyMap,
    /// See [`Run::keep_apart_at`]. Sorted.
    starts_us: Vec<i64>,
    /// `None` during the first pass.
    sweep: Option<Sweep>,
    packer: Packer,
    removed: u64,
}

/// Where the second pass is, and what it has left behind.
#[derive(Clone, Copy, Debug, Default)]
struct Sweep {
    at: u64,
    bytes: u64,
    horizon_min_ms: Option<i64>,
    unmerged: Option<Unmerged>,
    conflicts: u32,
}

/// Small rows that are too young to be merged.
#[derive(Clone, Copy, Debug)]
struct Unmerged {
    from: u64,
    rows: u64,
    newest_us: i64,
}

/// What a step of the second pass makes of its rows.
#[derive(Default)]
struct Output {
    builder: RowBuilder,
    /// The rows in the builder, with their stored sizes.
    sources: Vec<(RowVersion, u64)>,
    /// The timestamp and the key of the last of them.
    stamp_us: i64,
    key: Option<KeyId>,
    /// Whether any of their messages is left.
    has_messages: bool,
    changed: Vec<Rewritten>,
    raw_bytes: usize,
    /// The offsets and the stored size of each finished row, changed or not.
    finished: Vec<(Range<u64>, u64)>,
    horizon_min_ms: Option<i64>,
}

impl Run {
    /// Begins a run. It goes by this head, whatever is appended later.
    #[must_use]
    pub fn new(policy: Policy, progress: Progress, head: Head, reason: Reason, limits: Limits) -> Self {
        let from = progress.dirty_from(&head);
        let (offsets, sweep, clean) = match reason {
            Reason::Records => (head.visibility.stable.saturating_sub(from), None, head.log_start..from),
            Reason::Rows => {
                let at = progress.unmerged.map_or(from, |(at, _)| at).max(head.log_start);
                (0, Some(Sweep { at, ..Sweep::default() }), progress.clean.clone())
            }
        };
        let undecodable = progress.undecodable.clone().filter(|offsets| offsets.end > head.log_start);
        let progress = Progress { clean, undecodable, is_unfinished: false, ..progress };
        let keys = KeyMap::new(from, offsets, limits.map_bytes, limits.seed);
        let (starts_us, packer) = (Vec::new(), Packer::default());
        Self { policy, limits, head, reason, progress, keys, starts_us, sweep, packer, removed: 0 }
    }

    /// Names the times from which groups start that have no cursor here yet. No rows are merged across one: only the end of
    /// a row tells which transactions were open then, and such a group gets all of them.
    pub fn keep_apart_at(&mut self, mut starts_us: Vec<i64>) {
        starts_us.sort_unstable();
        self.starts_us = starts_us;
    }

    /// How many messages it has removed so far, without aborted ones.
    #[must_use]
    pub fn removed(&self) -> u64 {
        self.removed
    }

    /// Takes a step at this time of the store.
    ///
    /// # Errors
    /// Those of `rows`. The run must not go on then.
    pub async fn step<R: Rows>(&mut self, rows: &mut R, now_us: i64) -> Result<Step, R::Error> {
        match self.sweep {
            None => self.map_keys(rows).await,
            Some(sweep) => self.sweep(sweep, rows, now_us).await,
        }
    }

    /// Notes the keys of some dirty rows, and moves the end of the clean offsets behind them.
    async fn map_keys<R: Rows>(&mut self, rows: &mut R) -> Result<Step, R::Error> {
        let from = self.progress.clean.end;
        let (read, aborted) = self.read(rows, from..self.head.visibility.stable).await?;
        let mut is_over = read.is_empty();
        for row in read {
            if !self.policy.is_cleanable(&outline(&row), &self.head) {
                is_over = true;
                break;
            }
            let segment = match self.packer.unpack(row.segment) {
                Ok(segment) => segment,
                Err(error) => return Ok(Step::Damaged(error)),
            };
            let (keys, mut full_at) = (&mut self.keys, None);
            let is_aborted = |batch: RecordBatch<'_>| aborted.is_aborted(batch);
            let undecodable = for_each_message(&segment, is_aborted, |message: &Message<'_>| {
                if let Some(key) = message.key.filter(|_| message.offset >= from && full_at.is_none())
                    && !message.is_for_one_group
                    && !keys.insert(key, message.offset)
                {
                    full_at = Some(message.offset);
                }
            });
            if undecodable > 0 {
                let start = self.progress.undecodable.as_ref().map_or(segment.base, |offsets| offsets.start);
                self.progress.undecodable = Some(start..segment.next());
                self.progress.opened_bytes_max = compression::plain_bytes_max();
            }
            self.progress.clean.end = full_at.unwrap_or(segment.next());
            if full_at.is_some() {
                (self.progress.is_unfinished, is_over) = (true, true);
                break;
            }
        }
        if is_over {
            self.sweep = Some(Sweep { at: self.head.log_start, ..Sweep::default() });
        }
        Ok(Step::More)
    }

    /// Thins and merges some rows.
    async fn sweep<R: Rows>(&mut self, before: Sweep, rows: &mut R, now_us: i64) -> Result<Step, R::Error> {
        let (read, aborted) = self.read(rows, before.at..self.progress.clean.end).await?;
        if read.is_empty() {
            return Ok(Step::Done(self.end(before, now_us)));
        }
        let (mut sweep, mut output, mut removed) = (before, Output::default(), 0);
        for (index, row) in read.into_iter().enumerate() {
            if index > 1 && output.raw_bytes >= STEP_OUTPUT_ROWS * self.limits.row_bytes {
                break;
            }
            let Outline { stamp_us, bytes, .. } = outline(&row);
            let mut joins = self.may_join(&output, &row);
            if joins && self.limits.merge_age_us > 0 && stamp_us > now_us - self.limits.merge_age_us {
                let first = Unmerged { from: output.sources[0].0.base, rows: 0, newest_us: stamp_us };
                let Unmerged { from, rows, .. } = sweep.unmerged.unwrap_or(first);
                (sweep.unmerged, joins) = (Some(Unmerged { from, rows: rows + 1, newest_us: stamp_us }), false);
            }
            if !joins {
                output.cut(&mut self.packer);
            }
            let segment = match self.packer.unpack(row.segment) {
                Ok(segment) => segment,
                Err(error) => return Ok(Step::Damaged(error)),
            };
            let (is_aborted, mut keeps_any) = (|batch: RecordBatch<'_>| aborted.is_aborted(batch), false);
            let of_other_format = output.builder.add(&segment, is_aborted, |message: &Message<'_>| {
                let verdict = self.verdict(message, now_us);
                let is_removed = matches!(verdict, Verdict::Remove);
                (removed, keeps_any) = (removed + u64::from(is_removed), keeps_any || !is_removed);
                verdict
            });
            if let Some(finished) = of_other_format {
                output.take(finished, &mut self.packer);
            }
            output.sources.push((row.version, bytes));
            (output.stamp_us, output.key) = (stamp_us, row.key);
            output.has_messages |= keeps_any;
        }
        let is_last_open = output.builder.len_bytes() < self.limits.row_bytes;
        let has_several = output.finished.len() + output.sources.len() > 1;
        output.cut(&mut self.packer);
        if !output.changed.is_empty() && !rows.replace(output.changed).await? {
            self.sweep = Some(Sweep { conflicts: before.conflicts + 1, ..before });
            return Ok(if before.conflicts + 1 < CONFLICTS_MAX { Step::More } else { Step::Interrupted });
        }
        // A small last row is read again, so that it can take the next ones.
        let end = output.finished.last().map_or(before.at, |(offsets, _)| offsets.end);
        let reopened = output.finished.pop_if(|_| is_last_open && has_several && end < self.progress.clean.end);
        sweep.at = reopened.map_or(end, |(offsets, _)| offsets.start.max(before.at));
        sweep.bytes += output.finished.iter().map(|(_, bytes)| bytes).sum::<u64>();
        sweep.horizon_min_ms = earliest(sweep.horizon_min_ms, output.horizon_min_ms);
        (self.sweep, self.removed) = (Some(Sweep { conflicts: 0, ..sweep }), self.removed + removed);
        Ok(Step::More)
    }

    /// Some rows, and the aborted transactions in them.
    async fn read<R: Rows>(&self, rows: &mut R, offsets: Range<u64>) -> Result<(Vec<Row>, AbortedWindow), R::Error> {
        let read = if offsets.is_empty() { Vec::new() } else { rows.read(offsets).await? };
        let span = read.first().zip(read.last()).map_or(0..0, |(first, last)| first.segment.base..last.segment.next);
        let mut aborted = AbortedWindow::new(span);
        while let Some(from) = aborted.unread_from().filter(|&from| from < self.head.visibility.aborted_end) {
            let page = rows.aborted(from).await?;
            if page.is_empty() {
                break;
            }
            aborted.add(&page);
        }
        Ok((read, aborted))
    }

    /// Whether a row may be merged into those before it, once it is old enough.
    fn may_join(&self, output: &Output, Row { segment, key, .. }: &Row) -> bool {
        let Some((first, _)) = output.sources.first() else { return false };
        let started_by = |stamp_us: i64| self.starts_us.partition_point(|&start_us| start_us <= stamp_us);
        output.builder.len_bytes() < self.limits.row_bytes
            && segment.next <= self.head.snapshot_base
            && segment.next - first.base <= ROW_OFFSETS_MAX
            && *key == output.key
            && started_by(output.stamp_us) == started_by(segment.stamp_us)
            && self.head.epochs.at(first.base) == self.head.epochs.at(segment.base)
            && (!output.has_messages || self.policy.may_share_row(output.stamp_us, segment.stamp_us))
    }

    fn verdict(&self, message: &Message<'_>, now_us: i64) -> Verdict {
        let Progress { clean, undecodable, .. } = &self.progress;
        let Some(key) = message.key.filter(|_| self.reason == Reason::Records) else { return Verdict::Keep };
        if self.keys.has_later(key, message.offset) {
            return Verdict::Remove;
        }
        let may_hide_older = undecodable.as_ref().is_some_and(|offsets| offsets.start <= message.offset);
        if !message.is_tombstone || message.offset >= clean.end || may_hide_older {
            return Verdict::Keep;
        }
        match message.horizon_ms {
            None => Verdict::KeepUntil(self.policy.horizon_ms(now_us)),
            Some(horizon_ms) if horizon_ms <= now_us / 1000 => Verdict::Remove,
            Some(_) => Verdict::Keep,
        }
    }

    fn end(&self, sweep: Sweep, now_us: i64) -> Progress {
        let unmerged = sweep.unmerged.filter(|unmerged| unmerged.rows >= UNMERGED_ROWS_MIN);
        let unmerged = unmerged.map(|unmerged| (unmerged.from, unmerged.newest_us + self.limits.merge_age_us));
        let progress = Progress { unmerged, ended_us: now_us, ..self.progress.clone() };
        if self.reason == Reason::Rows {
            return progress;
        }
        let tombstones_due_us =
            sweep.horizon_min_ms.map(|horizon_ms| self.policy.tombstones_due_us(horizon_ms, now_us));
        Progress { clean_bytes: sweep.bytes, tombstones_due_us, ..progress }
    }
}

impl Output {
    /// Finishes the row in the builder, if there is one.
    fn cut(&mut self, packer: &mut Packer) {
        if let Some(row) = self.builder.finish() {
            self.take(row, packer);
        }
    }

    fn take(&mut self, row: CompactedRow, packer: &mut Packer) {
        let CompactedRow { base, next, stamp_us, hashes, mut data, time_max_ms, horizon_min_ms, is_changed, .. } = row;
        let (sources, sizes): (Vec<_>, Vec<u64>) = self.sources.drain(..).unzip();
        (self.has_messages, self.horizon_min_ms) = (false, earliest(self.horizon_min_ms, horizon_min_ms));
        if !is_changed {
            return self.finished.push((base..next, sizes.iter().sum()));
        }
        self.raw_bytes += data.len();
        packer.compress(&mut data);
        self.finished.push((base..next, data.len() as u64));
        self.changed.push(Rewritten { sources, next, stamp_us, hashes, time_max_ms, data, key: self.key });
    }
}

fn outline(Row { segment, .. }: &Row) -> Outline {
    let (bytes, hashes_bytes) = (segment.data.len() as u64, segment.hashes.len() as u64);
    Outline { next: segment.next, stamp_us: segment.stamp_us, bytes, hashes_bytes }
}

fn earliest(one: Option<i64>, other: Option<i64>) -> Option<i64> {
    one.into_iter().chain(other).min()
}
