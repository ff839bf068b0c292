//! A Kafka client with one version of each request, about one topic and partition at a time.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::batch::{self, Producer, Record, record};
use super::wire::{Fields, Reader, fields, text};
use crate::common::{TIMEOUT, eventually};

/// Kafka's error codes.
pub mod code {
    pub const OFFSET_OUT_OF_RANGE: i16 = 1;
    pub const CORRUPT_MESSAGE: i16 = 2;
    pub const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    pub const ILLEGAL_GENERATION: i16 = 22;
    pub const UNKNOWN_MEMBER_ID: i16 = 25;
    pub const REBALANCE_IN_PROGRESS: i16 = 27;
    pub const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
    pub const GROUP_AUTHORIZATION_FAILED: i16 = 30;
    pub const TOPIC_ALREADY_EXISTS: i16 = 36;
    pub const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
    pub const INVALID_PRODUCER_EPOCH: i16 = 47;
    pub const SASL_AUTHENTICATION_FAILED: i16 = 58;
    pub const PRODUCER_FENCED: i16 = 90;
    /// LEADER_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and CONCURRENT_TRANSACTIONS.
    pub(super) const NOT_YET: [i16; 4] = [5, 14, 15, 51];
}

/// What a response says, or its error code.
pub type Answer<T> = Result<T, i16>;

pub const TOPIC: &str = "orders";

/// The times with which ListOffsets asks for the ends of a partition.
pub const EARLIEST: i64 = -2;
pub const LATEST: i64 = -1;

/// For requests, sessions and transactions: no test lasts as long.
const NEVER_MS: i32 = 300_000;

/// A member of a group, as of its last JoinGroup.
#[derive(Clone, Debug, Default)]
pub struct Member {
    pub group: &'static str,
    pub id: String,
    pub generation: i32,
    pub leader: String,
    /// Each member's id and subscription, if this one is the leader.
    pub members: Vec<(String, String)>,
}

impl Member {
    /// A consumer that has not joined.
    pub fn outside(group: &'static str) -> Self {
        Self { group, generation: -1, ..Self::default() }
    }

    fn fields(&self) -> Fields {
        fields![self.group, self.generation, &*self.id]
    }
}

/// A connection. Its requests are about `topic` and `partition`, and read only committed records unless told otherwise.
pub struct Client {
    stream: TcpStream,
    correlation_id: i32,
    pub topic: &'static str,
    pub partition: i32,
    pub reads_committed: bool,
}

impl Client {
    pub fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { stream, correlation_id: 0, topic: TOPIC, partition: 0, reads_committed: true })
    }

    /// Sends a request with this API key and version, and returns the body of the response.
    pub fn exchange(&mut self, (key, version): (i16, i16), body: &Fields) -> io::Result<Vec<u8>> {
        self.correlation_id += 1;
        self.stream.write_all(&fields![&fields![key, version, self.correlation_id, "test", body].0[..]].0)?;
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut response)?;
        assert_eq!(Reader(&response).i32(), self.correlation_id);
        Ok(response.split_off(4))
    }

    /// Sends all of a request of this size but its last byte.
    pub fn send_unfinished(&mut self, bytes: usize) {
        let mut frame = fields![bytes as i32, 0_i16, 7_i16].0;
        frame.resize(4 + bytes - 1, 0);
        self.stream.write_all(&frame).expect("the broker reads on");
    }

    pub fn is_open(&self) -> bool {
        let peeked =
            rustix::net::recv(&self.stream, &mut [0], rustix::net::RecvFlags::DONTWAIT | rustix::net::RecvFlags::PEEK);
        peeked == Err(rustix::io::Errno::AGAIN)
    }

    /// Repeats a request for as long as its error only means "not yet", as every client does.
    fn ask<T>(&mut self, api: (i16, i16), body: Fields, read: impl Fn(&mut Reader) -> Answer<T>) -> Answer<T> {
        eventually(&format!("a final response to API {}", api.0), || {
            let answer = read(&mut Reader(&self.exchange(api, &body).expect("a response")));
            (!answer.as_ref().is_err_and(|error| code::NOT_YET.contains(error))).then_some(answer)
        })
    }

    /// For a request that ends with the topics, and whose response begins with them after the throttle time. `rest` and
    /// `read` are for what follows the index of the partition.
    fn ask_partition<T>(
        &mut self,
        api: (i16, i16),
        start: Fields,
        rest: Fields,
        read: impl Fn(&mut Reader) -> Answer<T>,
    ) -> Answer<T> {
        let (topic, partition) = (self.topic, self.partition);
        self.ask(api, fields![start, vec![fields![topic, vec![fields![partition, rest]]]]], |r| {
            // Only Produce has its throttle time at the end.
            let r = if api.0 == 0 { r } else { r.unthrottled() };
            assert_eq!((r.i32(), &*r.string(), r.i32(), r.i32()), (1, topic, 1, partition));
            read(r)
        })
    }

    /// SaslHandshake and SaslAuthenticate, with PLAIN.
    pub fn log_in(&mut self, token: &str) -> Answer<()> {
        self.ask((17, 1), fields!["PLAIN"], check)?;
        self.ask((36, 1), fields![format!("\0test\0{token}").as_bytes()], check)
    }

    pub fn create_topic(&mut self, partitions: i32) -> Answer<()> {
        let (replicas, assignments, configs, only_validates) = (1_i16, 0, 0, false);
        let topics = vec![fields![self.topic, partitions, replicas, assignments, configs]];
        self.ask((19, 2), fields![topics, NEVER_MS, only_validates], check_topic)
    }

    pub fn delete_topic(&mut self) -> Answer<()> {
        self.ask((20, 1), fields![vec![fields![self.topic]], NEVER_MS], check_topic)
    }

    /// Metadata: each topic, with the address of the leader of each of its partitions.
    pub fn topics(&mut self) -> Vec<(String, Vec<String>)> {
        let (all_topics, creates) = (-1, false);
        let topics = self.ask((3, 4), fields![all_topics, creates], |r| {
            let brokers = r.unthrottled().array(|r| (r.i32(), address(r), r.string()));
            let (_cluster, _controller) = (r.string(), r.i32());
            let leader = |r: &mut Reader, index| {
                assert_eq!((r.i16(), r.i32()), (0, index), "the error and the index of a partition");
                let (leader, _replicas, _in_sync) = (r.i32(), r.array(Reader::i32), r.array(Reader::i32));
                brokers.iter().find(|broker| broker.0 == leader).expect("a listed broker").1.clone()
            };
            let topics = r.array(|r| {
                let outcome = check(r);
                let (name, _is_internal) = (r.string(), r.i8());
                outcome.and(Ok((name, (0..r.i32()).map(|index| leader(r, index)).collect())))
            });
            topics.into_iter().collect()
        });
        topics.expect("metadata")
    }

    /// Produce, with `acks=all`. Returns the first offset.
    pub fn produce_batch(&mut self, transactional_id: Option<&str>, batch: &[u8]) -> Answer<i64> {
        let start = fields![transactional_id, -1_i16, NEVER_MS];
        self.ask_partition((0, 7), start, fields![batch], |r| check(r).map(|()| r.i64()))
    }

    pub fn produce_as(&mut self, producer: Producer, sequence: i32, values: &[&str]) -> Answer<i64> {
        let records: Vec<_> = values.iter().copied().map(record).collect();
        self.produce_batch(producer.transactional_id, &batch::encode(producer, sequence, &records))
    }

    pub fn produce(&mut self, records: &[Record]) -> Answer<i64> {
        self.produce_batch(None, &batch::encode(Producer::PLAIN, -1, records))
    }

    /// Fetch. Returns the high watermark, and the records from `offset` on.
    pub fn fetch(&mut self, offset: i64, wait_ms: i32) -> Answer<(i64, Vec<(i64, Record)>)> {
        let (replica, min_bytes, max_bytes, log_start) = (-1, 1, 1 << 20, -1_i64);
        let start = fields![replica, wait_ms, min_bytes, max_bytes, self.reads_committed];
        self.ask_partition((1, 6), start, fields![offset, log_start, max_bytes], |r| {
            check(r)?;
            let (high_watermark, _last_stable, _log_start) = (r.i64(), r.i64(), r.i64());
            let aborted = r.array(|r| (r.i64(), r.i64()));
            let records = batch::decode(r.bytes(), aborted).into_iter().filter(|record| record.0 >= offset);
            Ok((high_watermark, records.collect()))
        })
    }

    /// The values of all records.
    pub fn values(&mut self) -> Vec<String> {
        let (_, records) = self.fetch(0, 0).expect("a fetch");
        records.into_iter().map(|(_, record)| record.value.expect("a value")).collect()
    }

    /// ListOffsets.
    pub fn offset_at(&mut self, time_ms: i64) -> Answer<i64> {
        self.ask_partition((2, 2), fields![-1, self.reads_committed], fields![time_ms], |r| {
            check(r).map(|()| (r.i64(), r.i64()).1)
        })
    }

    /// FindCoordinator. Returns its address.
    pub fn coordinator(&mut self, group: &str) -> Answer<String> {
        self.ask((10, 1), fields![group, 0_i8], |r| {
            check(r.unthrottled())?;
            let (_message, _node) = (r.string(), r.i32());
            Ok(address(r))
        })
    }

    /// JoinGroup. Returns when all members have joined.
    pub fn join(&mut self, member: &Member, subscription: &str) -> Answer<Member> {
        let (group, protocols) = (member.group, vec![fields!["range", subscription.as_bytes()]]);
        self.ask((11, 3), fields![group, NEVER_MS, NEVER_MS, &*member.id, "consumer", protocols], |r| {
            check(r.unthrottled())?;
            let (generation, protocol, leader, id) = (r.i32(), r.string(), r.string(), r.string());
            assert_eq!(protocol, "range");
            Ok(Member { group, id, generation, leader, members: r.array(|r| (r.string(), text(r.bytes()))) })
        })
    }

    /// SyncGroup. A leader assigns to each member what it has subscribed to. Returns this member's assignment.
    pub fn sync(&mut self, member: &Member) -> Answer<String> {
        let assignments: Vec<_> = member.members.iter().map(|(id, wish)| fields![&**id, wish.as_bytes()]).collect();
        self.ask((14, 2), fields![member.fields(), assignments], |r| check(r.unthrottled()).map(|()| text(r.bytes())))
    }

    /// Joins and syncs as the only member.
    pub fn join_alone(&mut self, group: &'static str) -> Member {
        let member = self.join(&Member::outside(group), "all").expect("a join");
        assert_eq!(self.sync(&member), Ok("all".into()));
        member
    }

    pub fn heartbeat(&mut self, member: &Member) -> Answer<()> {
        self.ask((12, 2), member.fields(), |r| check(r.unthrottled()))
    }

    pub fn leave(&mut self, member: &Member) -> Answer<()> {
        self.ask((13, 2), fields![member.group, &*member.id], |r| check(r.unthrottled()))
    }

    /// OffsetCommit.
    pub fn commit(&mut self, member: &Member, offset: i64) -> Answer<()> {
        self.ask_partition((8, 5), member.fields(), fields![offset, ""], check)
    }

    /// OffsetFetch. Returns -1 if the group has no offset.
    pub fn committed(&mut self, group: &str) -> Answer<i64> {
        self.ask((9, 3), fields![group, vec![fields![self.topic, vec![fields![self.partition]]]]], |r| {
            let partition = |r: &mut Reader| (r.i32(), r.i64(), r.string(), check(r));
            let topics = r.unthrottled().array(|r| (r.string(), r.array(partition)));
            check(r)?;
            let (_index, offset, _metadata, outcome) = &topics[0].1[0];
            outcome.map(|()| *offset)
        })
    }

    /// InitProducerId.
    pub fn init_producer(&mut self, transactional_id: Option<&'static str>) -> Producer {
        let producer = self.ask((22, 1), fields![transactional_id, NEVER_MS], |r| {
            check(r.unthrottled()).map(|()| Producer { transactional_id, id: r.i64(), epoch: r.i16() })
        });
        producer.expect("a producer id")
    }

    /// AddPartitionsToTxn and Produce.
    pub fn produce_in_transaction(&mut self, producer: Producer, sequence: i32, value: &str) -> Answer<()> {
        self.ask_partition((24, 2), transaction(producer), Fields(Vec::new()), check)?;
        self.produce_as(producer, sequence, &[value]).map(drop)
    }

    /// AddOffsetsToTxn and TxnOffsetCommit.
    pub fn commit_in_transaction(&mut self, producer: Producer, group: &str, offset: i64) -> Answer<()> {
        self.ask((25, 2), fields![transaction(producer), group], |r| check(r.unthrottled()))?;
        let start = fields![producer.transactional_id, group, producer.id, producer.epoch];
        self.ask_partition((28, 1), start, fields![offset, ""], check)
    }

    pub fn commit_transaction(&mut self, producer: Producer) -> Answer<()> {
        self.ask((26, 2), fields![transaction(producer), true], |r| check(r.unthrottled()))
    }

    pub fn abort_transaction(&mut self, producer: Producer) -> Answer<()> {
        self.ask((26, 2), fields![transaction(producer), false], |r| check(r.unthrottled()))
    }
}

fn transaction(producer: Producer) -> Fields {
    fields![producer.transactional_id, producer.id, producer.epoch]
}

/// Reads an error code.
fn check(response: &mut Reader) -> Answer<()> {
    match response.i16() {
        0 => Ok(()),
        error => Err(error),
    }
}

/// Reads the error code of the only topic.
fn check_topic(response: &mut Reader) -> Answer<()> {
    let (_count, _name) = (response.unthrottled().i32(), response.string());
    check(response)
}

fn address(response: &mut Reader) -> String {
    format!("{}:{}", response.string(), response.i32())
}
