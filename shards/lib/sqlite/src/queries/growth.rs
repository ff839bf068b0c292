//! Tests that jobs do not read the rows beside those that they are about. The measure is the number of instructions that
//! SQLite executes.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use queen_contracts::queries::{
    AnyRead, Query,
    reads::{
        CountLetters, GetDepth, GetQueue, ListGroups, ListIdle, ListLags, ListLetters, ListMessages, ListTopics,
        ListUsage, ScanLetterErrors,
    },
};
use queen_ids::TenantId;
use queen_model::{
    browse::MessageList,
    encryption::KeyRing,
    groups::{GroupAction, GroupChange, GroupStep, SeekTarget},
    id::Uuid,
    kafka::{
        groups::{GroupId, GroupJob},
        transactions::{Decision, TransactionJob, TransactionalId},
    },
    key::KeyRange,
    letter::{LetterList, LetterPlace, LetterSelection},
    retention::Retain,
    store::{Admin, Create, Created, Load},
};
use rusqlite::{Connection, Result};

use super::{FileReader, aborted, admin, at_once, create, keys, load, reclaim};
use crate::{
    bodies::{directory::Directory, open_files::OpenFiles, reader::BodyReader},
    file::Sqlite,
};

const TENANT: TenantId = TenantId([1; 16]);

/// The queue `small` has one partition, and `wide` has 5,000. Most other tables have as many rows.
const ROWS: &str = "
    CREATE TEMPORARY TABLE other AS WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT 5000)
        SELECT n, CAST(format('%016d', n) AS BLOB) AS id, x'01010101010101010101010101010101' AS tenant FROM numbers;
    INSERT INTO queue (id, tenant, name, namespace, task, created_us, changed_us, retains, options)
        SELECT id, tenant, CASE n WHEN 1 THEN 'small' WHEN 2 THEN 'wide' ELSE 'other-' || n END, '', '', n, n, 0, '{}'
        FROM other;
    INSERT INTO partition (id, queue_id, name, created_us)
        SELECT id, CAST(format('%016d', min(n, 2)) AS BLOB), n, n FROM other;
    INSERT INTO key_value (tenant, namespace, key, version, value, updated_us)
        SELECT tenant, 'n', 'm' || n, 1, x'31', n FROM other;
    INSERT INTO receipt SELECT tenant, id, 1000 + n FROM other;
    INSERT INTO kafka_group (tenant, name, state, members, generation, protocol_type, written_us)
        SELECT x'02020202020202020202020202020202', n, 'Empty', 0, 0, '', 0 FROM other;
    INSERT INTO durable_usage SELECT id, 1, 1, 1 FROM other";

struct Meter {
    connection: Connection,
    instructions: Arc<AtomicU64>,
    dir: tempfile::TempDir,
}

impl Meter {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut connection = Sqlite::open(dir.path()).unwrap().0.connection;
        connection.execute_batch(ROWS).unwrap();
        let instructions = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&instructions);
        let count = move || {
            counted.fetch_add(1, Ordering::Relaxed);
            false
        };
        connection.progress_handler(1, Some(count)).unwrap();
        Self { connection, instructions, dir }
    }

    fn assert_cheap_read<Q: Query<Class = AnyRead>>(&self, query: Q) -> Q::Output
    where
        AnyRead: From<Q>,
    {
        let bodies = &RefCell::new(BodyReader::new(Arc::new(OpenFiles::new(Directory::of(self.dir.path())))));
        let (read, keys) = (AnyRead::from(query), &KeyRing::default());
        let output = self.assert_cheap(&read, |connection| {
            at_once(read.run(&FileReader { connection, now_us: 1, safe_us: 0, bodies, keys, writers: None }))
        });
        output.take::<Q>()
    }

    /// Reading a row takes at least one instruction, so a job that reads them all fails.
    fn assert_cheap<T>(&self, what: &impl std::fmt::Debug, job: impl FnOnce(&Connection) -> Result<T>) -> T {
        self.instructions.store(0, Ordering::Relaxed);
        let output = job(&self.connection).unwrap();
        let instructions = self.instructions.load(Ordering::Relaxed);
        assert!((1..2500).contains(&instructions), "{instructions} instructions for {what:?}");
        output
    }
}

#[test]
fn a_page_of_keys_reads_no_keys_before_or_after_it() {
    let meter = Meter::new();
    for (prefix, after) in [("a", None), ("m1000", None), ("m", Some("m9")), ("m9", Some("a")), ("\u{10ffff}", None)] {
        let (prefix, after) = (prefix.into(), after.map(Arc::from));
        let range = KeyRange { namespace: "n".into(), prefix, after, limit: 10, keys_only: false };
        meter.assert_cheap(&range, |connection| keys::page(connection, TENANT, &range, 1000, 0));
    }
}

#[test]
fn a_read_of_one_queue_or_partition_reads_no_others() {
    let meter = Meter::new();
    let (tenant, wide, partition) = (TENANT, Arc::<str>::from("wide"), Some(Arc::from("999")));
    let messages = MessageList {
        tenant,
        queue: Some(Arc::clone(&wide)),
        partition: partition.clone(),
        namespace: None,
        task: None,
        status: None,
        from_us: None,
        to_us: None,
        skip: 0,
        limit: 10,
        clearance: Default::default(),
    };
    let after = LetterPlace::default();
    let selection = LetterSelection { tenant, queue: wide, partition, group: None, ids: None, after, until_us: None };
    meter.assert_cheap_read(GetQueue { tenant, queue: "small".into(), max_bytes: usize::MAX });
    meter.assert_cheap_read(ListLags { tenant, queue: Some("small".into()), limit: 10, clearance: Default::default() });
    meter.assert_cheap_read(ListTopics { tenant, id: Some(Uuid(*b"0000000000000001")) });
    meter.assert_cheap_read(ListMessages { list: messages });
    for partition in [selection.partition.clone(), None] {
        let selection = LetterSelection { partition, ..selection.clone() };
        meter.assert_cheap_read(ScanLetterErrors { selection, limit: 10 });
    }
    meter.assert_cheap_read(CountLetters { selection, limit: 10 });
}

#[test]
fn a_page_of_dead_letters_reads_neither_all_partitions_nor_all_letters_of_others() {
    let meter = Meter::new();
    let add = |partition: &str| {
        let sql = format!(
            "DELETE FROM dead_letter;
             INSERT INTO dead_letter SELECT id, CAST(format('%016d', {partition}) AS BLOB), n, 'g', n, '', 0, x'', n FROM other"
        );
        meter.connection.execute_batch(&sql).unwrap();
    };
    let expect = |queue: Option<&str>, after_us: Option<i64>, failed_us: &[i64]| {
        let (queue, after) = (queue.map(Arc::from), after_us.map(|us| (us, Uuid::default())));
        let list = LetterList {
            tenant: TENANT,
            queue,
            group: None,
            after,
            skip: 0,
            limit: 3,
            max_bytes: 99,
            clearance: Default::default(),
        };
        let page = meter.assert_cheap_read(ListLetters { list });
        assert_eq!(page.rows.iter().map(|row| row.failed_us).collect::<Vec<_>>(), failed_us);
    };
    add("n");
    expect(None, None, &[5000, 4999, 4998]);
    expect(Some("wide"), Some(2000), &[1999, 1998, 1997]);
    expect(Some("wide"), Some(4), &[3, 2]);
    add("min(n, 2)");
    expect(Some("small"), None, &[1]);
}

#[test]
fn a_step_removes_the_oldest_dead_letters_of_its_queue_and_reads_no_others() {
    let meter = Meter::new();
    let letters = "INSERT INTO dead_letter
        SELECT id, CAST(format('%016d', 1 + n % 2) AS BLOB), n, 'g', n, '', 0, zeroblob(iif(n = 22, 1 << 20, 1)), n FROM other";
    meter.connection.execute_batch(letters).unwrap();
    let queue = Uuid(*b"0000000000000001");
    let step = Retain { queue, after: 0, age_us: None, consumed_age_us: None, letter_age_us: Some(970), limit: 10 };
    for (resume_after, first_left_us) in [(Some(0), 22), (Some(0), 24), (None, 32)] {
        let retain = |connection: &Connection| super::retain::retain(connection, &step, &mut Vec::new(), 1000);
        assert_eq!(meter.assert_cheap(&step, retain), resume_after);
        let sql = "SELECT min(failed_us) FILTER (WHERE failed_us % 2 = 0), min(failed_us) FROM dead_letter";
        assert_eq!(meter.connection.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?))), Ok((first_left_us, 1)));
    }
}

#[test]
fn a_job_for_a_group_or_a_late_page_reads_no_rows_before_it() {
    let meter = Meter::new();
    let change = |queue: Option<&str>, after: Option<&str>, action| {
        let change = GroupChange { tenant: TENANT, group: "g".into(), queue: queue.map(Arc::from), action };
        Admin::Group(GroupStep { change, after: after.map(Arc::from), limit: 10 })
    };
    let tenant = TenantId([2; 16]);
    let after = Some(GroupId { tenant, name: "99".into() });
    for job in [
        change(Some("wide"), None, GroupAction::Seek { partition: Some("999".into()), to: SeekTarget::End }),
        change(None, Some("other-9"), GroupAction::StartFrom(0, Default::default())),
    ] {
        meter.assert_cheap(&job, |connection| admin::admin(connection, &job, 0, 1));
    }
    meter.assert_cheap_read(ListGroups { tenant, name: Some("999".into()) });
    meter.assert_cheap_read(ListIdle { after, with_offsets_us: Some(0), without_offsets_us: 0 });
    meter.assert_cheap_read(ListUsage { after: Some(TenantId(*b"0000000000004000")), limit: 10 });
}

#[test]
fn a_job_for_a_known_lease_reads_no_other_cursors() {
    let meter = Meter::new();
    let cursors = "INSERT INTO cursor (partition_id, group_name, version, next, run_end, retries, consumed)
        SELECT id, 'g', 1, 0, 0, 0, 0 FROM other";
    meter.connection.execute_batch(cursors).unwrap();
    let (tenant, lease, among) = (TENANT, Uuid([1; 16]), vec![(Uuid(*b"0000000000000001"), Arc::from("g"))]);
    let extend = Admin::Extend { tenant, lease, among: among.clone(), for_us: 1 };
    meter.assert_cheap(&extend, |connection| admin::admin(connection, &extend, 0, 1));
    let check = Load::Lease { tenant, lease, among };
    meter.assert_cheap(&check, |connection| load::load(connection, &check, 0, 0));
}

/// The partition of `small` gets as many segments, each with an aborted transaction.
const TRANSACTIONS: &str = "
    INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, hashes, data)
        SELECT CAST('0000000000000001' AS BLOB), n - 1, n, n, 0, x'', x'' FROM other;
    INSERT INTO segment_visibility SELECT partition_id, base, next, 0, next FROM segment;
    INSERT INTO aborted_range SELECT partition_id, base, base, 1, next FROM segment;
    UPDATE partition SET log_start = 5 WHERE name = '1';
    INSERT INTO kafka_transaction
        SELECT tenant, n, NULL, 1, n, 0, NULL, NULL, 0, n, 0, 1, 'committed', 1, n, n, '[]', '[]' FROM other;
    INSERT INTO kafka_staged_offset SELECT n, tenant, n, id, 0, n, 1, NULL, 0, -1, '' FROM other";

#[test]
fn a_job_reads_no_other_transactions_and_no_older_segments() {
    let meter = Meter::new();
    meter.connection.execute_batch(TRANSACTIONS).unwrap();
    let (tenant, queue, partition) = (TENANT, Arc::<str>::from("small"), Uuid(*b"0000000000000001"));
    let id = TransactionalId { tenant, name: "999".into() };
    let jobs = [
        TransactionJob::Read(vec![id.clone()]),
        TransactionJob::EndOffsets(vec![(id, 1, Decision::Commit)]),
        TransactionJob::Unfinished,
        TransactionJob::List(tenant, Some("99".into())),
    ];
    let action = GroupAction::Seek { partition: None, to: SeekTarget::End };
    let change = GroupChange { tenant, group: "g".into(), queue: Some(Arc::clone(&queue)), action };
    let others = [
        Admin::KafkaGroups(Arc::new(GroupJob::Unstable(GroupId { tenant, name: "99".into() }))),
        Admin::Group(GroupStep { change, after: None, limit: 1 }),
        Admin::Prune { limit: 10 },
    ];
    for job in jobs.map(|job| Admin::KafkaTransactions(Arc::new(job))).into_iter().chain(others) {
        meter.assert_cheap(&job, |connection| admin::admin(connection, &job, 0, 1));
    }
    for job in [Load::Aborted { partition, from: 4990 }, Load::OffsetAt { partition, stamp_us: 4990 }] {
        meter.assert_cheap(&job, |connection| load::load(connection, &job, 0, 0));
    }
    meter.assert_cheap_read(GetDepth { tenant, queue, group: Some("g".into()), max_bytes: usize::MAX });
    meter.assert_cheap(&"reclaim", |connection| reclaim::reclaim(connection, 10, 0));
    meter.assert_cheap(&"ranges of deleted queues", |connection| aborted::remove_dropped(connection, 10));
}

#[test]
fn a_deleted_queue_is_gone_at_once_and_its_rows_go_in_small_steps_also_after_a_restart() {
    let meter = Meter::new();
    let rows = "INSERT INTO cursor (partition_id, group_name, version, next, run_end, retries, consumed)
            SELECT id, 'g', 1, 0, 0, 0, 0 FROM other;
        INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, hashes, data)
            SELECT id, 0, 1, n, 0, x'', x'' FROM other;
        INSERT INTO dead_letter SELECT id, CAST(format('%016d', min(n, 2)) AS BLOB), n, 'g', n, '', 0, x'', n FROM other";
    meter.connection.execute_batch(rows).unwrap();
    meter
        .assert_cheap(&"an empty queue", |connection| reclaim::remove_partitions(connection, *b"0000000000000003", 10));
    let before = meter.connection.total_changes();
    admin::admin(&meter.connection, &Admin::Delete { tenant: TENANT, name: "wide".into() }, 0, 1).unwrap();
    assert!(meter.connection.total_changes() - before < 200);

    let mut connection = Sqlite::open(meter.dir.path()).unwrap().0.connection;
    let connection = connection.transaction().unwrap();
    let (queue, partition) = (Uuid(*b"0000000000000002"), Uuid(*b"0000000000004000"));
    assert_eq!(load::partition_by_id(&connection, partition).unwrap(), None);
    let again = Create::Partition { id: partition, queue, name: "4000".into() };
    assert_eq!(create::create(&connection, &again, 1).unwrap(), Created::Gone);

    let mut before = connection.total_changes();
    while reclaim::remove_dropped(&connection, 50).unwrap() {
        // Four tables, and `dropped_partition` twice.
        assert!(connection.total_changes() - before <= 6 * 50);
        before = connection.total_changes();
    }
    assert!(!reclaim::has_dropped(&connection).unwrap());
    for table in ["partition", "cursor", "segment", "dead_letter"] {
        let count = connection.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0));
        assert_eq!(count, Ok(1), "only the other queue has a {table}");
    }
}

#[test]
fn a_step_on_a_full_disk_takes_the_oldest_segments_of_several_partitions_and_reads_no_others() {
    let meter = Meter::new();
    let rows = "INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, hashes, data)
        SELECT id, base, base + 1, n, 0, x'', x'' FROM other, (SELECT 1 AS base UNION ALL SELECT 0)";
    meter.connection.execute_batch(rows).unwrap();
    assert!(meter.assert_cheap(&"a step", |connection| admin::remove_oldest(connection, TENANT, "wide", 5)));
    let sql =
        "SELECT group_concat(stamp_us || '/' || base, ' ' ORDER BY stamp_us, base) FROM segment WHERE stamp_us < 6";
    assert_eq!(meter.connection.query_row(sql, [], |row| row.get(0)), Ok("1/0 1/1 4/1 5/0 5/1".to_owned()));
    assert!(!admin::remove_oldest(&meter.connection, TENANT, "small", 5).unwrap());
}

#[test]
fn a_long_statement_spends_the_budget_of_its_thread() {
    let dir = tempfile::tempdir().unwrap();
    let connection = Sqlite::open(dir.path()).unwrap().0.connection;
    queen_coop::refill(5000);
    connection.execute_batch(ROWS).unwrap();
    assert!(queen_coop::is_spent());
}
