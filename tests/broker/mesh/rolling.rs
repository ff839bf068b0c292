//! Three brokers on one PostgreSQL behind a load balancer: clients notice neither a rolling restart nor, with ephemeral
//! queues, that PostgreSQL is away.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use queen_testing::short_or_long;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    balancer::Balancer,
    cluster::{Cluster, database},
};
use crate::common::{Connection, Server, eventually, unique};

/// Several times the interval at which the load balancer looks.
const DRAIN: (&str, &str) = ("QUEEN_DRAIN_MS", "1000");

/// What the clients of a test have in common.
struct Load {
    balancer: Balancer,
    is_over: AtomicBool,
    served: AtomicU64,
}

impl Load {
    /// Sends requests through the load balancer, one after the other, until the test is over. Each has to succeed.
    fn run(&self, method: &str, target: &str, body: &Value) {
        let mut client = Connection::open(self.balancer.address);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        while !self.is_over.load(Ordering::Relaxed) {
            let answer = client.request(method, target, body.as_bytes());
            assert!(matches!(answer.status, 200 | 201 | 204), "{target}: {} {}", answer.status, answer.text());
            self.served.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Answers the requests in a queue for as long as somebody may send one.
    fn work(&self, queue: &str, requesters: &Weak<()>) {
        let mut client = Connection::open(self.balancer.address);
        let mut exchange = |pushes: &Value| {
            let pop = json!({ "queue": queue, "wait": true, "timeout": 500, "autoAck": true });
            let body = json!({ "pushes": pushes, "pop": pop }).to_string();
            client.post("/api/v1/ephemeral/exchange", body).json()
        };
        let mut replies = json!([]);
        while requesters.strong_count() > 0 {
            let answer = exchange(&replies);
            assert!(answer["pushes"].as_array().into_iter().flatten().all(|push| push["status"] == 201), "{answer}");
            let jobs = answer["messages"].as_array().into_iter().flatten();
            replies = jobs.map(|job| json!({ "queue": job["replyTo"], "messages": [{ "payload": "done" }] })).collect();
        }
    }

    /// Waits until the clients have got this many more answers.
    fn wait_for(&self, answers: u64) {
        let before = self.served.load(Ordering::Relaxed);
        eventually("more load", || (self.served.load(Ordering::Relaxed) >= before + answers).then_some(()));
    }
}

/// Ends the load, also when the test fails.
struct EndOnDrop<'l>(&'l Load);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_rolling_restart_behind_a_load_balancer_fails_no_request() {
    let url = database();
    let mut cluster = Cluster::start(3, &[("DATABASE_URL", &url), DRAIN]);
    let balancer = Balancer::start(cluster.brokers.iter().map(|broker| broker.address()));
    let load = Load { balancer, is_over: AtomicBool::new(false), served: AtomicU64::new(0) };
    let (queue, jobs) = (unique("rolling"), unique("jobs"));
    thread::scope(|scope| {
        let _end = EndOnDrop(&load);
        let requester = Arc::new(());
        for client in 0..2 {
            let (load, jobs, requester) = (&load, &jobs, Arc::clone(&requester));
            let requesters = Arc::downgrade(&requester);
            let request = json!({ "queue": jobs, "payload": client, "timeout": 30_000 });
            scope.spawn(move || {
                let _requester = requester;
                load.run("POST", "/api/v1/ephemeral/request", &request);
            });
            scope.spawn(move || load.work(jobs, &requesters));
        }
        drop(requester);
        for client in 0..2 {
            let (load, queue, room) = (&load, &queue, format!("room-{client}"));
            let ephemeral = json!({ "queue": queue, "partition": room, "messages": [{ "payload": client }] });
            let durable = json!({ "items": [{ "queue": queue, "payload": client }] });
            let wait = "wait=true&timeout=500&autoAck=true";
            for (method, target, body) in [
                ("POST", "/api/v1/ephemeral/push".to_owned(), ephemeral),
                ("GET", format!("/api/v1/ephemeral/pop?queue={queue}&partition={room}&{wait}"), Value::Null),
                ("POST", "/api/v1/push".to_owned(), durable),
                ("GET", format!("/api/v1/pop/queue/{queue}?{wait}"), Value::Null),
            ] {
                scope.spawn(move || load.run(method, &target, &body));
            }
        }
        load.wait_for(short_or_long(100, 500));
        for (index, broker) in cluster.brokers.iter_mut().enumerate() {
            broker.signal(Signal::TERM);
            assert_eq!(broker.wait().code(), Some(0));
            broker.start_again();
            let log = broker.log();
            let (_, start) = log.rsplit_once("queen starts").expect("a boot line");
            let (before, _) = start.split_once("listening on").expect("the broker listens");
            assert!(!before.contains("connected to peer"), "it joined before it listened: {before}");
            load.balancer.set_address(index, broker.address());
            eventually("the broker's return", || load.balancer.uses(index).then_some(()));
            load.wait_for(short_or_long(100, 500));
        }
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn ephemeral_queues_are_served_through_a_load_balancer_while_postgresql_is_away() {
    let server = Server::start();
    let cluster = Cluster::start(3, &[("DATABASE_URL", server.url()), ("QUEEN_CACHE_REFRESH_INTERVAL_MS", "200")]);
    let balancer = Balancer::start(cluster.brokers.iter().map(|broker| broker.address()));
    server.stop();
    for broker in &cluster.brokers {
        eventually("a degraded broker", || (broker.connect().health() == "degraded").then_some(()));
    }
    balancer.probe();
    assert!((0..3).all(|broker| balancer.uses(broker)));
    let mut client = Connection::open(balancer.address);
    for round in 0..12 {
        client.push(&unique("away"), json!(round));
    }
}
