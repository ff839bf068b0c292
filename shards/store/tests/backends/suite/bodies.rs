//! Bodies come back as they were written, wherever they lie.

use std::{collections::VecDeque, time::Duration};

use queen_model::{
    bundle::Bundle,
    row::{PartitionRow, SegmentRow},
    segment::Format,
    store::{Append, Batch, Load, Loaded, Work},
    stored::StoredBody,
};
use queen_testing::Random;

use super::{retain::reclaim, starts::delete_below};
use crate::{
    mode::{APART, NO_OLDER_BROKER, turn, turn_off_completely},
    rig::{BODY_BYTES, Rig, STORED_BYTES, all_segments, append, body},
};

async fn rows(rig: &Rig, load: Load) -> Vec<SegmentRow> {
    match rig.load(load).await {
        Loaded::Segments(rows) => rows,
        other => panic!("{other:?}"),
    }
}

pub async fn a_load_returns_no_more_rows_than_its_limit(rig: &Rig) {
    let partition = rig.partition("q").await;
    for base in 0..5 {
        rig.append(&partition, base, base + 1).await.expect("stored");
    }
    for (from, limit, expected) in [(0, 1, 0..1), (1, 3, 1..4), (3, 3, 3..5)] {
        let found = rows(rig, Load::Segments { partition: partition.id, from, max_bytes: u32::MAX, limit }).await;
        assert_eq!(Vec::from_iter(found.iter().map(|row| row.base)), Vec::from_iter(expected));
    }
}

pub async fn a_body_in_many_parts_is_stored_compressed_and_loaded_plain(rig: &Rig) {
    let (partition, mut random) = (rig.partition("q").await, Random::new(1));
    // Each part is half random.
    let part = |_| Vec::from_iter((0..1000).map(|at| if at < 500 { random.next_u64() as u8 } else { 0 })).into();
    let data = StoredBody::plain(Format::Records, (0..130).map(part).collect());
    let appends = vec![Append { data: data.clone(), ..append(&partition, 0, 1) }];
    rig.commit(Batch { appends, ..Batch::default() }).await.stamps[0].expect("stored");
    assert!(rig.count(STORED_BYTES) < data.len() as u64 * 3 / 4);
    assert!(rows(rig, all_segments(partition.id, 0)).await[0].data == *data.contiguous());
}

pub async fn the_body_of_a_skipped_append_never_replaces_the_stored_one(rig: &Rig) {
    let (partition, other) = (rig.partition("q").await, rig.partition("other").await);
    let first = append(&partition, 0, 1);
    rig.commit(Batch { appends: vec![first.clone()], ..Batch::default() }).await.stamps[0].expect("stored");
    let stale = || Append { data: body(99, BODY_BYTES), ..append(&partition, 0, 1) };
    let (beside, bundled) = (append(&other, 0, 1), append(&other, 1, 2));
    let stamps = rig.commit(Batch { appends: vec![stale(), beside.clone()], ..Batch::default() }).await.stamps;
    assert!(stamps[0].is_none() && stamps[1].is_some());
    let failing = vec![stale(), Append { data: body(98, BODY_BYTES), ..append(&other, 1, 2) }];
    for appends in [failing, vec![bundled.clone()]] {
        rig.run(Work::Bundles(vec![Bundle { appends, ..Bundle::default() }])).await.expect("it is done");
    }
    for (partition, written) in [(&partition, vec![first]), (&other, vec![beside, bundled])] {
        let found = rows(rig, all_segments(partition.id, 0)).await;
        assert!(found.into_iter().map(|row| StoredBody::from(row.data)).eq(written.into_iter().map(|it| it.data)));
    }
}

/// A partition, and the bodies that it has from its start on.
struct Model {
    partition: PartitionRow,
    start: u64,
    bodies: VecDeque<StoredBody>,
}

impl Model {
    fn start_append(&mut self, rig: &Rig, random: &mut Random) -> u64 {
        let (base, bytes) = (self.start + self.bodies.len() as u64, random.pick(&[100, BODY_BYTES, 9000, 70_000]));
        let append = Append { data: body(random.next_u64(), bytes), ..append(&self.partition, base, base + 1) };
        self.bodies.push_back(append.data.clone());
        rig.start(Work::Commit(Batch { appends: vec![append], ..Batch::default() }))
    }

    async fn delete_all_but(&mut self, rig: &Rig, kept: usize) {
        self.start += self.bodies.drain(..self.bodies.len().saturating_sub(kept)).count() as u64;
        delete_below(rig, self.partition.id, self.start).await;
        reclaim(rig, 100).await;
    }

    /// Compares the first `count` bodies.
    async fn check(&self, rig: &Rig, count: usize) {
        let found = rows(rig, all_segments(self.partition.id, self.start)).await;
        assert!(found.len() >= count, "{} rows of {count}", found.len());
        for ((row, body), base) in found.iter().zip(&self.bodies).zip(self.start..) {
            assert!(row.base == base && row.data == *body.contiguous(), "the body at {base} differs");
        }
    }
}

/// Appends, loads and deletions go on during each change, and some changes undo one that is not finished.
pub async fn the_feature_goes_off_and_on_under_load(rig: &Rig) {
    let (mut models, mut random) = (Vec::new(), Random::new(1));
    for name in ["kept", "also kept", "deleted"] {
        models.push(Model { partition: rig.partition(name).await, start: 0, bodies: VecDeque::new() });
    }
    let probe = rig.partition("probe").await;
    for (on, finishes) in [(true, true), (false, false), (true, true), (false, true), (true, true), (false, true)] {
        let change = rig.query(turn(on));
        write_and_read(rig, &mut models, &mut random).await;
        change.await.expect(NO_OLDER_BROKER);
        if !on && finishes {
            turn_off_completely(rig).await;
        }
        if on {
            until_a_body_goes_apart(rig, &probe).await;
        }
        let last = rig.count("SELECT max(stamp_us) FROM @segment");
        write_and_read(rig, &mut models, &mut random).await;
        assert_eq!(rig.count(&format!("{APART} AND stamp_us > {last}")) > 0, on, "whether new bodies go apart");
        models[2].delete_all_but(rig, 1).await;
    }
    for model in &models {
        model.check(rig, model.bodies.len()).await;
    }
}

/// PostgreSQL builds an index and opens a table first.
async fn until_a_body_goes_apart(rig: &Rig, partition: &PartitionRow) {
    let first = rig.partition_now(partition.id).await.expect("it exists").next;
    for base in first..first + 1200 {
        let append = append(partition, base, base + 1);
        let is_apart = format!("{APART} AND mark = {}", append.mark);
        rig.commit(Batch { appends: vec![append], ..Batch::default() }).await.stamps[0].expect("stored");
        if rig.count(&is_apart) == 1 {
            return;
        }
        queen_runtime::sleep(Duration::from_millis(50)).await;
    }
    panic!("the feature is on, and bodies stay in their rows");
}

async fn write_and_read(rig: &Rig, models: &mut [Model], random: &mut Random) {
    for round in 0..4 {
        let jobs: Vec<_> = models.iter_mut().map(|model| model.start_append(rig, random)).collect();
        let read = &models[round % models.len()];
        read.check(rig, read.bodies.len() - 1).await;
        for job in jobs {
            rig.appended(job).await.expect("stored");
        }
    }
}
