//! Moves a connection to the shard that it keeps asking, since a hop between cores costs about as much as a request.
//!
//! A hot queue must not draw all its connections onto one core. So a shard takes only a few at a time, and none while it is
//! busier than theirs. If it fills up all the same, they go back to where they were accepted, and stay there.

use queen_fabric::ShardId;

use crate::{http::Edge, shard::live::load::Load};

/// A connection reconsiders after this many requests in a row for one shard.
const STREAK: u8 = 16;

/// From this load on, a shard takes no connection of one that has clearly less.
const BUSY: f64 = 0.5;

/// From this load on, it sends those connections back.
const FULL: f64 = 0.75;

/// Loads that differ by no more than this are alike.
const MARGIN: f64 = 0.2;

/// The shard that a connection's requests are for.
pub(super) struct Affinity {
    /// The shard that has accepted it. `None` once it has returned there.
    origin: Option<ShardId>,
    owner: ShardId,
    streak: u8,
    /// Where it goes once it is between two requests.
    destination: Option<ShardId>,
}

impl Affinity {
    /// For a connection on the shard `here`, which is new unless it has an `origin`.
    pub(super) fn new(here: ShardId, origin: Option<ShardId>) -> Self {
        let origin = origin.map_or(Some(here), |origin| (origin != here).then_some(origin));
        Self { origin, owner: here, streak: 0, destination: None }
    }

    /// Notes the request that was just handled.
    pub(super) fn note(&mut self, edge: &Edge) {
        let Some(owner) = edge.last_owner.take() else { return };
        self.streak = if std::mem::replace(&mut self.owner, owner) == owner { self.streak + 1 } else { 1 };
        if self.streak == STREAK {
            self.streak = 0;
            let load = |shard: ShardId| edge.node.load_of(shard.into()).expect("a data shard has an executor");
            self.destination = self.destination.or_else(|| destination(self.origin?, edge.id(), owner, load));
        }
    }

    pub(super) fn has_move(&self) -> bool {
        self.destination.is_some()
    }

    /// The shard to move to, and the connection's origin.
    pub(super) fn take_move(&mut self) -> Option<(ShardId, ShardId)> {
        Some((self.destination.take()?, self.origin?))
    }
}

fn destination<'a>(
    origin: ShardId,
    here: ShardId,
    owner: ShardId,
    load: impl Fn(ShardId) -> &'a Load,
) -> Option<ShardId> {
    let is_busier = |shard, than, least: f64| load(shard).latest() > least.max(load(than).latest() + MARGIN);
    if is_busier(here, origin, FULL) {
        return Some(origin);
    }
    (owner != here && !is_busier(owner, here, BUSY) && load(owner).admit_connection()).then_some(owner)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::shard::live::load::CONNECTIONS_PER_SAMPLE;

    fn loads(percents: [u64; 2]) -> [Load; 2] {
        percents.map(|percent| {
            let load = Load::default();
            load.record(Duration::from_millis(5 * percent), Duration::ZERO, Duration::from_millis(500));
            load
        })
    }

    #[test]
    fn a_connection_follows_its_queue_unless_that_shard_is_busier_and_leaves_a_full_one() {
        let moves = |percents, here| {
            let loads = loads(percents);
            destination(0, here, 1, |shard| &loads[usize::from(shard)])
        };
        assert_eq!([[0, 45], [90, 95], [30, 60]].map(|percents| moves(percents, 0)), [Some(1), Some(1), None]);
        assert_eq!([[0, 70], [90, 95], [30, 80]].map(|percents| moves(percents, 1)), [None, None, Some(0)]);
    }

    #[test]
    fn a_shard_takes_only_a_few_connections_before_it_measures_its_load_again() {
        let loads = loads([0, 0]);
        let moved = (0..1000).filter_map(|_| destination(0, 0, 1, |shard| &loads[usize::from(shard)]));
        assert_eq!(moved.count() as u64, CONNECTIONS_PER_SAMPLE);
    }

    #[test]
    fn a_connection_that_has_returned_stays() {
        assert_eq!([None, Some(1), Some(0)].map(|origin| Affinity::new(0, origin).origin), [Some(0), Some(1), None]);
    }
}
