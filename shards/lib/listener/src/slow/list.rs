//! Which slow requests are kept and shown.
//!
//! Each half minute has places of its own for each cause. So an old outlier does not keep newer ones out, and neither does
//! a flood of one cause keep out another.

use std::{
    borrow::Borrow,
    cmp::Reverse,
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{Cause, Parts, SlowRequest};

/// For how long a request is kept.
pub const WINDOW: Duration = Duration::from_secs(600);

/// Requests compete with those of the same period. It has this many places for each cause.
const PERIOD: Duration = Duration::from_secs(30);
const PLACES: usize = 8;

/// The periods that have had a slow request, oldest first.
#[derive(Default)]
pub(super) struct List(VecDeque<Period>);

struct Period {
    until: Instant,
    /// For each cause, slowest first.
    requests: [Vec<SlowRequest>; Cause::ALL.len()],
}

impl List {
    /// The time that a request has to beat. Zero while there is a free place.
    pub(super) fn floor(&self, cause: Cause, now: Instant) -> Duration {
        let period = self.0.back().filter(|period| now < period.until);
        let last = period.and_then(|period| period.requests[cause as usize].get(PLACES - 1));
        last.map_or(Duration::ZERO, |last| last.parts.total() + Duration::from_nanos(1))
    }

    /// Adds a request, which may take the place of another. Returns when its period ends.
    pub(super) fn add(&mut self, request: SlowRequest) -> Instant {
        let now = request.ended;
        if self.0.back().is_none_or(|period| now >= period.until) {
            self.0.retain(|period| now < period.until + WINDOW);
            self.0.push_back(Period { until: now + PERIOD, requests: Default::default() });
        }
        let period = self.0.back_mut().expect("there is one for this time");
        let requests = &mut period.requests[request.parts.cause() as usize];
        requests.insert(requests.partition_point(|other| other.parts.total() >= request.parts.total()), request);
        requests.truncate(PLACES);
        period.until
    }

    pub(super) fn within_window(&self, now: Instant) -> Vec<&SlowRequest> {
        let all = self.0.iter().flat_map(|period| period.requests.iter().flatten());
        all.filter(|request| now < request.ended + WINDOW).collect()
    }
}

/// At most `limit` requests, slowest first. If there are more, the causes take turns, each with its slowest.
pub fn select<R: Borrow<SlowRequest>>(requests: Vec<R>, limit: usize) -> Vec<R> {
    select_by(requests, limit, |request: &R| request.borrow().parts)
}

/// The same for requests in any form.
pub fn select_by<R>(mut requests: Vec<R>, limit: usize, parts_of: impl Fn(&R) -> Parts) -> Vec<R> {
    let slowest_first = |request: &R| Reverse(parts_of(request).total());
    requests.sort_by_cached_key(slowest_first);
    let mut counts = [0; Cause::ALL.len()];
    let with_rank = |request: R| {
        let count = &mut counts[parts_of(&request).cause() as usize];
        *count += 1;
        (*count, request)
    };
    let mut ranked: Vec<(usize, R)> = requests.into_iter().map(with_rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut selected: Vec<R> = ranked.into_iter().take(limit).map(|(_, request)| request).collect();
    selected.sort_by_cached_key(slowest_first);
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slow::{Stopwatch, Subject};

    fn request(ended: Instant, cause: Cause, ms: u64) -> SlowRequest {
        let mut watch = Stopwatch::new(ended);
        watch.lap(cause, ended + Duration::from_millis(ms));
        let subject = Subject { protocol: "http", route: "push", tenant: None, queue: None, bytes: 0 };
        SlowRequest { ended, shard: 0, subject, parts: *watch.parts(), waited: Duration::ZERO }
    }

    fn shown(list: &List, now: Instant, limit: usize) -> Vec<u128> {
        select(list.within_window(now), limit).iter().map(|request| request.parts.total().as_millis()).collect()
    }

    #[test]
    fn a_flood_of_one_cause_does_not_hide_another() {
        let (mut list, now) = (List::default(), Instant::now());
        for ms in 100..200 {
            list.add(request(now, Cause::Store, ms));
        }
        assert!(list.floor(Cause::Store, now) > Duration::from_millis(192) && list.floor(Cause::Kernel, now).is_zero());
        list.add(request(now, Cause::Kernel, 2));
        assert_eq!(shown(&list, now, 3), [199, 198, 2]);
    }

    #[test]
    fn old_outliers_do_not_keep_newer_requests_out_and_leave_after_the_window() {
        let (mut list, start) = (List::default(), Instant::now());
        for _ in 0..PLACES {
            list.add(request(start, Cause::Work, 900));
        }
        assert!(list.floor(Cause::Work, start + PERIOD).is_zero());
        list.add(request(start + PERIOD, Cause::Work, 2));
        assert_eq!(shown(&list, start + PERIOD, 100).len(), PLACES + 1);
        assert_eq!(shown(&list, start + WINDOW, 100), [2]);
    }

    #[test]
    fn the_list_is_bounded() {
        let (mut list, start) = (List::default(), Instant::now());
        for second in 0..10_000 {
            list.add(request(start + Duration::from_secs(second), Cause::Turn, second + 1));
        }
        assert!(list.0.len() <= 22 && list.0.iter().all(|period| period.requests[0].len() <= PLACES));
    }
}
