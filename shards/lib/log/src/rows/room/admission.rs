//! Lets requests that name many partitions take turns, because those partitions stay in memory while they run.

use std::collections::VecDeque;

use queen_model::request::{Answer, Failure};

use crate::{Core, Feature, Kind, OpKey, Operations, meter::HashMap, rows::RowMemory};

/// A request that names at most this many partitions never waits.
const NARROW: usize = 4;

/// A request may name this many partitions in any case, and otherwise [`ROOMS_MAX`] times as many as fit.
const WIDTH_MIN: usize = 20_000;
const ROOMS_MAX: usize = 2;

/// The wide requests that run, and those that wait, each with the number of its partitions.
#[derive(Debug, Default)]
pub(super) struct Admission {
    running: HashMap<OpKey, usize>,
    width: usize,
    /// In the order of their arrival, so that none waits in a partition's produce queue behind one that waits here.
    waiting: VecDeque<(OpKey, usize)>,
}

/// How many partitions an operation names.
fn width(kind: &Kind<impl Feature>) -> usize {
    match kind {
        Kind::Push(push) => push.parts.len(),
        Kind::Ack(ack) => ack.groups.len(),
        Kind::Produce(produce) => produce.parts.len(),
        Kind::Fetch(fetch) => fetch.request.entries.len(),
        Kind::Consume(request) => request.entries.len(),
        Kind::Feature(op) => op.width(),
        Kind::CreatePartitions(_, partitions) => partitions.len(),
        _ => 0,
    }
}

impl<F: Feature> Core<F> {
    /// Suspends a client's new operation until there is room for its partitions, or refuses it if there never is.
    pub(crate) fn await_room(&mut self, key: OpKey) {
        let (width, fitting) = (width(&self.ops[key].kind), self.room.partitions_max());
        let width_max = WIDTH_MIN.max(ROOMS_MAX * fitting);
        if width > width_max {
            self.finish(key, Answer::Failed(Failure::TooWide { partitions: width, max: width_max }));
        } else if width > NARROW.min(fitting / 2) {
            self.ops.suspend(key);
            self.room.admission.waiting.push_back((key, width));
            self.room.admit_waiting(&mut self.ops);
        }
    }
}

impl RowMemory {
    /// Notes that an operation has ended, or only waits for messages from now on.
    pub(crate) fn leave<F>(&mut self, key: OpKey, ops: &mut Operations<F>) {
        let admission = &mut self.admission;
        if let Some(width) = admission.running.remove(&key) {
            admission.width -= width;
            self.admit_waiting(ops);
        }
    }

    fn admit_waiting<F>(&mut self, ops: &mut Operations<F>) {
        let (fitting, admission) = (self.partitions_max(), &mut self.admission);
        while let Some(&(key, width)) = admission.waiting.front() {
            if ops.get(key).is_some() {
                if admission.width > 0 && admission.width + width > fitting {
                    return;
                }
                admission.width += width;
                admission.running.insert(key, width);
                ops.resume(key);
            }
            admission.waiting.pop_front();
        }
    }
}

#[cfg(feature = "invariants")]
impl<F: Feature> Core<F> {
    /// The operations that wait for room. Checks that others are running whose end will let them in.
    pub(crate) fn awaiting_room(&self) -> impl Iterator<Item = OpKey> {
        let Admission { running, width, waiting } = &self.room.admission;
        assert_eq!(*width, running.values().sum::<usize>(), "the partitions of the admitted operations");
        assert!(running.keys().all(|key| self.ops.get(*key).is_some()), "an operation that ends leaves the room");
        assert!(waiting.is_empty() || *width > 0, "operations only wait for room that is taken");
        waiting.iter().map(|(key, _)| *key)
    }
}
