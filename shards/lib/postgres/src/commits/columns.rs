//! Turns the parts of a batch into parameters, column by column. Large values are borrowed.

use queen_model::{
    kafka::{
        groups::{GroupId, OffsetChanges},
        transactions::TransactionalId,
    },
    row::DeadLetter,
    store::{Append, Batch, CursorWrite, KEEP_LEASE, LeaseWrite},
};
use tokio_postgres::types::ToSql;

use crate::queries::values::{Id, Joined};

/// The types of a statement's parameters. A name in lower case stands for all that the function `add_…` of that name
/// adds, `lane` for the id of a lane and the number of its batch, `timed_lane` for the same with the batch's
/// deadline behind that number, and `object` for the layout of a direct batch.
macro_rules! types {
    ($($name:ident),*) => { types!(@ [] $($name)*) };
    (@ $done:tt lane $($rest:tt)*) => { types!(@ $done UUID INT8 $($rest)*) };
    (@ $done:tt timed_lane $($rest:tt)*) => { types!(@ $done UUID INT8_ARRAY $($rest)*) };
    (@ $done:tt appends $($rest:tt)*) => {
        types!(@ $done UUID_ARRAY INT8_ARRAY INT8_ARRAY INT8_ARRAY INT8_ARRAY INT8_ARRAY INT8_ARRAY BYTEA_ARRAY
            BYTEA_ARRAY BYTEA_ARRAY INT8_ARRAY $($rest)*)
    };
    (@ $done:tt visibility $($rest:tt)*) => { types!(@ $done INT8_ARRAY INT8_ARRAY INT8_ARRAY $($rest)*) };
    (@ $done:tt bodies $($rest:tt)*) => { types!(@ $done INT4_ARRAY INT4_ARRAY BYTEA $($rest)*) };
    (@ $done:tt object $($rest:tt)*) => { types!(@ $done visibility INT4_ARRAY INT4 INT4 INT8 $($rest)*) };
    (@ $done:tt marks $($rest:tt)*) => { types!(@ $done UUID_ARRAY INT8_ARRAY INT8_ARRAY $($rest)*) };
    (@ $done:tt cursors $($rest:tt)*) => { types!(@ $done cursor_names cursor_places $($rest)*) };
    (@ $done:tt cursor_names $($rest:tt)*) => { types!(@ $done UUID_ARRAY TEXT_ARRAY INT8_ARRAY INT8_ARRAY $($rest)*) };
    (@ $done:tt cursor_places $($rest:tt)*) => {
        types!(@ $done INT8_ARRAY INT8_ARRAY UUID_ARRAY INT8_ARRAY INT8_ARRAY INT8_ARRAY INT8_ARRAY INT8_ARRAY
            INT8_ARRAY INT8_ARRAY BYTEA_ARRAY BYTEA_ARRAY INT8_ARRAY BYTEA_ARRAY $($rest)*)
    };
    (@ $done:tt letter_contents $($rest:tt)*) => {
        types!(@ $done UUID_ARRAY INT8_ARRAY TEXT_ARRAY BYTEA_ARRAY BYTEA_ARRAY INT8_ARRAY BYTEA_ARRAY $($rest)*)
    };
    (@ $done:tt keys $($rest:tt)*) => {
        types!(@ $done INT8_ARRAY UUID_ARRAY TEXT_ARRAY TEXT_ARRAY INT8_ARRAY BOOL_ARRAY BYTEA_ARRAY INT8_ARRAY
            INT8_ARRAY $($rest)*)
    };
    (@ $done:tt group $($rest:tt)*) => { types!(@ $done UUID TEXT INT8 $($rest)*) };
    (@ $done:tt offset_changes $($rest:tt)*) => {
        types!(@ $done INT8 UUID_ARRAY INT8_ARRAY BYTEA_ARRAY UUID_ARRAY UUID_ARRAY TEXT_ARRAY $($rest)*)
    };
    (@ [$($done:ident)*] $next:ident $($rest:tt)*) => { types!(@ [$($done)* $next] $($rest)*) };
    (@ [$($done:ident)*]) => { &[$(tokio_postgres::types::Type::$done),*] };
}
pub(crate) use types;

/// Arrays of equal length for each kind of row, in the order in which the statements take them.
#[derive(Default)]
pub(crate) struct Columns<'a>(Vec<Box<dyn ToSql + Sync + 'a>>);

impl<'a> Columns<'a> {
    /// Eleven columns.
    pub(crate) fn add_appends(&mut self, appends: impl Iterator<Item = &'a Append> + Clone) {
        self.add_movable_appends(appends, &[]);
    }

    /// The same, where `next` is negative for those with these indexes.
    pub(crate) fn add_movable_appends(&mut self, appends: impl Iterator<Item = &'a Append> + Clone, movable: &[usize]) {
        let sign = |at| if movable.binary_search(&at).is_ok() { -1 } else { 1 };
        self.add(appends.clone(), |append| Id(append.partition));
        self.add(appends.clone(), |append| append.base.cast_signed());
        self.add(appends.clone().enumerate(), |(at, append)| sign(at) * append.next.cast_signed());
        self.add(appends.clone(), |append| append.floor_us);
        self.add(appends.clone(), |append| append.ahead_us);
        self.add(appends.clone(), |append| append.mark);
        self.add(appends.clone(), |append| append.follows);
        self.add(appends.clone(), |append| append.hashes.as_slice());
        self.add(appends.clone(), |append| Joined(append.data.parts()));
        self.add(appends.clone(), |append| append.tail.as_slice());
        self.add(appends, |append| append.time_max_ms);
    }

    /// The visibility behind appends: three columns.
    pub(crate) fn add_visibility(&mut self, appends: impl Iterator<Item = &'a Append> + Clone) {
        let all = appends.map(|append| append.visibility);
        self.add(all.clone(), |visibility| Some(visibility?.stable.cast_signed()));
        self.add(all.clone(), |visibility| Some(visibility?.data_end.cast_signed()));
        self.add(all, |visibility| Some(visibility?.aborted_end.cast_signed()));
    }

    /// Partitions, offsets and marks of appends: three columns.
    pub(crate) fn add_marks(&mut self, appends: impl Iterator<Item = &'a Append> + Clone) {
        self.add(appends.clone(), |append| Id(append.partition));
        self.add(appends.clone(), |append| append.base.cast_signed());
        self.add(appends, |append| append.mark);
    }

    /// Eighteen columns.
    pub(crate) fn add_cursors(&mut self, cursors: impl Iterator<Item = &'a CursorWrite> + Clone) {
        self.add_cursor_names(cursors.clone());
        self.add_cursor_places(cursors);
    }

    /// Nineteen columns: the fifth is the partition of the append that a cursor needs.
    pub(crate) fn add_cursors_with_needs(&mut self, batch: &'a Batch) {
        self.add_cursor_names(batch.cursors.iter());
        self.add(&batch.cursors, |cursor| cursor.needs_append.map(|needed| Id(batch.appends[needed].partition)));
        self.add_cursor_places(batch.cursors.iter());
    }

    fn add_cursor_names(&mut self, cursors: impl Iterator<Item = &'a CursorWrite> + Clone) {
        self.add(cursors.clone(), |cursor| Id(cursor.partition));
        self.add(cursors.clone(), |cursor| &*cursor.group);
        self.add(cursors.clone(), |cursor| cursor.expect);
        self.add(cursors, |cursor| cursor.version);
    }

    fn add_cursor_places(&mut self, cursors: impl Iterator<Item = &'a CursorWrite> + Clone) {
        self.add(cursors.clone(), |cursor| cursor.next.cast_signed());
        self.add(cursors.clone(), |cursor| cursor.run_end.cast_signed());
        self.add(cursors.clone(), |cursor| cursor.lease.map(|lease| Id(lease.id)));
        self.add(cursors.clone(), |cursor| cursor.lease.map(|lease| lease.floor_us));
        let for_us = |lease: LeaseWrite| (lease.for_us != KEEP_LEASE).then_some(lease.for_us);
        self.add(cursors.clone(), |cursor| cursor.lease.and_then(for_us));
        self.add(cursors.clone(), |cursor| cursor.failures.count);
        self.add(cursors.clone(), |cursor| cursor.consumed.cast_signed());
        self.add(cursors.clone(), |cursor| cursor.failures.offset.cast_signed());
        self.add(cursors.clone(), |cursor| cursor.failures.since_move);
        self.add(cursors.clone(), |cursor| cursor.lease.and_then(|lease| lease.length_us));
        self.add(cursors.clone(), |cursor| cursor.failures.expiries.encode());
        self.add(cursors.clone(), |cursor| cursor.failures.delay.encode(cursor.version));
        debug_assert!(cursors.clone().all(|cursor| !cursor.spans.is_omitted()), "only whole spans are written");
        self.add(cursors.clone(), |cursor| cursor.spans.unfinished().map(u64::cast_signed));
        self.add(cursors, |cursor| cursor.spans.stored());
    }

    /// Nine columns: the second is the place of the cursor in the batch, from 1.
    pub(crate) fn add_dead(&mut self, dead: &'a [(usize, DeadLetter)]) {
        self.add(dead, |(_, letter)| Id(letter.id));
        self.add(dead, |(cursor, _)| *cursor as i64 + 1);
        self.add_letter_contents(dead.iter().map(|(_, letter)| letter));
    }

    /// Eight columns.
    pub(crate) fn add_letters(&mut self, letters: impl Iterator<Item = &'a DeadLetter> + Clone) {
        self.add(letters.clone(), |letter| Id(letter.id));
        self.add_letter_contents(letters);
    }

    fn add_letter_contents(&mut self, letters: impl Iterator<Item = &'a DeadLetter> + Clone) {
        self.add(letters.clone(), |letter| Id(letter.partition));
        self.add(letters.clone(), |letter| letter.offset.cast_signed());
        self.add(letters.clone(), |letter| &*letter.group);
        self.add(letters.clone(), |letter| letter.transaction_id.as_bytes());
        self.add(letters.clone(), |letter| letter.error.as_bytes());
        self.add(letters.clone(), |letter| letter.retries);
        self.add(letters, |letter| letter.record.as_slice());
    }

    /// Two columns.
    pub(crate) fn add_transactional_ids(&mut self, ids: impl Iterator<Item = &'a TransactionalId> + Clone) {
        self.add(ids.clone(), |id| Id::from(id.tenant));
        self.add(ids, |id| id.name.as_bytes());
    }

    /// Three values.
    pub(crate) fn add_group(&mut self, group: &'a GroupId, fence: Option<i64>) {
        self.add_one(Id::from(group.tenant));
        self.add_one(&*group.name);
        self.add_one(fence);
    }

    /// The version for the cursors, and six columns.
    pub(crate) fn add_offset_changes(&mut self, version: i64, changes: &'a OffsetChanges) {
        self.add_one(version);
        self.add(&changes.moved, |row| Id(row.partition));
        self.add(&changes.moved, |row| row.next.cast_signed());
        self.add(&changes.moved, |row| &row.note[..]);
        self.add(&changes.deleted, |partition| Id(*partition));
        self.add(&changes.queues, |(queue, _)| Id(*queue));
        self.add(&changes.queues, |(_, ranges)| ranges.to_string());
    }

    /// One value instead of a column.
    pub(crate) fn add_one(&mut self, value: impl ToSql + Sync + 'a) {
        self.0.push(Box::new(value));
    }

    /// One column.
    pub(crate) fn add<R, T: ToSql + Sync + 'a>(&mut self, rows: impl IntoIterator<Item = R>, value: impl Fn(R) -> T) {
        self.0.push(Box::new(rows.into_iter().map(value).collect::<Vec<T>>()));
    }

    /// All parameters of a statement: `first`, then the columns.
    pub(crate) fn after<'s>(&'s self, first: &[&'s (dyn ToSql + Sync)]) -> Vec<&'s (dyn ToSql + Sync)> {
        first.iter().copied().chain(self.0.iter().map(|column| &**column as &(dyn ToSql + Sync))).collect()
    }
}
