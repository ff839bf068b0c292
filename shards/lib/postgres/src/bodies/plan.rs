//! Decides what is to be done with the tables, from their states and sizes. It knows no server and no clock.

use queen_storage::bodies::rewrite::{HolderUse, Need, holder_to_clear};

use super::TABLES_MAX;

/// The open table is replaced once it has this size and an eighth of all. So 64 tables hold more than ten terabytes.
const FULL_BYTES: u64 = 1 << 30;
const FULL_SHARE: u64 = 8;
/// An open table without live bodies is replaced from this size on, so that it can be emptied.
const DEAD_BYTES_MIN: u64 = 1 << 20;
/// A smaller table is not cleared for being thin. The server extends a busy table by megabytes at a time.
const THIN_BYTES_MIN: u64 = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It is empty.
    Spare,
    /// Appends go there.
    Open,
    Sealed,
    /// No row named it when it got this state.
    Condemned,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Table {
    pub(super) number: i32,
    pub(super) state: State,
    /// What it takes on the disk; 0 if it is empty.
    pub(super) bytes: u64,
    /// Whether any row names it.
    pub(super) is_live: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Opens a table, which may have to be made first, and seals the open one.
    Open {
        number: i32,
        instead_of: Option<i32>,
    },
    /// Seals the open table without a successor, or a spare one that a slow statement has written to.
    Seal(i32, State),
    Condemn(i32),
    Empty(i32),
    /// Ends the feature.
    Leave,
}

/// The steps that are due. `to_clear` is the table that `Rewrite` has chosen, which must not stay open.
pub(super) fn steps(tables: &[Table], is_leaving: bool, to_clear: Option<i32>) -> Vec<Step> {
    let mut steps = Vec::new();
    let instead_of = open(tables).map(|open| open.number);
    if !is_leaving && (needs_new_table(tables) || to_clear == instead_of) {
        steps.extend(free_number(tables).map(|number| Step::Open { number, instead_of }));
    }
    steps.extend(tables.iter().filter_map(|table| match table.state {
        State::Spare if !table.is_free() => Some(Step::Seal(table.number, State::Spare)),
        // On a full disk, a further table may not be made before this one is emptied.
        State::Open if is_leaving || table.is_all_dead() => Some(Step::Seal(table.number, State::Open)),
        State::Sealed if !table.is_live => Some(Step::Condemn(table.number)),
        State::Condemned => Some(Step::Empty(table.number)),
        State::Spare | State::Open | State::Sealed => None,
    }));
    if is_leaving && tables.iter().all(Table::is_free) {
        steps.push(Step::Leave);
    }
    steps
}

impl Table {
    fn is_free(&self) -> bool {
        self.state == State::Spare && self.bytes == 0 && !self.is_live
    }

    fn is_all_dead(&self) -> bool {
        !self.is_live && self.bytes >= DEAD_BYTES_MIN
    }

    /// Whether `Rewrite` has work there.
    pub(super) fn has_survivors(&self) -> bool {
        self.state == State::Sealed && self.is_live
    }
}

fn open(tables: &[Table]) -> Option<&Table> {
    tables.iter().find(|table| table.state == State::Open)
}

fn needs_new_table(tables: &[Table]) -> bool {
    let all_bytes: u64 = tables.iter().map(|table| table.bytes).sum();
    open(tables).is_none_or(|open| open.bytes >= FULL_BYTES.max(all_bytes / FULL_SHARE) || open.is_all_dead())
}

/// The lowest number that is free or not in use yet, so that as few tables as possible are made.
pub(super) fn free_number(tables: &[Table]) -> Option<i32> {
    (1..=TABLES_MAX).find(|&number| tables.iter().find(|table| table.number == number).is_none_or(Table::is_free))
}

/// Whether a new table is needed, and there is none to be had.
pub(super) fn is_out_of_tables(tables: &[Table]) -> bool {
    needs_new_table(tables) && free_number(tables).is_none()
}

/// The tables whose live bytes decide what is cleared.
pub(super) fn to_measure(tables: &[Table]) -> impl Iterator<Item = &Table> {
    let bytes_min = if is_out_of_tables(tables) { 0 } else { THIN_BYTES_MIN };
    tables.iter().filter(move |table| table.is_live && table.bytes >= bytes_min)
}

/// Whether a table has lost no bodies between two measurements, but for what the growth of its indexes looks like.
pub(super) fn has_settled(now: &HolderUse, before: &[HolderUse]) -> bool {
    before.iter().find(|before| before.number == now.number).is_some_and(|before| {
        now.bytes.checked_sub(before.bytes).is_some_and(|grown| now.live_bytes >= before.live_bytes + grown / 2)
    })
}

/// The table that `Rewrite` is to clear, by two measurements.
///
/// Tables are large, so retention takes long to get through one, and meanwhile it is thin. To clear it then would copy what
/// is about to go. So only tables that have settled count. The open one is cleared too if it is thin, or a deleted queue
/// would keep its space in an idle store.
pub(super) fn table_to_clear(tables: &[Table], now: &[HolderUse], before: &[HolderUse]) -> Option<i32> {
    let in_state = |state| {
        let has_state = move |used: &HolderUse| {
            tables.iter().any(|table| i64::from(table.number) == used.number && table.state == state)
        };
        now.iter().copied().filter(has_state)
    };
    let thinnest = |state| holder_to_clear(in_state(state).filter(|used| has_settled(used, before)), Need::Normal);
    let chosen = if is_out_of_tables(tables) {
        holder_to_clear(in_state(State::Sealed), Need::Leaving)
    } else {
        thinnest(State::Sealed).or_else(|| thinnest(State::Open))
    };
    i32::try_from(chosen?.number).ok()
}

#[cfg(test)]
mod tests {
    use super::{State::*, *};

    const GIB: u64 = 1 << 30;

    /// Tables that are numbered from 1. All that are open or sealed are live.
    fn tables(all: &[(State, u64)]) -> Vec<Table> {
        let table = |(number, &(state, bytes))| Table { number, state, bytes, is_live: matches!(state, Open | Sealed) };
        (1..).zip(all).map(table).collect()
    }

    fn measured(tables: &[Table], live_bytes: &[u64]) -> Vec<HolderUse> {
        let used = |(table, &live_bytes): (&Table, _)| HolderUse {
            number: table.number.into(),
            bytes: table.bytes,
            live_bytes,
        };
        tables.iter().zip(live_bytes).map(used).collect()
    }

    #[test]
    fn the_open_table_is_replaced_when_it_has_a_gigabyte_and_an_eighth_of_all() {
        let steps = |sealed, open| steps(&tables(&[(Sealed, sealed), (Open, open), (Spare, 0)]), false, None);
        let replace = [Step::Open { number: 3, instead_of: Some(2) }];
        assert_eq!(steps(1, GIB - 1), []);
        assert_eq!(steps(7 * GIB, GIB), replace);
        assert_eq!(steps(70 * GIB, 9 * GIB), []);
        assert_eq!(steps(70 * GIB, 10 * GIB), replace);
    }

    #[test]
    fn a_table_is_made_only_if_none_is_spare() {
        assert_eq!(steps(&[], false, None), [Step::Open { number: 1, instead_of: None }]);
        let steps = |first| steps(&tables(&[first, (Open, GIB)]), false, None);
        assert_eq!(steps((Spare, 0)), [Step::Open { number: 1, instead_of: Some(2) }]);
        assert_eq!(steps((Spare, 1)), [Step::Open { number: 3, instead_of: Some(2) }, Step::Seal(1, Spare)]);
    }

    #[test]
    fn without_an_empty_table_the_open_one_grows_on_and_the_thinnest_is_cleared() {
        let mut all = [(Sealed, 100); 64];
        all[9] = (Open, 5 * GIB);
        let tables = tables(&all);
        let mut live_bytes = [100; 64];
        live_bytes[20] = 90;
        assert_eq!(steps(&tables, false, None), []);
        assert_eq!(to_measure(&tables).count(), 64);
        assert_eq!(table_to_clear(&tables, &measured(&tables, &live_bytes), &[]), Some(21));
    }

    #[test]
    fn a_thin_table_is_cleared_only_once_retention_has_stopped_there() {
        let tables = tables(&[(Sealed, GIB), (Open, GIB / 2)]);
        let (before, now) = (measured(&tables, &[1001, GIB / 2]), measured(&tables, &[1000, GIB / 2]));
        assert_eq!(table_to_clear(&tables, &now, &[]), None);
        assert_eq!(table_to_clear(&tables, &now, &before), None);
        assert_eq!(table_to_clear(&tables, &now, &now), Some(1));
    }

    #[test]
    fn a_thin_open_table_is_replaced_and_cleared_unless_it_loses_what_it_gets() {
        let tables = tables(&[(Open, GIB / 2)]);
        let now = measured(&tables, &[GIB / 8]);
        assert_eq!(table_to_clear(&tables, &now, &[HolderUse { bytes: GIB / 4, ..now[0] }]), None);
        assert_eq!(table_to_clear(&tables, &now, &now), Some(1));
        assert_eq!(steps(&tables, false, Some(1)), [Step::Open { number: 2, instead_of: Some(1) }]);
    }

    #[test]
    fn the_feature_ends_when_all_tables_are_empty() {
        assert_eq!(steps(&tables(&[(Open, 0), (Condemned, 1)]), true, None), [Step::Seal(1, Open), Step::Empty(2)]);
        assert_eq!(steps(&tables(&[(Spare, 0), (Spare, 1)]), true, None), [Step::Seal(2, Spare)]);
        assert_eq!(steps(&tables(&[(Spare, 0)]), true, None), [Step::Leave]);
    }
}
