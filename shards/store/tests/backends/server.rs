//! Tests of what only PostgreSQL can do: lose connections, be unavailable, be shared, and be connected to in several
//! ways.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use queen_contracts::queries::{
    reads::LoadDeclarations,
    writes::{Declare, Undeclare},
};
use queen_ids::QueueKey;
use queen_model::{
    row::PartitionRow,
    store::{Append, Batch, CursorWrite, Done, Load, Loaded, StoreFailure, Work},
};
use queen_runtime as rt;
use queen_store::{
    Database, DatabaseConfig, DatabaseInit, DatabaseOptions, Health, OpenDatabase, PostgresConfig, PostgresError,
    PostgresOptions, SslMode, StoreError,
};
use queen_testing::short_or_long;

use crate::{
    cluster::{TestDatabase, config_for, options},
    rig::{self, Rig, TENANT, append, cursor},
};

pub fn open(config: PostgresConfig) -> OpenDatabase {
    DatabaseInit::open(
        &DatabaseConfig::Postgres(Box::new(config)),
        Path::new("/nonexistent"),
        DatabaseOptions::default(),
    )
    .expect("it opens")
}

pub fn rig_on(database: Database, handle: &TestDatabase) -> Rig {
    let handle = handle.clone();
    Rig::new(database, Box::new(move |sql| handle.sql(sql)), "queen.")
}

/// Commits a segment and reads the partition.
pub async fn push_and_read(rig: &Rig, name: &str) {
    let partition = rig.partition(name).await;
    assert!(rig.append(&partition, 0, 3).await.is_some());
    assert_eq!(rig.partition_now(partition.id).await.map(|row| row.next), Some(3));
}

/// The broker's connections.
const CONNECTIONS: &str = "SELECT count(*) FROM pg_stat_activity a JOIN pg_stat_ssl s USING (pid)
    WHERE a.datname = current_database() AND a.application_name LIKE 'queen %'";

fn check_connection(database: &TestDatabase, config: PostgresConfig, name: &'static str, encrypted: bool) {
    // The server may take a moment to close the connections of the previous broker.
    while database.sql(CONNECTIONS) != "0" {
        std::thread::sleep(Duration::from_millis(20));
    }
    let OpenDatabase { init, declarations, .. } = open(config);
    assert!(declarations.is_some(), "{init:?}");
    let handle = database.clone();
    rig::run(async move || {
        let rig = rig_on(init.start(), &handle);
        push_and_read(&rig, name).await;
        assert!(rig.count(CONNECTIONS) > 0);
        assert_eq!(rig.count(&format!("{CONNECTIONS} AND s.ssl <> {encrypted}")), 0, "{name}");
    });
}

/// Terminates connections that commit, again and again until [`finish`](Self::finish).
struct ConnectionKiller {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<u32>>,
}

impl ConnectionKiller {
    fn start(database: &TestDatabase) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (database, stopped) = (database.clone(), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            let mut cut = 0;
            while !stopped.load(Ordering::Relaxed) {
                // An active one, so that it is terminated in the middle of a statement.
                let ended = database.sql(
                    "SELECT count(pg_terminate_backend(pid)) FROM (
                        SELECT pid FROM pg_stat_activity WHERE datname = current_database()
                        AND application_name = 'queen commit' AND state = 'active' ORDER BY random() LIMIT 1) a",
                );
                cut += ended.parse::<u32>().expect("a number");
            }
            cut
        });
        Self { stop, thread: Some(thread) }
    }

    fn finish(mut self) -> u32 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("it was started").join().expect("no panic")
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn outcomes_of_batches_are_right_when_connections_are_cut() {
    let cuts = short_or_long(10, 100);
    let database = TestDatabase::new();
    let OpenDatabase { init, .. } = open(config_for(&database));
    let handle = database.clone();
    rig::run(async move || {
        let rig = rig_on(init.start(), &handle);
        let queue = rig.queue("q").await;
        let creates = (0..4).map(|at| rig::partition(queue.id, &format!("p{at}"))).collect();
        let mut partitions: Vec<PartitionRow> = Vec::new();
        for created in rig.create(creates).await {
            let queen_model::store::Created::Partition(row) = created else { panic!("a partition") };
            partitions.push(row);
        }
        let mut heads = vec![0_u64; partitions.len()];
        let mut written = 0;
        let mut cut = 0;
        while cut < cuts {
            let killer = ConnectionKiller::start(&handle);
            for _ in 0..short_or_long(20, 100) {
                let jobs: Vec<_> = partitions
                    .iter()
                    .zip(&heads)
                    .map(|(partition, &head)| {
                        let write = CursorWrite {
                            expect: head.checked_sub(1).map(u64::cast_signed),
                            version: head.cast_signed(),
                            needs_append: Some(0),
                            ..cursor(partition, "g", head)
                        };
                        let mut large = append(partition, head, head + 1);
                        large.data = rig::body(head, 100_000);
                        let batch = Batch {
                            behind: None,
                            movable: Vec::new(),
                            may_be_cached: false,
                            is_direct: false,
                            until_us: None,
                            shelves: Vec::new(),
                            appends: vec![large],
                            cursors: vec![write],
                            dead: Vec::new(),
                        };
                        rig.start(Work::Commit(batch))
                    })
                    .collect();
                for (job, head) in jobs.into_iter().zip(&mut heads) {
                    let outcome = rig.outcome(job).await;
                    let Ok(Done::Committed(committed)) = &outcome else { panic!("{outcome:?}") };
                    // There is no other writer, so the batch must be written, and only once.
                    assert!(committed.stamps[0].is_some() && committed.cursors[0], "{committed:?} at {head}");
                    *head += 1;
                    written += 1;
                }
            }
            cut += killer.finish();
            for (partition, &head) in partitions.iter().zip(&heads) {
                let now = rig.partition_now(partition.id).await.expect("there");
                let cursor = rig.cursor_now(partition.id, "g").await.expect("there");
                assert_eq!((now.next, cursor.version), (head, head.cast_signed() - 1));
            }
        }
        assert_eq!(rig.count("SELECT count(*) FROM @segment"), written);
        assert_eq!(rig.database.health(), Health::Connected);
        println!("{written} batches, {cut} connections cut");
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn pipelined_segments_are_written_once_when_connections_are_cut() {
    let cuts = short_or_long(10, 100);
    let database = TestDatabase::new();
    let OpenDatabase { init, .. } = open(config_for(&database));
    let handle = database.clone();
    rig::run(async move || {
        let rig = rig_on(init.start(), &handle);
        let partitions = [rig.partition("one").await, rig.partition("other").await];
        let mut head = 0;
        let mut cut = 0;
        while cut < cuts {
            let killer = ConnectionKiller::start(&handle);
            for _ in 0..short_or_long(40, 200) {
                let chains =
                    partitions.each_ref().map(|partition| rig.start_chain(partition, [head, head + 2, head + 5]));
                for (first, second) in chains {
                    // There is no other writer, so both must be written.
                    let stamps = (rig.appended(first).await, rig.appended(second).await);
                    assert!(stamps.0.is_some() && stamps.1 >= stamps.0, "{stamps:?} at {head}");
                }
                head += 5;
            }
            cut += killer.finish();
            for partition in &partitions {
                assert_eq!(rig.partition_now(partition.id).await.expect("there").next, head);
            }
        }
        assert_eq!(rig.count("SELECT count(*) FROM @segment"), head / 5 * 4);
        println!("{head} messages, {cut} connections cut");
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn two_brokers_on_one_partition_never_both_write_and_never_deadlock() {
    let rounds: u64 = short_or_long(30, 150);
    let database = TestDatabase::new();
    let inits: Vec<_> = (0..2).map(|_| open(config_for(&database)).init).collect();
    let (handle, log) = (database.clone(), database.clone());
    rig::run(async move || {
        let rigs: Vec<_> = inits.into_iter().map(|init| rig_on(init.start(), &handle)).collect();
        let queue = rigs[0].queue("q").await;
        let creates = (0..8).map(|at| rig::partition(queue.id, &format!("p{at}"))).collect::<Vec<_>>();
        let mut partitions: Vec<PartitionRow> = Vec::new();
        for created in rigs[0].create(creates).await {
            let queen_model::store::Created::Partition(row) = created else { panic!("a partition") };
            partitions.push(row);
        }
        for round in 0..rounds {
            // Each broker lists the partitions in a different order; the statement sorts them.
            let batch = |turn: usize| {
                let mut turned = partitions.clone();
                turned.rotate_left((round as usize + turn * 3) % partitions.len());
                Batch {
                    behind: None,
                    movable: Vec::new(),
                    may_be_cached: false,
                    is_direct: false,
                    until_us: None,
                    shelves: Vec::new(),
                    appends: turned.iter().map(|partition| append(partition, round, round + 1)).collect(),
                    cursors: turned
                        .iter()
                        .enumerate()
                        .map(|(at, partition)| CursorWrite {
                            expect: round.checked_sub(1).map(u64::cast_signed),
                            version: round.cast_signed(),
                            needs_append: (at % 2 == 0).then_some(at),
                            ..cursor(partition, "g", round)
                        })
                        .collect(),
                    dead: Vec::new(),
                }
            };
            let jobs: Vec<_> = rigs
                .iter()
                .enumerate()
                .map(|(turn, rig)| (rig.start(Work::Commit(batch(turn))), batch(turn)))
                .collect();
            let mut appended = vec![0; partitions.len()];
            let mut moved = vec![0; partitions.len()];
            for (rig, (job, batch)) in rigs.iter().zip(jobs) {
                let outcome = rig.outcome(job).await;
                let Ok(Done::Committed(committed)) = outcome else { panic!("{outcome:?}") };
                let place = |id| partitions.iter().position(|partition| partition.id == id).expect("one of them");
                for (append, stamp) in batch.appends.iter().zip(&committed.stamps) {
                    appended[place(append.partition)] += u32::from(stamp.is_some());
                }
                for (write, &written) in batch.cursors.iter().zip(&committed.cursors) {
                    moved[place(write.partition)] += u32::from(written);
                }
            }
            assert!(appended.iter().all(|&times| times == 1), "round {round}: {appended:?}");
            assert!(moved.iter().all(|&times| times <= 1), "round {round}: {moved:?}");
            // If a cursor needed an append that lost, neither broker has moved it: do that now.
            for partition in &partitions {
                let now = rigs[0].cursor_now(partition.id, "g").await;
                if now.as_ref().map(|cursor| cursor.version) != Some(round.cast_signed()) {
                    let write = CursorWrite {
                        expect: now.map(|cursor| cursor.version),
                        version: round.cast_signed(),
                        ..cursor(partition, "g", round)
                    };
                    let batch = Batch { cursors: vec![write], ..Batch::default() };
                    assert_eq!(rigs[0].commit(batch).await.cursors, [true]);
                }
            }
        }
    });
    assert!(!log.server_log().contains("deadlock detected"));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn an_open_transaction_holds_back_the_safe_time() {
    let database = TestDatabase::new();
    // The server lists sessions by the user who has logged in, whatever role they act as.
    let name = &database.name;
    database.sql(&format!("CREATE ROLE {name} SUPERUSER; ALTER DATABASE {name} SET role = {name}"));
    let OpenDatabase { init, .. } = open(config_for(&database));
    let handle = database.clone();
    rig::run(async move || {
        let rig = rig_on(init.start(), &handle);
        let partition = rig.partition("q").await;
        // Another client's transaction that has written and stays open.
        let mut open = psql(&handle);
        let sql = "BEGIN; INSERT INTO queen.dropped_partition VALUES (gen_random_uuid(), 0); SELECT 1; SELECT pg_sleep(3600);\n";
        std::io::Write::write_all(open.stdin.as_mut().expect("stdin is piped"), sql.as_bytes()).expect("psql reads");
        let is_open =
            "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%pg_sleep(3600)%' AND backend_xid IS NOT NULL";
        while rig.count(is_open) == 0 {
            rt::sleep(Duration::from_millis(20)).await;
        }
        let stamp_us = rig.append(&partition, 0, 1).await.expect("stored");
        let safe = async || match rig.load(Load::Changed { since_us: i64::MAX, limit: 10_000, queues: None }).await {
            Loaded::Changed { safe_us, .. } => safe_us,
            other => panic!("{other:?}"),
        };
        assert!(safe().await < stamp_us);
        rig.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE '%pg_sleep(3600)%' AND pid <> pg_backend_pid()");
        open.wait().expect("psql ends");
        while safe().await < stamp_us {
            rt::sleep(Duration::from_millis(20)).await;
        }
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_snapshot_holds_back_the_safe_time_only_if_it_may_be_a_brokers() {
    let database = TestDatabase::new();
    let OpenDatabase { init, .. } = open(config_for(&database));
    let handle = database.clone();
    rig::run(async move || {
        let (rig, mut client) = (rig_on(init.start(), &handle), psql(&handle));
        let mut send = |sql: &str| {
            std::io::Write::write_all(client.stdin.as_mut().expect("stdin is piped"), sql.as_bytes())
                .expect("psql reads")
        };
        let times = async || match rig.load(Load::Changed { since_us: i64::MAX, limit: 0, queues: None }).await {
            Loaded::Changed { now_us, safe_us, .. } => (now_us, safe_us),
            other => panic!("{other:?}"),
        };
        send("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1; SET application_name = 'queen commit (held)';\n");
        while rig.count("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'queen commit (held)'") == 0 {
            rt::sleep(Duration::from_millis(20)).await;
        }
        let (held_us, _) = times().await;
        assert!(times().await.1 < held_us);
        send("SET application_name = 'pg_dump';\n");
        while let (now_us, safe_us) = times().await
            && safe_us < held_us
        {
            assert!(now_us < held_us + 60_000_000, "a dump holds it back");
            rt::sleep(Duration::from_millis(20)).await;
        }
        client.wait().expect("psql ends with its input");
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn each_kind_of_change_is_found_alone_and_an_old_horizon_moves_without_any() {
    let database = TestDatabase::new();
    let OpenDatabase { init, .. } = open(config_for(&database));
    let handle = database.clone();
    rig::run(async move || {
        let rig = rig_on(init.start(), &handle);
        let changes = async |since_us| match rig.load(Load::Changed { since_us, limit: 10_000, queues: None }).await {
            Loaded::Changed { now_us, safe_us, partitions, starts, queues, dropped, groups } => {
                (now_us, safe_us, partitions.len() + starts.len() + queues.len() + dropped.len() + groups.len())
            }
            other => panic!("{other:?}"),
        };
        assert!(matches!(changes(1).await, (_, 2.., 0)));
        rig.append(&rig.partition("q").await, 0, 1).await.expect("stored");
        for change in [
            "UPDATE queen.segment SET stamp_us = NOW",
            "UPDATE queen.partition SET changed_us = NOW",
            "UPDATE queen.queue SET changed_us = NOW",
            "INSERT INTO queen.dropped_partition VALUES (gen_random_uuid(), NOW)",
            "INSERT INTO queen.group_change (queue_id, group_name, changed_us) SELECT id, 'g', NOW FROM queen.queue",
        ] {
            let (now_us, ..) = changes(i64::MAX).await;
            assert!(matches!(changes(now_us).await, (_, safe_us, 0) if safe_us == now_us), "before {change}");
            rig.sql(&change.replace("NOW", &now_us.to_string()));
            assert!(matches!(changes(now_us).await, (_, _, 1)), "after {change}");
        }
    });
}

/// A psql client that runs the SQL from its input and prints nothing.
pub fn psql(database: &TestDatabase) -> Child {
    Command::new("psql")
        .args(["-X", "-q", &database.url])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("psql runs")
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn connections_work_over_tcp_and_sockets_with_and_without_tls_and_prepared_statements() {
    let database = TestDatabase::new();
    let certificate = database.dir.join("tls/server.crt");
    let from_url = |url: &str, change: &dyn Fn(&mut PostgresOptions)| {
        let mut options = options();
        change(&mut options);
        PostgresConfig::from_url(url, options).expect("a URL")
    };
    let url = &database.url;
    let by_name = url.replace("127.0.0.1", "localhost");
    check_connection(&database, from_url(url, &|options| options.ssl_mode = SslMode::Disable), "plain", false);
    check_connection(&database, from_url(url, &|options| options.ssl_mode = SslMode::Require), "required", true);
    check_connection(&database, from_url(url, &|options| options.named_statements = Some(false)), "unnamed", true);
    let verifying = |mode, root: &Path| {
        let root: PathBuf = root.to_owned();
        move |options: &mut PostgresOptions| {
            options.ssl_mode = mode;
            options.ssl_root_cert = Some(root.clone());
        }
    };
    check_connection(&database, from_url(url, &verifying(SslMode::VerifyCa, &certificate)), "verify-ca", true);
    check_connection(&database, from_url(&by_name, &verifying(SslMode::VerifyFull, &certificate)), "verify-full", true);
    let by_parameter = format!("{by_name}?sslmode=verify-full&sslrootcert={}", certificate.display());
    check_connection(&database, from_url(&by_parameter, &|_| {}), "by parameter", true);
    let (server, _) = url.split_once('@').expect("a URL with a password");
    let (_, port_and_name) = url.rsplit_once(':').expect("a URL with a port");
    let socket = database.dir.to_str().expect("UTF-8").replace('/', "%2F");
    check_connection(&database, from_url(&format!("{server}@{socket}:{port_and_name}"), &|_| {}), "socket", false);

    // The first host name is not in the certificate, and the other certificate did not sign the server's.
    for refused in [
        from_url(url, &verifying(SslMode::VerifyFull, &certificate)),
        from_url(&by_name, &verifying(SslMode::VerifyFull, &other_certificate(&database.dir))),
        from_url(&by_name, &verifying(SslMode::VerifyCa, &other_certificate(&database.dir))),
    ] {
        let OpenDatabase { init, declarations, .. } = open(refused);
        assert!(declarations.is_none() && format!("{init:?}").contains("certificate"), "{init:?}");
    }
    let missing = from_url(url, &verifying(SslMode::VerifyCa, Path::new("/nonexistent")));
    let error = DatabaseInit::open(
        &DatabaseConfig::Postgres(Box::new(missing)),
        Path::new("/nonexistent"),
        DatabaseOptions::default(),
    );
    assert!(matches!(&error, Err(StoreError::Postgres(PostgresError::Tls(_)))), "{error:?}");
}

/// A certificate that the server does not use.
fn other_certificate(dir: &Path) -> PathBuf {
    let (key, certificate) = (dir.join("other.key"), dir.join("other.crt"));
    if !certificate.exists() {
        let made = Command::new("openssl")
            .args(["req", "-new", "-x509", "-days", "2", "-nodes", "-newkey", "rsa:2048", "-subj", "/CN=other"])
            .args(["-addext", "subjectAltName=DNS:localhost", "-keyout"])
            .arg(key)
            .arg("-out")
            .arg(&certificate)
            .stderr(Stdio::null())
            .status()
            .expect("openssl runs");
        assert!(made.success());
    }
    certificate
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_server_that_is_unavailable_at_boot_is_used_once_it_is_available() {
    let database = TestDatabase::new();
    // The database exists but accepts no connections.
    let name = database.sql("SELECT current_database()");
    let maintenance = TestDatabase { url: database.url.replace(&name, "postgres"), ..database.clone() };
    maintenance.sql(&format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false"));
    let OpenDatabase { init, declarations, .. } = open(config_for(&database));
    assert_eq!(declarations, None);
    let handle = database.clone();
    rig::run(async move || {
        let rig = rig_on(init.start(), &handle);
        assert!(matches!(rig.database.health(), Health::Disconnected(_)));
        let load = Work::Load(Load::Clock);
        assert!(matches!(rig.run(load).await, Err(StoreFailure::Unavailable(_))));
        maintenance.sql(&format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true"));
        while rig.database.health() != Health::Connected {
            rt::sleep(Duration::from_millis(20)).await;
        }
        push_and_read(&rig, "late").await;
        assert_eq!(rig.query(LoadDeclarations).await, []);

        // The server becomes unavailable: a batch waits for some seconds and fails. The next one is written once the
        // server is available again.
        maintenance.sql(&format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false"));
        maintenance.sql(&format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'"));
        let connected = format!("SELECT count(*) FROM pg_stat_activity WHERE datname = '{name}'");
        while maintenance.sql(&connected) != "0" || rig.run(Work::Load(Load::Clock)).await.is_ok() {
            rt::sleep(Duration::from_millis(20)).await;
        }
        let failed = rig.run(Work::Commit(Batch::default())).await;
        assert!(matches!(failed, Err(StoreFailure::Unavailable(_))), "{failed:?}");
        assert!(matches!(rig.database.health(), Health::Disconnected(_)));
        // This blocks the store's executor, so the store is still disconnected when it gets the batch.
        maintenance.sql(&format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true"));
        assert!(matches!(rig.database.health(), Health::Disconnected(_)));
        let waits = rig.start(Work::Commit(Batch::default()));
        assert!(rig.outcome(waits).await.is_ok());
        assert_eq!(rig.database.health(), Health::Connected);
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn declarations_from_the_data_directory_are_imported_once() {
    let database = TestDatabase::new();
    let dir = tempfile::tempdir().expect("a directory");
    let key = QueueKey { tenant: TENANT, queue: "q".into() };
    let declaration = queen_contracts::store::Declaration {
        key: key.clone(),
        options_json: Some("{}".into()),
        updated_at_ms: 0,
        origin: String::new(),
    };
    let in_file =
        DatabaseInit::open(&DatabaseConfig::Sqlite, dir.path(), DatabaseOptions::default()).expect("it opens");
    rig::run(async move || {
        let rig = Rig::new(in_file.init.start(), Box::new(|_| String::new()), "");
        rig.query(Declare { declaration, is_amendment: false }).await;
    });
    let config = DatabaseConfig::Postgres(Box::new(config_for(&database)));
    let boot = || DatabaseInit::open(&config, dir.path(), DatabaseOptions::default()).expect("it opens");
    let taken = boot().declarations.expect("the server is there");
    assert_eq!(taken.iter().map(|declared| &declared.key).collect::<Vec<_>>(), [&key]);
    let init = boot().init;
    rig::run(async move || {
        let rig = Rig::new(init.start(), Box::new(|_| String::new()), "queen.");
        assert!(rig.query(Undeclare { key }).await.0, "it was declared");
    });
    assert_eq!(boot().declarations, Some(Vec::new()), "a removed declaration is not imported again");
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_connection_that_has_read_a_very_large_row_is_closed_afterwards() {
    const LOADERS: &str =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'queen load'";
    Rig::on_postgres(async |rig| {
        let partition = rig.partition("q").await;
        let large = Append { data: rig::body(1, 16 << 20), ..append(&partition, 0, 1) };
        rig.commit(Batch { appends: vec![large], ..Batch::default() }).await;
        // Loads take turns on two connections.
        for _ in 0..2 {
            rig.load(rig::all_segments(partition.id, 0)).await;
        }
        rig.until_count(LOADERS, 0).await;
        push_and_read(rig, "other").await;
    });
}
