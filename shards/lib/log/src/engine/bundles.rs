//! The bundles that the next commits write, and what to do when they are done.
//!
//! Each transaction is a bundle of its own, unless two append to the same partition. Then they share a segment, and so
//! one bundle. If the store rejects it, all its transactions are planned again.
//!
//! Bundles have commits of their own, beside those of batches. SQLite combines both in one transaction anyway.

use std::{mem, sync::Arc};

use queen_ids::TenantId;

use super::{
    Job, JobId, Log,
    batch::{AppendPlan, CursorPlan},
    locks::Lock,
    op::{Kind, OpKey},
    table::PartitionSlot,
    transaction::Stage,
};
use crate::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled, KeyWrite},
    id::Uuid,
    store::{CursorWrite, StoreFailure, Work},
    transaction::Receipt,
};

/// Number of commits of bundles that run at the same time. Transactions that arrive meanwhile share the next one.
const COMMITS_MAX: usize = 2;

/// Maximum number of bundles in one commit, and of bytes in their segments and dead letters.
const BUNDLES_MAX: usize = 256;
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// Lets other brokers have a turn when they write the same rows.
///
/// A bundle is planned on rows that were read before, and rejected if another broker has written them since. A broker
/// that begins the next transaction as soon as the last one is committed can keep another one from ever being in time.
/// So after some commits in a row it pauses for long enough that the other one can read and commit.
#[derive(Debug, Default)]
pub(super) struct ContentionBackoff {
    /// Until then, other brokers are taken to write the same rows.
    contended_until_us: u64,
    commits: u32,
    pause_until_us: u64,
}

/// How long after a rejected bundle other brokers are taken into account.
const CONTENDED_US: u64 = 60_000_000;

/// The commits between two pauses, how many times as long as a commit a pause is, and its limit.
const PAUSE_AFTER_COMMITS: u32 = 8;
const PAUSE_COMMITS: u64 = 3;
const PAUSE_MAX_US: u64 = 50_000;

impl ContentionBackoff {
    /// When the next transaction may begin, if not now.
    pub(super) fn pause_until_us(&self, mono_us: u64) -> Option<u64> {
        (mono_us < self.pause_until_us).then_some(self.pause_until_us)
    }

    fn rejected(&mut self, mono_us: u64) {
        self.contended_until_us = mono_us + CONTENDED_US;
    }

    /// Notes a commit that took this long.
    fn committed(&mut self, mono_us: u64, took_us: u64) {
        self.commits += 1;
        if self.commits >= PAUSE_AFTER_COMMITS && mono_us < self.contended_until_us {
            self.commits = 0;
            self.pause_until_us = mono_us + (PAUSE_COMMITS * took_us).min(PAUSE_MAX_US);
        }
    }
}

/// A bundle that is being built or committed.
#[derive(Debug, Default)]
pub(super) struct BundlePlan {
    pub(super) appends: Vec<AppendPlan>,
    pub(super) members: Vec<Member>,
}

/// A transaction's part of a bundle, except for its pushes.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) op: OpKey,
    pub(super) tenant: TenantId,
    pub(super) cursors: Vec<CursorPlan>,
    pub(super) keys: Vec<KeyWrite>,
    pub(super) locks: Vec<Lock>,
    pub(super) letters: Vec<Uuid>,
    pub(super) receipt: Option<Receipt>,
}

impl BundlePlan {
    /// The segment that is being built for a partition.
    pub(super) fn append(&self, partition: PartitionSlot) -> Option<&AppendPlan> {
        self.appends.iter().find(|append| append.partition == partition)
    }

    fn bytes(&self) -> usize {
        let letters = self.members.iter().flat_map(|member| &member.cursors).filter_map(|cursor| cursor.dead.as_ref());
        self.appends.iter().map(|append| append.bytes.len()).chain(letters.map(|letter| letter.record.len())).sum()
    }

    /// Which transaction a part belongs to, and the part's index there. `None` for segments, which they share.
    fn owner(&self, part: BundlePart) -> Option<(usize, BundlePart)> {
        let find = |index: usize, count: fn(&Member) -> usize| {
            let mut left = index;
            for (member, counted) in self.members.iter().map(count).enumerate() {
                match left.checked_sub(counted) {
                    Some(rest) => left = rest,
                    None => return Some((member, left)),
                }
            }
            None
        };
        Some(match part {
            BundlePart::Append(_) => return None,
            BundlePart::Cursor(index) => {
                let (member, index) = find(index, |member| member.cursors.len())?;
                (member, BundlePart::Cursor(index))
            }
            BundlePart::Key(index) => {
                let (member, index) = find(index, |member| member.keys.len())?;
                (member, BundlePart::Key(index))
            }
            BundlePart::Letter(index) => {
                let (member, index) = find(index, |member| member.letters.len())?;
                (member, BundlePart::Letter(index))
            }
            BundlePart::Receipt(index) => {
                let (member, index) = find(index, |member| usize::from(member.receipt.is_some()))?;
                (member, BundlePart::Receipt(index))
            }
        })
    }
}

impl<T: Copy> Log<T> {
    /// The open bundle that appends to a partition.
    pub(super) fn open_bundle(&self, partition: PartitionSlot) -> Option<&BundlePlan> {
        self.next_bundles.iter().find(|plan| plan.append(partition).is_some())
    }

    /// Takes the open bundles that append to one of these partitions, merged into one.
    pub(super) fn take_bundles(&mut self, partitions: &[PartitionSlot]) -> BundlePlan {
        let mut merged = BundlePlan::default();
        if partitions.is_empty() {
            return merged;
        }
        let shares = |plan: &mut BundlePlan| plan.appends.iter().any(|append| partitions.contains(&append.partition));
        for plan in self.next_bundles.extract_if(.., shares) {
            merged.appends.extend(plan.appends);
            merged.members.extend(plan.members);
        }
        merged
    }

    /// Commits the next bundles, if there are any and a commit may start.
    pub(super) fn emit_bundles(&mut self) {
        while !self.next_bundles.is_empty() && self.bundle_commits < COMMITS_MAX {
            let mut bytes = 0;
            let fitting = self.next_bundles.iter().take(BUNDLES_MAX).take_while(|plan| {
                let fits = bytes < BYTES_MAX;
                bytes += plan.bytes();
                fits
            });
            let count = fitting.count();
            let rest = self.next_bundles.split_off(count);
            let plans = mem::replace(&mut self.next_bundles, rest);
            self.commit_bundles(plans);
        }
    }

    fn commit_bundles(&mut self, plans: Vec<BundlePlan>) {
        self.bundle_commits += 1;
        let bundles = plans.iter().map(|plan| self.bundle(plan)).collect();
        self.start(Job::Bundles(plans), Work::Bundles(bundles));
    }

    fn bundle(&mut self, plan: &BundlePlan) -> Bundle {
        let mut bundle = Bundle::default();
        bundle.appends.extend(plan.appends.iter().map(|append| self.segment_to_append(append)));
        for member in &plan.members {
            for cursor in &member.cursors {
                bundle.dead.extend(cursor.dead.clone().map(|letter| (bundle.cursors.len(), letter)));
                bundle.cursors.push(cursor.write(None));
            }
            bundle.keys.extend_from_slice(&member.keys);
            bundle.letters.extend_from_slice(&member.letters);
            bundle.receipts.extend(member.receipt.map(|receipt| (member.tenant, receipt)));
        }
        bundle
    }

    /// Processes the outcome of a commit of bundles.
    pub(super) fn bundles_done(&mut self, job: JobId, plans: Vec<BundlePlan>, outcome: Result<Bundled, StoreFailure>) {
        self.bundle_commits -= 1;
        match outcome {
            Ok(Bundled { now_us, outcomes }) => {
                self.read_clock(now_us);
                self.counters.batches += 1;
                self.backoff.committed(self.mono_us, self.mono_us - self.current_job_started_us);
                for (plan, outcome) in plans.into_iter().zip(outcomes) {
                    match outcome {
                        Ok(written) => self.bundle_written(job, plan, now_us, &written),
                        Err(part) => {
                            self.counters.conflicts += 1;
                            self.backoff.rejected(self.mono_us);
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
                    self.bundle_rejected(plan, None);
                    for op in members {
                        if is_alone || !matches!(failure, StoreFailure::Refused(_)) {
                            self.fail(op, &failure);
                        } else if let Some(Kind::Transaction(tx)) = self.op_mut(op).map(|op| &mut op.kind) {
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
        let mut versions = &written.versions[..];
        for member in plan.members {
            self.counters.dead += member.cursors.iter().filter(|cursor| cursor.dead.is_some()).count() as u64;
            for cursor in member.cursors {
                self.cursor_written(cursor, Some(now_us));
            }
            let (own, rest) = versions.split_at(member.keys.len());
            versions = rest;
            self.letters_removed(&member.letters);
            self.unlock(member.locks);
            if let Some(Kind::Transaction(tx)) = self.op_mut(member.op).map(|op| &mut op.kind) {
                tx.committed(now_us, own);
                self.make_ready(member.op);
            }
        }
    }

    /// Handles a bundle of which nothing was written. Its transactions are planned again, from rows that are read again.
    fn bundle_rejected(&mut self, plan: BundlePlan, part: Option<BundlePart>) {
        let culprit = part.and_then(|part| plan.owner(part));
        for append in plan.appends {
            self.append_failed(append);
        }
        for (index, member) in plan.members.into_iter().enumerate() {
            for cursor in member.cursors {
                self.cursor_written(cursor, None);
            }
            if let Some((_, BundlePart::Letter(letter))) = culprit.filter(|(owner, _)| *owner == index) {
                self.letters_removed(&member.letters[letter..=letter]);
            }
            let Some(Kind::Transaction(tx)) = self.op_mut(member.op).map(|op| &mut op.kind) else {
                self.unlock(member.locks);
                continue;
            };
            tx.stage = Stage::Preparing;
            tx.rows = None;
            // Another broker may have committed the same request since its receipt was read.
            tx.repeats = None;
            tx.was_rejected = true;
            tx.locks = member.locks;
            match culprit.filter(|(owner, _)| *owner == index) {
                Some((_, BundlePart::Receipt(_))) => tx.repeats = Some(true),
                Some((_, BundlePart::Letter(letter))) => tx.missing_letter = Some(letter),
                _ => {}
            }
            self.make_ready(member.op);
        }
    }
}

impl CursorPlan {
    /// The write for the store. `needs_append` is the index of an append that has to be written too.
    pub(super) fn write(&self, needs_append: Option<usize>) -> CursorWrite {
        CursorWrite {
            partition: self.id,
            group: Arc::clone(&self.name),
            expect: self.expect,
            version: self.after.version,
            needs_append,
            next: self.after.next,
            run_end: self.after.run_end,
            lease: self.lease,
            failures: self.after.failures,
            consumed: self.after.consumed,
        }
    }
}
