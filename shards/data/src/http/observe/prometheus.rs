//! `/metrics/prometheus`: the families of metrics.

use std::{collections::BTreeMap, fmt::Display, sync::atomic::Ordering};

use queen_contracts::{
    mesh::{Counts, Report},
    observation::{StoreObservation, TimeHistogram},
};
use queen_listener::kafka::KafkaObservation;
use queen_rembus::router::Load;
use queen_wire::kafka::Api;

use super::{
    exposition::Page, long_polls, meters::MetersReport, parts::PartsReport, process, queues,
    transactions::TransactionReport,
};
use crate::{
    http::routes::Route,
    shard::{
        error::Code,
        key_counters::{KeyOpKind, KeyOutcome},
        metrics::{BUCKETS_US, DropReason, Observation},
        node::Node,
    },
};

/// The whole page.
pub(super) fn render(
    node: &Node,
    shards: &[Observation],
    mesh: &Report,
    store: &StoreObservation,
    transactions: &TransactionReport,
    parts: &PartsReport,
    meters: MetersReport,
) -> String {
    let mut page = Page { text: String::with_capacity(16 * 1024) };
    process_families(&mut page, node, shards);
    edge_families(&mut page, node, shards);
    durable_families(&mut page, node, shards);
    store_times(&mut page, store);
    parts.write_families(&mut page);
    queues::delivery_times(&mut page, shards, store);
    queues::backlogs(&mut page, node, &store.backlogs);
    meters.write_families(&mut page, shards);
    ephemeral_families(&mut page, node, shards);
    rembus_families(&mut page, shards);
    kafka_families(&mut page, shards);
    kafka_request_durations(&mut page, shards);
    transactions.write_families(&mut page);
    mesh_families(&mut page, mesh);
    shard_families(&mut page, shards);
    busy_times(&mut page, node);
    long_polls::write_families(&mut page);
    lane_families(&mut page, shards, node.config.sums_lane_metrics);
    request_durations(&mut page, shards);
    page.text
}

fn total(shards: &[Observation], of: impl Fn(&Observation) -> u64) -> u64 {
    shards.iter().map(of).sum()
}

fn process_families(page: &mut Page, node: &Node, shards: &[Observation]) {
    let sum = |of: fn(&Observation) -> u64| total(shards, of);
    let requests = |names: &[&str]| -> u64 {
        let routes = shards.iter().flat_map(|shard| &shard.routes);
        routes.filter(|times| names.contains(&Route::ALL[times.route].name())).map(|times| times.count).sum()
    };
    page.single("queen_uptime_seconds", "Seconds since the broker started.", node.boot.elapsed().as_secs());
    page.single("queen_process_resident_memory_bytes", "Resident memory of the process.", process::resident_bytes());
    let durable_pops: &[&str] = &["durable_pop", "durable_pop_wait"];
    let verbs = [
        ("push", vec!["push", "durable_push"], sum(|shard| shard.engine.pushed + shard.counters.durable_pushed)),
        (
            "pop",
            [&["pop", "pop_wait"], durable_pops].concat(),
            sum(|shard| shard.engine.popped + shard.counters.durable_popped),
        ),
        (
            "ack",
            vec!["ack", "durable_ack", "durable_ack_batch"],
            sum(|shard| shard.engine.acked + shard.counters.durable_acked),
        ),
    ];
    for (verb, names, messages) in &verbs {
        let name = format!("queen_process_{verb}_requests_total");
        page.single(&name, &format!("HTTP {verb} requests answered, except exchanges."), requests(names));
        let name = format!("queen_process_{verb}_messages_total");
        page.single(
            &name,
            "Ephemeral messages, and the durable ones that queen_durable_messages_total counts.",
            messages,
        );
    }
    page.single(
        "queen_parked_long_polls",
        "HTTP pops, fetches and acquires that are waiting.",
        sum(|shard| shard.engine.parked + shard.counters.durable_parked),
    );
    let samples = sum(|shard| shard.counters.lag_samples).max(1);
    page.single(
        "queen_event_loop_lag_avg_milliseconds",
        "Average delay of the event loop in waking a task, since the broker started.",
        format_args!("{:.3}", sum(|shard| shard.counters.lag_us) as f64 / samples as f64 / 1000.0),
    );
}

/// The HTTP port: refused requests, unsent responses, TLS and authentication.
fn edge_families(page: &mut Page, node: &Node, shards: &[Observation]) {
    let name = "queen_refused_requests_total";
    page.family(name, "counter", "Refused HTTP requests, by error code.");
    for code in Code::all() {
        page.sample(name, &[("code", &code.word())], total(shards, |shard| shard.refused[code as usize]));
    }
    page.single(
        "queen_http_unsent_bytes",
        "Bytes of responses that clients have not read yet. Small responses are not counted.",
        node.unsent.used(),
    );
    page.single(
        "queen_http_unsent_refused_total",
        "Responses that were refused or cut off because QUEEN_HTTP_MAX_UNSENT_BYTES was reached.",
        node.unsent.refused(),
    );
    page.single(
        "queen_http_slow_readers_total",
        "Connections closed because their clients read more slowly than QUEEN_HTTP_MIN_READ_RATE.",
        total(shards, |shard| shard.counters.slow_readers),
    );
    if let Some(tls) = &node.tls {
        page.single(
            "queen_tls_certificate_end_timestamp_seconds",
            "When the certificate of the HTTP port expires, in seconds since 1970.",
            tls.expires_s(),
        );
        page.single(
            "queen_tls_handshakes_failed_total",
            "Connections to the HTTP port that ended during the TLS handshake.",
            total(shards, |shard| shard.counters.failed_handshakes),
        );
    }
    if node.auth.is_some() {
        page.single(
            "queen_previous_secret_requests_total",
            "Requests whose tokens were signed with JWT_SECRET_PREVIOUS.",
            total(shards, |shard| shard.by_previous_secret),
        );
    }
    if let Some(keys) = node.auth.as_ref().and_then(|auth| auth.keys.as_ref()) {
        let count = keys.current().map_or(0, |keys| keys.len());
        page.single("queen_signing_keys", "Fetched keys that tokens are verified with.", count);
        let name = "queen_signing_key_fetches_total";
        page.single(name, "Finished fetches of signing keys, failed ones included.", keys.fetches_done());
    }
}

fn store_times(page: &mut Page, store: &StoreObservation) {
    let name = "queen_store_commit_seconds";
    let help = "Time that the database took for a commit, failed ones included. A direct write includes its upload.";
    page.family(name, "histogram", help);
    page.histogram(name, &[], &store.commits);
    let name = "queen_store_read_seconds";
    let help = "Time that the database took for a read of messages, cursors, keys or changes, without lists and counts \
         for operators. A read of tiered messages includes the bucket.";
    page.family(name, "histogram", help);
    page.histogram(name, &[], &store.reads);
}

fn disk_families(page: &mut Page, node: &Node) {
    let Some(usage) = node.store_health.disk_usage() else { return };
    let help = "Whether the disk is too full for durable pushes. With SQLite only.";
    page.single("queen_store_full", help, u8::from(node.store_health.state().is_full()));
    let help = "Free space on the disk of the data directory. With SQLite only.";
    if usage.free_bytes != queen_contracts::store::DiskUsage::UNKNOWN_BYTES {
        page.single("queen_store_free_bytes", help, usage.free_bytes);
    }
    let help = "Size of the database, its write-ahead log and the body files. With SQLite only.";
    page.single("queen_store_size_bytes", help, usage.store_bytes);
    let files = usage.body_files;
    let help = "Sealed files of message bodies. With SQLite only.";
    page.single("queen_store_sealed_files", help, files.sealed);
    let help = "Size of the sealed files of message bodies. With SQLite only.";
    page.single("queen_store_sealed_bytes", help, files.sealed_bytes);
    let help = "Live bytes in the sealed files. With SQLite only.";
    page.single("queen_store_sealed_live_bytes", help, files.live_bytes);
    let help = "Bytes of message bodies moved to free their files. With SQLite only.";
    page.single("queen_store_rewritten_bytes_total", help, files.rewritten_bytes);
}

fn durable_families(page: &mut Page, node: &Node, shards: &[Observation]) {
    let sum = |of: fn(&Observation) -> u64| total(shards, of);
    let name = "queen_durable_messages_total";
    page.family(
        name,
        "counter",
        "Durable messages pushed, popped and acked or nacked over HTTP, and pushed over Rembus. Duplicate and spooled \
         HTTP pushes are left out.",
    );
    page.sample(name, &[("verb", &"pushed")], sum(|shard| shard.counters.durable_pushed));
    page.sample(name, &[("verb", &"popped")], sum(|shard| shard.counters.durable_popped));
    page.sample(name, &[("verb", &"acked")], sum(|shard| shard.counters.durable_acked));
    let help = "Durable requests that were sent to their queue's home at another broker.";
    page.single("queen_durable_forwarded_total", help, sum(|shard| shard.counters.durable_forwarded));
    let help = "Those of them that the home has declined or not answered, and that were served elsewhere.";
    page.single("queen_durable_repeated_total", help, sum(|shard| shard.counters.durable_repeated));
    let help = "How often a shard has stopped forwarding to a broker, because that was silent, stopping or without its database.";
    page.single("queen_durable_homes_lost_total", help, sum(|shard| shard.counters.homes_lost));
    let name = "queen_durable_transactions_total";
    page.family(name, "counter", "HTTP transactions and stream cycles, by result.");
    page.sample(name, &[("result", &"committed")], sum(|shard| shard.counters.transactions[0]));
    page.sample(name, &[("result", &"rolled_back")], sum(|shard| shard.counters.transactions[1]));
    key_families(page, shards);
    page.single(
        "queen_store_connected",
        "Whether the store of the durable queues is reachable.",
        u8::from(node.is_store_connected()),
    );
    let name = "queen_store_replicated";
    page.family(name, "gauge", "Whether commits wait for a synchronous standby. With PostgreSQL only.");
    if let Some(is_replicated) = node.store_health.is_replicated() {
        page.sample(name, &[], u8::from(is_replicated));
    }
    disk_families(page, node);
    let name = "queen_store_errors_total";
    page.family(name, "counter", "Errors of the database of the durable queues, by kind.");
    for (kind, count) in node.store_faults() {
        page.sample(name, &[("kind", &kind)], count);
    }
    let is_on = |index: usize| u8::from(shards.iter().any(|shard| shard.maintenance[index]));
    page.single(
        "queen_maintenance_mode_enabled",
        "1 during push maintenance, when durable pushes are spooled or refused.",
        is_on(0),
    );
    page.single(
        "queen_pop_maintenance_mode_enabled",
        "1 during pop maintenance, when durable pops get no messages.",
        is_on(1),
    );
    page.single(
        "queen_store_requests_in_flight",
        "Unanswered requests to the store, including those that wait for messages.",
        sum(|shard| shard.store.unanswered as u64),
    );
    page.single(
        "queen_store_credits_refused_total",
        "Requests refused because a shard had too many in flight to the store.",
        sum(|shard| shard.store.peers.iter().map(|peer| peer.credits_refused).sum()),
    );
}

/// Operations on keys, in transactions as well.
fn key_families(page: &mut Page, shards: &[Observation]) {
    let name = "queen_kv_ops_total";
    page.family(name, "counter", "Operations on keys, by operation and result.");
    for (kind, outcome) in KeyOpKind::ALL.iter().flat_map(|kind| KeyOutcome::ALL.map(|outcome| (*kind, outcome))) {
        let count: u64 = shards.iter().map(|shard| shard.counters.keys.ops(kind, outcome)).sum();
        page.sample(name, &[("op", &kind.as_str()), ("result", &outcome.as_str())], count);
    }
    let name = "queen_kv_bytes_total";
    page.family(name, "counter", "Bytes of the values of keys, in requests and in responses.");
    for (index, direction) in ["in", "out"].into_iter().enumerate() {
        page.sample(name, &[("dir", &direction)], total(shards, |shard| shard.counters.keys.bytes[index]));
    }
}

fn ephemeral_families(page: &mut Page, node: &Node, shards: &[Observation]) {
    let sum = |of: fn(&Observation) -> u64| total(shards, of);
    let name = "queen_ephemeral_messages_total";
    page.family(name, "counter", "Ephemeral messages pushed, popped and acknowledged.");
    page.sample(name, &[("verb", &"pushed")], sum(|shard| shard.engine.pushed));
    page.sample(name, &[("verb", &"popped")], sum(|shard| shard.engine.popped));
    page.sample(name, &[("verb", &"acked")], sum(|shard| shard.engine.acked));
    let name = "queen_ephemeral_dropped_total";
    page.family(name, "counter", "Ephemeral messages dropped, by cause.");
    page.sample(name, &[("cause", &"bounds")], sum(|shard| shard.engine.dropped.bounds));
    page.sample(name, &[("cause", &"ttl")], sum(|shard| shard.engine.dropped.ttl));
    page.sample(name, &[("cause", &"retry")], sum(|shard| shard.engine.dropped.retry));
    page.single(
        "queen_ephemeral_late_replies_total",
        "Replies for which no request was waiting.",
        sum(|shard| shard.engine.late_replies),
    );
    page.single(
        "queen_ephemeral_open_requests",
        "Requests that are waiting for a reply.",
        sum(|shard| shard.engine.inboxes),
    );
    page.single(
        "queen_ephemeral_forwarded_total",
        "Requests forwarded to another broker.",
        sum(|shard| shard.counters.forwarded),
    );
    page.single(
        "queen_ephemeral_nearby_calls_total",
        "Calls that a worker at the caller's broker has got without their queue's owner.",
        sum(|shard| shard.counters.nearby_calls),
    );
    page.single(
        "queen_peer_link_frames_total",
        "Frames that have arrived on links between brokers.",
        sum(|shard| shard.counters.link_frames),
    );
    page.single(
        "queen_ephemeral_wipes_total",
        "Partitions whose messages were dropped because their handover failed.",
        node.handed.wiped.load(Ordering::Relaxed),
    );
    page.single(
        "queen_ephemeral_bytes",
        "Memory used for ephemeral queues, including bookkeeping.",
        sum(|shard| shard.engine.memory_bytes),
    );
    page.single(
        "queen_ephemeral_enabled",
        "Whether ephemeral queues are enabled.",
        u8::from(shards.iter().all(|shard| shard.ephemeral_enabled)),
    );
    page.single(
        "queen_ephemeral_max_bytes",
        "Bytes that the broker may use for ephemeral queues.",
        node.config.ephemeral_max_bytes,
    );
    page.single("queen_ephemeral_queues", "Ephemeral queues.", sum(|shard| shard.engine.queues));
}

/// What Kafka's clients do.
fn kafka_families(page: &mut Page, shards: &[Observation]) {
    let mut single = |name, meaning, of: fn(&KafkaObservation) -> u64| {
        page.single(name, meaning, shards.iter().map(|shard| of(&shard.kafka)).sum::<u64>());
    };
    single("queen_kafka_connections", "Open Kafka connections.", |kafka| kafka.connections);
    single(
        "queen_kafka_connections_refused_total",
        "Kafka connections refused at the connection or open-file limit.",
        |kafka| kafka.connections_refused,
    );
    single(
        "queen_kafka_connections_failed_total",
        "Kafka connections closed for an error, such as a bad request or a failed login.",
        |kafka| kafka.connections_failed,
    );
    single("queen_kafka_buffered_bytes", "Memory of unanswered Kafka requests.", |kafka| kafka.buffered_bytes);
    single("queen_kafka_produced_records_total", "Accepted Kafka records.", |kafka| kafka.produced.messages);
    single("queen_kafka_produced_bytes_total", "Bytes of accepted Kafka batches.", |kafka| kafka.produced.bytes);
    single("queen_kafka_fetched_bytes_total", "Bytes of fetched Kafka batches.", |kafka| kafka.fetched_bytes);
    single("queen_kafka_groups", "Kafka groups with members on this broker.", |kafka| kafka.groups);
    single("queen_kafka_group_members", "Members of Kafka groups on this broker.", |kafka| kafka.members);
    single("queen_kafka_rebalances_total", "Completed rebalances of Kafka groups.", |kafka| kafka.rebalances);
    single(
        "queen_kafka_nodes",
        "Live Kafka brokers; 0 without Kafka, or once this broker's registration has expired.",
        |kafka| kafka.nodes,
    );
    let mut labelled = |name, label, meaning, of: fn(&KafkaObservation) -> &BTreeMap<&'static str, u64>| {
        page.family(name, "counter", meaning);
        let mut sums = BTreeMap::<_, u64>::new();
        for (word, count) in shards.iter().flat_map(|shard| of(&shard.kafka)) {
            *sums.entry(word).or_default() += count;
        }
        for (word, count) in sums {
            page.sample(name, &[(label, word)], count);
        }
    };
    labelled("queen_kafka_requests_total", "api", "Kafka requests, by API.", |kafka| &kafka.requests);
    labelled(
        "queen_kafka_partition_errors_total",
        "error",
        "Partitions of Kafka requests that were not written or read, by error.",
        |kafka| &kafka.errors,
    );
    page.single(
        "queen_kafka_check_seconds_total",
        "Time spent decompressing and checking the records of produced batches.",
        shards.iter().map(|shard| shard.kafka.check_time.as_secs_f64()).sum::<f64>(),
    );
    let name = "queen_kafka_throttled_seconds_total";
    page.family(
        name,
        "counter",
        "Time for which Kafka connections were delayed, by limit: max_size, tenant_rate, producer_quota or consumer_quota.",
    );
    for limit in queen_listener::kafka::Limit::ALL {
        let delay_ms: u64 = shards.iter().map(|shard| shard.kafka.throttled_ms[limit as usize]).sum();
        page.sample(name, &[("limit", &limit.label())], delay_ms as f64 / 1000.0);
    }
}

fn kafka_request_durations(page: &mut Page, shards: &[Observation]) {
    let name = "queen_kafka_request_duration_seconds";
    page.family(
        name,
        "histogram",
        "Time from the start of a Kafka request to its response, by API. It includes the wait of a Fetch for records, and \
         that of a JoinGroup or SyncGroup for the other members.",
    );
    for &api in Api::ALL {
        let mut times = TimeHistogram::default();
        shards.iter().filter_map(|shard| shard.kafka.request_times.of(api)).for_each(|of_shard| times.add(of_shard));
        if times.count() > 0 {
            page.histogram(name, &[("api", &api.name())], &times);
        }
    }
}

/// The metrics of Rembus.
fn rembus_families(page: &mut Page, shards: &[Observation]) {
    let sum = |of: fn(&Load) -> u64| shards.iter().map(|shard| of(&shard.rembus.load)).sum::<u64>();
    page.singles(&[
        ("queen_rembus_links", "Open links of Rembus components and brokers.", sum(|load| load.links)),
        (
            "queen_rembus_names",
            "Names of Rembus components and brokers, including disconnected ones.",
            sum(|load| load.names),
        ),
        ("queen_rembus_topics", "Topics that Rembus components implement or subscribe to.", sum(|load| load.topics)),
        ("queen_rembus_calls", "Calls of Rembus components that were not answered yet.", sum(|load| load.calls)),
    ]);
    let name = "queen_rembus_dropped_total";
    page.family(
        name,
        "counter",
        "Rembus messages dropped, by reason: a slow subscriber, a failed push, a failed conversion between JSON and \
         CBOR, or no memory.",
    );
    for (reason, word) in DropReason::ALL {
        let count: u64 = shards.iter().map(|shard| shard.rembus.dropped[reason as usize]).sum();
        page.sample(name, &[("reason", &word)], count);
    }
}

/// Counters of the mesh. Without a mesh there is only the number of members.
fn mesh_families(page: &mut Page, mesh: &Report) {
    page.single(
        "queen_mesh_members",
        "Brokers that share the ephemeral partitions, including this one.",
        mesh.members.members.len(),
    );
    if mesh.alone.is_some() {
        return;
    }
    let peers: Vec<_> = mesh.peers.iter().map(|peer| (label(&format!("{}:{}", peer.host, peer.port)), peer)).collect();
    let name = "queen_mesh_peer_connected";
    page.family(name, "gauge", "Whether the connection to a configured peer is up.");
    for (peer, report) in &peers {
        page.sample(name, &[("peer", peer)], u8::from(report.is_connected));
    }
    let name = "queen_mesh_frames_sent_total";
    page.family(name, "counter", "Frames sent, by configured peer and type.");
    for (peer, report) in &peers {
        for (kind, count) in &report.sent {
            page.sample(name, &[("peer", peer), ("type", kind)], count);
        }
    }
    let name = "queen_mesh_frames_dropped_total";
    page.family(name, "counter", "Frames dropped, by configured peer: its queue was full, or it was not connected.");
    for (peer, report) in &peers {
        page.sample(name, &[("peer", peer)], report.dropped);
    }
    page.single(
        "queen_mesh_unsaid_total",
        "Announcements to peers that were dropped because too many were queued.",
        mesh.dropped_locally,
    );
    page.single(
        "queen_mesh_previous_secret_connections",
        "Connections with brokers that only know QUEEN_SYNC_SECRET_PREVIOUS.",
        mesh.by_previous_secret,
    );
    let name = "queen_mesh_server_alive";
    page.family(name, "gauge", "Whether a known peer has sent frames recently.");
    for sender in &mesh.senders {
        page.sample(name, &[("server_id", &sender.server_id)], u8::from(sender.is_alive));
    }
    let name = "queen_mesh_frames_received_total";
    page.family(name, "counter", "Frames received, by sender and type.");
    for sender in &mesh.senders {
        for (kind, count) in &sender.received {
            page.sample(name, &[("server_id", &sender.server_id), ("type", kind)], count);
        }
    }
    let mut by_reason = |name: &str, help: &str, counts: &Counts| {
        page.family(name, "counter", help);
        for (reason, count) in counts {
            page.sample(name, &[("reason", reason)], count);
        }
    };
    by_reason(
        "queen_mesh_handshake_failures_total",
        "Handshakes that failed, in either direction.",
        &mesh.handshake_failures,
    );
    by_reason(
        "queen_mesh_faults_total",
        "Invalid, forged and malformed frames, and connections that were silent or stalled.",
        &mesh.faults,
    );
}

/// A text as the value of a label, without the characters that would have to be escaped.
fn label(text: &str) -> String {
    text.chars().filter(|&char| !matches!(char, '"' | '\\' | '\n')).collect()
}

fn shard_families(page: &mut Page, shards: &[Observation]) {
    let mut count = |name, help, of: fn(&Observation) -> u64| page.per_shard(name, help, shards, of);
    count("queen_shard_requests_total", "HTTP requests answered.", |s| s.counters.requests);
    count("queen_shard_connections", "Open connections, without Kafka's.", |s| s.connections);
    count("queen_shard_accepted_total", "Connections accepted, without Kafka's.", |s| s.counters.accepted);
    count(
        "queen_shard_refused_connections_total",
        "HTTP connections refused at the connection or open-file limit.",
        |s| s.counters.refused,
    );
    count(
        "queen_shard_accept_errors_total",
        "Failed accepts: the process had no file descriptors or memory left.",
        |s| s.counters.accept_errors,
    );
    count("queen_shard_malformed_requests_total", "Connections closed because of an invalid HTTP request.", |s| {
        s.counters.malformed
    });
    count("queen_shard_parked_pops", "Ephemeral pops waiting on the shard.", |s| s.engine.parked);
    count(
        "queen_shard_waiting_connections",
        "Waiting pops, fetches, acquires and requests, by the receiving shard.",
        |s| s.waiting,
    );
    count("queen_shard_queues", "Ephemeral queues of the shard.", |s| s.engine.queues);
    count("queen_shard_messages", "Ephemeral messages of the shard.", |s| s.engine.messages);
    count(
        "queen_shard_executor_stalls_total",
        "Times that a task took 5 ms of the shard's CPU without yielding.",
        |s| s.counters.stalls,
    );
    page.per_shard("queen_shard_executor_longest_stall_seconds", "The longest of the shard's stalls.", shards, |s| {
        s.counters.longest_turn_us as f64 / 1e6
    });
}

fn busy_times(page: &mut Page, node: &Node) {
    let name = "queen_role_busy_seconds_total";
    page.family(
        name,
        "counter",
        "Processor time of each role that has a thread, without spinning. Its rate is the load.",
    );
    for (index, line) in node.roles.iter().enumerate() {
        let Some(load) = node.load_of(index) else { continue };
        let labels: [(&str, &dyn Display); 2] = [("role", &line.role), ("shard", &index)];
        page.sample(name, &labels[..if line.role == "data" { 2 } else { 1 }], load.busy().as_secs_f64());
    }
}

/// With more shards than this, only the lanes whose value is not zero are listed.
const ALL_LANES_SHARDS_MAX: usize = 16;

fn lane_families(page: &mut Page, shards: &[Observation], are_summed: bool) {
    page.per_shard("queen_shard_sleeps_total", "Times that the shard went to sleep.", shards, |s| s.lanes.sleeps);
    page.per_shard(
        "queen_shard_foreign_wakes_total",
        "Wake-ups sent to other shards. Each is a system call.",
        shards,
        |s| s.lanes.wakes_sent,
    );
    let mut per_lane = |name: &str, kind: &str, help: &str, of: fn(&queen_fabric::port::PeerCounters) -> u64| {
        page.family(name, kind, help);
        for (from, shard) in shards.iter().enumerate() {
            queen_coop::spend_bytes(size_of_val(&shard.lanes.peers[..]));
            let lanes = shard.lanes.peers.iter().map(of).enumerate().filter(|&(to, _)| to != from);
            if are_summed {
                page.sample(name, &[("shard", &from)], lanes.map(|(_, value)| value).sum::<u64>());
                continue;
            }
            for (to, value) in lanes.filter(|&(_, value)| value > 0 || shards.len() <= ALL_LANES_SHARDS_MAX) {
                page.sample(name, &[("shard", &from), ("to", &to)], value);
            }
        }
    };
    per_lane(
        "queen_shard_lane_depth",
        "gauge",
        "Entries in a lane, which is the queue from one shard to another. With more than 16 shards, lane metrics omit \
         zeros.",
        |peer| peer.lane_depth as u64,
    );
    per_lane("queen_shard_lane_backlog", "gauge", "Entries that are waiting for room in the lane.", |peer| {
        peer.outbox_length as u64
    });
    per_lane("queen_shard_lane_full_total", "counter", "Times that the lane was full.", |peer| peer.full_events);
    per_lane(
        "queen_shard_credits_refused_total",
        "counter",
        "Requests refused because too many were in flight to the other shard.",
        |peer| peer.credits_refused,
    );
}

fn request_durations(page: &mut Page, shards: &[Observation]) {
    let name = "queen_shard_request_duration_seconds";
    page.family(name, "histogram", "Time from an HTTP request's last byte to its response, including any wait.");
    for (id, shard) in shards.iter().enumerate() {
        for times in &shard.routes {
            let route = Route::ALL[times.route].name();
            let bucket = format!("{name}_bucket");
            for (&bound_us, &count) in BUCKETS_US.iter().zip(&times.at_most) {
                let bound = bound_us as f64 / 1e6;
                page.sample(&bucket, &[("shard", &id), ("route", &route), ("le", &bound)], count);
            }
            page.sample(&bucket, &[("shard", &id), ("route", &route), ("le", &"+Inf")], times.count);
            let sum_s = times.sum_us as f64 / 1e6;
            page.sample(&format!("{name}_sum"), &[("shard", &id), ("route", &route)], sum_s);
            page.sample(&format!("{name}_count"), &[("shard", &id), ("route", &route)], times.count);
        }
    }
}
