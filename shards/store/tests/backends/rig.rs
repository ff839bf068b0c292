//! A database under test, with short forms for jobs.

use std::{
    cell::RefCell,
    collections::HashMap,
    env,
    future::poll_fn,
    ops::Range,
    path::Path,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use queen_contracts::queries::{Output, Query, reads::CountQueues};
use queen_ids::TenantId;
use queen_model::{
    id::{PartitionId, QueueId, Uuid},
    options::QueueOptions,
    row::{CursorRow, Failures, PartitionRow, QueueRow},
    segment::Format,
    spans::Spans,
    store::{
        Admin, AdminOutcome, Append, Batch, Committed, Create, Created, CursorWrite, Done, Load, Loaded,
        SEGMENTS_PER_LOAD, StoreFailure, Work,
    },
    stored::StoredBody,
};
use queen_runtime::{self as rt, Driver, Executor, ExecutorOptions};
use queen_storage::job::Job;
use queen_store::{Database, DatabaseConfig, DatabaseInit, DatabaseOptions, FileOptions};
use queen_testing::{Random, TIMEOUT};

use crate::{
    cluster::{TestDatabase, config_for},
    mode::{Mode, Switcher},
};

/// The tenant of most tests.
pub const TENANT: TenantId = TenantId([1; 16]);

/// Bytes in a mebibyte.
pub const MIB: u64 = 1 << 20;

/// The size of the records in the body of an [`append`]: just enough for it to go apart.
pub const BODY_BYTES: usize = 1536;

/// The size of such a body, with its header.
pub const SEGMENT_BYTES: u64 = BODY_BYTES as u64 + 4;

/// Adds up the sizes of all bodies, wherever they lie.
pub const STORED_BYTES: &str = "SELECT sum(coalesce(bytes, length(data))) FROM @segment";

/// Runs SQL on a separate connection and returns the first value of the first row.
type RunSql = Box<dyn Fn(&str) -> String + Send>;

/// A function of the suite. As a type of its own, each would have the rig and the executor compiled once more.
pub type SuiteTest = fn(&Rig) -> Pin<Box<dyn Future<Output = ()> + '_>>;

/// A database under test, used by one task.
pub struct Rig {
    /// The database.
    pub database: Database,
    last_job: RefCell<u64>,
    done: RefCell<HashMap<u64, Result<Output, StoreFailure>>>,
    run_sql: RunSql,
    switcher: Switcher,
    /// The prefix for names of tables.
    pub schema: &'static str,
}

impl Rig {
    /// A rig around a database.
    pub fn new(database: Database, run_sql: RunSql, schema: &'static str) -> Self {
        let switcher = Switcher::new(Mode::Off);
        Self { database, last_job: RefCell::new(0), done: RefCell::default(), run_sql, switcher, schema }
    }

    /// Runs a test on SQLite.
    pub fn on_sqlite(test: impl AsyncFnOnce(&Rig) + Send + 'static) {
        Self::on_sqlite_in(async move |rig, _| test(rig).await);
    }

    /// The same in a mode.
    pub fn on_sqlite_with(mode: Mode, test: SuiteTest) {
        Self::on_sqlite_with_in(mode, async move |rig, _| test(rig).await);
    }

    /// The same for a test that looks at the data directory.
    pub fn on_sqlite_in(test: impl AsyncFnOnce(&Rig, &Path) + Send + 'static) {
        Self::on_sqlite_with_in(Mode::Off, test);
    }

    fn on_sqlite_with_in(mode: Mode, test: impl AsyncFnOnce(&Rig, &Path) + Send + 'static) {
        let dir = tempfile::tempdir().expect("a directory");
        // Every large body goes apart, and a test fills several files.
        let files = FileOptions { file_bytes: 256 << 10, group_bytes: 0, ..FileOptions::default() };
        let options = DatabaseOptions { features: mode.features(), files, ..DatabaseOptions::default() };
        let opened = DatabaseInit::open(&DatabaseConfig::Sqlite, dir.path(), options).expect("it opens");
        let file = dir.path().join(queen_store::DATABASE_FILE);
        let run_sql: RunSql = Box::new(move |sql| {
            let connection = rusqlite::Connection::open(&file).expect("it opens again");
            connection.busy_timeout(TIMEOUT).expect("a number");
            if sql.starts_with("SELECT") {
                let count: i64 = connection.query_row(sql, [], |row| row.get(0)).expect("a row");
                return count.to_string();
            }
            connection.execute_batch(sql).expect("SQL");
            String::new()
        });
        run(async move || {
            let rig = Rig::new(opened.init.start(), run_sql, "");
            rig.run_test(mode, async |rig| test(rig, dir.path()).await).await;
        });
    }

    /// Runs a test on PostgreSQL.
    pub fn on_postgres(test: impl AsyncFnOnce(&Rig) + Send + 'static) {
        Self::on_postgres_in_mode(Mode::Off, test);
    }

    /// The same in a mode.
    pub fn on_postgres_with(mode: Mode, test: SuiteTest) {
        Self::on_postgres_in_mode(mode, async move |rig| test(rig).await);
    }

    fn on_postgres_in_mode(mode: Mode, test: impl AsyncFnOnce(&Rig) + Send + 'static) {
        let database = TestDatabase::new();
        let config = DatabaseConfig::Postgres(Box::new(config_for(&database)));
        let options = DatabaseOptions { features: mode.features(), ..DatabaseOptions::default() };
        let opened = DatabaseInit::open(&config, Path::new("/nonexistent"), options).expect("it opens");
        assert!(opened.declarations.is_some(), "{:?}", opened.init);
        let run_sql: RunSql = Box::new(move |sql| database.sql(sql));
        run(async move || Rig::new(opened.init.start(), run_sql, "queen.").run_test(mode, test).await);
    }

    async fn run_test(mut self, mode: Mode, test: impl AsyncFnOnce(&Rig)) {
        self.switcher = Switcher::new(mode);
        test(&self).await;
        self.switcher.finish(&self).await;
    }

    /// Starts work for the log, and returns the number of its job.
    pub fn start(&self, work: Work) -> u64 {
        let mut last = self.last_job.borrow_mut();
        *last += 1;
        self.database.start(*last, work.into());
        *last
    }

    /// Waits for the outcome of a job.
    pub async fn outcome(&self, job: u64) -> Result<Done, StoreFailure> {
        poll_fn(|cx| {
            loop {
                if let Some(outcome) = self.done.borrow_mut().remove(&job) {
                    return Poll::Ready(outcome.map(Output::take::<Work>));
                }
                match self.database.poll_done(cx) {
                    Poll::Ready(outcomes) => self.done.borrow_mut().extend(outcomes),
                    Poll::Pending => return Poll::Pending,
                }
            }
        })
        .await
    }

    /// Runs work for the log.
    pub async fn run(&self, work: Work) -> Result<Done, StoreFailure> {
        self.switcher.run(self, work).await
    }

    /// Commits a batch.
    pub async fn commit(&self, batch: Batch) -> Committed {
        match self.run(Work::Commit(batch)).await {
            Ok(Done::Committed(committed)) => committed,
            other => panic!("not committed: {other:?}"),
        }
    }

    /// Loads rows.
    pub async fn load(&self, load: Load) -> Loaded {
        match self.run(Work::Load(load)).await {
            Ok(Done::Loaded(loaded)) => loaded,
            other => panic!("not loaded: {other:?}"),
        }
    }

    /// Creates rows.
    pub async fn create(&self, creates: Vec<Create>) -> Vec<Created> {
        match self.run(Work::Create(creates)).await {
            Ok(Done::Created(created)) => created,
            other => panic!("not created: {other:?}"),
        }
    }

    /// Runs an administrative job.
    pub async fn admin(&self, admin: Admin) -> AdminOutcome {
        match self.run(Work::Admin(admin)).await {
            Ok(Done::Admin(done)) => done,
            other => panic!("not done: {other:?}"),
        }
    }

    /// Starts a query at once, and returns a future of its output.
    pub fn query<Q: Query<Class: Into<Job>>>(&self, query: Q) -> impl Future<Output = Q::Output> + use<Q> {
        let result = self.database.query(query);
        async { result.await.unwrap_or_else(|failure| panic!("{}: {failure}", std::any::type_name::<Q>())) }
    }

    /// Runs SQL on a separate connection; `@` stands for the prefix of tables.
    pub fn sql(&self, sql: &str) {
        self.run_sql(sql);
    }

    /// The number that a query returns on a separate connection.
    pub fn count(&self, sql: &str) -> u64 {
        self.run_sql(sql).parse().expect("a number")
    }

    fn run_sql(&self, sql: &str) -> String {
        if !self.database.is_shared() {
            // A read waits until the database has the commits of the journal. Other threads run it.
            let mut read = pin!(self.database.query(CountQueues { limit: 1 }));
            while read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                thread::sleep(Duration::from_micros(100));
            }
        }
        (self.run_sql)(&sql.replace('@', self.schema))
    }

    /// Waits until a query returns this number.
    pub async fn until_count(&self, sql: &str, count: u64) {
        for _ in 0..3000 {
            let started = std::time::Instant::now();
            if self.count(sql) == count {
                return;
            }
            // The query blocks the store's executor, which has to get its share on a busy machine.
            rt::sleep(started.elapsed().max(Duration::from_millis(10))).await;
        }
        panic!("{sql} does not return {count}");
    }

    /// Creates a queue with default options.
    pub async fn queue(&self, name: &str) -> QueueRow {
        let created = self.create(vec![queue(name)]).await;
        let Some(Created::Queue(row, _)) = created.into_iter().next() else { panic!("a queue") };
        row
    }

    /// Creates a queue with one partition.
    pub async fn partition(&self, name: &str) -> PartitionRow {
        let queue = self.queue(name).await;
        let created = self.create(vec![partition(queue.id, "Default")]).await;
        let Some(Created::Partition(row)) = created.into_iter().next() else { panic!("a partition") };
        row
    }

    /// Appends one segment and returns its timestamp.
    pub async fn append(&self, partition: &PartitionRow, base: u64, next: u64) -> Option<i64> {
        let batch = Batch { appends: vec![append(partition, base, next)], ..Batch::default() };
        self.commit(batch).await.stamps[0]
    }

    /// Appends a segment of 1 MiB at each of these offsets.
    pub async fn append_mebibytes(&self, partition: &PartitionRow, offsets: Range<u64>) {
        for base in offsets {
            let large = Append { data: body(base, MIB as usize), ..append(partition, base, base + 1) };
            self.commit(Batch { appends: vec![large], ..Batch::default() }).await.stamps[0].expect("stored");
        }
    }

    /// Appends two segments without waiting in between. The second follows the first. Returns their timestamps.
    pub async fn chain(&self, partition: &PartitionRow, ends: [u64; 3]) -> (Option<i64>, Option<i64>) {
        let (first, second) = self.start_chain(partition, ends);
        (self.appended(first).await, self.appended(second).await)
    }

    /// The same without waiting at all. Returns the numbers of the jobs.
    pub fn start_chain(&self, partition: &PartitionRow, [base, middle, next]: [u64; 3]) -> (u64, u64) {
        let first = append(partition, base, middle);
        let follows = Some(first.mark);
        let second = Append { follows, ..append(partition, middle, next) };
        let first = self.start(Work::Commit(Batch { appends: vec![first], ..Batch::default() }));
        let batch = Batch { behind: Some(first), appends: vec![second], ..Batch::default() };
        (first, self.start(Work::Commit(batch)))
    }

    /// Waits for a batch of one segment and returns its timestamp.
    pub async fn appended(&self, job: u64) -> Option<i64> {
        match self.outcome(job).await {
            Ok(Done::Committed(committed)) => committed.stamps[0],
            other => panic!("not committed: {other:?}"),
        }
    }

    /// The current row of a partition.
    pub async fn partition_now(&self, id: PartitionId) -> Option<PartitionRow> {
        match self.load(Load::PartitionById(id)).await {
            Loaded::PartitionById(found) => found.map(|(row, _, _)| row),
            other => panic!("{other:?}"),
        }
    }

    /// The current row of a cursor.
    pub async fn cursor_now(&self, partition: PartitionId, group: &str) -> Option<CursorRow> {
        match self.load(Load::Cursor { partition, group: group.into() }).await {
            Loaded::Cursor(cursor) => cursor,
            other => panic!("{other:?}"),
        }
    }
}

/// Runs a test on an executor and propagates its panic. With `QUEEN_TEST_EPOLL`, that has no ring.
pub fn run<F: Future<Output = ()> + 'static>(test: impl FnOnce() -> F + Send + 'static) {
    // With one type for all tests, the executor is compiled once.
    let test: Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send> = Box::new(|| Box::pin(test()));
    let driver = env::var_os("QUEEN_TEST_EPOLL").map(|_| Driver::Epoll);
    let executor = Executor::spawn("store-test", ExecutorOptions { driver, ..ExecutorOptions::default() }, test)
        .expect("an executor");
    executor.join().expect("the test passes");
}

/// A unique number.
fn number() -> u64 {
    use std::sync::atomic::{AtomicU64, Ordering};
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

/// A unique id.
pub fn id() -> Uuid {
    Uuid::v7(1_700_000_000_000, u128::from(number()))
}

/// Creates a queue with default options.
pub fn queue(name: &str) -> Create {
    Create::Queue {
        id: id(),
        tenant: TENANT,
        name: name.into(),
        namespace: "ns".into(),
        task: "task".into(),
        options: QueueOptions::implicit(),
    }
}

/// Creates a partition.
pub fn partition(queue: QueueId, name: &str) -> Create {
    Create::Partition { id: id(), queue, name: name.into() }
}

/// Appends a segment.
pub fn append(partition: &PartitionRow, base: u64, next: u64) -> Append {
    Append {
        partition: partition.id,
        queue: partition.queue,
        base,
        next,
        floor_us: 0,
        ahead_us: 5,
        tail: Vec::new(),
        time_max_ms: None,
        visibility: None,
        aborted: Vec::new(),
        has_only_markers: false,
        mark: number().cast_signed(),
        follows: None,
        hashes: base.to_le_bytes().to_vec(),
        data: body(base, BODY_BYTES),
    }
}

/// A body whose records have this size and cannot be compressed.
pub fn body(seed: u64, bytes: usize) -> StoredBody {
    let (mut random, mut records) = (Random::new(seed), Vec::with_capacity(bytes + 8));
    while records.len() < bytes {
        records.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    records.truncate(bytes);
    StoredBody::plain(Format::Records, vec![records.into()])
}

/// Loads as many segments as a load may.
pub fn all_segments(partition: PartitionId, from: u64) -> Load {
    Load::Segments { partition, from, max_bytes: u32::MAX, limit: SEGMENTS_PER_LOAD }
}

/// Creates a cursor at an offset.
pub fn cursor(partition: &PartitionRow, group: &str, next: u64) -> CursorWrite {
    CursorWrite {
        partition: partition.id,
        group: Arc::from(group),
        expect: None,
        version: 1,
        needs_append: None,
        next,
        run_end: next,
        lease: None,
        failures: Failures::default(),
        consumed: next,
        spans: Spans::NONE,
    }
}
