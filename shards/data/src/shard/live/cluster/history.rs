//! The history of a cluster: for each second, the sum of the histograms of the members that answer.
//!
//! The result depends only on their current reports, so it is the same at every broker. The state here is a cache: each
//! second is fetched once, and summed again only when the members or their clocks change.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use queen_coop as coop;
use serde::{Deserialize, Serialize};

use super::ClusterClock;
use crate::shard::live::history::{Activity, HISTORY_S, PackedSecond, Point};

/// The most bytes of histograms in one share, so that it meets its deadline on a slow link too. The rest follows in the next ones.
const SHARE_BYTES_MAX: usize = 256 << 10;

/// What a member sends of its history. Its seconds count from its boot.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct HistoryShare {
    /// Identifies this run of the member.
    pub(crate) boot_epoch: u64,
    /// When it booted, in milliseconds since 1970 by its own clock.
    pub(crate) boot_ms: u64,
    /// How far that clock is ahead of the asker's.
    pub(crate) clock_ahead_ms: i64,
    pub(crate) last_second: u64,
    /// The last second that this share covers.
    pub(crate) sent_second: u64,
    /// The seconds with any activity that the asker lacks, oldest first.
    pub(crate) seconds: VecDeque<PackedSecond>,
}

impl HistoryShare {
    /// Adds the seconds after the `cached` one, as many as fit.
    pub(crate) fn fill(&mut self, all: &VecDeque<Arc<PackedSecond>>, cached: u64) {
        let mut bytes = 0;
        self.sent_second = self.last_second;
        for packed in all.range(all.partition_point(|packed| packed.second <= cached)..) {
            bytes += packed.histogram_bytes();
            if bytes > SHARE_BYTES_MAX {
                self.sent_second = packed.second - 1;
                break;
            }
            self.seconds.push_back(PackedSecond::clone(packed));
        }
    }
}

/// What is cached of one member.
#[derive(Default)]
struct MemberHistory {
    share: HistoryShare,
    correction_ms: i64,
    is_answering: bool,
}

impl MemberHistory {
    fn extend(&mut self, mut share: HistoryShare) {
        let mut seconds = std::mem::take(&mut self.share.seconds);
        let is_same_run = share.boot_epoch == self.share.boot_epoch;
        seconds.retain(|old| is_same_run && old.second + HISTORY_S > share.last_second);
        seconds.append(&mut share.seconds);
        self.share = HistoryShare { seconds, ..share };
    }

    /// When it booted, in seconds since 1970 by the cluster's clock.
    fn boot_s(&self) -> u64 {
        self.share.boot_ms.saturating_add_signed(self.correction_ms) / 1000
    }

    fn at(&self, unix_s: u64) -> Option<&PackedSecond> {
        let (second, seconds) = (unix_s.checked_sub(self.boot_s())?, &self.share.seconds);
        seconds.get(seconds.binary_search_by_key(&second, |packed| packed.second).ok()?)
    }
}

/// The merged history. Its seconds count from 1970.
#[derive(Default)]
pub(crate) struct ClusterHistory {
    members: BTreeMap<Arc<str>, MemberHistory>,
    /// The boot epoch and the boot time of each member that `points` are summed from.
    summed: Vec<(u64, u64)>,
    points: VecDeque<Point>,
    /// The last second that all of them have sent.
    last_second: u64,
}

impl ClusterHistory {
    /// The last second that is cached of each member, by its boot epoch.
    pub(crate) fn cached(&self) -> BTreeMap<u64, u64> {
        self.members.values().map(|member| (member.share.boot_epoch, member.share.sent_second)).collect()
    }

    /// Takes all members, with the shares of those that have answered.
    pub(crate) fn update(&mut self, shares: impl IntoIterator<Item = (Arc<str>, Option<HistoryShare>)>) {
        let mut before = std::mem::take(&mut self.members);
        for (id, share) in shares {
            let Some(mut member) = before.remove(&id).or_else(|| share.is_some().then(MemberHistory::default)) else {
                continue;
            };
            member.is_answering = share.is_some();
            if let Some(share) = share {
                member.extend(share);
            }
            self.members.insert(id, member);
        }
        let clock = ClusterClock::of(self.members.values().map(|member| member.share.clock_ahead_ms));
        for member in self.members.values_mut() {
            member.correction_ms = clock.correction_ms(member.share.clock_ahead_ms, member.correction_ms);
        }
        self.sum_new_seconds();
    }

    fn sum_new_seconds(&mut self) {
        let members = Vec::from_iter(self.members.values().filter(|member| member.is_answering));
        let summed = Vec::from_iter(members.iter().map(|member| (member.share.boot_epoch, member.boot_s())));
        if summed != self.summed {
            (self.summed, self.points, self.last_second) = (summed, VecDeque::new(), 0);
        }
        let ends = members.iter().map(|member| member.boot_s() + member.share.last_second);
        let earliest_boot_s = members.iter().map(|member| member.boot_s()).min().unwrap_or(0);
        let first = earliest_boot_s.max(ends.max().unwrap_or(0).saturating_sub(HISTORY_S)) + 1;
        let last = members.iter().map(|member| member.boot_s() + member.share.sent_second).min().unwrap_or(0);
        self.points.retain(|point| point.second >= first);
        for second in first.max(self.last_second + 1)..=last {
            let mut sum = Activity::default();
            members.iter().filter_map(|member| member.at(second)).for_each(|packed| packed.add_to(&mut sum));
            self.points.push_back(Point::of(second, &sum));
            coop::spend(1);
        }
        self.last_second = last;
    }

    /// A point for each second, oldest first.
    pub(crate) fn points(&self) -> Vec<Point> {
        self.points.iter().copied().collect()
    }

    /// What to add to a member's times to get those of the cluster's clock.
    pub(crate) fn correction_ms(&self, id: &str) -> i64 {
        self.members.get(id).map_or(0, |member| member.correction_ms)
    }

    /// Whether a member that answers has more seconds to send.
    pub(crate) fn is_behind(&self) -> bool {
        self.members.values().any(|member| member.is_answering && member.share.sent_second < member.share.last_second)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    /// A member that booted at `boot_s`, and has served `count` requests of `took_us` in each of these seconds.
    fn share(boot_s: u64, seconds: RangeInclusive<u64>, took_us: u64, count: u64) -> HistoryShare {
        let mut activity = Activity { by_protocol: [count, 0, 0], ..Activity::default() };
        activity.requests.record(took_us, count);
        let last_second = *seconds.end();
        let seconds = seconds.map(|second| PackedSecond::of(second, &activity)).collect();
        HistoryShare {
            boot_epoch: boot_s,
            boot_ms: boot_s * 1000,
            clock_ahead_ms: 0,
            last_second,
            sent_second: last_second,
            seconds,
        }
    }

    fn rates(history: &mut ClusterHistory, a: HistoryShare, b: Option<HistoryShare>) -> Vec<(u64, u64)> {
        history.update([("a".into(), Some(a)), ("b".into(), b)]);
        history.points().iter().map(|point| (point.second, point.by_protocol[0])).collect()
    }

    #[test]
    fn percentiles_are_those_of_all_requests_although_a_clock_is_ahead() {
        let mut history = ClusterHistory::default();
        let ahead = HistoryShare { clock_ahead_ms: 60_100, ..share(160, 1..=1, 60, 5) };
        assert_eq!(rates(&mut history, share(100, 1..=2, 10, 995), Some(ahead)), [(101, 1000)]);
        assert_eq!([0, 1, 2].map(|index| history.points()[0].requests.percentile_us(index)), [10, 10, 60].map(Some));
    }

    #[test]
    fn a_member_counts_once_after_a_gap_and_from_its_boot_after_a_restart() {
        let (history, a) = (&mut ClusterHistory::default(), |seconds| share(100, seconds, 10, 1));
        assert_eq!(rates(history, a(1..=2), Some(share(101, 1..=1, 10, 10))), [(101, 1), (102, 11)]);
        assert_eq!(rates(history, a(3..=3), None), [(101, 1), (102, 1), (103, 1)]);
        assert_eq!(history.cached(), [(100, 3), (101, 1)].into());
        assert_eq!(rates(history, a(4..=4), Some(share(101, 2..=3, 10, 10)))[1..], [(102, 11), (103, 11), (104, 11)]);
        assert_eq!(rates(history, a(5..=5), Some(share(104, 1..=1, 10, 20)))[3..], [(104, 1), (105, 21)]);
    }

    #[test]
    fn a_large_history_arrives_whole_in_several_shares() {
        let (mut history, mut activity, mut rounds) = (ClusterHistory::default(), Activity::default(), 0);
        (0..1_000).for_each(|step| activity.requests.record(step * 7, 1_000));
        let all = (1..=600).map(|second| Arc::new(PackedSecond::of(second, &activity))).collect();
        while rounds == 0 || history.is_behind() {
            let mut share = HistoryShare { last_second: 600, ..HistoryShare::default() };
            share.fill(&all, history.cached().get(&0).copied().unwrap_or(0));
            rates(&mut history, share, None);
            rounds += 1;
        }
        assert!(rounds > 1);
        assert_eq!(history.points(), Vec::from_iter((1..=600).map(|second| Point::of(second, &activity))));
    }

    #[test]
    fn only_ten_minutes_are_kept() {
        let mut history = ClusterHistory::default();
        rates(&mut history, share(100, 1..=500, 10, 1), None);
        let shown = rates(&mut history, share(100, 501..=1000, 10, 1), None);
        assert_eq!((shown.len(), shown[0].0, history.members["a"].share.seconds.len()), (600, 501, 600));
    }
}
