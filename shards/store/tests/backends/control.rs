//! Tests of switches and grants: over restarts, between brokers, and in the role while the server is unavailable.

use std::{path::Path, time::Duration};

use queen_contracts::{
    Control, ControlAsk, Grant, Switch,
    queries::{
        AnyWrite,
        writes::{ChangeControl, Declare},
    },
    store::{Declaration, StoreAnswer, StoreAsk},
};
use queen_ids::{QueueKey, TenantId};
use queen_model::request::Failure;
use queen_runtime as rt;
use queen_store::{DatabaseConfig, DatabaseInit, DatabaseOptions, StoreConfig};
use queen_testing::TIMEOUT;

use crate::{
    beside::{self, StoreClient},
    cluster::{TestDatabase, config_for},
    rig::{self, Rig},
    server::psql,
};

const TENANT: TenantId = TenantId([7; 16]);
const GRANT: Grant = Grant { enabled: true, max_bytes: Some(9), max_queues: None, max_msgs_per_sec: Some(0) };

fn open(config: &DatabaseConfig, dir: &Path) -> (DatabaseInit, Option<Control>) {
    let opened = DatabaseInit::open(config, dir, DatabaseOptions::default()).expect("it opens");
    (opened.init, opened.control)
}

fn on_server(database: &TestDatabase) -> DatabaseConfig {
    DatabaseConfig::Postgres(Box::new(config_for(database)))
}

/// Starts a broker, makes these changes and stops it.
fn write(config: &DatabaseConfig, dir: &Path, asks: Vec<ControlAsk>) {
    let (init, _) = open(config, dir);
    rig::run(async move || {
        let rig = Rig::new(init.start(), Box::new(|_| String::new()), "");
        for ask in asks {
            let done = rig.query(ChangeControl { ask }).await;
            assert!(matches!(done, Ok((_, true))), "{done:?}");
        }
    });
}

fn switches_and_grants_survive_a_restart(config: &DatabaseConfig, dir: &Path) {
    assert_eq!(open(config, dir).1, Some(Control::default()));
    write(config, dir, vec![ControlAsk::Set(Switch::Ephemeral, false), ControlAsk::PutGrant(TENANT, GRANT)]);
    let kept = Control { ephemeral_enabled: false, grants: [(TENANT, GRANT)].into(), ..Control::default() };
    assert_eq!(open(config, dir).1, Some(kept));
    write(config, dir, vec![ControlAsk::Set(Switch::Ephemeral, true), ControlAsk::RemoveGrant(TENANT)]);
    assert_eq!(open(config, dir).1, Some(Control::default()));
}

#[test]
fn sqlite_keeps_switches_and_grants() {
    let dir = tempfile::tempdir().expect("a directory");
    switches_and_grants_survive_a_restart(&DatabaseConfig::Sqlite, dir.path());
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn postgres_keeps_switches_and_grants() {
    switches_and_grants_survive_a_restart(&on_server(&TestDatabase::new()), Path::new("/nonexistent"));
}

/// Runs `test` beside the store role of a broker on this database.
fn with_store<F: Future<Output = ()> + 'static>(
    database: &TestDatabase,
    reconcile_interval: Duration,
    test: impl FnOnce(StoreClient) -> F + Send + 'static,
) {
    let config = StoreConfig { reconcile_interval, ..beside::config(on_server(database)) };
    beside::run_with_store(config, tempfile::tempdir().expect("a directory").path(), Box::new(|_| {}), test);
}

/// Waits for a version other than `seen`.
async fn next_control(store: &StoreClient, seen: u64) -> (Control, u64) {
    match store.ask_parked(StoreAsk::WatchControl { seen }).await {
        StoreAnswer::Control { control, version, .. } => ((*control).clone(), version),
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn watchers_see_another_brokers_writes_after_the_next_reload() {
    let database = TestDatabase::new();
    let other = database.clone();
    with_store(&database, Duration::from_millis(20), async move |store: StoreClient| {
        assert_eq!(next_control(&store, 0).await, (Control::default(), 1));
        let watching = next_control(&store, 1);
        let writes = vec![ControlAsk::PutGrant(TENANT, GRANT)];
        std::thread::spawn(move || write(&on_server(&other), Path::new("/nonexistent"), writes));
        let granted = Control { grants: [(TENANT, GRANT)].into(), ..Control::default() };
        assert_eq!(watching.await, (granted, 2));
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn requests_time_out_while_the_server_hangs_and_work_again_afterwards() {
    let database = TestDatabase::new();
    let handle = database.clone();
    let request_timeout = Duration::from_secs(4);
    let config = StoreConfig { request_timeout, ..beside::config(on_server(&database)) };
    let test = async move |store: StoreClient| {
        let declare = || {
            let declaration = Declaration {
                key: QueueKey { tenant: TENANT, queue: "q".into() },
                options_json: Some("{}".into()),
                updated_at_ms: 0,
                origin: String::new(),
            };
            store.ask(AnyWrite::from(Declare { declaration, is_amendment: false }).into())
        };
        // On a busy machine a request can time out although the server works.
        let until_declared = async || {
            let declared = async {
                while !matches!(declare().await, StoreAnswer::Queried(result, _) if result.is_ok()) {
                    rt::sleep(Duration::from_millis(20)).await;
                }
            };
            rt::timeout(TIMEOUT, declared).await.expect("a declaration is stored");
        };
        let control = |ask| store.ask(StoreAsk::Control(Box::new(ask)));
        until_declared().await;
        // Another client locks the tables that all requests need.
        let mut holder = psql(&handle);
        let sql =
            "BEGIN; LOCK TABLE queen.ephemeral_queue, queen.ephemeral_quota, queen.switch; SELECT pg_sleep(3600);\n";
        std::io::Write::write_all(holder.stdin.as_mut().expect("stdin is piped"), sql.as_bytes()).expect("psql reads");
        let held = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep(3600)%'";
        while handle.sql(held) != "1" {
            rt::sleep(Duration::from_millis(20)).await;
        }
        let asked =
            [control(ControlAsk::Set(Switch::Ephemeral, false)), control(ControlAsk::Load), control(ControlAsk::Load)];
        // The change may be behind the regular read of the features, which the declaration must not hold up.
        let waiting =
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        while handle.sql(waiting) == "0" {
            rt::sleep(Duration::from_millis(20)).await;
        }
        let declared = declare();
        for asked in asked {
            let answer = asked.await;
            assert!(matches!(answer, StoreAnswer::Unavailable(_)), "{answer:?}");
        }
        assert!(
            matches!(declared.await, StoreAnswer::Queried(result, _) if matches!(*result, Err(Failure::Unavailable(_))))
        );
        handle.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep(3600)%'");
        holder.wait().expect("psql ends");
        // The server still runs the job that it had already, and watchers see the result.
        let (control, _) = next_control(&store, 1).await;
        assert!(!control.ephemeral_enabled);
        until_declared().await;
    };
    beside::run_with_store(config, tempfile::tempdir().expect("a directory").path(), Box::new(|_| {}), test);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn writes_fail_while_the_server_is_unavailable_and_watchers_are_answered_afterwards() {
    let database = TestDatabase::new();
    let name = database.sql("SELECT current_database()");
    let maintenance = TestDatabase { url: database.url.replace(&name, "postgres"), ..database.clone() };
    let let_in = {
        let name = name.clone();
        move |allowed: bool| maintenance.sql(&format!("ALTER DATABASE {name} ALLOW_CONNECTIONS {allowed}"))
    };
    write(&on_server(&database), Path::new("/nonexistent"), vec![ControlAsk::PutGrant(TENANT, GRANT)]);
    let_in(false);
    with_store(&database, Duration::from_secs(3600), async move |store: StoreClient| {
        for ask in [ControlAsk::Set(Switch::Ephemeral, false), ControlAsk::Load] {
            let answer = store.ask(StoreAsk::Control(Box::new(ask))).await;
            assert!(matches!(answer, StoreAnswer::Unavailable(_)), "{answer:?}");
        }
        // Nothing was read yet, so a shard that has no version waits.
        let watching = store.ask_parked(StoreAsk::WatchControl { seen: 0 });
        assert_eq!(store.unanswered(), 1);
        let_in(true);
        let granted = Control { grants: [(TENANT, GRANT)].into(), ..Control::default() };
        match watching.await {
            StoreAnswer::Control { control, version, changed } => {
                assert_eq!((&*control, version, changed), (&granted, 1, false))
            }
            other => panic!("{other:?}"),
        }
        // A write that failed was not executed later.
        let answer = store.ask(StoreAsk::Control(Box::new(ControlAsk::Set(Switch::Ephemeral, false)))).await;
        assert!(matches!(answer, StoreAnswer::Control { version: 2, changed: true, .. }), "{answer:?}");
    });
}
