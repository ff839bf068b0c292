//! Plans the key operations of a transaction: which keys to read first, and what to write.
//!
//! The store only checks versions and writes values. What an operation does is decided here, from the row that was read.
//! If the key changes before the commit, the store rejects the write, and it is planned again.

use std::sync::Arc;

use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    bundle::{KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    key::{Change, KeyName, KeyOp, KeyRefusal, KeyResult, KeyRow, Number, Written},
    permit::PermitResult,
};

use super::permits::{PermitPlanner, slots_to_read};
use crate::meter::HashMap;

/// The rows that were read, by name. `None` for keys that do not exist.
pub(crate) type KeyRows = HashMap<KeyName, Option<KeyRow>>;

/// What the operations on single keys write, and their results.
#[derive(Debug, Default)]
pub(crate) struct KeyPlan {
    pub(crate) writes: Vec<KeyWrite>,
    /// One per operation. `None` for reads of several keys, which come after the writes.
    pub(crate) results: Vec<Option<KeyResult>>,
    /// The results that need the version of a write: indexes in `results` and `writes`.
    pub(crate) versions: Vec<(usize, usize)>,
}

/// The key of an operation on a single key.
fn name_of(op: &KeyOp) -> Option<&KeyName> {
    match op {
        KeyOp::Get(name) | KeyOp::Write { name, .. } => Some(name),
        KeyOp::GetMany { .. } | KeyOp::GetPrefix(_) => None,
    }
}

/// The keys that are written or checked, in order and without repetitions.
pub(crate) fn names_to_lock(ops: &[KeyOp]) -> Vec<KeyName> {
    let written = ops.iter().filter(|op| matches!(op, KeyOp::Write { .. })).filter_map(name_of);
    sorted(written.cloned())
}

/// The keys whose rows the plan needs. A put without a condition needs none. With `all`, every single key is read.
pub(crate) fn names_to_read(ops: &[KeyOp], all: bool) -> Vec<KeyName> {
    let is_blind = |op: &KeyOp| matches!(op, KeyOp::Write { change: Change::Put { expect: None, .. }, .. });
    let slots = ops.iter().flat_map(|op| match op {
        KeyOp::Write { change: Change::Permit(change), .. } => slots_to_read(change),
        _ => Vec::new(),
    });
    sorted(ops.iter().filter(|op| all || !is_blind(op)).filter_map(name_of).cloned().chain(slots))
}

fn sorted(names: impl Iterator<Item = KeyName>) -> Vec<KeyName> {
    let mut names: Vec<_> = names.inspect(|_| coop::spend(1)).collect();
    coop::sort(&mut names, Ord::cmp);
    names.dedup();
    names
}

/// What the operations have done to a key so far.
struct KeyState<'a> {
    name: &'a KeyName,
    /// The row as the next operation sees it. The version of a written row is not known yet.
    row: Option<KeyRow>,
    /// What the key must be like at the commit.
    expect: KeyExpectation,
    /// What is written.
    change: Option<KeyChange>,
    /// Results that show a written row, whose version is not known yet.
    results: Vec<usize>,
}

/// Plans the operations on single keys. They take effect in the order of their keys; those on the same key, in the order
/// of the request.
///
/// # Errors
/// The first required operation that has no effect, and what it met.
pub(crate) fn plan(tenant: TenantId, ops: &[KeyOp], rows: &KeyRows) -> Result<KeyPlan, (usize, Written)> {
    let mut plan = KeyPlan { results: vec![None; ops.len()], ..KeyPlan::default() };
    let mut order: Vec<(&KeyName, usize)> =
        ops.iter().enumerate().filter_map(|(index, op)| Some((name_of(op)?, index))).collect();
    order.sort();
    for of_key in order.chunk_by(|a, b| a.0 == b.0) {
        let name = of_key[0].0;
        let mut state = KeyState::new(name, rows.get(name));
        for &(_, index) in of_key {
            coop::spend(1);
            plan.results[index] = Some(match &ops[index] {
                KeyOp::Write { change: Change::Permit(change), .. } => {
                    KeyResult::Permit(PermitPlanner { tenant, index, rows, plan: &mut plan }.plan(name, change))
                }
                KeyOp::Write { change, required, .. } => {
                    let written = state.apply(index, change);
                    if *required && written.refusal.is_some() {
                        return Err((index, written));
                    }
                    KeyResult::Written(written)
                }
                _ => {
                    if matches!(state.change, Some(KeyChange::Put { .. })) {
                        state.results.push(index);
                    }
                    KeyResult::Found(state.row.clone())
                }
            });
        }
        if let Some(change) = state.change {
            let write = plan.writes.len();
            plan.versions.extend(state.results.into_iter().map(|result| (result, write)));
            plan.writes.push(KeyWrite { tenant, name: name.clone(), expect: state.expect, change });
        }
    }
    Ok(plan)
}

impl KeyPlan {
    /// Adds what only the commit could tell: its time, and the versions of the written keys.
    pub(crate) fn complete(&mut self, now_us: i64, versions: &[u64]) {
        for &(result, write) in &self.versions {
            match &mut self.results[result] {
                Some(KeyResult::Written(written)) => written.version = versions[write],
                Some(KeyResult::Permit(PermitResult::Granted { token, .. })) => *token = versions[write],
                Some(KeyResult::Found(Some(row))) => {
                    row.version = versions[write];
                    row.updated_us = now_us;
                    row.expires_us = match &self.writes[write].change {
                        KeyChange::Put { expiry, .. } => expiry.at_us(now_us),
                        KeyChange::Keep | KeyChange::Prolong { .. } | KeyChange::Delete => None,
                    };
                }
                _ => unreachable!("only these have versions"),
            }
        }
    }
}

impl<'a> KeyState<'a> {
    /// The state before the first operation. `None` if the row was not read, because no operation needs it.
    fn new(name: &'a KeyName, read: Option<&Option<KeyRow>>) -> Self {
        let expect = match read {
            None => KeyExpectation::Any,
            Some(None) => KeyExpectation::Absent,
            Some(Some(row)) => KeyExpectation::Version(row.version),
        };
        Self { name, row: read.cloned().flatten(), expect, change: None, results: Vec::new() }
    }

    /// Applies a change, and returns its result.
    fn apply(&mut self, index: usize, change: &Change) -> Written {
        match change {
            Change::Put { value, expiry, expect } => match self.mismatch(*expect) {
                Some(refusal) => self.refuse(refusal),
                None => self.put(index, Arc::clone(value), (*expiry).into()),
            },
            Change::Delete { expect } => {
                if let Some(refusal) = self.mismatch(*expect) {
                    return self.refuse(refusal);
                }
                match self.row.take() {
                    Some(row) => {
                        self.change = Some(KeyChange::Delete);
                        Written { refusal: None, value: Some(row.value), version: row.version }
                    }
                    None if expect.is_some() => {
                        self.change.get_or_insert(KeyChange::Keep);
                        Written::default()
                    }
                    None => self.refuse(KeyRefusal::Absent),
                }
            }
            Change::Increment { delta, min, max, expiry } => {
                let (before, expiry) = match &self.row {
                    None => (Some(Number::default()), (*expiry).into()),
                    Some(row) => (Number::parse(&row.value), row.expires_us.map_or(KeyExpiry::Never, KeyExpiry::At)),
                };
                let Some(before) = before else {
                    return Written { value: Some(Arc::from(*b"0")), ..self.refuse(KeyRefusal::Type) };
                };
                let is_within = |sum: &Number| {
                    min.as_ref().is_none_or(|min| sum >= min) && max.as_ref().is_none_or(|max| sum <= max)
                };
                match before.plus(delta).filter(is_within) {
                    Some(sum) => self.put(index, sum.to_string().into_bytes().into(), expiry),
                    None if self.row.is_none() => {
                        Written { value: Some(Arc::from(*b"0")), ..self.refuse(KeyRefusal::Limit) }
                    }
                    None => self.refuse(KeyRefusal::Limit),
                }
            }
            Change::Check { expect } => match self.mismatch(Some(*expect)) {
                Some(refusal) => self.refuse(refusal),
                None => {
                    self.change.get_or_insert(KeyChange::Keep);
                    Written { refusal: None, value: None, version: *expect }
                }
            },
            Change::CheckAmong { versions, is_among } => {
                let version = self.row.as_ref().map_or(0, |row| row.version);
                if versions.contains(&version) != *is_among {
                    return self.refuse(if self.row.is_some() { KeyRefusal::Version } else { KeyRefusal::Absent });
                }
                self.change.get_or_insert(KeyChange::Keep);
                Written { refusal: None, value: None, version }
            }
            Change::Permit(_) => unreachable!("permits have a planner of their own"),
        }
    }

    /// Why the key does not have the expected version.
    fn mismatch(&self, expect: Option<u64>) -> Option<KeyRefusal> {
        match (expect?, &self.row) {
            (0, None) => None,
            (0, Some(_)) => Some(KeyRefusal::Exists),
            (_, None) => Some(KeyRefusal::Absent),
            (version, Some(row)) => (row.version != version).then_some(KeyRefusal::Version),
        }
    }

    /// The result of an operation without effect: it shows what the key holds.
    fn refuse(&self, refusal: KeyRefusal) -> Written {
        let (value, version) = match &self.row {
            Some(row) => (Some(Arc::clone(&row.value)), row.version),
            None => (None, 0),
        };
        Written { refusal: Some(refusal), value, version }
    }

    fn put(&mut self, index: usize, value: Arc<[u8]>, expiry: KeyExpiry) -> Written {
        self.row = Some(KeyRow {
            key: Arc::clone(&self.name.key),
            value: Arc::clone(&value),
            version: 0,
            expires_us: None,
            updated_us: 0,
        });
        self.change = Some(KeyChange::Put { value: Arc::clone(&value), expiry });
        self.results.push(index);
        Written { refusal: None, value: Some(value), version: 0 }
    }
}

#[cfg(test)]
mod tests {
    use queen_model::key::Expiry;

    use super::*;

    const TENANT: TenantId = TenantId::DEFAULT;

    fn name(key: &str) -> KeyName {
        KeyName { namespace: "n".into(), key: key.into() }
    }

    fn put(value: &str, expect: Option<u64>) -> Change {
        Change::Put { value: value.as_bytes().into(), expiry: Expiry::After(5), expect }
    }

    fn write(key: &str, change: Change) -> KeyOp {
        KeyOp::Write { name: name(key), change, required: false }
    }

    fn increment(delta: i64, min: Option<i64>, max: Option<i64>) -> Change {
        let (min, max) = (min.map(Number::from), max.map(Number::from));
        Change::Increment { delta: delta.into(), min, max, expiry: Expiry::After(5) }
    }

    fn row(value: &str, version: u64) -> KeyRow {
        KeyRow { key: "k".into(), value: value.as_bytes().into(), version, expires_us: Some(99), updated_us: 1 }
    }

    fn rows(row: Option<KeyRow>) -> KeyRows {
        KeyRows::from_iter([(name("k"), row)])
    }

    /// The refusal, value and version of a single write.
    fn outcome(change: Change, held: Option<KeyRow>) -> (Option<KeyRefusal>, Option<String>, u64) {
        let plan = plan(TENANT, &[write("k", change)], &rows(held)).expect("not required");
        let Some(Some(KeyResult::Written(written))) = plan.results.first() else { panic!("{plan:?}") };
        assert_eq!(written.refusal.is_none(), !plan.writes.is_empty());
        let value = written.value.as_ref().map(|value| String::from_utf8(value.to_vec()).expect("text"));
        (written.refusal, value, written.version)
    }

    #[test]
    fn an_expected_version_has_to_match_and_never_creates() {
        let held = || Some(row("1", 7));
        assert_eq!(outcome(put("2", Some(7)), held()), (None, Some("2".into()), 0));
        assert_eq!(outcome(put("2", Some(6)), held()), (Some(KeyRefusal::Version), Some("1".into()), 7));
        assert_eq!(outcome(put("2", Some(0)), held()), (Some(KeyRefusal::Exists), Some("1".into()), 7));
        assert_eq!(outcome(put("2", Some(7)), None), (Some(KeyRefusal::Absent), None, 0));
        assert_eq!(outcome(put("2", Some(0)), None), (None, Some("2".into()), 0));
        assert_eq!(outcome(Change::Delete { expect: None }, None), (Some(KeyRefusal::Absent), None, 0));
        assert_eq!(outcome(Change::Delete { expect: Some(0) }, None), (None, None, 0));
        assert_eq!(outcome(Change::Delete { expect: None }, held()), (None, Some("1".into()), 7));
        assert_eq!(outcome(Change::Check { expect: 7 }, held()), (None, None, 7));
        assert_eq!(outcome(Change::Check { expect: 0 }, held()), (Some(KeyRefusal::Exists), Some("1".into()), 7));
    }

    #[test]
    fn a_counter_stays_within_its_bounds_and_keeps_its_expiry() {
        assert_eq!(outcome(increment(2, None, Some(3)), Some(row("1", 7))), (None, Some("3".into()), 0));
        let over = (Some(KeyRefusal::Limit), Some("1".into()), 7);
        assert_eq!(outcome(increment(3, None, Some(3)), Some(row("1", 7))), over);
        assert_eq!(outcome(increment(-1, Some(0), None), None), (Some(KeyRefusal::Limit), Some("0".into()), 0));
        let text = Some(row("\"x\"", 7));
        assert_eq!(outcome(increment(1, None, None), text), (Some(KeyRefusal::Type), Some("0".into()), 7));
        let plan = plan(TENANT, &[write("k", increment(1, None, None))], &rows(Some(row("1", 7)))).expect("applied");
        let KeyChange::Put { expiry, .. } = plan.writes[0].change else { panic!("{plan:?}") };
        assert_eq!((expiry, plan.writes[0].expect), (KeyExpiry::At(99), KeyExpectation::Version(7)));
    }

    #[test]
    fn a_read_after_a_write_shows_what_the_commit_wrote() {
        let ops = [write("k", put("2", None)), KeyOp::Get(name("k"))];
        assert!(names_to_read(&ops[..1], false).is_empty(), "a put without a condition needs no row");
        let mut plan = plan(TENANT, &ops, &rows(None)).expect("applied");
        plan.complete(100, &[8]);
        let found = KeyRow { version: 8, expires_us: Some(105), updated_us: 100, ..row("2", 0) };
        assert_eq!(plan.results[1], Some(KeyResult::Found(Some(found))));
    }

    #[test]
    fn a_required_write_without_effect_fails_the_call() {
        let lost = KeyOp::Write { name: name("k"), change: put("2", Some(0)), required: true };
        let (op, met) = plan(TENANT, &[write("a", put("1", None)), lost], &rows(Some(row("1", 7)))).expect_err("lost");
        assert_eq!((op, met.refusal, met.version), (1, Some(KeyRefusal::Exists), 7));
    }
}
