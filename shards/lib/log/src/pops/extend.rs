//! Extends a lease. The store does that for runs, and a [shared write](super::shared::extend) for spans.

use std::{
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
};

use queen_model::{
    request::{Answer, ExtendRequest, Extended},
    row::CursorRow,
    store::{Admin, CursorName, Load, Work},
};

use super::SpanExtension;
use crate::{Core, Feature, Job, Kind, OpKey, StepResult, groups::CursorState};

impl<F: Feature> Core<F> {
    /// Has the store extend a lease, or continues without it if all of the lease is known to be in spans.
    pub(crate) fn step_extend(
        &mut self,
        key: OpKey,
        extend: &ExtendRequest,
        read: Option<&[CursorName]>,
    ) -> ControlFlow<StepResult, SpanExtension> {
        let nothing = Extended { renewed: 0, until_us: None };
        let Some(lease) = extend.lease.filter(|_| read.is_none_or(|cursors| !cursors.is_empty())) else {
            return Break(StepResult::Answer(Answer::Extended(nothing)));
        };
        let for_us = i64::try_from(extend.seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000);
        let among = self.leases.cursors(lease);
        if extend.clearance.is_limited() {
            let known = read.unwrap_or(&among);
            if known.is_empty() {
                self.read_own(key, Load::Lease { tenant: extend.tenant, lease, among });
                return Break(StepResult::Pending);
            }
            let cursors = known.iter().map(|(partition, group)| (*partition, &**group));
            if let Some(step) = self.check_leased(key, extend.tenant, cursors, &extend.clearance) {
                return Break(step);
            }
        }
        if !among.is_empty() && among.iter().all(|cursor| self.is_in_spans(lease, cursor)) {
            return Continue(SpanExtension::new(extend.clone(), self.now_us(), among, nothing));
        }
        self.start(Job::Extend(key), Work::Admin(Admin::Extend { tenant: extend.tenant, lease, among, for_us }));
        Break(StepResult::Pending)
    }

    /// Caches the cursors whose runs the store has extended, and goes on with those that have spans.
    pub(crate) fn runs_extended(&mut self, key: OpKey, now_us: i64, cursors: Vec<CursorRow>) {
        self.read_clock(now_us);
        if let Some(Kind::Extend(ExtendRequest { lease: Some(lease), .. }, _)) = self.ops.get(key).map(|op| &op.kind) {
            self.leases.add(*lease, None, cursors.iter().map(|row| (row.partition, Arc::clone(&row.group))));
        }
        let (cursors, shared): (Vec<_>, Vec<_>) = cursors.into_iter().partition(|row| row.spans.is_none());
        let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.jobs.current());
        for row in &cursors {
            let Some(partition) = self.cache.partition_by_id(row.partition) else {
                self.room.note_uncached_extension(self.jobs.last());
                continue;
            };
            let group = self.group_of(self.cache[partition].queue, &row.group);
            self.note_cursor_write(group, partition);
            let is_outdated = job <= self.groups[group].changed_by;
            let cursor = self.groups[group].cursor(partition);
            if cursor.busy {
                continue;
            }
            if cursor.confirmed_by > job || is_outdated {
                // It was written meanwhile, before or after the extension.
                cursor.state = CursorState::Unread;
            } else {
                self.groups[group].read_cursor(partition, row, latest_us, job);
            }
            self.evaluate(group, partition);
        }
        let leases = cursors.iter().filter_map(|row| row.lease);
        let until_us = leases.map(|lease| lease.shortened(latest_us).until_us).min();
        let renewed = u32::try_from(cursors.len()).unwrap_or(u32::MAX);
        let (of_runs, now_us) = (Extended { renewed, until_us }, self.now_us());
        match self.ops.get(key).map(|op| &op.kind) {
            Some(Kind::Extend(request, _)) if !shared.is_empty() => {
                let left = shared.into_iter().map(|row| (row.partition, row.group)).collect();
                self.ops[key].kind =
                    Kind::ExtendSpans(SpanExtension::new(request.clone(), now_us, left, of_runs).into());
                self.ops.make_ready(key);
            }
            _ => self.finish(key, Answer::Extended(of_runs)),
        }
    }
}
