//! Counts the rows that the statements of a job handle, from the plans that `auto_explain` writes to the server's log.

use std::{
    cell::RefCell,
    collections::HashMap,
    fmt::Debug,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
};

use queen_contracts::queries::Query;
use queen_model::store::{Admin, Done, Load, Work};
use queen_storage::job::Job;
use serde_json::Value;

use crate::{cluster::TestDatabase, rig::Rig};

/// A step may handle this many rows for each row that its job is about, and a few more.
const ROWS_PER_ITEM: f64 = 5.0;
const ROWS_EXTRA: f64 = 40.0;

/// The search for compacted topics, which reads all queues, and may come during any job.
const SEARCH: &str = "q.options LIKE $2 ORDER BY q.id LIMIT $3";

/// Runs jobs, and notes those that do more work than their size explains.
pub struct Meter<'a> {
    pub rig: &'a Rig,
    /// The server's log as far as it is checked, and the name of the database. `None` if nothing is measured.
    log: Option<(File, &'a str)>,
    /// The first column of each index.
    first_columns: HashMap<String, String>,
    excess: RefCell<Vec<String>>,
}

impl<'a> Meter<'a> {
    /// Makes the database log all plans. All tests share the log, so a setting in each plan names the database.
    pub fn prepare(database: &TestDatabase) {
        let name = &database.name;
        let settings = [
            "session_preload_libraries = auto_explain",
            "auto_explain.log_min_duration = 0",
            "auto_explain.log_analyze = on",
            "auto_explain.log_timing = off",
            "auto_explain.log_settings = on",
            "auto_explain.log_format = json",
            &format!("search_path = {name}"),
        ];
        database.sql(&settings.map(|setting| format!("ALTER DATABASE {name} SET {setting};")).concat());
    }

    /// Only runs the jobs.
    pub fn idle(rig: &'a Rig) -> Self {
        Self { rig, log: None, first_columns: HashMap::new(), excess: RefCell::default() }
    }

    pub fn new(rig: &'a Rig, database: &'a TestDatabase) -> Self {
        let indexes = database.sql(
            "SELECT c.relname, pg_get_indexdef(c.oid, 1, true) FROM pg_class c
            WHERE c.relkind = 'i' AND c.relnamespace = 'queen'::regnamespace",
        );
        let columns = indexes.lines().map(|line| line.split_once('|').expect("two columns"));
        let first_columns = columns.map(|(index, column)| (index.to_owned(), column.to_owned())).collect();
        let mut log = File::open(database.dir.join("log")).expect("the server's log");
        log.seek(SeekFrom::End(0)).expect("a file");
        Self { log: Some((log, &database.name)), first_columns, ..Self::idle(rig) }
    }

    /// Runs a job that is about `items` rows. It answers for all statements since the job before.
    pub async fn query<Q: Query<Class: Into<Job>> + Debug>(&self, items: u64, query: Q) -> Q::Output {
        let title: String = format!("{query:?}").chars().take(60).collect();
        let output = self.rig.database.query(query).await.unwrap_or_else(|error| panic!("{title}: {error}"));
        self.measure(items, &title);
        output
    }

    fn measure(&self, items: u64, title: &str) {
        if let Some((log, database)) = &self.log {
            let statements = statements(log, database);
            assert!(!statements.is_empty(), "no plan was logged for {title}");
            for statement in statements {
                let mut findings = Vec::new();
                self.check(&statement["Plan"], ROWS_EXTRA + ROWS_PER_ITEM * items as f64, false, &mut findings);
                if !findings.is_empty() {
                    let text = statement["Query Text"].as_str().expect("a text");
                    self.excess.borrow_mut().push(format!("{title}: {findings:#?}\n{text:.200}"));
                }
            }
        }
    }

    /// The same for the log's work, which has to have a number of the log.
    pub async fn work(&self, items: u64, work: Work) -> Done {
        let title: String = format!("{work:?}").chars().take(60).collect();
        let done = self.rig.outcome(self.rig.start(work)).await.unwrap_or_else(|error| panic!("{title}: {error}"));
        self.measure(items, &title);
        done
    }

    /// Loads take turns on two connections, each with its own plans.
    pub async fn load(&self, items: u64, load: Load) {
        self.work(items, Work::Load(load.clone())).await;
        self.work(items, Work::Load(load)).await;
    }

    pub async fn admin(&self, items: u64, admin: Admin) {
        self.work(items, Work::Admin(admin)).await;
    }

    pub fn assert_no_excess(&self) {
        let excess = self.excess.borrow();
        assert!(excess.is_empty(), "{} statements read too much:\n{}", excess.len(), excess.join("\n\n"));
    }

    /// Checks a step of a plan, and those below it.
    fn check(&self, step: &Value, rows_max: f64, is_intersected: bool, findings: &mut Vec<String>) {
        let number = |name: &str| step[name].as_f64().unwrap_or_default();
        // A bitmap also has dead row versions, for as long as other tests' transactions keep them. The heap scan above it
        // counts the live ones, except those that an intersection has dropped.
        let is_counted_above = step["Node Type"] == "Bitmap Index Scan" && !is_intersected;
        let counts = ["Actual Rows", "Rows Removed by Filter", "Rows Removed by Join Filter"];
        let per_loop: f64 = if is_counted_above { 0.0 } else { counts.map(number).iter().sum() };
        let rows = per_loop.max(1.0) * number("Actual Loops");
        if rows > rows_max {
            findings.push(format!("{rows} rows in {} {} {}", step["Node Type"], step["Alias"], step["Index Name"]));
        }
        // Without a condition on its first column, all entries of an index are read. No count of rows shows that.
        if let (Some(index), Some(condition)) = (step["Index Name"].as_str(), step["Index Cond"].as_str())
            && self.first_columns.get(index).is_some_and(|column| !condition.contains(&format!("({column}")))
        {
            findings.push(format!("all of {index} is searched for {condition}"));
        }
        for below in step["Plans"].as_array().into_iter().flatten() {
            self.check(below, rows_max, is_intersected || step["Node Type"] == "BitmapAnd", findings);
        }
    }
}

/// The broker's statements on its tables in the rest of the log. Unlike the test's own, they are not compiled (`jit`).
fn statements(mut log: &File, database: &str) -> Vec<Value> {
    let mut bytes = Vec::new();
    log.read_to_end(&mut bytes).expect("the server's log");
    let text = String::from_utf8_lossy(&bytes);
    // The last entry may be one that another test's statement has not written to its end.
    let parse = |entry| serde_json::Deserializer::from_str(entry).into_iter::<Value>().next()?.ok();
    let statements = text.split(" plan:\n").skip(1).filter_map(parse);
    let is_ours = |statement: &Value| {
        statement["Settings"]["jit"] == "off"
            && statement["Query Text"].as_str().is_some_and(|text| text.contains("queen.") && !text.contains(SEARCH))
    };
    statements.filter(|statement| statement["Settings"]["search_path"] == database && is_ours(statement)).collect()
}
