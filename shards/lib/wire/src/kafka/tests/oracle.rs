//! Compares every API at every version with the crate `kafka-protocol`, which is generated from Kafka's schemas.
//!
//! The codec encodes a random message. Both sides must read the same value for each field name, including the defaults
//! of absent fields, and both must encode what they read to the same bytes again.

use std::{collections::BTreeMap, fmt::Debug};

use bytes::Bytes;
use kafka_protocol::{
    messages as oracle,
    protocol::{self, Decodable, Encodable, HeaderVersion},
};
use queen_testing::{Random, short_or_long};

use super::Sample;
use crate::kafka::*;

macro_rules! check {
    ($api:expr, $version:expr, $random:expr; $($name:ident: $module:ident, $oracle:ident;)*) => {
        match $api {
            $(Api::$name => {
                check_request::<$module::Request, oracle::$oracle>(&mut Vec::new(), $version, $random);
                check_response::<$module::Response, oracle::$oracle>(&mut Vec::new(), $version, $random);
            })*
        }
    };
}

#[test]
fn every_version_of_every_api_agrees_with_the_oracle() {
    let (random, samples_per_version) = (&mut Random::new(1), short_or_long(4, 30));
    for api in Api::ALL {
        for version in api.served_versions().flat_map(|version| vec![version; samples_per_version]) {
            check! {
                api, version, random;
                Produce: produce, ProduceRequest;
                Fetch: fetch, FetchRequest;
                ListOffsets: list_offsets, ListOffsetsRequest;
                Metadata: metadata, MetadataRequest;
                OffsetCommit: offset_commit, OffsetCommitRequest;
                OffsetFetch: offset_fetch, OffsetFetchRequest;
                FindCoordinator: find_coordinator, FindCoordinatorRequest;
                JoinGroup: join_group, JoinGroupRequest;
                Heartbeat: heartbeat, HeartbeatRequest;
                LeaveGroup: leave_group, LeaveGroupRequest;
                SyncGroup: sync_group, SyncGroupRequest;
                DescribeGroups: describe_groups, DescribeGroupsRequest;
                ListGroups: list_groups, ListGroupsRequest;
                SaslHandshake: sasl_handshake, SaslHandshakeRequest;
                ApiVersions: api_versions, ApiVersionsRequest;
                CreateTopics: create_topics, CreateTopicsRequest;
                DeleteTopics: delete_topics, DeleteTopicsRequest;
                DeleteRecords: delete_records, DeleteRecordsRequest;
                InitProducerId: init_producer_id, InitProducerIdRequest;
                OffsetForLeaderEpoch: offset_for_leader_epoch, OffsetForLeaderEpochRequest;
                AddPartitionsToTxn: add_partitions_to_txn, AddPartitionsToTxnRequest;
                AddOffsetsToTxn: add_offsets_to_txn, AddOffsetsToTxnRequest;
                EndTxn: end_txn, EndTxnRequest;
                TxnOffsetCommit: txn_offset_commit, TxnOffsetCommitRequest;
                DescribeAcls: describe_acls, DescribeAclsRequest;
                CreateAcls: create_acls, CreateAclsRequest;
                DeleteAcls: delete_acls, DeleteAclsRequest;
                DescribeConfigs: describe_configs, DescribeConfigsRequest;
                AlterConfigs: alter_configs, AlterConfigsRequest;
                DescribeLogDirs: describe_log_dirs, DescribeLogDirsRequest;
                SaslAuthenticate: sasl_authenticate, SaslAuthenticateRequest;
                CreatePartitions: create_partitions, CreatePartitionsRequest;
                DeleteGroups: delete_groups, DeleteGroupsRequest;
                ElectLeaders: elect_leaders, ElectLeadersRequest;
                IncrementalAlterConfigs: incremental_alter_configs, IncrementalAlterConfigsRequest;
                ListPartitionReassignments: list_partition_reassignments, ListPartitionReassignmentsRequest;
                OffsetDelete: offset_delete, OffsetDeleteRequest;
                DescribeClientQuotas: describe_client_quotas, DescribeClientQuotasRequest;
                AlterClientQuotas: alter_client_quotas, AlterClientQuotasRequest;
                DescribeUserScramCredentials: describe_user_scram_credentials, DescribeUserScramCredentialsRequest;
                AlterUserScramCredentials: alter_user_scram_credentials, AlterUserScramCredentialsRequest;
                DescribeCluster: describe_cluster, DescribeClusterRequest;
                DescribeProducers: describe_producers, DescribeProducersRequest;
                DescribeTransactions: describe_transactions, DescribeTransactionsRequest;
                ListTransactions: list_transactions, ListTransactionsRequest;
                ConsumerGroupHeartbeat: consumer_group_heartbeat, ConsumerGroupHeartbeatRequest;
                ConsumerGroupDescribe: consumer_group_describe, ConsumerGroupDescribeRequest;
                DescribeTopicPartitions: describe_topic_partitions, DescribeTopicPartitionsRequest;
                ListConfigResources: list_config_resources, ListConfigResourcesRequest;
                ShareGroupHeartbeat: share_group_heartbeat, ShareGroupHeartbeatRequest;
                ShareGroupDescribe: share_group_describe, ShareGroupDescribeRequest;
                ShareFetch: share_fetch, ShareFetchRequest;
                ShareAcknowledge: share_acknowledge, ShareAcknowledgeRequest;
                DescribeShareGroupOffsets: describe_share_group_offsets, DescribeShareGroupOffsetsRequest;
                AlterShareGroupOffsets: alter_share_group_offsets, AlterShareGroupOffsetsRequest;
                DeleteShareGroupOffsets: delete_share_group_offsets, DeleteShareGroupOffsetsRequest;
            }
        }
    }
}

fn check_request<'a, Ours: RequestBody<'a> + Sample, Oracle: protocol::Request + Debug>(
    bytes: &'a mut Vec<u8>,
    version: i16,
    random: &mut Random,
) {
    let case = format!("{} request, version {version}", Ours::API.name());
    let (correlation_id, client_id) = (Sample::sample(random), Sample::sample(random));
    append_request(bytes, version, correlation_id, client_id, &Ours::sample(random));
    let frame = next_frame(bytes, usize::MAX).unwrap().unwrap();

    let (header, body) = RequestHeader::decode(frame).expect(&case);
    assert_eq!(header, RequestHeader { api: Ours::API, version, correlation_id, client_id });
    let request: Ours = decode_request(body, version).expect(&case);
    let header = compare::<oracle::RequestHeader, Oracle>(frame, version, &request, &case);
    assert_eq!((header.request_api_key, header.request_api_version), (Oracle::KEY, version));
    assert_eq!((header.correlation_id, header.client_id.as_deref()), (correlation_id, client_id));

    let mut again = Vec::new();
    append_request(&mut again, version, correlation_id, client_id, &request);
    assert_eq!(&again[LENGTH_BYTES..], frame, "{case}");
    for end in 0..body.len() {
        assert_eq!(decode_request::<Ours>(&body[..end], version).err(), Some(DecodeError::Truncated), "{case}");
    }
}

fn check_response<'a, Ours: ResponseBody<'a> + Sample, Oracle: protocol::Request<Response: Debug>>(
    bytes: &'a mut Vec<u8>,
    version: i16,
    random: &mut Random,
) {
    let case = format!("{} response, version {version}", Ours::API.name());
    append_response(bytes, version, 7, &Ours::sample(random));
    let frame = next_frame(bytes, usize::MAX).unwrap().unwrap();

    let (correlation_id, response) = decode_response::<Ours>(frame, version).expect(&case);
    let header = compare::<oracle::ResponseHeader, Oracle::Response>(frame, version, &response, &case);
    assert_eq!(header.correlation_id, 7);

    let mut again = Vec::new();
    append_response(&mut again, version, correlation_id, &response);
    assert_eq!(&again[LENGTH_BYTES..], frame, "{case}");
}

/// Asserts that the oracle reads `frame` as `ours` and writes it back unchanged. Returns the header that it read.
fn compare<Header: Decodable + Encodable, Body: Decodable + Encodable + HeaderVersion + Debug>(
    frame: &[u8],
    version: i16,
    ours: &dyn Debug,
    case: &str,
) -> Header {
    let mut input = Bytes::copy_from_slice(frame);
    let header = Header::decode(&mut input, Body::header_version(version)).expect(case);
    let body = Body::decode(&mut input, version).expect(case);
    let expected = fields(&body);
    for (path, values) in fields(ours) {
        assert_eq!(Some(&values), expected.get(&path), "{case}: {path}");
    }
    let mut output = Vec::new();
    header.encode(&mut output, Body::header_version(version)).expect(case);
    body.encode(&mut output, version).expect(case);
    assert_eq!(output, frame, "{case}");
    header
}

/// The values of a message by field path, such as `topics.partitions.fetch_offset`, read from its `Debug` output.
fn fields(message: &dyn Debug) -> BTreeMap<String, Vec<String>> {
    // `match` is a keyword, which each side avoids in its own way.
    let text = format!("{message:#?}").replace(" _match: ", " match_name: ");
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    let mut open_names = Vec::new();
    for line in text.lines().map(|line| line.trim().trim_end_matches(',')) {
        let (name, value) = line.split_once(": ").map_or((None, line), |(name, value)| (Some(name), value));
        if value.ends_with(['{', '[', '(']) {
            open_names.push(name);
        } else if matches!(value, "}" | "]" | ")") {
            open_names.pop();
        } else {
            let path: Vec<_> = open_names.iter().copied().flatten().chain(name).collect();
            fields.entry(path.join(".")).or_default().extend(normalize(value));
        }
    }
    fields
}

/// Rewrites byte strings and UUIDs as the codec's types print them. Null and empty count as equal here, because the
/// oracle defaults some nullable strings to empty. The comparison of the bytes tells them apart.
fn normalize(value: &str) -> Vec<String> {
    if matches!(value, "None" | "[]" | "\"\"") {
        Vec::new()
    } else if let Some(bytes) = value.strip_prefix("b\"") {
        bytes.trim_end_matches('"').bytes().map(|byte| byte.to_string()).collect()
    } else if value.matches('-').count() == 4 {
        vec![u128::from_str_radix(&value.replace('-', ""), 16).unwrap().to_string()]
    } else {
        vec![value.to_owned()]
    }
}
