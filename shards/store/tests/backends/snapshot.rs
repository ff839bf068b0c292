//! Tests the cost of writes while another client holds an old snapshot, as `pg_dump` does.

use std::io::Write as _;

use queen_model::{
    row::PartitionRow,
    store::{Batch, CursorWrite},
};

use crate::{
    cluster::{TestDatabase, config_for},
    rig::{self, Rig, cursor},
    server::{open, psql, rig_on},
};

/// The number of cursor updates, and of blocks read for cursors and lanes, from memory or from disk.
const COSTS: &str = "SELECT (SELECT n_tup_upd FROM pg_stat_user_tables WHERE relname = 'cursor'),
        sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read)
    FROM pg_statio_user_tables WHERE relname IN ('cursor', 'lane')";

/// Updates one cursor again and again.
struct Writer<'r> {
    rig: &'r Rig,
    database: &'r TestDatabase,
    partition: PartitionRow,
    version: i64,
}

impl Writer<'_> {
    /// Updates the cursor until the server has counted `count` more updates. Returns the numbers of [`COSTS`].
    async fn write(&mut self, count: u64) -> (u64, u64) {
        let before = self.costs().0;
        loop {
            for _ in 0..200 {
                let expect = (self.version > 0).then_some(self.version);
                self.version += 1;
                let write = CursorWrite { expect, version: self.version, ..cursor(&self.partition, "g", 0) };
                let batch = Batch { cursors: vec![write], ..Batch::default() };
                assert_eq!(self.rig.commit(batch).await.cursors, [true]);
            }
            let costs = self.costs();
            if costs.0 >= before + count {
                return costs;
            }
        }
    }

    fn costs(&self) -> (u64, u64) {
        let costs = self.database.sql(COSTS);
        let (writes, blocks) = costs.split_once('|').expect("two numbers");
        (writes.parse().expect("a number"), blocks.parse().expect("a number"))
    }
}

/// A write must not read all versions of the cursor and of the lane since the snapshot.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn writes_stay_cheap_beside_an_old_snapshot() {
    let database = TestDatabase::new();
    // Durability does not matter here.
    database.sql(
        "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET synchronous_commit = off', current_database()); END $$",
    );
    let init = open(config_for(&database)).init;
    let mut snapshot = psql(&database);
    let sql = b"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1;\n";
    snapshot.stdin.as_mut().expect("stdin is piped").write_all(sql).expect("psql reads");
    while database.sql("SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'") == "0" {}
    rig::run(async move || {
        let rig = rig_on(init.start(), &database);
        let partition = rig.partition("q").await;
        let mut writer = Writer { rig: &rig, database: &database, partition, version: 0 };
        let start = writer.costs();
        let first = writer.write(500).await;
        let middle = writer.write(1500).await;
        let last = writer.write(500).await;
        let cost = |from: (u64, u64), to: (u64, u64)| (to.1 - from.1) as f64 / (to.0 - from.0) as f64;
        let (at_first, at_last) = (cost(start, first), cost(middle, last));
        assert!(at_last < 2.0 * at_first, "{at_first} blocks, then {at_last}");
    });
    drop(snapshot.stdin.take());
    snapshot.wait().expect("psql ends");
}
