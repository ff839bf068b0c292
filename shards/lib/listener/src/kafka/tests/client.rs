//! A blocking client, which sends one kind of request with each method.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use queen_ids::TenantId;
use queen_model::kafka::batch::{BatchRecord, BatchWriter, RecordBatch};
use queen_testing::TIMEOUT;
use queen_wire::kafka::{
    self as wire, ErrorCode, Records, RequestBody, ResponseBody, create_topics, fetch, join_group, offset_commit,
    offset_fetch, produce, sasl_authenticate, sasl_handshake, sync_group,
};

use super::listener::Listener;

/// The topic that all requests name. They use its first partition.
pub(super) const TOPIC: &str = "orders";

/// A token with the role admin. Those with different `id`s differ.
pub(super) fn token(tenant: TenantId, id: u32) -> String {
    format!("{tenant} key-{id}")
}

pub(super) struct Client {
    stream: TcpStream,
    /// That of the last request.
    version: i16,
    /// The last response, from which its decoded form borrows.
    frame: Vec<u8>,
}

/// A member of a group.
pub(super) struct Member {
    pub(super) group: String,
    pub(super) id: String,
    pub(super) generation: i32,
}

impl Client {
    pub(super) fn connect(listener: &Listener) -> Self {
        let stream = TcpStream::connect(listener.address()).expect("the port is open");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        Self { stream, version: 0, frame: Vec::new() }
    }

    pub(super) fn send<'a>(&mut self, version: i16, request: &impl RequestBody<'a>) {
        let mut bytes = Vec::new();
        wire::append_request(&mut bytes, version, 1, Some("test"), request);
        self.stream.write_all(&bytes).expect("the connection is open");
        self.version = version;
    }

    pub(super) fn receive<'s, R: ResponseBody<'s>>(&'s mut self) -> R {
        let mut length = [0; wire::LENGTH_BYTES];
        self.stream.read_exact(&mut length).expect("a response");
        self.frame.resize(u32::from_be_bytes(length) as usize, 0);
        self.stream.read_exact(&mut self.frame).expect("a whole response");
        wire::decode_response(&self.frame, self.version).expect("a valid response").1
    }

    /// Sends an encoded request. Returns whether a response begins, and not the end of the connection.
    pub(super) fn gets_response(mut self, request: &[u8]) -> bool {
        self.stream.write_all(request).expect("the connection is open");
        self.stream.read(&mut [0]).expect("a response or the end") > 0
    }

    pub(super) fn ask<'a, 's, R: ResponseBody<'s>>(&'s mut self, version: i16, request: &impl RequestBody<'a>) -> R {
        self.send(version, request);
        self.receive()
    }

    pub(super) fn authenticate(&mut self, token: &str) {
        let response: sasl_handshake::Response = self.ask(1, &sasl_handshake::Request { mechanism: "PLAIN" });
        assert_eq!(response.error_code, ErrorCode::NONE);
        let message = format!("\0shop\0{token}");
        let response: sasl_authenticate::Response =
            self.ask(2, &sasl_authenticate::Request { auth_bytes: message.as_bytes() });
        assert_eq!((response.error_code, response.error_message), (ErrorCode::NONE, None));
    }

    /// Creates the topic with two partitions.
    pub(super) fn create_topic(&mut self) -> create_topics::ResponseTopic<'_> {
        let topic =
            create_topics::RequestTopic { name: TOPIC, num_partitions: 2, replication_factor: 1, ..Default::default() };
        let request = create_topics::Request { topics: vec![topic], ..Default::default() };
        self.ask::<create_topics::Response>(7, &request).topics.remove(0)
    }

    /// Produces one record. Also returns the time for which the client is told to pause.
    pub(super) fn produce(&mut self, time_ms: i64, value: &str) -> (produce::ResponsePartition<'_>, i32) {
        let mut batch = Vec::new();
        let mut writer = BatchWriter::new(&mut batch);
        writer.push(&BatchRecord { time_ms, value: Some(value.as_bytes()), ..BatchRecord::default() });
        writer.finish(None);
        let partition_data = vec![produce::RequestPartition { index: 0, records: Some(&batch) }];
        let topic_data = vec![produce::RequestTopic { name: TOPIC, partition_data, ..Default::default() }];
        let mut response: produce::Response =
            self.ask(9, &produce::Request { acks: -1, topic_data, ..Default::default() });
        (response.responses[0].partition_responses.remove(0), response.throttle_time_ms)
    }

    pub(super) fn start_fetch(&mut self, fetch_offset: i64, max_wait_ms: i32) {
        let partition = fetch::RequestPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
        let topics = vec![fetch::RequestTopic { topic: TOPIC, partitions: vec![partition], ..Default::default() }];
        self.send(12, &fetch::Request { max_wait_ms, min_bytes: 1, topics, ..Default::default() });
    }

    /// The values of the records in the response to a fetch.
    pub(super) fn fetched(&mut self) -> Result<Vec<String>, ErrorCode> {
        let partition = self.receive::<fetch::Response>().responses[0].partitions.remove(0);
        let (ErrorCode::NONE, Records::Inline(batches)) = (partition.error_code, partition.records) else {
            return Err(partition.error_code);
        };
        let mut values = Vec::new();
        for batch in RecordBatch::all(batches) {
            let add = |_, record: BatchRecord<'_>| {
                values.push(String::from_utf8_lossy(record.value.expect("a value")).into())
            };
            batch.for_each_record(add).expect("a valid batch");
        }
        Ok(values)
    }

    /// Joins a group as its only member, and syncs.
    pub(super) fn join(&mut self, group: &str) -> Member {
        let request = join_group::Request {
            group_id: group,
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 600_000,
            protocol_type: "consumer",
            protocols: vec![join_group::Protocol { name: "range", metadata: b"" }],
            ..Default::default()
        };
        let first: join_group::Response = self.ask(9, &request);
        assert_eq!(first.error_code, ErrorCode::MEMBER_ID_REQUIRED);
        let id = first.member_id.into_owned();
        let joined: join_group::Response = self.ask(9, &join_group::Request { member_id: &id, ..request });
        assert_eq!((joined.error_code, &*joined.leader, joined.members.len()), (ErrorCode::NONE, &*id, 1));
        let generation = joined.generation_id;
        let request = sync_group::Request {
            group_id: group,
            generation_id: generation,
            member_id: &id,
            assignments: vec![sync_group::Assignment { member_id: &id, assignment: b"all" }],
            ..Default::default()
        };
        let synced: sync_group::Response = self.ask(4, &request);
        assert_eq!((synced.error_code, &*synced.assignment), (ErrorCode::NONE, &b"all"[..]));
        Member { group: group.to_owned(), id, generation }
    }

    pub(super) fn heartbeat(&mut self, member: &Member) -> ErrorCode {
        let Member { group: group_id, id: member_id, generation } = member;
        let request =
            wire::heartbeat::Request { group_id, member_id, generation_id: *generation, ..Default::default() };
        self.ask::<wire::heartbeat::Response>(4, &request).error_code
    }

    pub(super) fn commit(&mut self, member: &Member, committed_offset: i64) -> ErrorCode {
        let partitions = vec![offset_commit::RequestPartition { committed_offset, ..Default::default() }];
        let request = offset_commit::Request {
            group_id: &member.group,
            generation_id_or_member_epoch: member.generation,
            member_id: &member.id,
            topics: vec![offset_commit::RequestTopic { name: TOPIC, partitions }],
            ..Default::default()
        };
        self.ask::<offset_commit::Response>(8, &request).topics[0].partitions[0].error_code
    }

    /// A group's offset, or -1.
    pub(super) fn committed(&mut self, group_id: &str) -> Result<i64, ErrorCode> {
        let topics = Some(vec![offset_fetch::RequestTopic { name: TOPIC, partition_indexes: vec![0] }]);
        let response: offset_fetch::Response =
            self.ask(7, &offset_fetch::Request { group_id, topics, ..Default::default() });
        match response.error_code {
            ErrorCode::NONE => Ok(response.topics[0].partitions[0].committed_offset),
            code => Err(code),
        }
    }
}
