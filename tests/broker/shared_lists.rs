//! Clients that ask for a long list at the same time share reads of the store, and each still sees its own changes.

use std::{
    io::{Read, Write},
    net::TcpStream,
    thread,
};

use crate::common::{Broker, TIMEOUT, eventually, request};
use queen_testing::{free_port, short_or_long};
use rustix::process::Signal;

const CLIENTS: usize = 100;

/// Requests as API key, version and body.
const ALL_TOPICS: (u8, u8, &[u8]) = (3, 1, &[0xff; 4]);
const ALL_GROUPS: (u8, u8, &[u8]) = (16, 0, &[]);

/// A broker, and its port for Kafka's clients.
fn start() -> (Broker, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let broker = Broker::start(&[
        crate::common::TWO_SHARDS,
        ("QUEEN_KAFKA", "true"),
        ("QUEEN_KAFKA_ADDR", &address),
        ("QUEEN_KAFKA_ADVERTISED_ADDR", &address),
        ("QUEEN_KAFKA_DEFAULT_PARTITIONS", "1"),
        ("RUST_LOG", "info,queen_data::net::shared_reads=debug"),
    ]);
    (broker, address)
}

struct KafkaClient(TcpStream);

impl KafkaClient {
    /// A connection that the broker has accepted.
    fn connect(address: &str) -> Self {
        let mut client = Self(eventually("Kafka's port", || TcpStream::connect(address).ok()));
        client.0.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        client.send((18, 0, &[]));
        client.response();
        client
    }

    fn send(&mut self, (api, version, body): (u8, u8, &[u8])) {
        let frame = [&[0, api, 0, version, 0, 0, 0, 1, 0, 0], body].concat();
        self.0.write_all(&[&(frame.len() as u32).to_be_bytes(), &frame[..]].concat()).expect("a request");
    }

    /// The next response, for the names in it.
    fn response(&mut self) -> String {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).expect("a response");
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame).expect("a whole response");
        String::from_utf8_lossy(&frame).into_owned()
    }

    /// Creates a topic by asking for it.
    fn create(&mut self, topic: &str) {
        self.send((3, 1, &[&[0, 0, 0, 1, 0, topic.len() as u8], topic.as_bytes()].concat()));
        self.response();
    }
}

/// Has all clients ask while the broker is stopped, so that their requests come at once, and counts the reads for them.
fn reads<C>(broker: &Broker, clients: &mut [C], ask: impl FnMut(&mut C), check: impl FnMut(&mut C)) -> usize {
    let logged = broker.log().len();
    broker.signal(Signal::STOP);
    clients.iter_mut().for_each(ask);
    broker.signal(Signal::CONT);
    clients.iter_mut().for_each(check);
    eventually("a read for each client", || {
        let log = broker.log();
        let reads = log[logged..].lines().filter_map(|line| line.split_once("from the store clients=")?.1.parse().ok());
        let reads: Vec<usize> = reads.collect();
        (reads.iter().sum::<usize>() == CLIENTS).then_some(reads.len())
    })
}

#[test]
fn a_hundred_clients_that_list_at_once_cause_few_reads() {
    let (broker, address) = start();
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| KafkaClient::connect(&address)).collect();
    clients[0].create("first-topic");
    let has_topic = |client: &mut KafkaClient| assert!(client.response().contains("first-topic"));
    let topics = reads(&broker, &mut clients, |client| client.send(ALL_TOPICS), has_topic);
    let groups = reads(&broker, &mut clients, |client| client.send(ALL_GROUPS), |client| drop(client.response()));
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| broker.connect()).collect();
    clients.iter_mut().for_each(|client| drop(client.health()));
    let queues = reads(
        &broker,
        &mut clients,
        |client| client.send(request("GET", "/api/v1/resources/queues", &[], b"")),
        |client| assert!(client.response().text().contains("first-topic")),
    );
    let lags = reads(
        &broker,
        &mut clients,
        |client| client.send(request("GET", "/api/v1/consumer-groups", &[], b"")),
        |client| assert_eq!(client.response().status, 200),
    );
    let counts = [topics, groups, queues, lags];
    assert!(counts.iter().all(|reads| *reads <= CLIENTS / 4), "{counts:?}");
}

#[test]
fn a_client_sees_the_topic_that_it_has_just_created_while_others_list() {
    let (_broker, address) = start();
    thread::scope(|scope| {
        for number in 0..8 {
            let mut client = KafkaClient::connect(&address);
            scope.spawn(move || {
                for round in 0..short_or_long(4, 20) {
                    let topic = format!("topic-{number}-{round}-end");
                    client.create(&topic);
                    for _ in 0..=number {
                        client.send(ALL_TOPICS);
                        assert!(client.response().contains(&topic), "{topic}");
                    }
                }
            });
        }
    });
}
