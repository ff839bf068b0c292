//! What PostgreSQL does for brokers that share queues.

use queen_contracts::queries::reads::FindTaggedLeases;
use queen_model::{
    homes::LeaseTag,
    id::Uuid,
    row::Lease,
    spans::{Hold, Span, Spans},
    store::{Batch, CursorWrite, LeaseWrite, Load, Loaded},
};

use crate::rig::{Rig, TENANT, append, cursor, id};

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_batch_is_skipped_whole_after_its_deadline() {
    Rig::on_postgres(async |rig| {
        let partition = rig.partition("q").await;
        let batch = |until_us| {
            let (appends, cursors) = (vec![append(&partition, 0, 1)], vec![cursor(&partition, "g", 1)]);
            Batch { appends, cursors, until_us: Some(until_us), ..Batch::default() }
        };
        let late = rig.commit(batch(1)).await;
        assert_eq!((late.stamps, late.cursors), (vec![None], vec![false]));
        assert_eq!(rig.count("SELECT (SELECT count(*) FROM @segment) + (SELECT count(*) FROM @cursor)"), 0);
        assert_eq!(rig.commit(batch(late.now_us + 600_000_000)).await.cursors, [true]);
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn leases_are_found_by_their_tags_in_runs_and_in_spans() {
    Rig::on_postgres(async |rig| {
        let (partition, [run, first, second]) =
            (rig.partition("q").await, [0, 16, 32].map(|first| Uuid(std::array::from_fn(|at| first + at as u8))));
        let leased =
            |id, at| Span { hold: Hold::Leased(Lease { id, until_us: 1, length_us: None }), ..Span::new(at..at + 1) };
        let lease = Some(LeaseWrite { id: run, floor_us: 0, for_us: 1, length_us: None });
        let cursors = vec![
            CursorWrite { run_end: 1, lease, ..cursor(&partition, "run", 0) },
            CursorWrite {
                run_end: 2,
                spans: Spans::new(&[leased(first, 0), leased(second, 1)]),
                ..cursor(&partition, "spans", 0)
            },
        ];
        assert_eq!(rig.commit(Batch { cursors, ..Batch::default() }).await.cursors, [true, true]);
        for (queue, group, wanted) in [("q", "run", Some(run)), ("q", "spans", Some(second)), ("other", "run", None)] {
            let tags = [run, second, id()].map(LeaseTag::of).into();
            let found =
                rig.query(FindTaggedLeases { tenant: TENANT, queue: queue.into(), group: group.into(), tags }).await;
            assert_eq!(found, Vec::from_iter(wanted.map(|lease| (lease, partition.id))));
        }
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_refresh_for_a_small_queue_passes_over_the_segments_of_others() {
    Rig::on_postgres(async |rig| {
        let (own, other) = (rig.partition("own").await, rig.partition("other").await);
        let old_us = rig.append(&own, 0, 1).await.expect("stored");
        for base in 0..40 {
            rig.append(&other, base, base + 1).await.expect("stored");
        }
        let ends = async |since_us, queues| match rig.load(Load::Changed { since_us, limit: 100, queues }).await {
            Loaded::Changed { partitions, .. } => Vec::from_iter(partitions.iter().map(|it| (it.partition, it.next))),
            other => panic!("{other:?}"),
        };
        assert_eq!(ends(old_us + 1, Some(vec![own.queue])).await, []);
        rig.append(&own, 1, 3).await.expect("stored");
        assert_eq!(ends(old_us + 1, Some(vec![own.queue])).await, [(own.id, 3)]);
        assert_eq!(ends(0, None).await, [(own.id, 3), (other.id, 40)]);
    });
}
