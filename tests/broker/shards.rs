//! Brokers with many more shards than this machine has cores.

use std::process::Command;

use crate::common::{Broker, Connection, eventually, payloads};

pub fn with_shards(shards: &str, more: &[(&str, &str)]) -> Broker {
    // Each ring locks some memory, and the tests that run beside this one share the limit.
    let io = if queen_runtime::RUNTIME.has_epoll() { "epoll" } else { "auto" };
    Broker::start_ready(&[&[("QUEEN_DATA_SHARDS", shards), ("QUEEN_IO", io)], more].concat())
}

pub fn series(broker: &Broker, prefix: &str) -> Vec<String> {
    let page = broker.connect().get("/metrics/prometheus");
    page.text().lines().filter(|line| line.starts_with(prefix)).map(str::to_owned).collect()
}

#[test]
fn an_idle_broker_with_128_shards_is_small_and_serves_queues_on_all_of_them() {
    let broker = with_shards("128", &[]);
    assert_eq!(series(&broker, "queen_shard_queues{").len(), 128);
    // The program itself is much larger in a debug build.
    let bytes = broker.resident_bytes() - with_shards("1", &[]).resident_bytes();
    let count = series(&broker, "queen_").len();
    assert!(count <= 10_000 && bytes <= 128 << 20, "{count} series, {bytes} bytes");
    let (mut producer, mut consumer) = (broker.connect(), broker.connect());
    for queue in 0..500 {
        let push = format!(r#"{{"queue":"q{queue}","messages":[{{"payload":{queue}}}]}}"#);
        assert_eq!(producer.post("/api/v1/ephemeral/push", push).status, 201);
        let popped = consumer.get(&format!("/api/v1/ephemeral/pop?queue=q{queue}&autoAck=true"));
        assert_eq!(popped.json()["messages"][0]["payload"], queue);
    }
}

#[test]
fn lanes_are_all_listed_up_to_16_shards_and_can_be_summed() {
    let lanes = |shards, more| series(&with_shards(shards, more), "queen_shard_lane_full_total");
    assert_eq!(lanes("16", &[]).len(), 16 * 15);
    assert_eq!(lanes("17", &[]).len(), 0);
    let summed = lanes("17", &[("QUEEN_METRICS_SUM_LANES", "true")]);
    assert_eq!((summed.len(), &*summed[16]), (17, r#"queen_shard_lane_full_total{shard="16"} 0"#));
}

/// The numbers of the shards that have connections.
fn shards_with_connections(client: &mut Connection) -> Vec<u64> {
    let status = client.get("/status").json();
    let shards = status["shards"].as_array().unwrap().iter().filter(|shard| shard["connections"].as_u64() > Some(0));
    shards.map(|shard| shard["shard"].as_u64().unwrap()).collect()
}

#[test]
fn connections_move_to_the_shard_of_their_queue_and_lose_no_request() {
    let settings = [("QUEEN_DATA_SHARDS", "3")];
    for broker in [Broker::start(&settings), Broker::start_tls(&settings)] {
        let (mut clients, mut number) = (Vec::from_iter((0..12).map(|_| broker.connect())), 0);
        eventually("all connections on one shard", || {
            for client in &mut clients {
                number += 1;
                client.push("q", number.into());
                assert_eq!(payloads(&client.pop("queue=q&autoAck=true")), [number]);
            }
            (shards_with_connections(&mut clients[0]).len() == 1).then_some(())
        });
        assert_eq!(broker.connections(), 12 + 1);
    }
}

#[test]
fn more_shards_than_the_memory_limit_allows_are_refused() {
    let mut check = Command::new("prlimit");
    check.args(["--data=134217728", env!("CARGO_BIN_EXE_queen"), "--check-config"]).env_clear();
    let checked = check.env("QUEEN_DATA_SHARDS", "64").output().unwrap();
    let said = String::from_utf8_lossy(&checked.stderr);
    assert!(!checked.status.success() && said.contains("64 shards do not fit a memory limit of 128 MiB"), "{said}");
}
