//! The largest inputs of each kind of Kafka request.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
};

use queen_wire::kafka::{self as wire, Api, RequestBody, append_request, decode_response};

use super::{ANSWER_TIMEOUT, DATA_LIMIT, Limited, at_once, kafka_address, noise};
use crate::common::eventually;

/// A topic that exists, and its width.
pub const TOPIC: &str = "topic";
const PARTITIONS: usize = 1024;

/// The most array elements of a request: with and without a memory limit.
const ELEMENTS_MAX: usize = (DATA_LIMIT / 16 / 400) as usize;
const UNLIMITED_ELEMENTS_MAX: usize = wire::REQUEST_ELEMENTS_MAX;

/// No transaction ends by itself while its shapes are tried.
const TIMEOUT_MS: i32 = 900_000;

/// What a request is made of: its outer array has an element for each name, and each of these an array of `inner`.
struct Shape<'a> {
    names: &'a [String],
    inner: usize,
    /// The value of each inner string, and of each field of bytes.
    text: &'a str,
    bytes: &'a [u8],
    /// A transactional id with its producer id, whose epoch is 0.
    producer: (&'a str, i64),
}

/// The newest version of an API that has topics by name.
fn version(api: Api) -> i16 {
    match api {
        Api::Produce | Api::Fetch => 12,
        Api::DeleteTopics => 5,
        // Newer ones first send a member away to get its id.
        Api::JoinGroup => 3,
        _ => *api.served_versions().end(),
    }
}

fn encode<'a, R: RequestBody<'a>>(request: &R) -> Vec<u8> {
    let mut frame = Vec::new();
    append_request(&mut frame, version(R::API), 1, None, request);
    frame
}

impl<'a> Shape<'a> {
    fn each<T>(&self, make: impl Fn(&'a str) -> T) -> Vec<T> {
        self.names.iter().map(|name| make(name)).collect()
    }

    fn indexes<T>(&self, make: impl Fn(i32) -> T) -> Vec<T> {
        (0..self.inner).map(|index| make((index % PARTITIONS) as i32)).collect()
    }

    fn frame(&self, api: Api) -> Vec<u8> {
        /// A struct of an API with some of its fields.
        macro_rules! of {
            ($module:ident :: $name:ident $(, $field:ident $(: $value:expr)?)*) => {
                wire::$module::$name { $($field $(: $value)?,)* ..Default::default() }
            };
        }
        macro_rules! request {
            ($module:ident $($fields:tt)*) => { encode(&of!($module::Request $($fields)*)) };
        }
        let (text, bytes, group_id) = (self.text, self.bytes, "group");
        let (transactional_id, producer_id) = self.producer;
        let (names, numbers) = (self.each(|name| name), || self.indexes(|index| index));
        #[allow(clippy::needless_update, reason = "the macro does not know whether all fields are given")]
        match api {
            Api::Produce => request!(produce, acks: 1, topic_data: self.each(|name| {
                let partition_data = self.indexes(|index| of!(produce::RequestPartition, index, records: Some(bytes)));
                of!(produce::RequestTopic, name, partition_data)
            })),
            Api::Fetch => request!(fetch, session_epoch: 0, topics: self.each(|topic| {
                let partitions = self.indexes(|partition| of!(fetch::RequestPartition, partition, partition_max_bytes: i32::MAX));
                of!(fetch::RequestTopic, topic, partitions)
            })),
            Api::ShareFetch | Api::ShareAcknowledge => {
                let partitions = self.indexes(|partition_index| of!(share_fetch::RequestPartition, partition_index));
                let topics = self.each(|_| of!(share_fetch::RequestTopic, partitions: partitions.clone()));
                let (group_id, member_id) = (Some("shared"), Some("member"));
                match api {
                    Api::ShareFetch => request!(share_fetch, group_id, member_id, max_records: i32::MAX, topics),
                    _ => request!(share_acknowledge, group_id, member_id, share_session_epoch: 1, topics),
                }
            }
            Api::ListOffsets => request!(list_offsets, topics: self.each(|name| {
                let partitions = self.indexes(|partition_index| of!(list_offsets::RequestPartition, partition_index));
                of!(list_offsets::RequestTopic, name, partitions)
            })),
            Api::Metadata => {
                request!(metadata, topics: Some(self.each(|name| of!(metadata::RequestTopic, name: Some(name)))))
            }
            Api::OffsetCommit => request!(offset_commit, group_id, topics: self.each(|name| {
                let partition = |partition_index| of!(offset_commit::RequestPartition, partition_index, committed_metadata: Some(text));
                of!(offset_commit::RequestTopic, name, partitions: self.indexes(partition))
            })),
            Api::OffsetFetch => request!(offset_fetch, groups: vec![of!(offset_fetch::RequestGroup, group_id, topics: {
                Some(self.each(|name| of!(offset_fetch::RequestTopic, name, partition_indexes: numbers())))
            })]),
            Api::FindCoordinator => request!(find_coordinator, key_type: 9, coordinator_keys: names),
            Api::JoinGroup => request!(join_group, group_id, session_timeout_ms: 6000, rebalance_timeout_ms: 1,
                protocol_type: "consumer", protocols: self.each(|name| of!(join_group::Protocol, name, metadata: bytes))),
            Api::Heartbeat => request!(heartbeat, group_id, member_id: names[0]),
            Api::LeaveGroup => {
                request!(leave_group, group_id, members: self.each(|member_id| of!(leave_group::RequestMember, member_id)))
            }
            Api::SyncGroup => request!(sync_group, group_id, assignments: {
                self.each(|member_id| of!(sync_group::Assignment, member_id, assignment: bytes))
            }),
            Api::DescribeGroups => request!(describe_groups, groups: names),
            Api::ConsumerGroupHeartbeat => request!(consumer_group_heartbeat, group_id, member_id: names[0],
                rebalance_timeout_ms: 1, subscribed_topic_names: Some(names.clone()), topic_partitions: Some(Vec::new())),
            Api::ConsumerGroupDescribe => request!(consumer_group_describe, group_ids: names),
            Api::ShareGroupHeartbeat => request!(share_group_heartbeat, group_id: "share-members", member_id: names[0],
                subscribed_topic_names: Some(names.clone())),
            Api::ShareGroupDescribe => request!(share_group_describe, group_ids: names),
            Api::DescribeShareGroupOffsets => {
                let topic =
                    |topic_name| of!(describe_share_group_offsets::RequestTopic, topic_name, partitions: numbers());
                request!(describe_share_group_offsets, groups: {
                    vec![of!(describe_share_group_offsets::RequestGroup, group_id: "share", topics: Some(self.each(topic)))]
                })
            }
            Api::AlterShareGroupOffsets => {
                request!(alter_share_group_offsets, group_id: "share", topics: self.each(|topic_name| {
                    let partitions = self.indexes(|partition_index| of!(alter_share_group_offsets::RequestPartition, partition_index));
                    of!(alter_share_group_offsets::RequestTopic, topic_name, partitions)
                }))
            }
            Api::DeleteShareGroupOffsets => request!(delete_share_group_offsets, group_id: "share", topics: {
                self.each(|topic_name| of!(delete_share_group_offsets::RequestTopic, topic_name))
            }),
            Api::ListConfigResources => request!(list_config_resources, resource_types: self.each(|_| 2)),
            Api::ListGroups => request!(list_groups, states_filter: names),
            Api::SaslHandshake => request!(sasl_handshake, mechanism: names[0]),
            Api::ApiVersions => request!(api_versions, client_software_name: names[0]),
            Api::CreateTopics => request!(create_topics, topics: self.each(|name| {
                let configs = self.indexes(|_| of!(create_topics::RequestConfig, name: text));
                of!(create_topics::RequestTopic, name, num_partitions: 100_000, configs)
            })),
            Api::DeleteTopics => {
                request!(delete_topics, topic_names: self.each(|name| if name == TOPIC { "other" } else { name }))
            }
            Api::InitProducerId => {
                request!(init_producer_id, transactional_id: Some(names[0]), transaction_timeout_ms: TIMEOUT_MS)
            }
            Api::AddPartitionsToTxn => request!(add_partitions_to_txn, v3_and_below_transactional_id: transactional_id,
                v3_and_below_producer_id: producer_id, v3_and_below_topics: {
                self.each(|name| of!(add_partitions_to_txn::RequestTopic, name, partitions: numbers()))
            }),
            Api::AddOffsetsToTxn => request!(add_offsets_to_txn, transactional_id, producer_id, group_id: names[0]),
            Api::EndTxn => request!(end_txn, transactional_id: names[0]),
            Api::TxnOffsetCommit => {
                request!(txn_offset_commit, transactional_id, producer_id, group_id, topics: self.each(|name| {
                    let partition = |partition_index| of!(txn_offset_commit::RequestPartition, partition_index, committed_metadata: Some(text));
                    of!(txn_offset_commit::RequestTopic, name, partitions: self.indexes(partition))
                }))
            }
            Api::DescribeProducers => request!(describe_producers, topics: {
                self.each(|name| of!(describe_producers::RequestTopic, name, partition_indexes: numbers()))
            }),
            Api::DescribeTransactions => request!(describe_transactions, transactional_ids: names),
            Api::ListTransactions => {
                request!(list_transactions, state_filters: names, producer_id_filters: self.indexes(i64::from))
            }
            Api::OffsetForLeaderEpoch => request!(offset_for_leader_epoch, topics: self.each(|topic| {
                let partitions = self.indexes(|partition| of!(offset_for_leader_epoch::RequestPartition, partition));
                of!(offset_for_leader_epoch::RequestTopic, topic, partitions)
            })),
            Api::DescribeAcls => request!(describe_acls, resource_name_filter: Some(names[0])),
            Api::CreateAcls => request!(create_acls, creations: self.each(|host| of!(create_acls::Creation, host))),
            Api::DeleteAcls => {
                request!(delete_acls, filters: self.each(|host| of!(delete_acls::Filter, host_filter: Some(host))))
            }
            Api::DescribeConfigs => {
                request!(describe_configs, include_documentation: true, resources: self.each(|resource_name| {
                    let configuration_keys = Some(self.indexes(|_| text));
                    of!(describe_configs::RequestResource, resource_type: 2, resource_name, configuration_keys)
                }))
            }
            Api::AlterConfigs => request!(alter_configs, resources: self.each(|resource_name| {
                let configs = self.indexes(|_| of!(alter_configs::Config, name: text));
                of!(alter_configs::RequestResource, resource_type: 2, resource_name, configs)
            })),
            Api::DescribeLogDirs => request!(describe_log_dirs, topics: {
                Some(self.each(|topic| of!(describe_log_dirs::RequestTopic, topic, partitions: numbers())))
            }),
            Api::SaslAuthenticate => request!(sasl_authenticate, auth_bytes: bytes),
            Api::CreatePartitions => request!(create_partitions, topics: self.each(|name| {
                let assignments = Some(self.indexes(|_| of!(create_partitions::Assignment)));
                of!(create_partitions::RequestTopic, name, assignments)
            })),
            Api::DeleteGroups => request!(delete_groups, groups_names: names),
            Api::ElectLeaders => request!(elect_leaders, topic_partitions: {
                Some(self.each(|topic| of!(elect_leaders::RequestTopic, topic, partitions: numbers())))
            }),
            Api::IncrementalAlterConfigs => request!(incremental_alter_configs, resources: self.each(|resource_name| {
                let configs = self.indexes(|_| of!(incremental_alter_configs::Config, name: text));
                of!(incremental_alter_configs::RequestResource, resource_type: 2, resource_name, configs)
            })),
            Api::ListPartitionReassignments => request!(list_partition_reassignments, topics: {
                Some(self.each(|name| of!(list_partition_reassignments::RequestTopic, name, partition_indexes: numbers())))
            }),
            Api::OffsetDelete => request!(offset_delete, group_id, topics: self.each(|name| {
                let partitions = self.indexes(|partition_index| of!(offset_delete::RequestPartition, partition_index));
                of!(offset_delete::RequestTopic, name, partitions)
            })),
            Api::DeleteRecords => request!(delete_records, topics: self.each(|name| {
                let partitions = self.indexes(|partition_index| of!(delete_records::RequestPartition, partition_index));
                of!(delete_records::RequestTopic, name, partitions)
            })),
            Api::DescribeClientQuotas => request!(describe_client_quotas, components: {
                self.each(|entity_type| of!(describe_client_quotas::Component, entity_type))
            }),
            Api::AlterClientQuotas => request!(alter_client_quotas, entries: self.each(|_| {
                let part = |_| of!(describe_client_quotas::EntityPart, entity_name: Some(text.into()));
                of!(alter_client_quotas::RequestEntry, entity: self.indexes(part))
            })),
            Api::DescribeUserScramCredentials => request!(describe_user_scram_credentials, users: {
                Some(self.each(|name| of!(describe_user_scram_credentials::UserName, name)))
            }),
            Api::AlterUserScramCredentials => request!(alter_user_scram_credentials, deletions: {
                self.each(|name| of!(alter_user_scram_credentials::Deletion, name))
            }),
            Api::DescribeCluster => request!(describe_cluster),
            Api::DescribeTopicPartitions => {
                request!(describe_topic_partitions, topics: self.each(|name| of!(describe_topic_partitions::RequestTopic, name)))
            }
        }
    }
}

/// A batch of one record whose value has `random_bytes` and then `zero_bytes`. With zeros it is compressed.
fn batch(random_bytes: usize, zero_bytes: usize) -> Vec<u8> {
    let varint = |number: usize| {
        let (mut rest, mut bytes) = (number << 1, Vec::new());
        while rest >= 0x80 {
            bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        [bytes, vec![rest as u8]].concat()
    };
    // Attributes, two deltas, a null key, the value's length. The record ends with a zero: it has no headers.
    let (fields, zeros) = ([&[0, 0, 0, 1], &varint(random_bytes + zero_bytes)[..]].concat(), zero_bytes + 1);
    let start = [varint(fields.len() + random_bytes + zeros), fields, noise(random_bytes).into_bytes()].concat();
    let (codec, records) = if zero_bytes == 0 { (0, [start, vec![0]].concat()) } else { (4, zstd(&start, zeros)) };
    let checked = [&[0, codec][..], &[0; 20], &[0xff; 14], &1_u32.to_be_bytes(), &records].concat();
    let crc = !checked.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78))
    });
    let length = (9 + checked.len() as u32).to_be_bytes();
    [&[0; 8][..], &length, &[0, 0, 0, 0, 2], &crc.to_be_bytes(), &checked].concat()
}

/// A zstd frame: a raw block with `start`, and blocks that repeat a zero.
fn zstd(start: &[u8], mut zeros: usize) -> Vec<u8> {
    let header =
        |bytes: usize, kind: usize, is_last: bool| (bytes << 3 | kind << 1 | usize::from(is_last)).to_le_bytes();
    let mut frame = [&[0x28, 0xb5, 0x2f, 0xfd, 0, 0x58], &header(start.len(), 0, false)[..3], start].concat();
    while let bytes @ 1.. = zeros.min(1 << 17) {
        zeros -= bytes;
        frame.extend_from_slice(&header(bytes, 1, zeros == 0)[..3]);
        frame.push(0);
    }
    frame
}

/// Sends a frame on a new connection, and reads the response.
fn call(address: std::net::SocketAddr, frame: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(frame)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response).map(|()| response)
}

pub fn create_topic(broker: &Limited) {
    let topic =
        wire::create_topics::RequestTopic { name: TOPIC, num_partitions: PARTITIONS as i32, ..Default::default() };
    call(kafka_address(broker), &encode(&wire::create_topics::Request { topics: vec![topic], ..Default::default() }))
        .expect("a response");
}

/// Has all clients produce a batch of 70 KB that decompresses to `bytes` more. Returns the error codes.
pub fn produce_compressed(broker: &Limited, bytes: usize) -> Vec<wire::ErrorCode> {
    let frame = Shape { names: &[TOPIC.into()], inner: 1, text: "", bytes: &batch(70_000, bytes), producer: ("", -1) }
        .frame(Api::Produce);
    let address = kafka_address(broker);
    at_once(|_| {
        let response = call(address, &frame).expect("a response");
        let (_, response): (_, wire::produce::Response<'_>) =
            decode_response(&response, version(Api::Produce)).expect("valid");
        response.responses[0].partition_responses[0].error_code
    })
}

/// Joins a group with so much metadata, and returns the error code.
pub fn join(broker: &Limited, bytes: usize) -> wire::ErrorCode {
    let frame = Shape { names: &["range".into()], inner: 0, text: "", bytes: &vec![0; bytes], producer: ("", -1) }
        .frame(Api::JoinGroup);
    let response = call(kafka_address(broker), &frame).expect("a response");
    let (_, response): (_, wire::join_group::Response<'_>) =
        decode_response(&response, version(Api::JoinGroup)).expect("valid");
    response.error_code
}

/// The producer id that a new transactional id gets.
fn init_producer(address: std::net::SocketAddr, name: &str) -> i64 {
    use wire::init_producer_id::{Request, Response};
    let request = Request { transactional_id: Some(name), transaction_timeout_ms: TIMEOUT_MS, ..Default::default() };
    let response = call(address, &encode(&request)).expect("a response");
    let (_, response): (_, Response) = decode_response(&response, version(Api::InitProducerId)).expect("valid");
    assert_eq!((response.error_code, response.producer_epoch), (wire::ErrorCode::NONE, 0));
    response.producer_id
}

/// Gives groups more offsets than a response has room for, and returns a request for all offsets of all of them.
fn fetch_of_all_offsets(address: std::net::SocketAddr, frame_bytes: usize) -> Vec<u8> {
    use wire::{offset_commit as commit, offset_fetch as fetch};
    let (metadata, offsets) = (noise(4000), PARTITIONS.min(frame_bytes / 4100));
    let count = DATA_LIMIT as usize / 16 / (offsets * metadata.len()) + 2;
    let groups: Vec<_> = (0..count).map(|number| format!("full{number}")).collect();
    let partition = |partition_index| commit::RequestPartition {
        partition_index,
        committed_metadata: Some(&metadata),
        ..Default::default()
    };
    for group_id in &groups {
        let topics =
            vec![commit::RequestTopic { name: TOPIC, partitions: (0..offsets as i32).map(partition).collect() }];
        call(address, &encode(&commit::Request { group_id, topics, ..Default::default() })).expect("a response");
    }
    let groups = groups.iter().map(|group_id| fetch::RequestGroup { group_id, ..Default::default() }).collect();
    encode(&fetch::Request { groups, ..Default::default() })
}

/// Sends the largest requests of a kind in every shape that `wants`, and returns how many shapes these were.
pub fn try_largest(broker: &Limited, api: Api, wants: &dyn Fn(&str) -> bool) -> usize {
    let (address, frame_bytes) = (kafka_address(broker), broker.setting("QUEEN_KAFKA_MAX_REQUEST_BYTES"));
    let mut tried = 0;
    // `limit` is what the log says if the request is too large for its kind.
    let mut attempt = |shape: &str, limit: Option<&str>, make: &dyn Fn() -> Vec<u8>| {
        let name = format!("{} {shape}", api.name());
        if !wants(&name) {
            return;
        }
        println!("{name}, with {} MiB mapped", broker.mapped_mib());
        let frame = make();
        if let Some(error) = at_once(|_| call(address, &frame).err()).into_iter().flatten().next() {
            let limit = limit.unwrap_or_else(|| panic!("{name}: {error}"));
            eventually("the limit in the log", || broker.log().contains(limit).then_some(()));
        }
        tried += 1;
    };
    let topic = [TOPIC.to_owned()];
    let producer = (api.name(), if api.name().contains("Txn") { init_producer(address, api.name()) } else { -1 });
    let one = Shape { names: &topic, inner: 1, text: "", bytes: &[], producer };
    // Each name that a topic could have costs a read of the store, which takes time and no memory. So most have a `!`.
    let name = |n: usize, bytes| format!("{}{n:x}{}", if n < 2000 { "" } else { "!" }, noise(bytes));
    let names = |count: usize, bytes: usize| (0..count).map(|n| name(n, bytes)).collect::<Vec<_>>();
    let padded = |bytes: usize| {
        let mut frame = one.frame(api);
        frame.resize(4 + bytes, 0);
        frame[..4].copy_from_slice(&(bytes as u32).to_be_bytes());
        frame
    };
    attempt("padded", None, &|| padded(frame_bytes));
    attempt("too large", Some("QUEEN_KAFKA_MAX_REQUEST_BYTES"), &|| padded(frame_bytes + 1));
    let (many, long) = (ELEMENTS_MAX - 2, frame_bytes / 32_100);
    attempt("many", None, &|| Shape { names: &names(many, 0), inner: 0, ..one }.frame(api));
    attempt("many, each long", None, &|| {
        Shape { names: &names(many, frame_bytes / many - 30), inner: 0, ..one }.frame(api)
    });
    attempt("many inner", None, &|| Shape { inner: many, ..one }.frame(api));
    attempt("too many", Some("array elements"), &|| {
        Shape { names: &names(UNLIMITED_ELEMENTS_MAX, 0), inner: 0, ..one }.frame(api)
    });
    attempt("long names", None, &|| Shape { names: &names(long, 32_000), ..one }.frame(api));
    attempt("long inner", None, &|| Shape { inner: frame_bytes / 4100, text: &noise(4000), ..one }.frame(api));
    if matches!(api, Api::Produce | Api::JoinGroup | Api::SyncGroup | Api::SaslAuthenticate) {
        attempt("long bytes", None, &|| Shape { bytes: noise(frame_bytes - 1000).as_bytes(), ..one }.frame(api));
    }
    if api == Api::OffsetFetch {
        attempt("all topics", None, &|| fetch_of_all_offsets(address, frame_bytes));
    }
    if api == Api::Produce {
        attempt("batches", None, &|| {
            Shape { inner: frame_bytes / 1_001_000, bytes: &batch(1_000_000, 0), ..one }.frame(api)
        });
    }
    tried
}
