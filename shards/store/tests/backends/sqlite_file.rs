//! Tests of what only SQLite does.

use queen_log::store::{Batch, StoreFailure, Work};
use queen_store::Job;

use crate::rig::{Rig, append};

#[test]
fn a_refused_job_leaves_nothing_and_the_others_of_its_transaction_are_written_once() {
    Rig::on_sqlite(async |rig| {
        let (good, bad) = (rig.partition("good").await, rig.partition("bad").await);
        rig.sql(
            "CREATE TRIGGER refuse BEFORE INSERT ON segment WHEN new.next = 999 BEGIN SELECT raise(ABORT, 'no'); END",
        );
        let start = |appends| rig.start(Job::Log(Work::Commit(Batch { appends, ..Batch::default() })));
        // They arrive faster than the disk syncs, so most of them share a transaction.
        let jobs: Vec<_> = (0..50)
            .map(|base| {
                let refused = start(vec![append(&bad, 0, 1), append(&bad, 1, 999)]);
                (refused, start(vec![append(&good, base, base + 1)]))
            })
            .collect();
        for (refused, written) in jobs {
            assert!(matches!(rig.outcome(refused).await, Err(StoreFailure::Refused(_))));
            assert!(rig.appended(written).await.is_some());
        }
        assert_eq!(rig.count("SELECT count(*) FROM segment"), 50);
    });
}
