//! Kafka's consumers, fetches, and two groups that pop. Each answer has to be exactly what the ledger has at its offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use queen_model::{
    id::message_id,
    kafka::{
        batch::RecordBatch,
        request::{ConsumeEntry, ConsumeRequest, ConsumerState, PartitionBatches, PartitionError},
    },
    request::{
        Ack, AckRefusal, AckRequest, AckStatus, Acked, Answer, FacadeRule, FetchEntry, FetchError, FetchRequest,
        Fetched, Leasing, PopRequest, Popped, Request, Run, Scope, Slice, Start,
    },
};

use super::{
    PARTITIONS, Scene,
    events::Event,
    ledger::{Entry, Partition, RecordNumber, number_in, records_of},
};
use crate::{
    clients::TENANT,
    cluster::{QUEUE, Token, partition},
    store::visibility,
};

/// The group that acknowledges its messages, and so gets each at least once.
const WORKERS: &str = "workers";
/// The group that pops with autoAck, and so gets each at most once.
const TAPS: &str = "taps";

/// A way to read at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Committed,
    Uncommitted,
    Fetch,
}

const WAYS: [Way; 3] = [Way::Committed, Way::Uncommitted, Way::Fetch];

/// A request in flight.
enum Pending {
    Read {
        way: Way,
        index: usize,
        offset: u64,
    },
    /// With what was acknowledged when it was sent.
    Pop {
        group: &'static str,
        acknowledged: [u64; PARTITIONS],
    },
    /// For the messages of a partition up to this one.
    Ack {
        index: usize,
        last: u64,
        ack: Ack,
    },
}

#[derive(Default)]
pub struct Readers {
    pending: BTreeMap<Token, Pending>,
    /// Where each way of reading goes on in each partition.
    positions: [[u64; PARTITIONS]; WAYS.len()],
    /// The offsets below which the workers have got, and have acknowledged, all messages.
    delivered: [u64; PARTITIONS],
    acknowledged: [u64; PARTITIONS],
    tapped: BTreeSet<RecordNumber>,
    /// Whether any of them has got further since this was last reset.
    has_progress: bool,
}

impl Readers {
    /// One of them sends a request.
    pub fn act(&mut self, scene: &mut Scene, at: usize) {
        let random = &mut scene.cluster.random;
        let (way, index, wait_ms) = (random.pick(&WAYS), random.below(PARTITIONS), random.pick(&[0, 0, 2000]));
        let position = self.positions[way as usize][index];
        match random.below(100) {
            0..40 => self.read(scene, at, way, index, position, wait_ms),
            // Anywhere that a reader has been, which may be inside an open transaction.
            40..60 => {
                let offset = random.within(0..=self.positions[Way::Uncommitted as usize][index].max(position));
                self.read(scene, at, way, index, offset, 0);
            }
            60..85 => self.pop(scene, at, WORKERS, wait_ms),
            _ => self.pop(scene, at, TAPS, wait_ms),
        }
    }

    fn read(&mut self, scene: &mut Scene, at: usize, way: Way, index: usize, offset: u64, max_wait_ms: u64) {
        let max_bytes = scene.cluster.random.pick(&[1, 300, 3000]);
        let request = if way == Way::Fetch {
            let (partition, max_bytes) = (index.to_string().into(), max_bytes as u64);
            let entries = vec![FetchEntry { queue: QUEUE.into(), partition, offset, max_bytes }];
            Request::Fetch(FetchRequest {
                tenant: TENANT,
                entries,
                max_bytes,
                max_wait_ms,
                min_bytes: 1,
                ..FetchRequest::default()
            })
        } else {
            let consumer = ConsumerState { reads_committed: way == Way::Committed, ..ConsumerState::default() };
            let entries = vec![ConsumeEntry { from: partition(index), offset, max_bytes, consumer }];
            Request::Consume(ConsumeRequest { tenant: TENANT, entries, max_bytes })
        };
        self.pending.insert(scene.cluster.submit(at, request), Pending::Read { way, index, offset });
    }

    fn pop(&mut self, scene: &mut Scene, at: usize, group: &'static str, wait_ms: u64) {
        let random = &mut scene.cluster.random;
        let one = Scope::Partition(QUEUE.into(), random.below(PARTITIONS).to_string().into());
        let request = PopRequest {
            tenant: TENANT,
            scope: if scene.cluster.has_faults && random.chance(30) { one } else { Scope::Queue(QUEUE.into()) },
            group: group.into(),
            batch: random.pick(&[1, 4, 20]),
            partitions: random.pick(&[1, 3]),
            wait_ms,
            bytes_max: None,
            auto_ack: group == TAPS,
            lease_s: Some(1),
            start: Some(Start::All),
            conflation: None,
            acks_renew: false,
            leasing: Leasing::ByQueue,
            yields_to_kafka: false,
            holder: None,
            facades: FacadeRule::Ignore,
            clearance: Default::default(),
        };
        let pending = Pending::Pop { group, acknowledged: self.acknowledged };
        self.pending.insert(scene.cluster.submit(at, Request::Pop(request)), pending);
    }

    pub fn awaits(&self, token: Token) -> bool {
        self.pending.contains_key(&token)
    }

    pub fn receive(&mut self, scene: &mut Scene, token: Token, answer: Answer) {
        match (self.pending.remove(&token).expect("it is awaited"), answer) {
            (Pending::Read { way, index, offset }, answer @ (Answer::Consumed(_) | Answer::Fetched(_))) => {
                let next = match &answer {
                    Answer::Consumed(results) => consumed(scene, way, index, offset, results[0].as_ref()),
                    Answer::Fetched(results) => fetched(scene, index, offset, &results[0]),
                    _ => unreachable!("just matched"),
                };
                let position = &mut self.positions[way as usize][index];
                if offset <= *position && next > *position {
                    (*position, self.has_progress) = (next, true);
                }
            }
            (Pending::Pop { group, acknowledged }, Answer::Popped(popped)) => {
                popped.runs.iter().for_each(|run| self.popped(scene, group, &acknowledged, &popped, run));
            }
            (Pending::Ack { index, last, ack }, Answer::Acked(results)) => {
                self.acked(scene, index, last, &ack, results.last().expect("one for each"));
            }
            (_, Answer::Failed(_)) => {}
            (_, other) => panic!("an answer of the wrong kind: {other:?}"),
        }
    }

    fn popped(&mut self, scene: &mut Scene, group: &str, acknowledged: &[u64; PARTITIONS], popped: &Popped, run: &Run) {
        let index: usize = run.partition.parse().expect("an index");
        let (records, partition) = (messages(&run.slices), &scene.ledger.partitions[index]);
        let offsets = records.first().expect("a run has a message").0..records[records.len() - 1].0 + 1;
        let has_passed_aborted = check_committed(partition, offsets.clone(), &records);
        scene.events.note_if(has_passed_aborted, Event::PopPassedAborted);
        self.has_progress = true;
        if group == TAPS {
            assert!(records.iter().all(|&(_, number)| self.tapped.insert(number)), "autoAck delivers once");
            return;
        }
        assert!(offsets.start >= acknowledged[index], "no message is delivered after its ack");
        check_committed(partition, self.delivered[index].max(partition.log_start)..offsets.start, &[]);
        self.delivered[index] = self.delivered[index].max(offsets.end);
        self.acknowledge(scene, index, popped, run);
    }

    /// Acknowledges all of a run, or some of it, or gives up on its first message.
    fn acknowledge(&mut self, Scene { cluster, .. }: &mut Scene, index: usize, popped: &Popped, run: &Run) {
        let (status, count) = match cluster.random.below(20) {
            0 if cluster.has_faults => (AckStatus::Dead, 1),
            1 if cluster.has_faults => (AckStatus::Failed, 1),
            2 if cluster.has_faults => (AckStatus::Completed, 2),
            _ => (AckStatus::Completed, usize::MAX),
        };
        let ids = run.slices.iter().flat_map(|slice| {
            (slice.from..slice.to).map(|offset| (offset, message_id(run.number, offset, slice.segment.stamp_us)))
        });
        let (offsets, acks): (Vec<_>, Vec<_>) = ids
            .take(count)
            .map(|(offset, id)| {
                let (partition, transaction_id) = (Some(run.partition_id), Some(id.to_string().into()));
                (
                    offset,
                    Ack {
                        partition,
                        transaction_id,
                        status,
                        lease: Some(popped.lease),
                        error: None,
                        retry_after_ms: None,
                    },
                )
            })
            .unzip();
        let pending = Pending::Ack { index, last: offsets[offsets.len() - 1], ack: acks[0].clone() };
        let at = cluster.any_broker();
        let token = cluster.submit(
            at,
            Request::Ack(AckRequest { tenant: TENANT, group: WORKERS.into(), acks, clearance: Default::default() }),
        );
        self.pending.insert(token, pending);
    }

    fn acked(&mut self, Scene { cluster, .. }: &Scene, index: usize, last: u64, ack: &Ack, acked: &Acked) {
        match acked.result {
            Ok(_) if ack.status == AckStatus::Completed => {
                self.acknowledged[index] = self.acknowledged[index].max(last + 1);
            }
            Ok(_) | Err(AckRefusal::Unavailable) => {}
            Err(refusal) => {
                let (partition, lease) = (ack.partition.expect("named"), ack.lease.flatten().expect("named"));
                let is_leased = cluster.store.is_leased(partition, WORKERS, lease, last, cluster.now_us);
                assert!(!is_leased, "an ack under a valid lease: {refusal:?}");
            }
        }
    }

    /// Readers ask the only broker, so that it knows the queue's partitions. A pop that finds messages would not tell it
    /// what the others have written.
    pub fn wait_for_messages(&mut self, scene: &mut Scene, for_us: u64) {
        for index in 0..PARTITIONS {
            self.read(scene, 0, Way::Fetch, index, self.positions[Way::Fetch as usize][index], for_us / 1000);
        }
        self.pop(scene, 0, WORKERS, for_us / 1000);
    }

    /// All that read at offsets start again, at the oldest message.
    pub fn rewind(&mut self, scene: &Scene) {
        self.positions = [scene.ledger.partitions.each_ref().map(|partition| partition.log_start); WAYS.len()];
        self.has_progress = true;
    }

    /// Unless they got nothing the last time, all of them ask the only broker for more.
    pub fn read_on(&mut self, scene: &mut Scene) -> bool {
        if !std::mem::take(&mut self.has_progress) {
            return false;
        }
        for index in 0..PARTITIONS {
            for way in WAYS {
                self.read(scene, 0, way, index, self.positions[way as usize][index], 0);
            }
        }
        self.pop(scene, 0, WORKERS, 0);
        self.pop(scene, 0, TAPS, 0);
        true
    }

    /// Everybody has got everything, and no group has any lag.
    pub fn check_end(&self, Scene { cluster, ledger, events }: &mut Scene) {
        for (index, partition) in ledger.partitions.iter().enumerate() {
            let [committed, uncommitted, fetched] = self.positions.map(|positions| positions[index]);
            assert_eq!([committed, uncommitted], [partition.high(); 2], "consumers reach the end of partition {index}");
            for position in [fetched, self.delivered[index]] {
                check_committed(partition, position.max(partition.log_start)..partition.high(), &[]);
            }
            let Some(row) = cluster.row(index) else { continue };
            for group in [WORKERS, TAPS] {
                let next = cluster.store.cursors.get(&(row.id, group.into())).map_or(0, |cursor| cursor.next);
                assert!(next.max(row.log_start) >= visibility(row).readable_end(), "{group} lag in {row:?}");
            }
            for letter in cluster.store.dead.iter().filter(|letter| letter.partition == row.id) {
                assert!(matches!(partition.entries[letter.offset as usize], Entry::Counts(_)), "{letter:?}");
                events.note(Event::DeadLetter);
            }
        }
    }
}

/// Checks the answer to a consumer, and returns its next offset.
fn consumed(
    scene: &mut Scene,
    way: Way,
    index: usize,
    offset: u64,
    result: Result<&PartitionBatches, &PartitionError>,
) -> u64 {
    let partition = &scene.ledger.partitions[index];
    let found = match result {
        Ok(found) => found,
        Err(PartitionError::OutOfRange) if offset < partition.log_start => return partition.log_start,
        Err(error) => panic!("{error:?} at offset {offset} of partition {index}"),
    };
    assert!(found.watermarks.stable <= partition.stable(), "the stable offset passes no open transaction");
    let batches: Vec<_> = found.slices.iter().flat_map(|slice| RecordBatch::all(slice)).collect();
    let Some(last) = batches.last() else { return offset };
    let (records, next) = (Vec::from_iter(batches.iter().copied().flat_map(records_of)), last.base() + last.offsets());
    assert!(next > offset && next == found.next, "batches bring a consumer further");
    // The first batch may begin before the offset.
    let offsets = offset.min(batches[0].base())..next;
    if way == Way::Committed {
        assert!(batches.iter().rev().skip(1).all(|batch| !batch.is_control()), "a marker only comes last");
        scene.events.note_if(check_committed(partition, offsets, &records), Event::ConsumePassedAborted);
        scene.events.note_if(next == partition.stable() && next < partition.high(), Event::ReaderHeldUp);
    } else {
        let stored = partition.between(offsets).filter_map(|(offset, entry)| match entry {
            Entry::Marker => None,
            Entry::Open(number) | Entry::Aborted(number) | Entry::Counts(number) => Some((offset, number)),
        });
        assert_eq!(records, Vec::from_iter(stored));
        scene.events.note_if(next > partition.stable(), Event::UncommittedRead);
    }
    next
}

/// Checks the answer to a fetch, and returns the next offset.
fn fetched(scene: &mut Scene, index: usize, offset: u64, found: &Fetched) -> u64 {
    let partition = &scene.ledger.partitions[index];
    match found.error {
        None => {}
        Some(FetchError::Unknown) if offset == 0 => return offset,
        Some(FetchError::OutOfRange) if offset < partition.log_start => return partition.log_start,
        Some(error) => panic!("{error:?} at offset {offset} of partition {index}"),
    }
    assert!(found.high_watermark <= partition.stable(), "the high watermark passes no open transaction");
    let records = messages(&found.slices);
    let next = records.last().map_or(offset, |(last, _)| last + 1);
    scene.events.note_if(check_committed(partition, offset..next, &records), Event::FetchPassedAborted);
    next
}

fn messages(slices: &[Slice]) -> Vec<(u64, RecordNumber)> {
    let numbers = |slice: &Slice| {
        Vec::from_iter((slice.from..slice.to).map(|offset| (offset, number_in(slice.segment.record(offset).payload))))
    };
    slices.iter().flat_map(numbers).collect()
}

/// Checks that a reader who has passed these offsets has got exactly the records that count there, in order. Returns
/// whether it has passed an aborted one.
fn check_committed(partition: &Partition, offsets: Range<u64>, records: &[(u64, RecordNumber)]) -> bool {
    assert!(offsets.is_empty() || offsets.end <= partition.stable(), "no reader passes an open transaction");
    let entries = Vec::from_iter(partition.between(offsets));
    let counting = entries.iter().filter_map(|&(offset, entry)| match entry {
        Entry::Counts(number) => Some((offset, number)),
        _ => None,
    });
    assert!(counting.eq(records.iter().copied()), "a reader has got {records:?} of {entries:?}");
    entries.iter().any(|(_, entry)| matches!(entry, Entry::Aborted(_)))
}
