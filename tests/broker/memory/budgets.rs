//! The budgets: their sizes under a limit, and what counts against that for requests.

use std::{io::Write, net::TcpStream, thread};

use queen_testing::short_or_long;
use queen_wire::kafka::ErrorCode;
use serde_json::{Deserializer, Value, json};

use super::{KAFKA_ON, Limited, at_once, http::chunked, kafka::join, kafka_address, limited_program, noise};
use crate::common::{Broker, Connection, Database, Issuer, Response, SECRET, eventually, in_s, request, token};

const PUSH: &str = "/api/v1/push";
const CALLS: &str = "/api/v1/ephemeral/requests";
const SMALL_BUDGET: [(&str, &str); 2] =
    [("QUEEN_HTTP_MAX_BUFFERED_BYTES", "4194304"), ("QUEEN_MAX_BODY_BYTES", "4194304")];

fn push_of(bytes: usize) -> String {
    format!(r#"{{"items":[{{"queue":"q","payload":"{}"}}]}}"#, noise(bytes))
}

/// Whether the budget has room for a body of 3 MB. This one is not JSON, so nothing is stored.
fn has_room(broker: &Broker) -> bool {
    let answer = broker.connect().post(PUSH, vec![b'?'; 3_000_000]);
    assert!(answer.status == 400 || answer.text().contains("QUEEN_HTTP_MAX_BUFFERED_BYTES"), "{}", answer.text());
    answer.status == 400
}

/// Waits until what `hold` sends has taken the room, and checks that it returns the room when it is dropped.
fn assert_counts<T>(broker: &Broker, hold: impl Fn() -> T) {
    // The probe may have the room when the other arrives, which is refused then.
    let held = eventually("a budget without room", || {
        let held = hold();
        (0..20).any(|_| !has_room(broker)).then_some(held)
    });
    assert_eq!(broker.connect().post("/api/v1/ack/batch", " ".repeat(100_000) + "{}").status, 200, "small ones pass");
    drop(held);
    wait_for_room(broker);
}

/// A request frees its room only after its answer has left.
fn wait_for_room(broker: &Broker) {
    eventually("room", || has_room(broker).then_some(()));
}

#[test]
fn the_boot_line_and_check_config_show_the_shrunk_budgets() {
    let broker = Limited::start(&[("QUEEN_LOG_CACHE_BYTES", "30000000")]);
    let log = broker.log();
    let line = log.lines().find(|line| line.contains("memory: budgets")).expect("the boot line");
    assert!(line.contains("RLIMIT_DATA allows 476 MiB") && line.contains("QUEEN_LOG_CACHE_BYTES=30000000"), "{line}");
    assert!(!log.contains("do not fit"), "{log}");
    let ephemeral_bytes = broker.setting("QUEEN_EPHEMERAL_MAX_BYTES");
    assert!(ephemeral_bytes < 64 << 20, "{line}");

    let mut check = limited_program();
    check.arg("--check-config").env_clear().env("QUEEN_DATA_CPUS", crate::common::cpus(2));
    let printed = check.env("QUEEN_LOG_CACHE_BYTES", "30000000").output().expect("it runs").stdout;
    assert!(String::from_utf8_lossy(&printed).contains(&format!("QUEEN_EPHEMERAL_MAX_BYTES={ephemeral_bytes}\n")));
    let checked = check.env("QUEEN_LOG_CACHE_BYTES", "900000000").output().expect("it runs");
    assert!(checked.status.success() && String::from_utf8_lossy(&checked.stderr).contains("do not fit"), "{checked:?}");
}

#[test]
fn a_budget_that_cannot_fit_stays_and_is_warned_of() {
    let broker = Limited::start(&[("QUEEN_EPHEMERAL_MAX_BYTES", "900000000")]);
    assert_eq!(broker.setting("QUEEN_EPHEMERAL_MAX_BYTES"), 900_000_000);
    assert!(broker.log().lines().any(|line| line.contains("WARN") && line.contains("the budgets do not fit")));
}

#[test]
fn under_a_data_limit_little_is_mapped_beyond_what_is_in_use() {
    let broker = Limited::start(&[]);
    assert!(broker.mapped_mib() < 88, "{} MiB", broker.mapped_mib());
    assert_eq!(broker.client().post(PUSH, vec![b'?'; 16_000_000]).status, 400);
    assert!(broker.mapped_mib() < 88, "{} MiB", broker.mapped_mib());
}

#[test]
fn under_a_data_limit_the_starts_of_large_kafka_frames_map_about_what_has_arrived() {
    let broker = Limited::start(&[]);
    let start = [&16_000_000_u32.to_be_bytes()[..], &vec![0; 600_000]].concat();
    let _clients = [(); 30].map(|()| {
        let mut client = TcpStream::connect(kafka_address(&broker)).expect("Kafka's port");
        client.write_all(&start).expect("the broker reads");
        client
    });
    let all_read = format!("\nqueen_kafka_buffered_bytes {}\n", 30 * start.len());
    eventually("all to be read", || {
        broker.client().get("/metrics/prometheus").text().contains(&all_read).then_some(())
    });
    assert!(broker.mapped_mib() < 88 + 2 * 18, "{} MiB", broker.mapped_mib());
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn connections_to_postgresql_do_not_keep_the_memory_of_a_large_push() {
    let broker = Limited::start(&[("DATABASE_URL", &Database::new().url), ("QUEEN_LOG_CACHE_BYTES", "1048576")]);
    assert_eq!(broker.client().post(PUSH, push_of(1)).status, 201);
    let before_mib = broker.mapped_mib();
    assert_eq!(broker.client().post(PUSH, push_of(16_000_000)).status, 201);
    eventually("freed buffers", || (broker.mapped_mib() < before_mib + 14).then_some(()));
    assert_eq!(broker.client().post(PUSH, push_of(1)).status, 201);
}

#[test]
fn a_chunked_body_counts_while_it_arrives() {
    let broker = Broker::start(&SMALL_BUDGET);
    let whole = chunked("POST", PUSH, push_of(1_500_000).as_bytes());
    assert_counts(&broker, || {
        let mut client = broker.connect();
        client.send(&whole[..whole.len() - 10]);
        client
    });
}

#[test]
fn a_chunked_body_is_freed_once_it_is_served() {
    let broker = Broker::start(&SMALL_BUDGET);
    let mut idle = broker.connect();
    idle.send(chunked("POST", PUSH, push_of(1_500_000).as_bytes()));
    assert_eq!(idle.response().status, 201);
    wait_for_room(&broker);
}

#[test]
fn a_body_as_large_as_the_budget_is_served() {
    let body = push_of(4_194_304 - push_of(0).len());
    for whole in [request("POST", PUSH, &[], body.as_bytes()), chunked("POST", PUSH, body.as_bytes())] {
        // A broker for each, because the first request may still have its room.
        let broker = Broker::start(&SMALL_BUDGET);
        let mut client = broker.connect();
        client.send(whole);
        assert_eq!(client.response().status, 201);
    }
}

/// Makes inserts into a table wait until `queen.gate` is emptied.
fn close_gate(database: &Database, table: &str) {
    database.sql(&format!(
        "CREATE TABLE queen.gate (); INSERT INTO queen.gate DEFAULT VALUES;
         CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS
         'BEGIN WHILE EXISTS (SELECT FROM queen.gate) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NULL; END';
         CREATE TRIGGER wait BEFORE INSERT ON queen.{table} EXECUTE FUNCTION wait()"
    ));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn large_joins_do_not_pile_up_while_their_coordinator_waits_for_the_store() {
    const METADATA_BYTES: usize = 12_000_000;
    let database = Database::new();
    let broker = Limited::start(&[("DATABASE_URL", &database.url)]);
    close_gate(&database, "kafka_group");
    let codes = thread::scope(|scope| {
        let clients = scope.spawn(|| at_once(|_| join(&broker, METADATA_BYTES)));
        broker.wait_for_log("too many others wait for their coordinators");
        database.sql("DELETE FROM queen.gate");
        clients.join().expect("responses")
    });
    assert!(codes.contains(&ErrorCode::COORDINATOR_NOT_AVAILABLE), "{codes:?}");
    assert_ne!(join(&broker, METADATA_BYTES), ErrorCode::COORDINATOR_NOT_AVAILABLE);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_push_counts_until_it_is_stored() {
    let database = Database::new();
    let broker = Broker::start(&[SMALL_BUDGET[0], SMALL_BUDGET[1], ("DATABASE_URL", &database.url)]);
    assert_eq!(broker.connect().post(PUSH, push_of(1)).status, 201);
    close_gate(&database, "segment");
    // Its items take more memory than its bytes.
    let items = vec![r#"{"queue":"q","payload":1}"#; 10_000].join(",");
    let mut waiting = broker.connect();
    waiting.send(request("POST", PUSH, &[], format!(r#"{{"items":[{items}]}}"#).as_bytes()));
    // No probe before that: it could have the room when the push arrives, which is refused then.
    let at_gate = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
    eventually("the push at the gate", || (!database.sql(at_gate).is_empty()).then_some(()));
    eventually("a budget without room", || (!has_room(&broker)).then_some(()));
    database.sql("DELETE FROM queen.gate");
    assert_eq!(waiting.response().status, 201);
    wait_for_room(&broker);
}

#[test]
fn a_batch_of_calls_needs_half_of_the_budget_free_only_if_other_calls_hold_their_share() {
    let broker = Broker::start(&SMALL_BUDGET);
    let batch_of = |count, timeout_ms| {
        let calls = (0..count).map(|id| json!({"id": id, "queue": "q", "payload": 1, "timeout": timeout_ms}));
        request("POST", CALLS, &[], json!({"requests": Vec::from_iter(calls)}).to_string().as_bytes())
    };
    let status_of_another = || {
        let mut client = broker.connect();
        client.send(batch_of(3000, 1));
        client.response().status
    };
    let mut waiting = broker.connect();
    waiting.send(batch_of(5000, 60_000));
    assert_eq!(broker.connect().get("/api/v1/ephemeral/pop?queue=q&wait=true").json()["messages"][0]["payload"], 1);
    assert_eq!(status_of_another(), 503);
    drop(waiting);
    eventually("room for calls", || (status_of_another() == 200).then_some(()));
}

#[test]
fn kafka_and_http_share_one_budget() {
    let broker = Broker::start(&[&SMALL_BUDGET[..], &KAFKA_ON].concat());
    assert_counts(&broker, || {
        let mut client = TcpStream::connect(kafka_address(&broker)).expect("Kafka's port");
        client.write_all(&[&3_000_000_u32.to_be_bytes()[..], &vec![0; 2_000_000]].concat()).expect("the broker reads");
        client
    });
}

/// Sends the head of a request with a body of 1 MB.
fn send_head(broker: &Broker, method: &str, path: &str, headers: &[(&str, &str)]) -> Connection {
    let mut client = broker.connect();
    client.send(request(method, path, &[headers, &[("content-length", "1000000")]].concat(), b""));
    client
}

#[test]
fn a_large_body_is_not_read_without_a_valid_token() {
    let broker = Broker::start(&[("JWT_ENABLED", "true"), ("JWT_SECRET", SECRET)]);
    for headers in [&[][..], &[("authorization", "Bearer wrong")], &[("expect", "100-continue")]] {
        assert_eq!(send_head(&broker, "PUT", "/api/v1/kv/n/k", headers).response().status, 401, "{headers:?}");
    }
    let open = send_head(&broker, "GET", "/health", &[]).response();
    assert!(open.status == 400 && open.text().contains("at most 65536 bytes"), "{}", open.text());
    let mut endless = broker.connect();
    endless.send(&chunked("POST", PUSH, &[b' '; 200_000])[..190_000]);
    assert_eq!(endless.response().status, 401);

    let bearer = format!("Bearer {}", token(&json!({ "role": "admin", "exp": in_s(600) })));
    let mut client = broker.connect();
    assert_eq!(
        client.request_with("POST", PUSH, &[("authorization", &bearer)], push_of(200_000).as_bytes()).status,
        201
    );
    client.send(request("PUT", "/api/v1/kv/n/k", &[("content-length", "1000000")], b""));
    assert_eq!(client.response().status, 401, "each request is checked");
}

#[test]
fn a_large_body_waits_for_the_key_of_its_token() {
    let issuer = Issuer::start();
    issuer.add_key("new");
    issuer.hold();
    let broker = Broker::start_unhealthy(&[("JWT_ENABLED", "true"), ("JWT_JWKS_URL", &issuer.url())]);
    let bearer = format!("Bearer {}", issuer.token("new", &json!({ "role": "admin", "exp": in_s(600) })));
    let (body, mut client) = (push_of(100_000), broker.connect());
    let whole = request("POST", PUSH, &[("authorization", &bearer)], body.as_bytes());
    client.send(&whole[..10_000]);
    assert!(client.is_silent_for(std::time::Duration::from_millis(200)));
    issuer.release();
    client.send(&whole[10_000..]);
    assert_eq!(client.response().status, 201);
}

#[test]
fn a_redrive_with_millions_of_ids_takes_memory_near_the_size_of_its_body() {
    let broker = Broker::start(&[]);
    let peak_bytes = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("its status");
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        1024 * kib.expect("VmHWM").parse::<usize>().expect("a number")
    };
    let (before_bytes, body) = (
        peak_bytes(),
        format!(r#"{{"queue":"q","ids":[{}""]}}"#, r#""","#.repeat(short_or_long(2_000_000, 5_000_000))),
    );
    let mut client = broker.connect();
    client.set_timeout(crate::memory::ANSWER_TIMEOUT);
    let answer = client.post("/api/v1/dlq/redrive", &body);
    assert!(answer.status == 400 && answer.text().contains("more than 500"), "{}", answer.text());
    assert!(peak_bytes() - before_bytes < 4 * body.len(), "{} bytes", peak_bytes() - before_bytes);
}

#[test]
fn an_error_does_not_repeat_a_long_name() {
    let broker = Broker::start(&[]);
    let name = noise(100_000);
    for (path, body) in [
        ("/api/v1/dlq/redrive", format!(r#"{{"{name}":1}}"#)),
        ("/api/v1/ephemeral/configure", format!(r#"{{"queue":"q","options":{{"{name}":1}}}}"#)),
    ] {
        let answer = broker.connect().post(path, body);
        assert!(answer.status == 400 && answer.body.len() < 2000, "{path}: {} bytes", answer.body.len());
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn long_errors_count_towards_the_size_of_a_page_of_dead_letters() {
    let database = Database::new();
    for settings in [&[][..], &[("DATABASE_URL", &*database.url)]] {
        let broker = Broker::start(settings);
        let mut client = broker.connect();
        client.set_timeout(crate::memory::ANSWER_TIMEOUT);
        for _ in 0..2 {
            assert_eq!(client.post(PUSH, push_of(1)).status, 201);
            let mut message = client.get("/api/v1/pop/queue/q?wait=true").json()["messages"][0].take();
            let [id, partition, lease] = ["transactionId", "partitionId", "leaseId"].map(|name| message[name].take());
            let error = "e".repeat(4_500_000);
            let ack = format!(
                r#"{{"transactionId":{id},"partitionId":{partition},"leaseId":{lease},"status":"dlq","error":"{error}"}}"#
            );
            assert_eq!(client.post("/api/v1/ack", ack).json()[0]["dlq"], true);
        }
        let page = client.get("/api/v1/dlq?queue=q").json();
        assert!(page["total"] == 1 && page["pagination"]["next"].is_string());
    }
}

/// The first of an answer's `entries`. Parsing them all is slow.
fn first_entry(answer: &Response) -> Value {
    let (_, entries) = answer.text().split_once(r#""entries":["#).expect("entries");
    Deserializer::from_str(entries).into_iter().next().expect("an entry").expect("JSON")
}

#[test]
fn answers_of_many_small_items_stay_within_a_part_of_their_budget() {
    const ANSWER_BYTES_MAX: usize = 9 << 20;
    let broker =
        Broker::start(&[("QUEEN_HTTP_MAX_UNSENT_BYTES", "2097152"), ("QUEEN_HTTP_MAX_ANSWER_BYTES", "2097152")]);
    let mut client = broker.connect();
    let push = |client: &mut Connection, queue: &str, partition: &dyn Fn(usize) -> String, count| {
        let items: Vec<_> =
            (0..count).map(|n| json!({ "queue": queue, "partition": partition(n), "payload": 1 })).collect();
        assert_eq!(client.post(PUSH, json!({ "items": items }).to_string()).status, 201);
    };
    let count = short_or_long(5_000, 10_000);
    push(&mut client, "q", &|_| "p".into(), count);
    let group = noise(2000);
    let pop = client.get(&format!("/api/v1/pop/queue/q?batch=10000&subscriptionMode=all&consumerGroup={group}"));
    assert!(pop.status == 200 && pop.body.len() < ANSWER_BYTES_MAX, "a pop of {} bytes", pop.body.len());

    let entries = vec![json!({ "queue": "q", "partition": "p", "offset": 0 }); 1024];
    let fetch = client.post("/api/v1/fetch", json!({ "entries": entries, "maxBytes": 64 << 20 }).to_string());
    assert!(fetch.status == 200 && fetch.body.len() < ANSWER_BYTES_MAX, "a fetch of {} bytes", fetch.body.len());
    assert_eq!(first_entry(&fetch)["records"][count - 1]["offset"], count - 1);

    push(&mut client, "wide", &|n| format!("{n}{group}"), 10);
    let entries = vec![json!({ "queue": "wide" }); 1024];
    let changed = client.post("/api/v1/partitions/changed", json!({ "entries": entries }).to_string());
    assert!(changed.status == 200 && changed.body.len() < ANSWER_BYTES_MAX, "{} bytes", changed.body.len());
    assert!(first_entry(&changed)["next"].is_string(), "the rest is on the next page");
}
