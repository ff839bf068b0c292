//! Hands [bundles](super::bundles) to the store, and tells their transactions the outcome.

use queen_model::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled},
    store::{JobId, StoreFailure, Work},
};

use super::{bundles::BundlePlan, transaction::Stage};
use crate::{
    Log,
    ops::{jobs::Job, kind::Kind},
};

impl<T: Copy> Log<T> {
    /// Commits the next bundles, if there are any and a commit may start.
    pub(crate) fn emit_bundles(&mut self) {
        while let Some(plans) = self.bundles.take_next() {
            self.commit_bundles(plans);
        }
    }

    fn commit_bundles(&mut self, mut plans: Vec<BundlePlan>) {
        self.bundles.commit_started();
        let bundles = plans.iter_mut().map(|plan| self.bundle(plan)).collect();
        self.start(Job::Bundles(plans), Work::Bundles(bundles));
    }

    fn bundle(&mut self, plan: &mut BundlePlan) -> Bundle {
        let mut bundle = Bundle::default();
        bundle.appends.extend(plan.appends.iter_mut().map(|append| self.segment_to_append(append)));
        for member in &plan.members {
            for cursor in &member.cursors {
                bundle.dead.extend(cursor.dead.iter().map(|letter| (bundle.cursors.len(), letter.clone())));
                bundle.cursors.push(cursor.write(None));
            }
            bundle.keys.extend_from_slice(&member.keys);
            bundle.timers.extend_from_slice(&member.timers);
            bundle.dead.extend(member.dead.as_deref().map(|letter| (0, letter.clone())));
            bundle.letters.extend_from_slice(&member.letters);
            bundle.receipts.extend(member.receipt.map(|receipt| (member.tenant, receipt)));
            bundle.states.extend(member.state.clone());
        }
        bundle
    }

    /// Processes the outcome of a commit of bundles.
    pub(crate) fn bundles_done(&mut self, job: JobId, plans: Vec<BundlePlan>, outcome: Result<Bundled, StoreFailure>) {
        self.bundles.commit_ended(&outcome, self.jobs.current_started_us(), self.mono_us);
        match outcome {
            Ok(Bundled { now_us, outcomes }) => {
                self.read_clock(now_us);
                self.counters.batches += 1;
                self.turns.note_commit(self.mono_us - self.jobs.current_started_us());
                for (plan, outcome) in plans.into_iter().zip(outcomes) {
                    match outcome {
                        Ok(written) => self.bundle_written(job, plan, now_us, &written),
                        Err(part) => {
                            self.counters.conflicts += 1;
                            self.bundle_rejected(plan, Some(part));
                        }
                    }
                }
            }
            Err(StoreFailure::Refused(_)) if plans.len() > 1 => {
                // The store may refuse only one of them, and the others must not fail with it.
                for plan in plans {
                    self.commit_bundles(vec![plan]);
                }
            }
            Err(failure) => {
                for plan in plans {
                    let is_alone = plan.members.len() == 1;
                    let members: Vec<_> = plan.members.iter().map(|member| member.op).collect();
                    if matches!(failure, StoreFailure::InDoubt(_)) {
                        self.timers.changed(self.mono_us);
                    }
                    self.bundle_rejected(plan, None);
                    for op in members {
                        if is_alone || !matches!(failure, StoreFailure::Refused(_)) {
                            self.fail(op, &failure);
                        } else if let Some(Kind::Transaction(tx)) = self.ops.get_mut(op).map(|op| &mut op.kind) {
                            tx.alone = true;
                        }
                    }
                }
            }
        }
    }

    fn bundle_written(&mut self, job: JobId, plan: BundlePlan, now_us: i64, written: &BundleWritten) {
        for (append, &stamp_us) in plan.appends.into_iter().zip(&written.stamps) {
            self.appended(job, append, stamp_us);
        }
        let (mut versions, mut numbers) = (&written.versions[..], &written.numbers[..]);
        for member in plan.members {
            self.counters.dead += member.cursors.iter().map(|cursor| cursor.dead.len() as u64).sum::<u64>();
            for cursor in member.cursors {
                self.cursor_written(cursor, Some(now_us));
            }
            let (own, rest) = versions.split_at(member.keys.len());
            versions = rest;
            let (own_numbers, rest) = numbers.split_at(member.timers.iter().filter(|it| it.is_schedule()).count());
            numbers = rest;
            self.counters.dead += u64::from(member.dead.is_some());
            self.timers_written(&member.timers, now_us);
            self.keys_written(&member.keys);
            self.letters_removed(&member.letters);
            self.unlock(member.locks);
            if let Some(Kind::Transaction(tx)) = self.ops.get_mut(member.op).map(|op| &mut op.kind) {
                tx.committed(now_us, own, own_numbers);
                if tx.firing.is_none() {
                    self.count_timer_ops(&member.timers);
                }
                self.ops.make_ready(member.op);
            }
        }
    }

    /// Handles a bundle that was not written. Its transactions read their rows again and are planned again.
    pub(crate) fn bundle_rejected(&mut self, plan: BundlePlan, part: Option<BundlePart>) {
        let culprit = part.and_then(|part| plan.owner(part));
        for append in plan.appends {
            if let Some(BundlePart::Append(_)) = part {
                self.write_lost((append.partition, None));
            }
            self.append_failed(append);
        }
        for (index, member) in plan.members.into_iter().enumerate() {
            for cursor in member.cursors {
                self.cursor_written(cursor, None);
            }
            if let Some((_, BundlePart::Letter(letter))) = culprit.filter(|(owner, _)| *owner == index) {
                self.letters_removed(&member.letters[letter..=letter]);
            }
            let Some(Kind::Transaction(tx)) = self.ops.get_mut(member.op).map(|op| &mut op.kind) else {
                self.unlock(member.locks);
                continue;
            };
            tx.stage = Stage::Preparing;
            tx.rows = None;
            tx.timers = None;
            // Another broker may have committed the same request since its receipt was read.
            tx.repeats = None;
            tx.was_rejected = true;
            tx.locks = member.locks;
            match culprit.filter(|(owner, _)| *owner == index) {
                Some((_, BundlePart::Receipt(_))) => tx.repeats = Some(true),
                Some((_, BundlePart::Letter(letter))) => tx.missing_letter = Some(letter),
                // The next round reads what is due now.
                Some((_, BundlePart::Timer(_))) if tx.firing.is_some() => {
                    let answer = tx.lost();
                    self.finish(member.op, answer);
                }
                // The queue that a timer was encrypted for may be gone.
                Some((_, BundlePart::Timer(_))) => self.ops[member.op].confirmed.clear(),
                _ => {}
            }
            self.ops.make_ready(member.op);
        }
    }
}
