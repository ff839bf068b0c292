//! What the broker reports about itself: health, status, JSON and Prometheus metrics, and the listing and depth of
//! ephemeral queues. The tests compare totals with traffic that they know exactly.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::common::{self, Broker, eventually};
use serde_json::{Value, json};

#[test]
fn a_broker_with_default_settings_reports_healthy() {
    let broker = Broker::start(&[]);
    let response = broker.connect().get("/health");
    assert_eq!((response.status, response.header("content-type")), (200, Some("application/json")));
    let health = response.json();
    assert_eq!((&health["status"], &health["database"]), (&json!("healthy"), &json!("connected")));
    assert!(health["engine"].is_string() && health["version"].is_string(), "{health}");
}

#[test]
fn status_lists_every_shard_with_its_role_core_and_gauges() {
    let broker = Broker::start(&[]);
    let mut waiting = broker.connect();
    waiting.send_pop("queue=q&wait=true&timeout=300000");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));

    eventually("two connections: the one that waits and the one that asks", || {
        (broker.connections() == 2).then_some(())
    });

    let status = broker.connect().get("/status").json();
    assert_eq!(status["status"], "ok");
    assert!(status["engine"].is_string());
    let shards = status["shards"].as_array().expect("shards");
    let data: Vec<&Value> = shards.iter().filter(|shard| shard["role"] == "data").collect();
    let cpus: Vec<String> = data.iter().map(|shard| shard["cpu"].to_string()).collect();
    assert_eq!(cpus[..cpus.len().min(2)].join(","), common::cpus(2), "a data shard on each core that was named");
    for role in ["mesh", "store"] {
        assert!(shards.iter().any(|shard| shard["role"] == role), "{role} in {status}");
    }
    for gauge in ["connections", "parked"] {
        let sum: u64 = data.iter().map(|shard| shard[gauge].as_u64().expect("a gauge")).sum();
        assert_eq!(status[gauge], sum, "{gauge} over the shards");
    }
}

#[test]
fn metrics_has_the_keys_that_clients_read() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.push_all("q", &[json!(1), json!(2)]);
    client.pop("queue=q&batch=2&autoAck=true");
    let metrics = client.get("/metrics").json();
    for key in [
        "/uptime",
        "/requests/total",
        "/requests/rate",
        "/messages/total",
        "/messages/rate",
        "/database/poolSize",
        "/database/idleConnections",
        "/database/waitingRequests",
        "/memory/rss",
        "/memory/heapTotal",
        "/memory/heapUsed",
        "/memory/external",
        "/memory/arrayBuffers",
        "/cpu/user",
        "/cpu/system",
    ] {
        assert!(metrics.pointer(key).is_some_and(Value::is_number), "{key} in {metrics}");
    }
    assert!(metrics["requests"]["total"].as_u64() >= Some(2), "{metrics}");
    assert!(metrics["memory"]["rss"].as_u64() > Some(0), "{metrics}");
}

/// The samples of a Prometheus page, by name and labels as written there.
struct Page(HashMap<String, f64>);

impl Page {
    fn read(broker: &Broker) -> Self {
        let response = broker.connect().get("/metrics/prometheus");
        assert_eq!(response.status, 200);
        assert_eq!(response.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
        assert_eq!(response.header("cache-control"), Some("no-cache"));
        let mut samples = HashMap::new();
        let mut families: HashMap<&str, &str> = HashMap::new();
        for line in response.text().lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                let (name, kind) = family.split_once(' ').expect("a name and a type");
                assert!(families.insert(name, kind).is_none(), "{name} is a family twice");
            } else if !line.starts_with('#') {
                let (series, value) = line.rsplit_once(' ').expect("a series and a value");
                let name = series.split('{').next().expect("a name");
                let family = ["_bucket", "_sum", "_count"]
                    .iter()
                    .filter_map(|suffix| name.strip_suffix(suffix))
                    .find(|name| families.get(name) == Some(&"histogram"))
                    .unwrap_or(name);
                assert!(families.contains_key(family), "{line} follows the type of its family");
                let value = value.parse().unwrap_or_else(|_| panic!("a number in {line}"));
                assert!(samples.insert(series.to_owned(), value).is_none(), "{series} twice");
            }
        }
        Self(samples)
    }

    fn value(&self, series: &str) -> f64 {
        *self.0.get(series).unwrap_or_else(|| panic!("{series} is not on the page"))
    }

    /// The sum of a family's samples over its labels.
    fn sum(&self, family: &str) -> f64 {
        let prefix = format!("{family}{{");
        let samples: Vec<f64> =
            self.0.iter().filter(|(series, _)| series.starts_with(&prefix)).map(|(_, &value)| value).collect();
        assert!(!samples.is_empty(), "{family} is not on the page");
        samples.iter().sum()
    }
}

#[test]
fn prometheus_counters_match_the_traffic() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.configure("bounded", &json!({ "maxLength": 2, "policy": "dropOldest" }));
    client.configure("retried", &json!({ "retryLimit": 1 }));
    client.push_all("bounded", &[json!(1), json!(2), json!(3), json!(4), json!(5)]);
    client.push("retried", json!("again"));
    let bounded = client.pop("queue=bounded&batch=10");
    assert_eq!(bounded.len(), 2);
    client.ack("bounded", None, &[&bounded[0].id, &bounded[1].id], "completed");
    let retried = client.pop("queue=retried");
    client.ack("retried", None, &[&retried[0].id], "retry");

    let page = Page::read(&broker);
    assert_eq!(page.value(r#"queen_ephemeral_messages_total{verb="pushed"}"#), 6.0);
    assert_eq!(page.value(r#"queen_ephemeral_messages_total{verb="popped"}"#), 3.0);
    assert_eq!(page.value(r#"queen_ephemeral_messages_total{verb="acked"}"#), 2.0);
    assert_eq!(page.value(r#"queen_ephemeral_dropped_total{cause="bounds"}"#), 3.0);
    assert_eq!(page.value(r#"queen_ephemeral_dropped_total{cause="retry"}"#), 1.0);
    assert_eq!(page.value(r#"queen_ephemeral_dropped_total{cause="ttl"}"#), 0.0);
    assert_eq!(page.value("queen_ephemeral_queues"), 2.0);
    assert_eq!(page.value("queen_ephemeral_forwarded_total"), 0.0);
    assert_eq!(page.value("queen_ephemeral_wipes_total"), 0.0);
    assert_eq!(page.value("queen_process_push_requests_total"), 2.0);
    assert_eq!(page.value("queen_process_push_messages_total"), 6.0);
    assert_eq!(page.value("queen_process_pop_requests_total"), 2.0);
    assert_eq!(page.value("queen_process_ack_requests_total"), 2.0);

    let durations = |route: &str| {
        let marker = format!(r#"route="{route}""#);
        let counts = page.0.iter().filter(|(series, _)| {
            series.starts_with("queen_shard_request_duration_seconds_count{") && series.contains(&marker)
        });
        counts.map(|(_, count)| count).sum::<f64>()
    };
    assert_eq!((durations("push"), durations("pop"), durations("ack")), (2.0, 2.0, 2.0));
}

#[test]
fn prometheus_has_gauges_for_the_process_and_for_every_shard() {
    let broker = Broker::start(&[common::TWO_SHARDS]);
    let mut waiting = broker.connect();
    waiting.send_pop("queue=q&wait=true&timeout=300000");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    let page = Page::read(&broker);
    assert!(page.value("queen_process_resident_memory_bytes") > 0.0);
    assert!(page.value("queen_ephemeral_bytes") > 0.0, "the queue of the waiting pop uses memory");
    page.value("queen_uptime_seconds");
    page.value("queen_event_loop_lag_avg_milliseconds");
    assert_eq!(page.value("queen_parked_long_polls"), 1.0);
    assert_eq!(page.sum("queen_shard_parked_pops"), 1.0);
    for family in [
        "queen_shard_requests_total",
        "queen_shard_executor_stalls_total",
        "queen_shard_sleeps_total",
        "queen_shard_foreign_wakes_total",
        "queen_shard_lane_depth",
        "queen_shard_lane_full_total",
        "queen_shard_credits_refused_total",
    ] {
        page.sum(family);
    }
}

#[test]
fn the_parked_gauge_drops_however_a_waiting_pop_ends() {
    let broker = Broker::start(&[]);
    let pop = |queue: &str, timeout_ms: u32| {
        let mut connection = broker.connect();
        connection.send_pop(&format!("queue={queue}&wait=true&timeout={timeout_ms}&autoAck=true"));
        connection
    };
    let mut pushed_to = pop("pushed-to", 300_000);
    let gone = pop("gone", 300_000);
    let mut timed_out = pop("timed-out", 300);
    assert!(timed_out.popped().is_empty());
    eventually("two waiting pops", || (broker.parked() == 2).then_some(()));
    broker.connect().push("pushed-to", json!(1));
    assert_eq!(pushed_to.popped().len(), 1);
    assert_eq!(broker.parked(), 1);
    drop(gone);
    eventually("the end of all waiting pops", || (broker.parked() == 0).then_some(()));
}

#[test]
fn the_listing_shows_each_queue_with_its_counts_and_effective_options() {
    let broker = Broker::start(&[("QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH", "50")]);
    let mut client = broker.connect();
    client.configure("declared", &json!({ "maxLength": 1000, "windowBuffer": { "ms": 20, "count": 3 } }));
    client.push_to("implicit", "one", json!("abc"));
    client.push_to("implicit", "two", json!(12));
    client.pop("queue=implicit&group=g");

    let declared = broker.row("declared").expect("a row");
    assert_eq!(
        declared,
        json!({
            "queue": "declared", "tier": "declared", "depth": 0, "bytes": 0, "partitions": 0, "groups": 0,
            "drops": { "bounds": 0, "ttl": 0, "retry": 0 },
            "options": {
                "maxBytes": 16_777_216, "maxLength": 50, "policy": "reject", "ttlSeconds": 0, "leaseSeconds": 30,
                "retryLimit": 5, "windowBuffer": { "ms": 20, "count": 3 },
            },
        }),
    );
    let implicit = broker.row("implicit").expect("a row");
    let counts: Vec<&Value> =
        ["tier", "depth", "bytes", "partitions", "groups"].iter().map(|key| &implicit[key]).collect();
    // `"abc"` is five bytes with its quotes, and `12` is two.
    assert_eq!(counts, [&json!("implicit"), &json!(2), &json!(7), &json!(2), &json!(1)]);

    let listing = client.get("/api/v1/ephemeral/queues").json();
    assert_eq!(listing["count"], 2);
    assert!(listing["cellBytes"].is_u64(), "{listing}");
}

#[test]
fn a_paginated_listing_shows_every_queue_once() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let mut expected: Vec<String> = (0..250).map(|index| format!("page {index:03}")).collect();
    for queue in &expected {
        client.push(queue, json!(1));
    }
    let mut found = Vec::new();
    let mut target = "/api/v1/ephemeral/queues?limit=40".to_owned();
    loop {
        let page = client.get(&target).json();
        let queues: Vec<String> = page["queues"]
            .as_array()
            .expect("queues")
            .iter()
            .map(|row| row["queue"].as_str().expect("a name").to_owned())
            .collect();
        assert!(queues.len() <= 40, "{} rows", queues.len());
        let Some(last) = queues.last() else { break };
        target = format!("/api/v1/ephemeral/queues?limit=40&after={}", last.replace(' ', "%20"));
        found.extend(queues);
    }
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
    let everything = client.get("/api/v1/ephemeral/queues").json();
    assert_eq!(everything["queues"].as_array().map(Vec::len), Some(250));
}

#[test]
fn depth_counts_pending_messages_per_partition_and_group() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    // Both groups exist before the messages. Otherwise a message would be freed once the only group has consumed it.
    for group in ["fast", "slow"] {
        assert!(client.pop(&format!("queue=q&group={group}")).is_empty());
    }
    for n in 0..3 {
        client.push_to("q", "a", json!(n));
    }
    client.push_to("q", "b", json!("xy"));
    client.pop("queue=q&partition=a&group=fast&batch=2&autoAck=true");
    client.pop("queue=q&partition=a&group=slow&autoAck=true");

    let depth = client.depth("q");
    assert_eq!((&depth["queue"], &depth["group"], &depth["tier"]), (&json!("q"), &Value::Null, &json!("implicit")));
    // Only the first message has been consumed by both groups, and therefore freed.
    assert_eq!(depth["pending"], 3, "{depth}");
    assert_eq!(depth["partitionsPending"], 2, "{depth}");
    assert_eq!(depth["bytes"], 2 + 4, "{depth}");
    let mut partitions = depth["partitions"].as_array().expect("partitions").clone();
    partitions.sort_by_key(|row| row["partition"].to_string());
    assert_eq!(
        partitions,
        [json!({ "partition": "a", "pending": 2, "bytes": 2 }), json!({ "partition": "b", "pending": 1, "bytes": 4 })],
    );
    let pending = |group: &str| {
        let groups = depth["groups"].as_array().expect("groups");
        groups.iter().find(|row| row["group"] == group).unwrap_or_else(|| panic!("{group} in {depth}"))["pending"]
            .clone()
    };
    assert_eq!((pending("fast"), pending("slow")), (json!(2), json!(3)));

    let of_group = client.get("/api/v1/ephemeral/queues/q/depth?group=fast").json();
    assert_eq!((&of_group["group"], &of_group["pending"]), (&json!("fast"), &json!(2)), "{of_group}");
}

#[test]
fn the_depth_of_a_missing_queue_is_404() {
    let broker = Broker::start(&[]);
    let response = broker.connect().get("/api/v1/ephemeral/queues/nowhere/depth");
    assert_eq!(response.failure(), (404, "ephemeral_queue_not_found".to_owned()));
}

/// The kernel can count io_uring polls in flight as disk waits, which would set off alarms on an idle host.
#[test]
fn an_idle_broker_does_not_show_up_as_iowait() {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("a kernel");
    let mut numbers = release.split('.').map(|number| number.parse::<u32>().unwrap_or(0));
    if (numbers.next(), numbers.next()) < (Some(6), Some(15)) {
        return queen_testing::leave_out("Linux before 6.15 counts every sleep in io_uring as iowait");
    }
    let broker = Broker::start(&[]);
    let cpu = common::cpus(1);
    // The core's figure includes what other tests wait for their disk, but with the fault it is never low.
    eventually("half a second with little iowait", || {
        let before = ticks(&cpu);
        std::thread::sleep(Duration::from_millis(500));
        let after = ticks(&cpu);
        (20 * after.iowait.saturating_sub(before.iowait) < after.all.saturating_sub(before.all)).then_some(())
    });
    drop(broker);
}

struct Ticks {
    iowait: u64,
    all: u64,
}

/// The time that a core has spent waiting for disks, and in total.
fn ticks(cpu: &str) -> Ticks {
    let stat = std::fs::read_to_string("/proc/stat").expect("procfs");
    let line = stat.lines().find_map(|line| line.strip_prefix(&format!("cpu{cpu} "))).expect("the core's line");
    let ticks: Vec<u64> = line.split_whitespace().map(|ticks| ticks.parse().expect("a number")).collect();
    Ticks { iowait: ticks[4], all: ticks[..8].iter().sum() }
}

/// Waits until `/metrics/prometheus` has this line.
fn wait_for_metric(broker: &Broker, line: &str) {
    common::eventually(line, || {
        let page = broker.connect().get("/metrics/prometheus");
        page.text().lines().any(|found| found == line).then_some(())
    });
}

#[test]
fn the_metrics_show_what_consumers_of_durable_queues_have_left() {
    let broker = Broker::start(&[("QUEEN_METRICS_QUEUES_MAX", "1")]);
    let mut client = broker.connect();
    for (queue, messages) in [("orders \"eu\"", 3), ("other", 2)] {
        let items = vec![json!({ "queue": queue, "payload": 1 }); messages];
        assert_eq!(client.post("/api/v1/push", json!({ "items": items }).to_string()).status, 201);
    }
    let popped = client.get("/api/v1/pop/queue/orders%20%22eu%22?batch=1&autoAck=true").json();
    assert_eq!(popped["messages"].as_array().map(Vec::len), Some(1), "{popped}");
    assert_eq!(client.get("/api/v1/pop/queue/other?batch=1&autoAck=true").status, 200);
    let named = r#"{queue="orders \"eu\"",group="__QUEUE_MODE__"}"#;
    wait_for_metric(&broker, &format!("queen_durable_pending_messages{named} 2"));
    wait_for_metric(&broker, r#"queen_durable_pending_messages{queue="",group=""} 1"#);
    wait_for_metric(&broker, &format!("queen_durable_dead_letters{named} 0"));
    wait_for_metric(&broker, r#"queen_delivery_seconds_count{kind="durable"} 2"#);
}

#[test]
fn the_metrics_show_how_long_messages_wait_for_their_first_delivery() {
    let broker = Broker::start(&[("QUEEN_EPHEMERAL_LEASE_S", "1")]);
    let mut client = broker.connect();
    let started = Instant::now();
    client.push("q", json!(1));
    std::thread::sleep(Duration::from_millis(35));
    assert_eq!(client.pop("queue=q").len(), 1);
    // The broker's clock counts whole milliseconds.
    let waited_max = started.elapsed() + Duration::from_millis(2);
    assert_eq!(client.pop("queue=q&wait=true&timeout=60000").len(), 1, "the lease is over");
    let bucket = |le: &str| broker.counter(&format!(r#"queen_delivery_seconds_bucket{{kind="ephemeral",le="{le}"}}"#));
    assert_eq!((bucket("0.03"), bucket("+Inf")), (0, 1), "a redelivery is not counted");
    let waited_s = Page::read(&broker).value(r#"queen_delivery_seconds_sum{kind="ephemeral"}"#);
    assert!(waited_s <= waited_max.as_secs_f64(), "{waited_s} s of {waited_max:?}");
}
