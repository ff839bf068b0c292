//! Tests of what only SQLite does.

use std::{
    fs,
    time::{Duration, Instant},
};

use queen_log::store::{Batch, StoreFailure, Work};
use queen_runtime as rt;
use queen_store::{DATABASE_FILE, Job};

use crate::rig::{MIB, Rig, append};

#[test]
fn the_wal_is_copied_before_it_is_full_and_keeps_starting_over() {
    Rig::on_sqlite_in(async |rig, dir| {
        let size_mib =
            |suffix| fs::metadata(dir.join(format!("{DATABASE_FILE}{suffix}"))).expect("it exists").len() / MIB;
        let partition = rig.partition("q").await;
        rig.append_mebibytes(&partition, 0..2).await;
        let deadline = Instant::now() + Duration::from_secs(30);
        while size_mib("") == 0 {
            assert!(Instant::now() < deadline, "nothing was copied");
            rt::sleep(Duration::from_millis(10)).await;
        }
        rig.append_mebibytes(&partition, 2..100).await;
        assert!(size_mib("-wal") < 50, "the WAL has {} MiB", size_mib("-wal"));
    });
}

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
