//! PostgreSQL's tables of bodies: where bodies go, when a table is emptied, and what other clients may do meanwhile.

use std::{io::Write as _, path::Path, process::Child, time::Duration};

use queen_contracts::{
    Feature, Features,
    queries::{reads::LoadControl, writes::ChangeControl},
    store::StoreFault,
};
use queen_model::{
    bundle::Bundle,
    row::PartitionRow,
    store::{Admin, AdminOutcome, Append, Batch, Loaded, Work},
};
use queen_runtime as rt;
use queen_store::{DatabaseConfig, DatabaseInit, DatabaseOptions, Reference};

use crate::{
    cluster::{TestDatabase, config_for},
    mode::{APART, NO_OLDER_BROKER, turn, turn_off_completely},
    rig,
    rig::{BODY_BYTES, MIB, Rig, TENANT, all_segments, append, body, cursor},
    server::{psql, rig_on},
};

const FIRST_IS_EMPTY: &str = "SELECT count(*) FROM @holder WHERE number = 1 AND pg_relation_size('@body_1') = 0";
const WAITING_FOR_A_TABLE: &str = "SELECT least(count(*), 1) FROM pg_stat_activity
    WHERE datname = current_database() AND wait_event = 'relation'";

/// Runs a test with two brokers on a new store.
fn with_brokers(features: Features, test: impl AsyncFnOnce(&Rig, &Rig, &TestDatabase) + Send + 'static) {
    let database = TestDatabase::new();
    let inits = [open(&database, features), open(&database, features)];
    rig::run(async move || {
        let [one, other] = inits.map(|init| rig_on(init.start(), &database));
        test(&one, &other, &database).await;
    });
}

/// The same with one broker, and the feature on.
fn with_broker(test: impl AsyncFnOnce(&Rig, &TestDatabase) + Send + 'static) {
    let database = TestDatabase::new();
    let init = open(&database, Feature::BodiesApart.into());
    rig::run(async move || test(&rig_on(init.start(), &database), &database).await);
}

pub fn open(database: &TestDatabase, features: Features) -> DatabaseInit {
    let config = DatabaseConfig::Postgres(Box::new(config_for(database)));
    let options = DatabaseOptions { features, ..DatabaseOptions::default() };
    DatabaseInit::open(&config, Path::new("/nonexistent"), options).expect("it opens").init
}

/// Another client's open transaction.
struct Transaction(Child);

impl Transaction {
    /// Returns once `sql` has run. It has to begin the transaction.
    async fn after(sql: &str, rig: &Rig, database: &TestDatabase) -> Self {
        let mut transaction = Self(psql(database));
        transaction.send(&format!("\\set ON_ERROR_STOP 1\n{sql}; SET application_name = held"));
        let held =
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'held'";
        rig.until_count(held, 1).await;
        transaction
    }

    fn send(&mut self, sql: &str) {
        writeln!(self.0.stdin.as_mut().expect("stdin is piped"), "{sql};").expect("psql reads");
    }

    fn commit(mut self) {
        self.send("COMMIT");
        drop(self.0.stdin.take());
        assert!(self.0.wait().expect("psql ends").success());
    }
}

async fn ask(rig: &Rig, change: ChangeControl) {
    rig.query(change).await.expect(NO_OLDER_BROKER);
}

/// Seals the first table, as if it were full, and waits until the second is open.
async fn seal_first(rig: &Rig) {
    rig.sql("UPDATE @holder SET state = 'sealed'");
    ask(rig, turn(true)).await;
    until_state(rig, 2, "open").await;
}

pub async fn until_state(rig: &Rig, number: u32, state: &str) {
    rig.until_count(&format!("SELECT count(*) FROM @holder WHERE number = {number} AND state = '{state}'"), 1).await;
}

async fn delete(rig: &Rig, name: &str) {
    rig.admin(Admin::Delete { tenant: TENANT, name: name.into() }).await;
}

async fn stored(rig: &Rig, partition: &PartitionRow) -> Vec<Vec<u8>> {
    match rig.load(all_segments(partition.id, 0)).await {
        Loaded::Segments(rows) => rows.into_iter().map(|row| row.data).collect(),
        other => panic!("{other:?}"),
    }
}

/// Asserts that a partition has `count` segments with the bodies of [`append`].
async fn assert_whole(rig: &Rig, partition: &PartitionRow, count: u64) {
    let expected: Vec<_> = (0..count).map(|base| body(base, BODY_BYTES).contiguous().into_owned()).collect();
    assert!(stored(rig, partition).await == expected);
}

/// Begins the transaction of an append that has found the first table open. It has its lock, and has yet to write.
const SLOW_APPEND_BEGINS: &str = "CREATE TEMPORARY TABLE copy AS
        SELECT s.data AS reference, b.data FROM queen.segment s JOIN queen.body b USING (partition_id, base);
    BEGIN; LOCK ONLY queen.body IN ROW EXCLUSIVE MODE";

/// The rest of it: gives a partition a copy of the only segment that there was.
fn slow_append_writes(PartitionRow { id, .. }: &PartitionRow) -> String {
    format!(
        "INSERT INTO queen.segment (partition_id, base, next, stamp_us, ahead_us, hashes, data, bytes, holder)
            SELECT '{id}', 0, 1, 0, 0, '', reference, length(data), 1 FROM copy;
        INSERT INTO queen.body SELECT '{id}', 0, 1, data FROM copy"
    )
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn only_the_large_bodies_of_written_appends_go_to_the_open_table_which_is_never_vacuumed() {
    with_broker(async |rig, _| {
        let [large, small, stale] = [rig.partition("a").await, rig.partition("b").await, rig.partition("c").await];
        let appends = |base| {
            let small = Append { data: body(base, BODY_BYTES - 5), ..append(&small, base, base + 1) };
            vec![append(&large, base, base + 1), small, append(&stale, 7, 8)]
        };
        rig.commit(Batch { appends: appends(0), ..Batch::default() }).await;
        rig.commit(Batch { appends: appends(1), cursors: vec![cursor(&large, "g", 0)], ..Batch::default() }).await;
        let bundles = appends(2).into_iter().map(|append| Bundle { appends: vec![append], ..Bundle::default() });
        rig.run(Work::Bundles(bundles.collect())).await.expect("committed");
        let counts = ["SELECT count(*) FROM @segment", APART, "SELECT count(*) FROM @body_1"];
        assert_eq!(counts.map(|sql| rig.count(sql)), [6, 3, 3]);
        assert_whole(rig, &large, 3).await;
        let unvacuumed = "SELECT count(*) FROM pg_class WHERE 'autovacuum_enabled=off' = ANY(reloptions)";
        assert_eq!(rig.count(unvacuumed), 2, "one table and its TOAST table");
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_small_batch_stays_behind_a_large_one_that_is_being_packed() {
    with_broker(async |rig, _| {
        let partition = rig.partition("q").await;
        for base in [0, 2, 4] {
            let large = Append { data: body(0, MIB as usize), ..append(&partition, base, base + 1) };
            let small =
                Append { data: body(0, 9), follows: Some(large.mark), ..append(&partition, base + 1, base + 2) };
            let first = rig.start(Work::Commit(Batch { appends: vec![large], ..Batch::default() }));
            let second = Batch { behind: Some(first), appends: vec![small], ..Batch::default() };
            let second = rig.start(Work::Commit(second));
            assert!(rig.appended(first).await.is_some() && rig.appended(second).await.is_some());
        }
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_role_that_may_only_read_and_write_gets_the_space_of_removed_messages_back() {
    let database = TestDatabase::new();
    drop(open(&database, Feature::BodiesApart.into()));
    let app = database.as_new_role();
    database.sql(&format!(
        "GRANT USAGE ON SCHEMA queen TO {0}; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA queen TO {0}",
        app.name
    ));
    let init = open(&app, Features::NONE);
    rig::run(async move || {
        let rig = &rig_on(init.start(), &database);
        rig.append_mebibytes(&rig.partition("deleted").await, 0..2).await;
        delete(rig, "deleted").await;
        rig.until_count(FIRST_IS_EMPTY, 1).await;

        let partition = rig.partition("q").await;
        rig.append_mebibytes(&partition, 0..2).await;
        assert_eq!(stored(rig, &partition).await[1].len(), body(1, MIB as usize).len());
        rig.sql("UPDATE @partition SET log_start = 2");
        while rig.admin(Admin::Reclaim { limit: 100 }).await == (AdminOutcome::Reclaimed { more: true }) {}
        assert_eq!(rig.count("SELECT count(*) FROM @segment WHERE holder IS NULL AND bytes = 0"), 2);
        rig.until_count("SELECT sum(pg_relation_size('@body_' || number)) FROM @holder", 0).await;
    });
}

/// As on a full disk.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_dead_open_table_is_emptied_and_opened_again_if_no_other_can_be_made() {
    with_broker(async |rig, _| {
        rig.sql("ALTER TABLE @holder ADD CHECK (number = 1)");
        rig.append_mebibytes(&rig.partition("q").await, 0..2).await;
        delete(rig, "q").await;
        rig.until_count(&format!("{FIRST_IS_EMPTY} AND state = 'open'"), 1).await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_table_is_not_emptied_under_an_append_and_appends_to_another_do_not_wait() {
    with_broker(async |rig, database| {
        let (partition, slow) = (rig.partition("q").await, rig.partition("slow").await);
        seal_first(rig).await;
        until_state(rig, 1, "spare").await;
        rig.append(&partition, 0, 1).await;
        rig.sql("ALTER FUNCTION @empty_body_table SET lock_timeout = 0");
        let under_way =
            Transaction::after(&format!("{SLOW_APPEND_BEGINS}; {}", slow_append_writes(&slow)), rig, database).await;
        ask(rig, turn(true)).await;
        rig.until_count(WAITING_FOR_A_TABLE, 1).await;
        assert!(rig.append(&partition, 1, 2).await.is_some());
        under_way.commit();
        until_state(rig, 1, "sealed").await;
        assert_whole(rig, &slow, 1).await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_snapshot_keeps_the_bodies_that_it_sees_even_before_it_has_locked_their_table() {
    with_broker(async |rig, database| {
        let partition = rig.partition("q").await;
        rig.append(&partition, 0, 1).await;
        let mut dump = Transaction::after("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1", rig, database).await;
        ask(rig, turn(false)).await;
        until_state(rig, 1, "condemned").await;
        // Each request takes turns with the upkeep on one connection.
        for _ in 0..20 {
            ask(rig, turn(false)).await;
        }
        dump.send("SELECT 1 / count(*) FROM queen.body_1");
        dump.commit();
        turn_off_completely(rig).await;
        assert_whole(rig, &partition, 1).await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_load_finds_a_body_that_moves_while_it_is_read() {
    with_broker(async |rig, database| {
        let partition = rig.partition("q").await;
        rig.append(&partition, 0, 1).await;
        // Both connections for loads are open then.
        for _ in 0..2 {
            assert_whole(rig, &partition, 1).await;
        }
        let moves = "BEGIN; UPDATE queen.segment SET holder = NULL, data = (SELECT data FROM queen.body_1);
            TRUNCATE queen.body_1";
        let mover = Transaction::after(moves, rig, database).await;
        let load = rig.start(Work::Load(all_segments(partition.id, 0)));
        let waiting = format!("{WAITING_FOR_A_TABLE} AND application_name = 'queen load'");
        rig.until_count(&waiting, 1).await;
        mover.commit();
        let loaded = rig.outcome(load).await;
        assert_eq!(loaded, rig.outcome(rig.start(Work::Load(all_segments(partition.id, 0)))).await);
        assert_whole(rig, &partition, 1).await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_missing_or_changed_body_leaves_its_row_with_the_reference_even_when_the_feature_is_off() {
    with_broker(async |rig, _| {
        let partition = rig.partition("q").await;
        for base in 0..4 {
            rig.append(&partition, base, base + 1).await;
        }
        rig.sql("DELETE FROM @body WHERE base = 1; UPDATE @body SET data = set_bit(data, 999, 1 - get_bit(data, 999)) WHERE base = 2");
        let before = stored(rig, &partition).await;
        let is_damaged: Vec<_> = before.iter().map(|data| Reference::decode(data).is_some()).collect();
        assert_eq!(is_damaged, [false, true, true, false]);
        turn_off_completely(rig).await;
        assert!(stored(rig, &partition).await == before);
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn the_feature_ends_after_the_appends_under_way_and_a_broker_that_has_not_heard_writes_no_reference() {
    with_brokers(Feature::BodiesApart.into(), async |rig, unaware, database| {
        let (partition, slow) = (rig.partition("q").await, rig.partition("slow").await);
        seal_first(rig).await;
        until_state(rig, 1, "spare").await;
        unaware.append(&partition, 0, 1).await;
        let mut under_way = Transaction::after(SLOW_APPEND_BEGINS, rig, database).await;
        ask(rig, turn(false)).await;
        let has_given_up = async {
            while !rig.database.take_faults().contains(&StoreFault::Timeout) {
                rt::sleep(Duration::from_millis(10)).await;
            }
        };
        rt::timeout(Duration::from_secs(120), has_given_up).await.expect("it waits for the append's lock");
        assert_eq!([APART, "SELECT version FROM @state"].map(|sql| rig.count(sql)), [0, 1003]);
        under_way.send(&slow_append_writes(&slow));
        under_way.commit();
        turn_off_completely(rig).await;
        assert_eq!(["SELECT version FROM @state", "SELECT count(*) FROM @holder"].map(|sql| rig.count(sql)), [3, 0]);

        unaware.append(&partition, 1, 2).await;
        assert_eq!([APART, "SELECT count(*) FROM @body"].map(|sql| rig.count(sql)), [0, 0]);
        assert_whole(rig, &partition, 2).await;
        assert_whole(rig, &slow, 1).await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn turning_on_is_answered_before_the_index_is_built_and_replaces_an_invalid_one() {
    with_brokers(Features::NONE, async |rig, other, database| {
        let partition = rig.partition("q").await;
        rig.append(&partition, 0, 1).await;
        rig.sql(
            "CREATE INDEX segment_of_holder ON @segment (base);
            UPDATE pg_index SET indisvalid = false WHERE indexrelid = '@segment_of_holder'::regclass",
        );
        let reader = Transaction::after("BEGIN; SELECT FROM queen.segment", rig, database).await;
        ask(rig, turn(true)).await;
        ask(other, turn(true)).await;
        let building = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
            AND application_name = 'queen read' AND wait_event = 'virtualxid'";
        rig.until_count(building, 1).await;
        assert!(other.append(&partition, 1, 2).await.is_some());
        assert_eq!(rig.count(APART), 0);
        reader.commit();
        until_state(rig, 1, "open").await;
        other.append(&partition, 2, 3).await;
        assert_eq!(rig.count(APART), 1);
        assert_eq!(rig.count("SELECT count(*) FROM pg_indexes WHERE indexdef LIKE '%segment %(holder, bytes)%'"), 1);
        assert_whole(rig, &partition, 3).await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_role_that_may_not_build_the_index_is_told_the_statement() {
    let database = TestDatabase::new();
    drop(open(&database, Features::NONE));
    let app = database.as_new_role();
    database
        .sql(&format!("GRANT USAGE ON SCHEMA queen TO {0}; GRANT ALL ON ALL TABLES IN SCHEMA queen TO {0}", app.name));
    let init = open(&app, Features::NONE);
    rig::run(async move || {
        let rig = &rig_on(init.start(), &database);
        let refusal = rig.database.query(turn(true)).await.expect_err("no right").to_string();
        assert!(rig.query(LoadControl).await.features.is_empty());
        rig.sql(refusal.split_once("has to run: ").expect("a remedy").1);
        ask(rig, turn(true)).await;
        until_state(rig, 1, "open").await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_restored_dump_has_all_bodies_and_empties_its_tables() {
    let (sender, dumped) = std::sync::mpsc::channel();
    with_broker(async move |rig, database| {
        let partition = rig.partition("q").await;
        rig.append(&partition, 0, 1).await;
        seal_first(rig).await;
        rig.append(&partition, 1, 2).await;
        sender.send((partition, database.dump("queen"))).expect("the test waits");
    });
    let ((partition, dump), database) = (dumped.recv().expect("a dump"), TestDatabase::new());
    database.sql(&dump);
    let init = open(&database, Features::NONE);
    rig::run(async move || {
        let rig = &rig_on(init.start(), &database);
        assert_whole(rig, &partition, 2).await;
        delete(rig, "q").await;
        rig.until_count(FIRST_IS_EMPTY, 1).await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn when_all_tables_are_in_use_the_thinnest_is_cleared_and_opened() {
    with_broker(async |rig, _| {
        let partition = rig.partition("q").await;
        rig.append(&partition, 0, 1).await;
        // The others count as full: they have no tables, and so no size.
        rig.sql(
            "BEGIN; UPDATE @holder SET state = 'sealed';
            INSERT INTO @holder SELECT n, 'sealed' FROM generate_series(2, 64) n;
            INSERT INTO @segment (partition_id, base, next, stamp_us, ahead_us, hashes, data, bytes, holder)
                SELECT gen_random_uuid(), 0, 1, 0, 0, '', '', 9, n FROM generate_series(2, 64) n; COMMIT",
        );
        ask(rig, turn(true)).await;
        until_state(rig, 1, "open").await;
        assert_eq!([FIRST_IS_EMPTY, APART].map(|sql| rig.count(sql)), [1, 63]);
        assert_whole(rig, &partition, 1).await;
    });
}

#[test]
#[ignore = "slow: ./test --full"]
fn the_survivors_of_a_deleted_queue_move_to_another_table_in_an_idle_store() {
    with_brokers(Feature::BodiesApart.into(), async |rig, other, _| {
        let kept = rig.partition("kept").await;
        for name in ["a", "b"] {
            rig.append_mebibytes(&rig.partition(name).await, 0..10).await;
        }
        for base in 0..1500 {
            rig.append(&kept, base, base + 1).await;
        }
        delete(rig, "a").await;
        rig.until_count(APART, 1510).await;
        delete(other, "b").await;
        for _ in 0..120 {
            if rig.count(FIRST_IS_EMPTY) == 0 {
                rt::sleep(Duration::from_secs(1)).await;
            }
        }
        assert_eq!([FIRST_IS_EMPTY, APART, "SELECT count(*) FROM @body_2"].map(|sql| rig.count(sql)), [1, 1500, 1500]);
        assert_whole(rig, &kept, 1024).await;
    });
}
