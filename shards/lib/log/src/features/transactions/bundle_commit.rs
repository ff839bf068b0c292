//! Hands [bundles](super::bundles) to the store, and tells their transactions the outcome.

use queen_model::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled},
    store::{StoreFailure, Work},
};

use super::{
    Transactions,
    bundles::BundlePlan,
    locks::letters_removed,
    transaction::{Stage, TransactionOp},
};
use crate::features::{Core, FeatureJob, timers::Timers};

impl Transactions {
    /// Commits the next bundles, if there are any and a commit may start.
    pub(crate) fn emit_bundles(&mut self, core: &mut Core) {
        while let Some(plans) = self.bundles.take_next() {
            self.commit_bundles(core, plans);
        }
    }

    fn commit_bundles(&mut self, core: &mut Core, mut plans: Vec<BundlePlan>) {
        self.bundles.commit_started();
        let bundles = plans.iter_mut().map(|plan| bundle(core, plan)).collect();
        core.start_feature_job(FeatureJob::Bundles(plans), Work::Bundles(bundles));
    }

    /// Processes the outcome of a commit of bundles.
    pub(crate) fn bundles_done(
        &mut self,
        core: &mut Core,
        timers: &mut Timers,
        plans: Vec<BundlePlan>,
        outcome: Result<Bundled, StoreFailure>,
    ) {
        self.bundles.commit_ended(&outcome, core.jobs.current_started_us(), core.mono_us);
        match outcome {
            Ok(Bundled { now_us, outcomes }) => {
                core.read_clock(now_us);
                core.counters.batches += 1;
                core.turns.note_commit(core.mono_us - core.jobs.current_started_us());
                for (plan, outcome) in plans.into_iter().zip(outcomes) {
                    match outcome {
                        Ok(written) => self.bundle_written(core, timers, plan, now_us, &written),
                        Err(part) => {
                            core.counters.conflicts += 1;
                            self.bundle_rejected(core, plan, Some(part));
                        }
                    }
                }
            }
            Err(StoreFailure::Refused(_)) if plans.len() > 1 => {
                // The store may refuse only one of them, and the others must not fail with it.
                for plan in plans {
                    self.commit_bundles(core, vec![plan]);
                }
            }
            Err(failure) => {
                for plan in plans {
                    let is_alone = plan.members.len() == 1;
                    let members: Vec<_> = plan.members.iter().map(|member| member.op).collect();
                    if matches!(failure, StoreFailure::InDoubt(_)) {
                        timers.changed(core.mono_us);
                    }
                    self.bundle_rejected(core, plan, None);
                    for op in members {
                        if is_alone || !matches!(failure, StoreFailure::Refused(_)) {
                            core.fail(op, &failure);
                        } else if let Some(tx) = TransactionOp::of(&mut core.ops, op) {
                            tx.alone = true;
                        }
                    }
                }
            }
        }
    }

    fn bundle_written(
        &mut self,
        core: &mut Core,
        timers: &mut Timers,
        plan: BundlePlan,
        now_us: i64,
        written: &BundleWritten,
    ) {
        for (append, &stamp_us) in plan.appends.into_iter().zip(&written.stamps) {
            core.appended(core.jobs.current(), append, stamp_us);
        }
        let (mut versions, mut numbers) = (&written.versions[..], &written.numbers[..]);
        for member in plan.members {
            core.counters.dead += member.cursors.iter().map(|cursor| cursor.dead.len() as u64).sum::<u64>();
            for cursor in member.cursors {
                core.cursor_written(cursor, Some(now_us));
            }
            let (own, rest) = versions.split_at(member.keys.len());
            versions = rest;
            let (own_numbers, rest) = numbers.split_at(member.timers.iter().filter(|it| it.is_schedule()).count());
            numbers = rest;
            core.counters.dead += u64::from(member.dead.is_some());
            timers.note_written(core, &member.timers, now_us);
            core.keys_written(&member.keys);
            letters_removed(core, &member.letters);
            self.unlock(core, member.locks);
            if let Some(tx) = TransactionOp::of(&mut core.ops, member.op) {
                tx.committed(now_us, own, own_numbers);
                if tx.firing.is_none() {
                    timers.count_ops(&member.timers);
                }
                core.ops.make_ready(member.op);
            }
        }
    }

    /// Has the transactions of all bundles that are not in commit yet planned again.
    pub(crate) fn give_back_unsent(&mut self, core: &mut Core) {
        for bundle in self.bundles.take_unsent() {
            self.bundle_rejected(core, bundle, None);
        }
    }

    /// Handles a bundle that was not written. Its transactions read their rows again and are planned again.
    pub(crate) fn bundle_rejected(&mut self, core: &mut Core, plan: BundlePlan, part: Option<BundlePart>) {
        let culprit = part.and_then(|part| plan.owner(part));
        for append in plan.appends {
            if let Some(BundlePart::Append(_)) = part {
                core.write_lost((append.partition, None));
            }
            core.append_failed(append);
        }
        for (index, member) in plan.members.into_iter().enumerate() {
            for cursor in member.cursors {
                core.cursor_written(cursor, None);
            }
            if let Some((_, BundlePart::Letter(letter))) = culprit.filter(|(owner, _)| *owner == index) {
                letters_removed(core, &member.letters[letter..=letter]);
            }
            let Some(tx) = TransactionOp::of(&mut core.ops, member.op) else {
                self.unlock(core, member.locks);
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
                    core.finish(member.op, answer);
                }
                // The queue that a timer was encrypted for may be gone.
                Some((_, BundlePart::Timer(_))) => core.ops[member.op].confirmed.clear(),
                _ => {}
            }
            core.ops.make_ready(member.op);
        }
    }
}

fn bundle(core: &mut Core, plan: &mut BundlePlan) -> Bundle {
    let mut bundle = Bundle::default();
    bundle.appends.extend(plan.appends.iter_mut().map(|append| core.segment_to_append(append)));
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
