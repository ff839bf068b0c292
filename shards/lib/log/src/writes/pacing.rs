//! The size of the steps in which bulk work is written. A small write may have to wait for one of them.
//!
//! Each step pays for a commit, so steps are only small while somebody would wait. They grow with the time that any commit
//! takes, and with what the work has to keep up with.

use queen_model::{bundle::Bundle, small_write, store::Work};

use crate::Kind;

/// The bounds of a step in rows.
const ROWS_MIN: usize = 32;
const ROWS_MAX: usize = 1000;

/// About how long a store takes for a row. A step may take as long again as the quickest commit.
const ROW_US: u64 = 15;

/// The quickest commit is forgotten after this time.
const QUICKEST_AGE_MAX_US: u64 = 60_000_000;

/// For this long after a write, another one is expected.
const ACTIVE_US: u64 = 2_000_000;

/// A step of maintenance may remove what clients write in this time. It takes a fraction of that, so it outpaces them.
const WINDOW_US: u64 = 64_000;

/// The steps of a wide request grow by their first size in this time, so that it ends long before its timeout.
const GROWTH_US: u64 = 250_000;

/// How the writes of an operation are batched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Class {
    /// A push that does not wait for large bodies.
    Small,
    #[default]
    Ordinary,
    /// It names many partitions, and has come at this time, beside narrow pushes. It is written in steps.
    Wide { since_us: u64 },
}

/// What clients have written lately.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// Until when any writes are expected, and pushes to few partitions.
    writes_until_us: u64,
    narrow_until_us: u64,
    /// The number of the last window with writes, and the rows in it and in the one before.
    window: u64,
    rows: [usize; 2],
    /// How long the quickest commit took, and until when that counts.
    quickest_us: u64,
    quickest_until_us: u64,
    fixed_rows: Option<usize>,
    is_store_serial: bool,
}

/// The [weight](Work::weight_rows) of some work without the timers that it fires and the dead letters that it removes.
/// Otherwise each step would pass for clients' writes that the next has to keep up with. Beside those, a bundle counts by its
/// timers, or as one row.
pub(crate) fn clients_rows(work: &Work) -> usize {
    match work {
        Work::Bundles(bundles) if bundles.iter().any(Bundle::is_step) => {
            bundles.iter().filter(|bundle| !bundle.is_step()).map(|bundle| bundle.timers.len().max(1)).sum()
        }
        _ => work.weight_rows(),
    }
}

impl Pacing {
    pub(crate) fn new(commits_max: usize) -> Self {
        Self { is_store_serial: commits_max == 1, ..Self::default() }
    }

    pub(crate) fn fix_rows(&mut self, rows: usize) {
        self.fixed_rows = Some(rows);
    }

    /// Notes that clients' writes of this [weight](queen_model::store::Work::weight_rows) go to the store.
    pub(crate) fn note_written(&mut self, rows: usize, mono_us: u64) {
        if rows > 0 {
            self.rows = self.recent_rows(mono_us);
            self.rows[0] += rows;
            (self.window, self.writes_until_us) = (mono_us / WINDOW_US, mono_us + ACTIVE_US);
        }
    }

    /// Notes the end of a commit.
    pub(crate) fn note_commit(&mut self, started_us: u64, mono_us: u64) {
        let took_us = mono_us.saturating_sub(started_us);
        if took_us <= self.quickest_us || mono_us >= self.quickest_until_us {
            (self.quickest_us, self.quickest_until_us) = (took_us, mono_us + QUICKEST_AGE_MAX_US);
        }
    }

    fn recent_rows(&self, mono_us: u64) -> [usize; 2] {
        match (mono_us / WINDOW_US).saturating_sub(self.window) {
            0 => self.rows,
            1 => [0, self.rows[0]],
            _ => [0, 0],
        }
    }

    /// The size of a step that a small write can wait for.
    pub(crate) fn small_rows(&self) -> usize {
        self.fixed_rows.unwrap_or(((self.quickest_us / ROW_US) as usize).clamp(ROWS_MIN, ROWS_MAX))
    }

    /// The size of the next step of a wide request of this age.
    pub(crate) fn wide_rows(&self, age_us: u64) -> usize {
        self.fixed_rows.unwrap_or(self.small_rows() * (1 + (age_us / GROWTH_US) as usize))
    }

    /// How many rows a step of maintenance should write now.
    pub(crate) fn step_rows(&self, mono_us: u64) -> u32 {
        let least = if mono_us < self.writes_until_us { self.small_rows() } else { ROWS_MAX };
        self.recent_rows(mono_us).into_iter().fold(least, usize::max).min(ROWS_MAX) as u32
    }

    /// Whether a new operation on this many partitions is wide. A store that commits in parallel lets others pass anyway.
    pub(crate) fn class_by_width(&self, width: usize, mono_us: u64) -> Class {
        let would_delay = mono_us < self.narrow_until_us && self.is_store_serial;
        if would_delay && width > self.small_rows() { Class::Wide { since_us: mono_us } } else { Class::Ordinary }
    }

    /// Whether clients write, but so little that bulk work takes its smallest steps.
    pub(crate) fn are_steps_small(&self, mono_us: u64) -> bool {
        self.step_rows(mono_us) as usize <= self.small_rows()
    }

    /// The class of a client's new operation.
    pub(crate) fn classify<F>(&mut self, kind: &Kind<F>, mono_us: u64) -> Class {
        let (width, bytes) = match kind {
            Kind::Push(push) => {
                (push.parts.len(), push.request.parts.iter().map(|part| part.records.bytes.len()).sum())
            }
            Kind::Produce(produce) => {
                (produce.parts.len(), produce.request.parts.iter().map(|part| part.bytes.len()).sum())
            }
            Kind::Ack(ack) => (ack.groups.len(), 0),
            Kind::CreatePartitions(_, partitions) => (partitions.len(), 0),
            _ => return Class::Ordinary,
        };
        let class = self.class_by_width(width, mono_us);
        // Acks do not count: the consumers of a wide load would slow it down.
        if bytes == 0 || width > small_write::PARTITIONS_MAX || class != Class::Ordinary {
            return class;
        }
        self.narrow_until_us = mono_us + ACTIVE_US;
        if bytes <= small_write::BYTES_MAX { Class::Small } else { Class::Ordinary }
    }
}
