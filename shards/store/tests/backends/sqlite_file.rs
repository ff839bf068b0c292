//! Tests of what only SQLite does.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
    time::{Duration, Instant},
};

use queen_contracts::queries::{reads::ListGroups, writes::TakeGroup};
use queen_model::{
    kafka::groups::{GroupId, Takeover},
    store::{Batch, StoreFailure, Work},
};
use queen_runtime as rt;
use queen_store::DATABASE_FILE;
use queen_testing::{TIMEOUT, short_or_long};

use crate::rig::{MIB, Rig, TENANT, append};

/// How often the WAL has started over: the checkpoint sequence number in its header.
fn wal_starts(dir: &Path) -> u32 {
    let (wal, mut number) = (File::open(dir.join(format!("{DATABASE_FILE}-wal"))).expect("it exists"), [0; 4]);
    wal.read_exact_at(&mut number, 12).expect("a header");
    u32::from_be_bytes(number)
}

#[test]
fn the_wal_is_copied_before_it_is_full_and_keeps_starting_over() {
    Rig::on_sqlite_in(async |rig, dir| {
        let size_mib =
            |suffix| fs::metadata(dir.join(format!("{DATABASE_FILE}{suffix}"))).expect("it exists").len() / MIB;
        let partition = rig.partition("q").await;
        rig.append_mebibytes(&partition, 0..2).await;
        let deadline = Instant::now() + TIMEOUT;
        while size_mib("") == 0 {
            assert!(Instant::now() < deadline, "nothing was copied");
            rt::sleep(Duration::from_millis(10)).await;
        }
        // The short form ends once the WAL has started over twice, after more was written than two of them hold.
        let (starts_before, mut written_mib) = (wal_starts(dir), 2);
        while written_mib < 100 && (written_mib < short_or_long(20, 100) || wal_starts(dir) < starts_before + 2) {
            rig.append_mebibytes(&partition, written_mib..written_mib + 1).await;
            written_mib += 1;
        }
        assert!(size_mib("-wal") < 50, "the WAL has {} MiB", size_mib("-wal"));
    });
}

#[test]
fn the_wal_shrinks_after_a_long_reader_with_or_without_more_writes() {
    Rig::on_sqlite_in(async |rig, dir| {
        let wal_mib = || fs::metadata(dir.join(format!("{DATABASE_FILE}-wal"))).expect("it exists").len() / MIB;
        let written_mib = short_or_long(20, 40);
        for writes_go_on in [false, true] {
            let partition = rig.partition(&writes_go_on.to_string()).await;
            let reader = rusqlite::Connection::open(dir.join(DATABASE_FILE)).expect("it opens again");
            reader.execute_batch("BEGIN; SELECT count(*) FROM segment").expect("it reads");
            rig.append_mebibytes(&partition, 0..written_mib).await;
            assert!(wal_mib() >= written_mib);
            drop(reader);
            let (deadline, mut next) = (Instant::now() + TIMEOUT, written_mib);
            while wal_mib() > 17 {
                assert!(Instant::now() < deadline, "the WAL still has {} MiB", wal_mib());
                if writes_go_on {
                    rig.append(&partition, next, next + 1).await.expect("stored");
                    next += 1;
                }
                rt::sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(rig.partition_now(partition.id).await.map(|row| row.next), Some(next));
        }
    });
}

#[test]
fn a_refused_job_leaves_nothing_and_the_others_of_its_transaction_are_written_once() {
    Rig::on_sqlite(async |rig| {
        let (good, bad) = (rig.partition("good").await, rig.partition("bad").await);
        rig.sql(
            "CREATE TRIGGER refuse BEFORE INSERT ON segment WHEN new.next = 999 BEGIN SELECT raise(ABORT, 'no'); END",
        );
        let start = |appends| rig.start(Work::Commit(Batch { appends, ..Batch::default() }));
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

/// On the writer, the list would wait behind the write and then fail for want of the lock, which is held until it is answered.
#[test]
fn groups_are_listed_while_the_writer_is_blocked() {
    Rig::on_sqlite_in(async |rig, dir| {
        let take = |name: &str| {
            let group = GroupId { tenant: TENANT, name: name.into() };
            TakeGroup { takeover: Takeover { group, fence: None, by: "own".into() } }
        };
        rig.query(take("stored")).await.expect("it is not fenced");
        let holder = rusqlite::Connection::open(dir.join(DATABASE_FILE)).expect("it opens again");
        holder.busy_timeout(TIMEOUT).expect("a number");
        holder.execute_batch("BEGIN IMMEDIATE").expect("it gets the lock");
        let blocked = rig.database.query(take("blocked"));
        let groups = rig.query(ListGroups { tenant: TENANT, name: None }).await;
        assert_eq!(groups.iter().map(|(name, _)| &**name).collect::<Vec<_>>(), ["stored"]);
        drop(holder);
        // On a slow machine the writer has given up by now.
        drop(blocked.await);
    });
}
