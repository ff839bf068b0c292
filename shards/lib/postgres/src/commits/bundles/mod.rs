//! Commits bundles in one transaction, which takes one round trip.
//!
//! These are its statements, in order:
//!
//! 1. [`Locks`] has the statement that locks the keys, timers, receipts and state.
//! 2. [`OPEN`] locks the lane's row and notes the time there.
//! 3. [`APPEND`] inserts the segments, like a batch does.
//! 4. [`CURSORS`] locks the cursors that have the expected version, and inserts new ones.
//! 5. [`LETTERS`] locks the dead letters that are removed.
//! 6. [`WRITE`] finds the bundles of which a part does not fit. Of the others, it writes what is left: cursors, keys, dead
//!    letters and receipts. If the bundles have only keys, [`WRITE_KEYS`] does, and [`WRITE_WITH_TIMERS`] if they have timers.
//! 7. [`UNDO`] deletes the segments and new cursors of the bundles that do not fit. Their bodies stay as dead space.
//! 8. [`aborted::STORE`] stores the aborted transactions of the segments that are left.
//! 9. [`streams::WRITE`] writes the state of the bundles that fit.
//!
//! Each statement sees what was committed before it began. So a statement that has waited for a lock must not be the one
//! that reads what the lock protects. Every broker takes its locks in this order, and batches take theirs in the same one.
//!
//! As with batches, the lane's row has the outcome, in case the connection dies before the answer arrives.

mod statements;

use queen_model::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled, KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    row::DeadLetter,
    store::{Append, CursorWrite},
    stream::StateWrite,
    timer::{TimerChange, TimerWrite},
};
use tokio_postgres::types::ToSql;

use self::statements::{APPEND, CURSORS, LETTERS, OPEN, UNDO, WRITE, WRITE_KEYS, WRITE_WITH_TIMERS};
use super::{
    columns::Columns,
    commit::{BundleOutcomes, Outcome},
    locks::Locks,
    timer_writes,
    write_check::CommitSize,
};
use crate::{
    bodies::write::Apart,
    connection::session::{QueryError, Session, Sql},
    queries::{aborted, streams, values::Id},
};

/// The parts of several bundles by kind, each with the place of its bundle from 1.
pub(crate) struct Parts<'a> {
    bundles: &'a [Bundle],
    appends: Vec<(i64, &'a Append)>,
    apart: &'a Apart,
    cursors: Vec<(i64, &'a CursorWrite)>,
    dead: Vec<(i64, &'a DeadLetter)>,
    keys: Vec<(i64, &'a KeyWrite)>,
    letters: Vec<(i64, Id)>,
    receipts: Vec<(i64, (Id, Id))>,
    timers: Vec<(i64, &'a TimerWrite)>,
    states: Vec<(i64, &'a StateWrite)>,
    locks: Locks,
}

impl<'a> Parts<'a> {
    pub(crate) fn of(bundles: &'a [Bundle], apart: &'a Apart) -> Self {
        fn all<'a, P: IntoIterator>(bundles: &'a [Bundle], parts: impl Fn(&'a Bundle) -> P) -> Vec<(i64, P::Item)> {
            let placed = (1..).zip(bundles);
            placed.flat_map(|(place, bundle)| parts(bundle).into_iter().map(move |part| (place, part))).collect()
        }
        Self {
            bundles,
            apart,
            appends: all(bundles, |bundle| &bundle.appends),
            cursors: all(bundles, |bundle| &bundle.cursors),
            dead: all(bundles, |bundle| bundle.dead.iter().map(|(_, letter)| letter)),
            keys: all(bundles, |bundle| &bundle.keys),
            letters: all(bundles, |bundle| bundle.letters.iter().copied().map(Id)),
            receipts: all(bundles, |bundle| bundle.receipts.iter().map(|&(tenant, id)| (Id::from(tenant), Id(id)))),
            timers: all(bundles, |bundle| &bundle.timers),
            states: all(bundles, |bundle| &bundle.states),
            locks: Locks::of(bundles),
        }
    }

    /// Size in bytes of the messages.
    pub(crate) fn size(&self) -> CommitSize {
        CommitSize::of(self.appends.iter().map(|(_, append)| *append), self.apart)
    }

    /// Commits the bundles. Returns `None` if the lane's row is not as expected.
    pub(crate) async fn commit(&self, session: &Session, lane: Id, batch: i64) -> Result<Option<Outcome>, QueryError> {
        let first: [&(dyn ToSql + Sync); 2] = [&lane, &batch];
        let (mut appends, mut cursors) = (Columns::default(), Columns::default());
        let segments = self.appends.iter().map(|(_, append)| *append);
        appends.add_appends(segments.clone());
        let append = APPEND.choose(&mut appends, segments.clone(), self.apart);
        let ranges = aborted::columns(segments);
        let ranges = ranges.as_ref().map(|ranges| ranges.after(&[]));
        cursors.add_cursors(self.cursors.iter().map(|(_, cursor)| *cursor));
        let (writes, undo) = (self.write_columns(), self.undo_columns());
        let (appends, cursors, writes) = (appends.after(&first), cursors.after(&first), writes.after(&first));
        let undo = undo.after(&first[..1]);
        let prolonged = crate::queries::keys::prolonged(&self.keys);
        let prolonged = prolonged.as_ref().map(|keys| keys.after(&first));
        let states = streams::columns(&self.states);
        let states = states.as_ref().map(|states| states.after(&first));
        let lock = self.locks.statement();
        let letters: Vec<_> = self.letters.iter().map(|(_, letter)| *letter).collect();
        let letters: [&(dyn ToSql + Sync); 1] = [&letters];
        // What has no rows takes no time.
        let mut steps: Vec<(&Sql, &[&(dyn ToSql + Sync)])> = Vec::with_capacity(6);
        if crate::queries::keys::has_permit(&self.keys) {
            steps.push((&crate::queries::keys::LIMIT_PAUSE, &[]));
        }
        if let Some((sql, parameters)) = &lock {
            steps.push((sql, parameters));
        }
        steps.push((&OPEN, &first));
        if !self.appends.is_empty() {
            steps.push((append, &appends));
        }
        if !self.cursors.is_empty() {
            steps.push((&CURSORS, &cursors));
        }
        if !self.letters.is_empty() {
            steps.push((&LETTERS, &letters));
        }
        let write = steps.len();
        steps.push((self.write_statement(), &writes));
        if !self.appends.is_empty() || !self.cursors.is_empty() {
            steps.push((&UNDO, &undo));
        }
        if let Some(keys) = &prolonged {
            steps.push((&crate::queries::keys::PROLONG, keys));
        }
        if let Some(ranges) = &ranges {
            steps.push((&aborted::STORE, ranges));
        }
        if let Some(states) = &states {
            steps.push((&streams::WRITE, states));
        }
        let rows = session.transaction_of(self.sent_bytes(), &steps).await?;
        rows[write].first().map(Outcome::of).transpose()
    }

    /// About the size of all parameters.
    fn sent_bytes(&self) -> usize {
        const ROW_BYTES: usize = 100;
        let keys = self.keys.iter().map(|(_, key)| match &key.change {
            KeyChange::Put { value, .. } => value.len(),
            _ => 0,
        });
        let timers = self.timers.iter().map(|(_, timer)| match &timer.change {
            TimerChange::Schedule { message, .. } => message.payload.len(),
            _ => 0,
        });
        let dead = self.dead.iter().map(|(_, letter)| letter.record.len());
        let states = self.states.iter().map(|(_, state)| state.bytes() as usize);
        let spans = self.cursors.iter().map(|(_, cursor)| cursor.spans.bytes());
        let others: usize =
            keys.chain(timers).chain(dead).chain(states).chain(spans).map(|bytes| ROW_BYTES + bytes).sum();
        self.size().bytes() + ROW_BYTES * (self.appends.len() + self.cursors.len()) + others
    }

    fn write_statement(&self) -> &'static Sql {
        match (self.has_only_keys(), self.timers.is_empty()) {
            (true, _) => &WRITE_KEYS,
            (false, true) => &WRITE,
            (false, false) => &WRITE_WITH_TIMERS,
        }
    }

    fn has_only_keys(&self) -> bool {
        let others = [self.appends.len(), self.cursors.len(), self.dead.len(), self.letters.len(), self.receipts.len()];
        !self.keys.is_empty() && self.timers.is_empty() && others == [0; 5]
    }

    fn write_columns(&self) -> Columns<'_> {
        let mut columns = Columns::default();
        if self.has_only_keys() {
            self.add_keys(&mut columns);
            return columns;
        }
        self.add_segments(&mut columns);
        columns.add(&self.cursors, |(bundle, _)| *bundle);
        columns.add_cursors(self.cursors.iter().map(|(_, cursor)| *cursor));
        columns.add(&self.dead, |(bundle, _)| *bundle);
        columns.add_letters(self.dead.iter().map(|(_, letter)| *letter));
        self.add_keys(&mut columns);
        columns.add(&self.letters, |(bundle, _)| *bundle);
        columns.add(&self.letters, |(_, letter)| *letter);
        columns.add(&self.receipts, |(bundle, _)| *bundle);
        columns.add(&self.receipts, |(_, (tenant, _))| *tenant);
        columns.add(&self.receipts, |(_, (_, receipt))| *receipt);
        if !self.timers.is_empty() {
            timer_writes::add(&mut columns, &self.timers);
        }
        columns
    }

    /// Nine columns.
    fn add_keys<'s>(&'s self, columns: &mut Columns<'s>) {
        columns.add(&self.keys, |(bundle, _)| *bundle);
        columns.add(&self.keys, |(_, key)| Id::from(key.tenant));
        columns.add(&self.keys, |(_, key)| &*key.name.namespace);
        columns.add(&self.keys, |(_, key)| &*key.name.key);
        columns.add(&self.keys, |(_, key)| match key.expect {
            KeyExpectation::Any => -1,
            KeyExpectation::Absent => 0,
            KeyExpectation::Version(version) => version.cast_signed(),
        });
        columns.add(&self.keys, |(_, key)| matches!(key.change, KeyChange::Put { .. } | KeyChange::Delete));
        columns.add(&self.keys, |(_, key)| match &key.change {
            KeyChange::Put { value, .. } => Some(&**value),
            KeyChange::Keep | KeyChange::Prolong { .. } | KeyChange::Delete => None,
        });
        columns.add(&self.keys, |(_, key)| match key.change {
            KeyChange::Put { expiry: KeyExpiry::At(at_us), .. } => Some(at_us),
            _ => None,
        });
        columns.add(&self.keys, |(_, key)| match key.change {
            KeyChange::Put { expiry: KeyExpiry::After(after_us), .. } => Some(after_us),
            KeyChange::Delete => Some(DELETED_US),
            _ => None,
        });
    }

    fn undo_columns(&self) -> Columns<'_> {
        let mut columns = Columns::default();
        self.add_segments(&mut columns);
        let new = || self.cursors.iter().filter(|(_, cursor)| cursor.expect.is_none());
        columns.add(new(), |(bundle, _)| *bundle);
        columns.add(new(), |(_, cursor)| Id(cursor.partition));
        columns.add(new(), |(_, cursor)| &*cursor.group);
        columns.add(new(), |(_, cursor)| cursor.version);
        columns
    }

    fn add_segments<'s>(&'s self, columns: &mut Columns<'s>) {
        columns.add(&self.appends, |(bundle, _)| *bundle);
        columns.add_marks(self.appends.iter().map(|(_, append)| *append));
    }

    /// The result of these bundles. The timestamps follow from the time.
    pub(crate) fn bundled(&self, outcome: &Outcome) -> Bundled {
        let BundleOutcomes { rejected, misfits, versions } = &outcome.bundles;
        let (mut versions, numbers) = versions.split_at(self.keys.len());
        let mut numbers = numbers.iter().map(|number| number.cast_unsigned());
        // The places of parts count through all bundles.
        let mut counted = [0; 6];
        let outcomes = self.bundles.iter().enumerate().map(|(at, bundle)| {
            let (own, rest) = versions.split_at(bundle.keys.len());
            versions = rest;
            let Bundle { appends, cursors, keys, letters, receipts, timers, .. } = bundle;
            let parts = [appends.len(), cursors.len(), keys.len(), letters.len(), receipts.len(), timers.len()];
            let before = counted;
            counted = std::array::from_fn(|kind| before[kind] + parts[kind]);
            match rejected.binary_search(&(at as i64 + 1)) {
                Ok(found) => Err(part_of(misfits[found], before)),
                Err(_) => Ok(BundleWritten {
                    stamps: bundle.appends.iter().map(|append| append.floor_us.max(outcome.now_us)).collect(),
                    versions: own.iter().map(|version| version.cast_unsigned()).collect(),
                    numbers: numbers.by_ref().take(timers.iter().filter(|timer| timer.is_schedule()).count()).collect(),
                }),
            }
        });
        Bundled { now_us: outcome.now_us, outcomes: outcomes.collect() }
    }
}

/// How long the version of a deleted key is kept, in microseconds.
pub(crate) const DELETED_US: i64 = 24 * 60 * 60 * 1_000_000;

/// A part from its kind and its place, from 1. `before` has the number of parts of each kind in the bundles before.
fn part_of(misfit: i64, before: [usize; 6]) -> BundlePart {
    let (kind, place) = ((misfit >> 32) as usize, (misfit & 0xffff_ffff) as usize - 1);
    let index = place - before[kind];
    match kind {
        0 => BundlePart::Append(index),
        1 => BundlePart::Cursor(index),
        2 => BundlePart::Key(index),
        3 => BundlePart::Letter(index),
        4 => BundlePart::Receipt(index),
        _ => BundlePart::Timer(index),
    }
}

/// Commits no bundles on a lane that does not exist. This fails if a table, a column or a privilege that the statements
/// need is missing.
pub(crate) async fn dry_run(session: &Session) -> Result<(), QueryError> {
    Parts::of(&[], &Apart::default()).commit(session, Id(queen_model::id::Uuid::default()), 0).await.map(drop)
}
