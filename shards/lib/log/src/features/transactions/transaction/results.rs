//! The results of a transaction that come from reads: those of a request that is sent again, and reads of several keys.

use std::{mem, sync::Arc};

use queen_model::{
    key::{KeyName, KeyOp, KeyResult, Written},
    request::{AckSuccess, Acked, Answer, PushPartResult},
    store::Load,
    transaction::{Committed, Rollback, TransactionOutcome},
};

use super::{Partial, TransactionOp, Writes, duplicates};
use crate::{
    OpKey, Resolution, StepResult,
    features::{
        Core,
        timers::{TimerPlan, ops::read_timers},
        transactions::{
            Transactions,
            keys::{self, KeyPlan},
        },
    },
    meter::HashMap,
};

/// Maximum size in bytes of the values that reads of several keys return in one transaction.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Number of keys that one read of several keys asks for at a time. Their values fit into [`READ_BYTES_MAX`].
const KEYS_AT_ONCE: usize = 64;

impl Transactions {
    /// The results of a request that was committed before: its pushes are duplicates, its acks change nothing, and its
    /// keys and timers show what they hold now. Returns `None` while rows are being read.
    pub(super) fn prepare_repeated(
        &mut self,
        core: &mut Core,
        key: OpKey,
        tx: &mut TransactionOp,
    ) -> Result<Option<Writes>, Rollback> {
        let names = keys::names_to_read(&tx.request.keys, true);
        if tx.rows.is_none() && !names.is_empty() {
            self.read_keys(core, key, names);
            return Ok(None);
        }
        let timers = match (&tx.request.timers.ops[..], &tx.timers) {
            ([], _) => TimerPlan::default(),
            (ops, Some(held)) => TimerPlan::repeated(ops, held),
            (ops, None) => {
                read_timers(core, key, tx.tenant(), ops);
                return Ok(None);
            }
        };
        let mut pushes = Vec::with_capacity(tx.request.pushes.len());
        for part in &tx.request.pushes {
            let partition = match core.resolve_queue(key, tx.tenant(), &part.queue, false) {
                Resolution::Found(queue) => core.resolve_pushed(key, queue, &part.partition, false),
                Resolution::Pending => Resolution::Pending,
                Resolution::Absent => Resolution::Absent,
            };
            let (number, known) = match partition {
                Resolution::Pending => return Ok(None),
                Resolution::Absent => (0, vec![None; part.records.len()]),
                Resolution::Found(partition) => {
                    let Some(known) = core.known_ids(key, partition, &part.records) else { return Ok(None) };
                    (core.cache[partition].number, known)
                }
            };
            let number = if known.iter().all(Option::is_some) { number } else { 0 };
            pushes.push(PushPartResult { number, messages: duplicates(&known), ..Default::default() });
        }
        tx.results.pushes = pushes;
        let rows = tx.rows.take().unwrap_or_default();
        let held = |name: &KeyName| rows.get(name).cloned().flatten();
        let results = tx.request.keys.iter().map(|op| match op {
            KeyOp::Get(name) => Some(KeyResult::Found(held(name))),
            KeyOp::Write { name, .. } => Some(KeyResult::Written(match held(name) {
                Some(row) => Written { refusal: None, value: Some(row.value), version: row.version },
                None => Written::default(),
            })),
            KeyOp::GetMany { .. } | KeyOp::GetPrefix(_) => None,
        });
        let keys = KeyPlan { results: results.collect(), ..KeyPlan::default() };
        let noop = Acked { result: Ok(AckSuccess { noop: true, ..AckSuccess::default() }), lease_released: false };
        let results = tx.acks.iter().map(|acks| vec![noop.clone(); acks.results.len()]).collect();
        Ok(Some(Writes { keys, timers, results, ..Writes::default() }))
    }

    /// Reads several keys, one operation after the other, and answers when all are read.
    pub(super) fn read_for_answer(&mut self, core: &mut Core, key: OpKey, tx: &mut TransactionOp) -> StepResult {
        let tenant = tx.tenant();
        while let Some(index) = tx.keys.results.iter().position(Option::is_none) {
            let left = READ_BYTES_MAX.saturating_sub(tx.read_bytes);
            let result = match &tx.request.keys[index] {
                KeyOp::GetPrefix(range) if left == 0 => {
                    KeyResult::Page { rows: Vec::new(), truncated: true, next_after: range.after.clone() }
                }
                KeyOp::GetPrefix(range) => {
                    core.read_own(key, Load::KeyPage { tenant, range: tx.next_range(range), max_bytes: left as u32 });
                    return StepResult::Pending;
                }
                KeyOp::GetMany { namespace, keys } => {
                    let asked = tx.partial.asked;
                    if asked < keys.len() && left > 0 {
                        let next = &keys[asked..keys.len().min(asked + KEYS_AT_ONCE)];
                        let name = |key: &Arc<str>| KeyName { namespace: Arc::clone(namespace), key: Arc::clone(key) };
                        self.read_keys(core, key, next.iter().map(name).collect());
                        tx.partial.asked += next.len();
                        return StepResult::Pending;
                    }
                    many(&keys[..asked], asked < keys.len(), &tx.partial.found)
                }
                KeyOp::Get(_) | KeyOp::Write { .. } => unreachable!("it has a result since the commit"),
            };
            tx.keys.results[index] = Some(result);
            tx.partial = Partial::default();
        }
        let keys = mem::take(&mut tx.keys.results).into_iter().flatten().collect();
        core.add_routing(key, tenant, &tx.request.pushes, &mut tx.results.pushes);
        core.add_timer_routing(tenant, &tx.request.timers.ops, &mut tx.results.timers);
        let committed = Committed { keys, ..mem::take(&mut tx.results) };
        StepResult::Answer(Answer::Transaction(TransactionOutcome::Committed(committed)))
    }
}

/// The result of a read of several keys, of which `keys` were asked for.
fn many(keys: &[Arc<str>], truncated: bool, found: &HashMap<Arc<str>, Option<queen_model::key::KeyRow>>) -> KeyResult {
    let mut rows: Vec<_> = keys.iter().filter_map(|key| found.get(key).cloned().flatten()).collect();
    rows.sort_by(|a, b| a.key.cmp(&b.key));
    let missing = keys.iter().filter(|key| matches!(found.get(*key), Some(None))).cloned().collect();
    KeyResult::Many { rows, missing, truncated }
}
