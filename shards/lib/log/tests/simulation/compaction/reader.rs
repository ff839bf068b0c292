//! A reader that builds a table from offset 0 on, with each request at any broker.

use std::sync::Arc;

use queen_model::{
    id::message_id,
    kafka::{
        batch::RecordBatch,
        request::{ConsumeEntry, ConsumeRequest, ConsumerState, PartitionBatches},
    },
    request::{
        Ack, AckRefusal, AckRequest, AckStatus, Answer, FetchEntry, FetchRequest, PopRequest, Popped, Request, Slice,
    },
};

use super::{
    Scene, TOMBSTONE_US,
    ledger::{Pair, State, Table, apply, is_stored, pair_in, pair_of},
};
use crate::{
    clients::TENANT,
    cluster::{QUEUE, Token, partition},
    directed::pop,
    store::visibility,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Committed,
    Uncommitted,
    Fetch,
    Pop,
}

pub const WAYS: [Way; 4] = [Way::Committed, Way::Uncommitted, Way::Fetch, Way::Pop];

pub struct Reader {
    way: Way,
    group: Arc<str>,
    /// Its request in flight, with the broker.
    pub asked: Option<(Token, usize)>,
    started_us: u64,
    position: u64,
    table: Table,
    /// The acks that it has yet to send, each with its offset.
    acks: Vec<(u64, Ack)>,
}

impl Reader {
    pub fn new(way: Way, scene: &mut Scene) -> Self {
        let (group, started_us) = (format!("g{}", scene.new_number()).into(), scene.cluster.now_us);
        Self { way, group, asked: None, started_us, position: 0, table: Table::new(), acks: Vec::new() }
    }

    /// Whether it is so slow that it may miss a tombstone.
    pub fn is_late(&self, scene: &Scene) -> bool {
        scene.cluster.now_us - self.started_us > TOMBSTONE_US
    }

    /// Whether its position, or its group's cursor, has reached the end of the log.
    pub fn is_at_end(&self, scene: &Scene) -> bool {
        let Some(row) = scene.cluster.row(0) else { return true };
        if self.way != Way::Pop {
            return self.position == row.next;
        }
        let cursor = scene.cluster.store.cursors.get(&(row.id, Arc::clone(&self.group)));
        cursor.is_some_and(|cursor| cursor.lease.is_none() && cursor.next >= visibility(row).readable_end())
    }

    /// Checks its table once it is at the end of a log that stands still.
    pub fn check_whole(mut self, scene: &mut Scene) {
        assert!(!self.is_late(scene));
        self.advance(scene, scene.ledger.next());
        self.check(scene);
    }

    pub fn ask(&mut self, scene: &mut Scene) {
        if self.asked.is_none() {
            let (request, at) = (self.request(scene), scene.cluster.any_broker());
            self.asked = Some((scene.cluster.submit(at, request), at));
        }
    }

    fn request(&mut self, scene: &mut Scene) -> Request {
        let (offset, max_bytes) = (self.position, 1 + scene.cluster.random.below(1500));
        match self.way {
            Way::Committed | Way::Uncommitted => {
                let consumer =
                    ConsumerState { reads_committed: self.way == Way::Committed, ..ConsumerState::default() };
                let entries = vec![ConsumeEntry { from: partition(0), offset, max_bytes, consumer }];
                Request::Consume(ConsumeRequest { tenant: TENANT, entries, max_bytes })
            }
            Way::Fetch => {
                let max_bytes = max_bytes as u64;
                let entries = vec![FetchEntry { queue: QUEUE.into(), partition: "0".into(), offset, max_bytes }];
                Request::Fetch(FetchRequest { tenant: TENANT, entries, max_bytes, ..FetchRequest::default() })
            }
            Way::Pop if self.acks.is_empty() => {
                let Request::Pop(usual) = pop(0, false) else { unreachable!("it is a pop") };
                let (group, batch) = (Arc::clone(&self.group), 1 + scene.cluster.random.below(6));
                Request::Pop(PopRequest { group, batch, lease_s: Some(2), ..usual })
            }
            Way::Pop => {
                let count = if scene.cluster.random.chance(70) { self.acks.len() } else { 1 };
                let acks = Vec::from_iter(self.acks.drain(..count));
                let removed = acks.iter().filter(|(offset, _)| !is_stored(&scene.cluster, 0, *offset));
                scene.totals.acks_of_removed += removed.count() as u64;
                let acks = acks.into_iter().map(|(_, ack)| ack).collect();
                Request::Ack(AckRequest {
                    tenant: TENANT,
                    group: Arc::clone(&self.group),
                    acks,
                    clearance: Default::default(),
                })
            }
        }
    }

    pub fn receive(&mut self, scene: &mut Scene, answer: Answer) {
        self.asked = None;
        match answer {
            Answer::Consumed(mut results) => {
                self.consumed(scene, &results.remove(0).expect("no offset is out of range"))
            }
            Answer::Fetched(mut results) => {
                let found = results.remove(0);
                assert!(found.error.is_none() || self.position == 0 && found.partition.is_none(), "{found:?}");
                self.take_slices(scene, &found.slices);
                self.advance(scene, found.next);
            }
            Answer::Popped(popped) => self.popped(scene, &popped),
            Answer::Acked(results) => {
                let mut refusals = results.into_iter().filter_map(|acked| acked.result.err());
                assert!(refusals.all(|refusal| refusal != AckRefusal::Unresolvable), "a leased message is found");
            }
            Answer::Failed(_) => {}
            other => panic!("{other:?}"),
        }
        if !self.is_late(scene) {
            self.check(scene);
        }
    }

    fn check(&self, scene: &mut Scene) {
        // That one gets aborted records too.
        if self.way != Way::Uncommitted {
            scene.totals.keys_checked += scene.ledger.check_table(&self.table, self.position);
        }
    }

    fn consumed(&mut self, scene: &mut Scene, found: &PartitionBatches) {
        let (before, end) = (self.position, found.watermarks.stable);
        for batch in found.slices.iter().flat_map(|slice| RecordBatch::all(slice)) {
            assert!(batch.is_intact() && batch.base() + batch.offsets() > self.position);
            if !batch.is_control() {
                let read = batch.for_each_record(|delta, record| {
                    self.take(scene, batch.base() + u64::from(delta), &pair_of(&record));
                });
                read.expect("a valid batch");
            }
            self.advance(scene, batch.base() + batch.offsets());
        }
        assert!(self.position <= found.watermarks.high, "no batch lies beyond the high watermark");
        // A broker that another one has overtaken may have to read the partition's row first.
        assert!(self.position > before || before >= end || scene.cluster.brokers.len() > 1, "a consumer gets further");
    }

    fn popped(&mut self, scene: &mut Scene, popped: &Popped) {
        for run in &popped.runs {
            self.take_slices(scene, &run.slices);
            for Slice { segment, from, to } in &run.slices {
                for offset in *from..*to {
                    let own = segment.record(offset).id.map(|id| String::from_utf8_lossy(id).into_owned());
                    let id =
                        own.unwrap_or_else(|| message_id(run.number, offset, segment.stamp_at(offset)).to_string());
                    let fails = scene.cluster.has_faults && scene.cluster.random.chance(5);
                    let ack = Ack {
                        partition: Some(run.partition_id),
                        transaction_id: Some(id.into()),
                        status: if fails { AckStatus::Failed } else { AckStatus::Completed },
                        lease: Some(popped.lease),
                        error: None,
                        retry_after_ms: None,
                    };
                    self.acks.push((offset, ack));
                }
            }
        }
    }

    fn take_slices(&mut self, scene: &mut Scene, slices: &[Slice]) {
        for Slice { segment, from, to } in slices {
            for offset in *from..*to {
                assert_eq!(segment.stamp_at(*from), scene.ledger.entries[offset as usize].stamp_us, "its id stays");
                self.take(scene, offset, &pair_in(segment.record(offset).payload));
            }
        }
    }

    /// Takes a record. One below the position is repeated, or begins the batch that has the position.
    fn take(&mut self, scene: &mut Scene, offset: u64, pair: &Pair) {
        let entry = &scene.ledger.entries[offset as usize];
        assert_eq!(*pair, entry.pair, "offset {offset} has the record that it had");
        assert!(entry.state == State::Counts || self.way == Way::Uncommitted, "{entry:?} at {offset}");
        if offset >= self.position {
            self.advance(scene, offset);
            apply(&mut self.table, pair);
            self.position = offset + 1;
        }
    }

    /// Moves the position past offsets that it has got nothing for.
    fn advance(&mut self, scene: &mut Scene, next: u64) {
        for offset in self.position..next {
            let state = scene.ledger.entries[offset as usize].state;
            assert!(!matches!(state, State::Open(_)), "{:?} passes the open record at {offset}", self.way);
            if state == State::Counts {
                assert!(!is_stored(&scene.cluster, 0, offset), "{:?} passes the message at {offset}", self.way);
                scene.totals.holes_passed += 1;
            }
        }
        self.position = self.position.max(next);
    }
}
