//! The bundles that the next commits write, and when those commits start.
//!
//! Each transaction is a bundle of its own, unless two append to the same partition. Then they share a segment, and so
//! one bundle. If the store rejects it, all its transactions are planned again.
//!
//! Bundles have commits of their own, beside those of batches. SQLite combines both in one transaction anyway.

use std::mem;

use queen_ids::TenantId;
use queen_model::{
    bundle::{BundlePart, Bundled, KeyWrite},
    id::Uuid,
    row::DeadLetter,
    store::StoreFailure,
    stream::StateWrite,
    timer::{TimerChange, TimerWrite},
    transaction::Receipt,
};

use super::contention::ContentionBackoff;
use crate::{
    OpKey, PartitionSlot,
    meter::tick,
    ops::Lock,
    writes::{AppendPlan, CursorPlan},
};

/// Number of commits of bundles that run at the same time. Transactions that arrive meanwhile share the next one.
const COMMITS_MAX: usize = 2;

/// Maximum number of bundles in one commit, and of bytes in their segments, dead letters, spans, timers and state.
const BUNDLES_MAX: usize = 256;
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The bundles that wait for a commit, and the number of their commits in flight.
#[derive(Debug)]
pub(crate) struct Bundles {
    next: Vec<BundlePlan>,
    commits: usize,
    /// `None` if no other broker uses the store.
    backoff: Option<ContentionBackoff>,
}

/// A bundle that is being built or committed.
#[derive(Debug, Default)]
pub(crate) struct BundlePlan {
    pub(crate) appends: Vec<AppendPlan>,
    pub(crate) members: Vec<Member>,
}

/// A transaction's part of a bundle, except for its pushes.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) op: OpKey,
    pub(crate) tenant: TenantId,
    pub(crate) cursors: Vec<CursorPlan>,
    pub(crate) keys: Vec<KeyWrite>,
    pub(crate) timers: Vec<TimerWrite>,
    /// The dead letter that a timer becomes.
    pub(crate) dead: Option<Box<DeadLetter>>,
    pub(crate) locks: Vec<Lock>,
    pub(crate) letters: Vec<Uuid>,
    pub(crate) receipt: Option<Receipt>,
    pub(crate) state: Option<StateWrite>,
}

impl BundlePlan {
    fn bytes(&self) -> usize {
        let cursors = || self.members.iter().flat_map(|member| &member.cursors);
        let (letters, spans) =
            (cursors().flat_map(|cursor| &cursor.dead), cursors().map(|cursor| cursor.spans.bytes()));
        let letters = letters.chain(self.members.iter().filter_map(|member| member.dead.as_deref()));
        let timers = self.members.iter().flat_map(|member| &member.timers).map(|write| match write.change {
            TimerChange::Schedule { bytes, .. } => bytes as usize,
            _ => 0,
        });
        let appends = self.appends.iter().map(|append| append.bytes.len());
        let states = self.members.iter().filter_map(|member| member.state.as_ref()).map(|state| state.bytes() as usize);
        appends.chain(letters.map(|letter| letter.record.len())).chain(timers).chain(states).chain(spans).sum()
    }

    /// Which transaction a part belongs to, and the part's index there. `None` for segments, which they share.
    pub(crate) fn owner(&self, part: BundlePart) -> Option<(usize, BundlePart)> {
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
            BundlePart::Timer(index) => {
                let (member, index) = find(index, |member| member.timers.len())?;
                (member, BundlePart::Timer(index))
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

impl Bundles {
    pub(crate) fn new(is_store_shared: bool) -> Self {
        Self { next: Vec::new(), commits: 0, backoff: is_store_shared.then(ContentionBackoff::default) }
    }

    /// The segment that a bundle is building for a partition.
    pub(crate) fn open_append(&self, partition: PartitionSlot) -> Option<&AppendPlan> {
        self.next.iter().flat_map(|plan| &plan.appends).inspect(|_| tick()).find(|append| append.partition == partition)
    }

    /// Takes the open bundles that append to one of these partitions, merged into one.
    pub(crate) fn take_merged(&mut self, partitions: impl ExactSizeIterator<Item = PartitionSlot>) -> BundlePlan {
        let mut merged = BundlePlan::default();
        if partitions.len() == 0 || self.next.is_empty() {
            return merged;
        }
        let mut partitions = Vec::from_iter(partitions);
        partitions.sort_unstable();
        let shares = |plan: &mut BundlePlan| {
            plan.appends.iter().inspect(|_| tick()).any(|append| partitions.binary_search(&append.partition).is_ok())
        };
        for plan in self.next.extract_if(.., shares) {
            merged.appends.extend(plan.appends);
            merged.members.extend(plan.members);
        }
        merged
    }

    /// Adds a bundle to those that the next commits write.
    pub(crate) fn push(&mut self, plan: BundlePlan) {
        self.next.push(plan);
    }

    /// Takes all bundles that are not in commit yet.
    pub(crate) fn take_unsent(&mut self) -> Vec<BundlePlan> {
        mem::take(&mut self.next)
    }

    /// Takes the bundles of the next commit, if there are any and a commit may start.
    pub(crate) fn take_next(&mut self) -> Option<Vec<BundlePlan>> {
        if self.next.is_empty() || self.commits >= COMMITS_MAX {
            return None;
        }
        let mut bytes = 0;
        let fitting = self.next.iter().take(BUNDLES_MAX).take_while(|plan| {
            let fits = bytes < BYTES_MAX;
            bytes += plan.bytes();
            fits
        });
        let count = fitting.count();
        let rest = self.next.split_off(count);
        Some(mem::replace(&mut self.next, rest))
    }

    pub(crate) fn commit_started(&mut self) {
        self.commits += 1;
    }

    /// Notes the outcome of a commit that started at `started_us`.
    pub(crate) fn commit_ended(&mut self, outcome: &Result<Bundled, StoreFailure>, started_us: u64, mono_us: u64) {
        self.commits -= 1;
        if let (Some(backoff), Ok(Bundled { outcomes, .. })) = (&mut self.backoff, outcome) {
            backoff.committed(started_us, mono_us);
            if outcomes.iter().any(Result::is_err) {
                backoff.rejected(mono_us);
            }
        }
    }

    /// When the next transaction may begin, if other brokers have their turn now.
    pub(crate) fn pause_until_us(&self, mono_us: u64) -> Option<u64> {
        self.backoff.as_ref()?.pause_until_us(mono_us)
    }
}

#[cfg(feature = "invariants")]
impl Bundles {
    /// Checks it against the number of its commits in flight.
    pub(crate) fn check(&self, jobs: usize) {
        assert_eq!(self.commits, jobs, "commits of bundles in flight");
        assert!(self.next.is_empty() || jobs >= COMMITS_MAX, "bundles only wait while no commit may start");
    }

    pub(crate) fn next(&self) -> &[BundlePlan] {
        &self.next
    }
}
