//! Numbers the messages of each key, sends them to their leaders, and keeps each push until it is answered.

use std::{collections::VecDeque, ops::Range};

use super::Loss;
use crate::{
    driver::{Batch, Destination, Driver},
    payload::Header,
    random::Random,
    run::{
        core::Core,
        flow::{Flow, FlowKind},
        sizes::Sizes,
    },
};

/// The pushes of one connection.
pub(super) struct Producer {
    pub(super) id: usize,
    sizes: Sizes,
    pub(super) random: Random,
    /// The next sequence number of each key.
    next: Vec<u64>,
    batch: Batch,
    /// New pushes, behind those that are to be retried.
    unsent: VecDeque<Push>,
    /// The unanswered pushes of each link.
    in_flight: Vec<VecDeque<Push>>,
    /// The selected link.
    pub(super) link: usize,
}

/// The next `count` messages for a queue. They go round-robin to `across` partitions, from `partition` on.
pub(super) struct PushRequest {
    pub(super) queue: usize,
    pub(super) partition: usize,
    pub(super) across: usize,
    pub(super) count: usize,
    pub(super) due_ns: u64,
}

/// A push that is not answered yet.
pub(super) struct Push {
    queue: usize,
    pub(super) due_ns: u64,
    pub(super) sent_ns: u64,
    pub(super) parts: Vec<Part>,
}

/// The messages of a push for one partition. No part has more than the one before it.
pub(super) struct Part {
    key: usize,
    /// Its partition's number among those of all queues.
    pub(super) partition: usize,
    pub(super) numbers: Range<u64>,
}

impl Push {
    /// The number of its messages.
    pub(super) fn count(&self) -> u64 {
        self.parts.iter().map(|part| part.numbers.end - part.numbers.start).sum()
    }
}

impl Producer {
    pub(super) fn new(id: usize, flow: &Flow, sizes: Sizes, core: &Core) -> Self {
        Self {
            id,
            sizes,
            random: Random::new(core.plan.seed, id as u64),
            next: vec![0; flow.ledger.keys()],
            batch: Batch::default(),
            unsent: VecDeque::new(),
            in_flight: core.plan.brokers().iter().map(|_| VecDeque::new()).collect(),
            link: 0,
        }
    }

    /// Numbers the messages of a push. It leaves with the next [`send`](Self::send).
    pub(super) fn add(&mut self, flow: &Flow, request: &PushRequest) -> &Push {
        let &PushRequest { queue, partition, across, count, due_ns } = request;
        let part = |step| {
            let partition = queue * flow.partitions + (partition + step) % flow.partitions;
            let key = if flow.kind == FlowKind::Parked { 0 } else { partition };
            let first = self.next[key];
            self.next[key] += usize::div_ceil(count - step, across) as u64;
            flow.ledger.record_sent(self.id, key, self.next[key]);
            Part { key, partition, numbers: first..self.next[key] }
        };
        let parts = (0..across.min(count)).map(part).collect();
        self.unsent.push_back(Push { queue, due_ns, sent_ns: 0, parts });
        &self.unsent[self.unsent.len() - 1]
    }

    /// Appends the pushes, or the parts of them, that go by the selected link.
    pub(super) fn send(&mut self, flow: &Flow, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        // Leaders may change during this loop, and no part may overtake one that stays.
        let mut staying = Vec::new();
        for _ in 0..self.unsent.len() {
            let mut push = self.unsent.pop_front().expect("they were counted");
            if let Some(leaders) = &core.plan.leaders {
                let stays = |part: &mut Part| {
                    leaders.of(&flow.queues[push.queue], part.partition % flow.partitions) != self.link
                        || staying.contains(&part.key)
                        || self.is_at_former_leader(part.key)
                };
                let parts: Vec<_> = push.parts.extract_if(.., stays).collect();
                if !parts.is_empty() {
                    staying.extend(parts.iter().map(|part| part.key));
                    self.unsent.push_back(Push { parts, ..push });
                }
            }
            if !push.parts.is_empty() {
                self.append(&push, flow, driver, out, core);
                self.in_flight[self.link].push_back(Push { sent_ns: core.now_ns, ..push });
            }
        }
    }

    fn is_at_former_leader(&self, key: usize) -> bool {
        let others = self.in_flight.iter().enumerate().filter(|(link, _)| *link != self.link);
        others.flat_map(|(_, pushes)| pushes).flat_map(|push| &push.parts).any(|part| part.key == key)
    }

    fn append(&mut self, push: &Push, flow: &Flow, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        self.batch.clear();
        let turns = (0..).flat_map(|turn| push.parts.iter().map(move |part| (part.key, part.numbers.start + turn)));
        for (key, sequence) in turns.take(push.count() as usize) {
            let header =
                Header { run: flow.run, producer: self.id as u32, key: key as u32, sequence, due_ns: push.due_ns };
            let bytes = self.sizes.next(&mut self.random);
            self.batch.add(|batch| core.payloads.append(&header, bytes, batch));
        }
        let (queue, within_queue) = (&flow.queues[push.queue], |part: &Part| part.partition % flow.partitions);
        match &push.parts[..] {
            [part] => {
                driver.push(Destination { queue, partition: flow.partition(within_queue(part)) }, &self.batch, out)
            }
            parts => driver.push_across(queue, &parts.iter().map(within_queue).collect::<Vec<_>>(), &self.batch, out),
        };
    }

    /// How many pushes are not answered yet, on all links together.
    pub(super) fn pending(&self) -> usize {
        self.unsent.len() + self.in_flight.iter().map(VecDeque::len).sum::<usize>()
    }

    /// Records that the oldest push went to the spool.
    pub(super) fn on_buffered(&self, flow: &Flow, core: &mut Core) {
        let Some(push) = self.in_flight[self.link].front() else { return };
        push.parts.iter().for_each(|part| flow.ledger.mark_buffered(self.id, part.key, part.numbers.clone()));
        core.recorder.buffered(push.count());
    }

    /// Removes the oldest push, because it is answered.
    pub(super) fn on_answer(&mut self) -> Option<Push> {
        self.in_flight[self.link].pop_front()
    }

    /// Marks the messages of a push as unconfirmed, because it was refused or its outcome is unknown.
    pub(super) fn mark_unconfirmed(&self, push: &Push, flow: &Flow) {
        for Part { key, numbers, .. } in &push.parts {
            flow.ledger.mark_unconfirmed(self.id, *key, numbers.start, numbers.end - numbers.start);
        }
    }

    /// Returns how many pushes the selected link has left unanswered. In a cluster they are retried. Otherwise each is
    /// passed to `give_up`.
    pub(super) fn on_loss(&mut self, loss: &Loss, flow: &Flow, core: &Core, mut give_up: impl FnMut(&Push)) -> u64 {
        let mut pushes = std::mem::take(&mut self.in_flight[self.link]);
        if *loss == Loss::End {
            pushes.append(&mut self.unsent);
        }
        let count = pushes.len() as u64;
        for push in pushes.into_iter().rev() {
            if core.plan.is_cluster() && *loss != Loss::End {
                for part in &push.parts {
                    flow.ledger.record_retry(self.id, part.key, part.numbers.clone(), !core.plan.has_ids());
                }
                self.unsent.push_front(push);
            } else {
                self.mark_unconfirmed(&push, flow);
                give_up(&push);
            }
        }
        count
    }

    pub(super) fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        self.in_flight[self.link].front().map(|push| push.sent_ns + timeout_ns)
    }
}
