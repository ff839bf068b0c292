//! Brokers with many more shards than this machine has cores.

use crate::common::Broker;

fn with_shards(shards: &str, more: &[(&str, &str)]) -> Broker {
    // Each ring locks some memory, and the tests that run beside this one share the limit.
    let io = if queen_runtime::RUNTIME.has_epoll() { "epoll" } else { "auto" };
    Broker::start_ready(&[&[("QUEEN_DATA_SHARDS", shards), ("QUEEN_IO", io)], more].concat())
}

fn series(broker: &Broker, prefix: &str) -> Vec<String> {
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
