//! The [rights](crate::rights) that a transaction needs for what it meets, and the pages of keys that its client may read.

use std::{mem, sync::Arc};

use queen_model::{
    clearance::{Operation, Resource},
    key::{KeyOp, KeyRange, KeyRow},
    request::Failure,
    store::Load,
    timer::TimerOp,
};

use super::TransactionOp;
use crate::{
    OpKey, StepResult,
    features::Core,
    meter::{HashSet, tick},
    rights::required_queues,
};

/// Number of keys that are read at a time once some have turned out to be hidden.
const SCAN_KEYS: u32 = 1000;

impl TransactionOp {
    /// What to read next for a page of keys.
    pub(super) fn next_range(&self, range: &KeyRange) -> KeyRange {
        match &self.partial.scanned {
            Some(last) => KeyRange { after: Some(Arc::clone(last)), limit: SCAN_KEYS, ..range.clone() },
            // One more tells whether the page is the last for this client.
            None => KeyRange { limit: range.limit + u32::from(self.request.clearance.is_limited()), ..range.clone() },
        }
    }

    /// Takes keys that were read for a page. Once that is complete, returns its rows and whether more follow. Neither depends
    /// on the keys that the client may not read.
    pub(super) fn fill_page(
        &mut self,
        rows: Vec<KeyRow>,
        has_more: bool,
        max_bytes: u32,
    ) -> Option<(Vec<KeyRow>, bool)> {
        let clearance = &self.request.clearance;
        if !clearance.is_limited() {
            return Some((rows, has_more));
        }
        let index = self.keys.results.iter().position(Option::is_none).expect("it was asked for");
        let KeyOp::GetPrefix(range) = &self.request.keys[index] else { unreachable!("a page was asked for") };
        let partial = &mut self.partial;
        partial.scanned = rows.last().map(|row| Arc::clone(&row.key));
        let mut bytes: usize = partial.page.iter().map(|row| row.value.len()).sum();
        for row in rows.into_iter().inspect(|_| tick()).filter(|row| clearance.may_read_key(&range.namespace, &row.key))
        {
            bytes += row.value.len();
            if partial.page.len() == range.limit as usize || bytes > max_bytes as usize && !partial.page.is_empty() {
                return Some((mem::take(partial).page, true));
            }
            partial.page.push(row);
        }
        (!has_more || partial.scanned.is_none()).then(|| (mem::take(partial).page, false))
    }

    /// Checks the rows that have been read so far. Each step begins with this, so nothing is planned on other rows.
    pub(super) fn check_rights(&mut self, core: &mut Core, key: OpKey) -> Option<StepResult> {
        let (tenant, request) = (self.tenant(), &self.request);
        let clearance = &request.clearance;
        if !clearance.is_limited() {
            return core.require_queues(key, tenant, required_queues(&request.pushes));
        }
        let schedules = request.timers.ops.iter().filter(|op| matches!(op, TimerOp::Schedule { .. }));
        let schedules = schedules.inspect(|_| tick()).map(TimerOp::name);
        // A timer creates its queue when it fires, and no client is there to be refused then.
        let of_timers = schedules.clone().map(|name| &name.queue).filter(|queue| !clearance.may_create(queue));
        let leased = self.leases.values().flatten().map(|row| (row.partition, &*row.group));
        let step = core
            .require_queues(key, tenant, required_queues(&request.pushes).chain(of_timers))
            .or_else(|| self.acks.iter_mut().find_map(|acks| core.check_acked_queues(key, acks)))
            .or_else(|| core.check_leased(key, tenant, leased, clearance));
        if step.is_some() || self.repeats == Some(true) {
            return step;
        }
        let pending: HashSet<_> = self.timers.as_ref()?.rows.iter().map(|row| &row.name).collect();
        let mut replaced = schedules.filter(|name| pending.contains(name));
        let refused = replaced.find(|name| !clearance.allows(Operation::Read, Resource::Topic(&name.queue)))?;
        // The timer may be that of this very request, whose answer was lost.
        if let Some(receipt) = request.receipt.filter(|_| self.repeats.is_none()) {
            core.read_own(key, Load::Receipt(tenant, receipt));
            return Some(StepResult::Pending);
        }
        let what = format_args!("{} to replace a timer", Resource::Topic(&refused.queue));
        Some(Failure::needs(Operation::Read, what).into())
    }
}
