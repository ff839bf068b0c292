//! Tests of the producers' state and its tails.

use super::*;

#[test]
fn a_batch_that_fails_behind_one_under_way_is_waited_for_until_it_or_a_later_one_is_stored() {
    let (mut pipeline, at) = (Pipeline::default(), |sequence| Producer { id: 7, epoch: 0, sequence });
    assert_eq!([0, 1].map(|sequence| pipeline.arrived(0, at(sequence))), [false, true]);
    pipeline.failed(0, at(1));
    pipeline.stored(0, at(0));
    assert!(pipeline.arrived(0, at(2)));
    pipeline.failed(0, at(2));
    assert!(pipeline.arrived(0, at(2)));
    pipeline.stored(0, at(2));
    assert!(!pipeline.arrived(0, at(3)));
}

fn entry(id: u64, sequence: u32, base: u64) -> Entry {
    Entry { producer: Producer { id, epoch: 1, sequence }, count: 2, base, time_s: 0 }
}

#[test]
fn a_batch_is_judged_by_epoch_and_sequence() {
    let mut producers = Producers::default();
    (0..6).for_each(|n| producers.append(entry(7, 2 * n, 100 + u64::from(n)), None));
    let check = |epoch, sequence, count| producers.check(Producer { id: 7, epoch, sequence }, count);
    assert_eq!([check(1, 12, 9), check(2, 0, 1)], [Verdict::Next; 2]);
    assert_eq!(check(1, 2, 2), Verdict::Duplicate(101));
    assert_eq!([check(1, 0, 2), check(1, 2, 1), check(1, 13, 1), check(2, 12, 1)], [Verdict::OutOfOrder; 4]);
    assert_eq!(check(0, 12, 1), Verdict::OldEpoch);
}

#[test]
fn sequence_numbers_wrap_around() {
    let mut producers = Producers::default();
    producers.append(entry(7, SEQUENCE_MAX, 0), None);
    assert_eq!(producers.check(entry(7, 1, 0).producer, 1), Verdict::Next);
}

#[test]
fn the_tails_since_a_snapshot_restore_everything_and_are_bounded() {
    let (mut producers, mut tails) = (Producers::default(), Vec::new());
    for id in 0..5000 {
        producers.append(entry(id, 0, id), None);
        tails.insert(0, producers.seal(0));
        tails.truncate(tails.iter().position(|tail| is_snapshot(tail)).unwrap() + 1);
        assert!(tails.len() <= TAILS_MAX && producers.known.len() < PRODUCERS_MAX + TAILS_MAX);
        if id % 97 == 0 {
            assert_eq!(Producers::restore(&tails).known, producers.known);
        }
    }
    assert!(producers.known.contains_key(&1000) && !producers.known.contains_key(&0));
    assert!(producers.snapshot(EXPIRY_S).is_empty());
}

fn transaction(serial: Serial) -> Option<Transaction> {
    (serial > 0).then_some(Transaction { serial, started_us: -5 })
}

fn marker(id: u64, epoch: u16, serial: Serial) -> Marker {
    Marker { producer: ProducerEpoch { id, epoch }, serial, decision: Decision::Commit }
}

#[test]
fn a_partition_without_transactions_writes_the_first_version() {
    let mut producers = Producers::default();
    producers.append(entry(7, 3, 9), None);
    assert_eq!(producers.seal(0), [1, 1, 7, 1, 3, 2, 9, 0]);
    producers.append(entry(8, 0, 11), transaction(1));
    assert_eq!(producers.seal(0)[..2], [2, 1]);
}

#[test]
fn sequences_go_on_after_a_marker_and_start_again_in_a_raised_epoch() {
    let mut producers = Producers::default();
    let check = |producers: &Producers, epoch, sequence| producers.check(Producer { id: 7, epoch, sequence }, 2);
    producers.append(entry(7, 0, 0), transaction(1));
    producers.end(marker(7, 1, 1), 2, 0);
    assert_eq!([0, 2, 4].map(|n| check(&producers, 1, n)), [Verdict::Duplicate(0), Verdict::Next, Verdict::OutOfOrder]);
    producers.end(marker(7, 2, 2), 3, 0);
    assert_eq!([0, 2].map(|n| check(&producers, 1, n)), [Verdict::OldEpoch; 2]);
    assert_eq!([0, 2].map(|n| check(&producers, 2, n)), [Verdict::Next, Verdict::OutOfOrder]);
    assert_eq!((producers.list()[0].producer.epoch, producers.list()[0].last_sequence), (2, None));
}

#[test]
fn a_marker_ends_the_records_of_its_transaction_and_keeps_later_ones_out() {
    let mut producers = Producers::default();
    producers.append(entry(7, 0, 10), transaction(4));
    producers.append(entry(8, 0, 12), transaction(1));
    producers.append(entry(7, 2, 14), transaction(4));
    assert_eq!([3, 4].map(|serial| producers.is_over(7, serial)), [true, false]);
    assert_eq!((producers.first_open(), producers.list()[0].last_sequence), (Some(10), Some(3)));
    assert_eq!(producers.end(marker(7, 2, 4), 20, 0), Some(10..16));
    assert_eq!([4, 5].map(|serial| producers.is_over(7, serial)), [true, false]);
    assert_eq!((producers.first_open(), producers.open_serial(7)), (Some(12), None));
    assert_eq!(producers.end(marker(9, 1, 1), 21, 0), None);
    assert!(producers.is_over(9, 1));
}

#[test]
fn open_transactions_and_recent_markers_outlast_other_producers() {
    let mut producers = Producers::default();
    producers.append(entry(0, 0, 0), transaction(1));
    producers.end(marker(1, 1, 1), 2, 0);
    (10..5000).for_each(|id| producers.append(entry(id, 0, 2 * id), None));
    producers.snapshot(RECENT_MARKER_S - 1);
    assert_eq!((producers.known.len(), producers.is_over(1, 1)), (PRODUCERS_MAX + 2, true));
    for id in 10_000..30_000 {
        producers.end(marker(id, 1, 1), id, 0);
    }
    producers.snapshot(0);
    assert_eq!(producers.known.len(), PRODUCERS_MAX + RECENT_MARKERS_MAX + 1);
    let restored = Producers::restore(&[producers.snapshot(EXPIRY_S)]);
    assert_eq!((restored.known.len(), restored.first_open()), (1, Some(0)));
}

#[test]
fn the_tails_restore_transactions_wherever_the_segments_end() {
    let (mut producers, mut tails) = (Producers::default(), Vec::new());
    let (mut random, mut changes) = (7_u64, 0);
    let mut next = [(0_u16, 1); 60];
    for offset in (0..6000).step_by(2) {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let id = (random >> 33) % 60;
        let (epoch, serial) = &mut next[id as usize];
        if random >> 62 == 0 {
            *epoch += (id % 2) as u16;
            producers.end(marker(id, *epoch, *serial), offset, offset);
            *serial += 1;
        } else {
            let producer = Producer { id, epoch: *epoch, sequence: offset as u32 };
            producers.append(Entry { producer, count: 2, base: offset, time_s: offset }, transaction(*serial));
        }
        if (random >> 40).is_multiple_of(16) {
            tails.insert(0, producers.seal(offset));
            changes += usize::from(tails[0][..2] == [TRANSACTIONAL, CHANGES]);
            tails.truncate(tails.iter().position(|tail| is_snapshot(tail)).unwrap() + 1);
            let restored = Producers::restore(&tails);
            assert_eq!((&restored.known, &restored.open), (&producers.known, &producers.open));
        }
    }
    assert!(changes > 100, "{changes}");
}

#[test]
fn a_damaged_tail_is_read_as_far_as_it_goes() {
    let mut producers = Producers::default();
    producers.end(marker(7, 1, 1), 0, 0);
    producers.append(entry(7, 0, 1), transaction(2));
    let tail = producers.seal(0);
    for length in 0..tail.len() {
        assert_ne!(Producers::restore(&[tail[..length].to_vec()]).known, producers.known);
    }
    let endless = [&[TRANSACTIONAL, SNAPSHOT][..], &[0xff; 9], &[1]].concat();
    assert!(Producers::restore(&[endless]).known.is_empty());
}
