//! Handlers whose checks of rights are taken out.

use queen_auth::ResourceType::{self, Cluster, Group, Topic, TransactionalId};
use queen_kafka::access::Needs;
use queen_model::kafka::batch::{BatchRecord, BatchWriter};
use queen_wire::kafka::{self as wire, Api, RequestBody, Uuid};

use super::*;

const GROUP: &str = "readers";
const ID: &str = "copier";

/// The calls of storage that change something.
const WRITES: &str = "append configure_topic create_partitions create_topic delete_group delete_records delete_topic \
                      stage_offsets take_group transact write_group";

/// Without users, these are refused before their check.
const NEED_USERS: [Api; 7] = [
    Api::DescribeAcls,
    Api::CreateAcls,
    Api::DeleteAcls,
    Api::DescribeClientQuotas,
    Api::AlterClientQuotas,
    Api::DescribeUserScramCredentials,
    Api::AlterUserScramCredentials,
];

/// An encoded request, and the types of resources that its handler has to check.
struct Probe(Api, Vec<u8>, &'static [ResourceType]);

fn probe<'a, R: RequestBody<'a>>(version: i16, request: &R, checks: &'static [ResourceType]) -> Probe {
    let mut bytes = Vec::new();
    wire::append_request(&mut bytes, version, 1, None, request);
    Probe(R::API, bytes, checks)
}

/// A message of a module, with the defaults for its other fields.
macro_rules! of {
    ($module:ident::$name:ident { $($field:ident: $value:expr),* }) => {{
        #[allow(clippy::needless_update, reason = "some have no other fields")]
        let message = wire::$module::$name { $($field: $value,)* ..Default::default() };
        message
    }};
}

macro_rules! probes {
    ($($module:ident $version:literal { $($field:ident: $value:expr),* } checks $($check:ident),+;)*) => {
        vec![$(probe($version, &of!($module::Request { $($field: $value),* }), &[$($check),+])),*]
    };
}

fn probes(topic_id: Uuid, (producer_id, epoch): (i64, i16)) -> Vec<Probe> {
    let mut batch = Vec::new();
    let mut writer = BatchWriter::new(&mut batch);
    writer.push(&BatchRecord::default());
    writer.finish(None);
    let records = || vec![of!(produce::RequestPartition { records: Some(&batch) })];
    let produced = || vec![of!(produce::RequestTopic { name: TOPIC, topic_id: topic_id, partition_data: records() })];
    let from_start = || vec![of!(fetch::RequestPartition { partition_max_bytes: 1000 })];
    let fetched = || vec![of!(fetch::RequestTopic { topic: TOPIC, topic_id: topic_id, partitions: from_start() })];
    let committed = vec![of!(offset_commit::RequestPartition { committed_offset: 2 })];
    let staged = vec![of!(txn_offset_commit::RequestPartition {})];
    let deleted = vec![of!(offset_delete::RequestPartition {})];
    let (topic, group, broker) = (2, 32, 4);
    let described =
        |kind, name| vec![of!(describe_configs::RequestResource { resource_type: kind, resource_name: name })];
    probes! {
        produce 9 { acks: -1, topic_data: produced() } checks Topic;
        produce 13 { acks: -1, topic_data: produced() } checks Topic;
        fetch 12 { topics: fetched() } checks Topic;
        fetch 13 { topics: fetched() } checks Topic;
        metadata 12 { topics: None } checks Topic;
        metadata 12 { topics: Some(vec![of!(metadata::RequestTopic { name: Some("new") })]) } checks Topic;
        metadata 12 { topics: Some(vec![of!(metadata::RequestTopic { name: None, topic_id: topic_id })]) } checks Topic;
        describe_topic_partitions 0 {} checks Topic;
        list_offsets 7 { topics: vec![of!(list_offsets::RequestTopic { name: TOPIC })] } checks Topic;
        offset_for_leader_epoch 4 { topics: vec![of!(offset_for_leader_epoch::RequestTopic { topic: TOPIC })] } checks Topic;
        describe_producers 0 { topics: vec![of!(describe_producers::RequestTopic { name: TOPIC })] } checks Topic;
        create_topics 7 { topics: vec![of!(create_topics::RequestTopic { name: "newer" })] } checks Topic;
        create_partitions 3 { topics: vec![of!(create_partitions::RequestTopic { name: TOPIC, count: 9 })] } checks Topic;
        delete_records 2 { topics: vec![of!(delete_records::RequestTopic { name: TOPIC })] } checks Topic;

        describe_configs 4 { resources: described(topic, TOPIC) } checks Topic;
        describe_configs 4 { resources: described(group, GROUP) } checks Group;
        describe_configs 4 { resources: described(broker, "") } checks Cluster;
        alter_configs 2 {
            resources: vec![of!(alter_configs::RequestResource { resource_type: topic, resource_name: TOPIC })]
        } checks Topic;
        incremental_alter_configs 1 {
            resources: vec![of!(incremental_alter_configs::RequestResource { resource_type: group, resource_name: GROUP })]
        } checks Group;
        list_config_resources 1 { resource_types: vec![topic] } checks Cluster, Topic;
        describe_log_dirs 4 { topics: None } checks Cluster, Topic;
        list_partition_reassignments 0 {} checks Cluster;
        elect_leaders 2 {} checks Cluster;

        find_coordinator 3 { key: GROUP } checks Group;
        find_coordinator 4 { key_type: 1, coordinator_keys: vec![ID] } checks TransactionalId;
        list_groups 4 {} checks Group;
        describe_groups 5 { groups: vec![GROUP] } checks Group;
        consumer_group_describe 0 { group_ids: vec![GROUP] } checks Group;
        join_group 9 { group_id: GROUP } checks Group;
        sync_group 4 { group_id: GROUP } checks Group;
        heartbeat 4 { group_id: GROUP } checks Group;
        leave_group 2 { group_id: GROUP } checks Group;
        consumer_group_heartbeat 1 {
            group_id: "newer", member_id: "one", rebalance_timeout_ms: 1, topic_partitions: Some(Vec::new()),
            subscribed_topic_names: Some(vec![TOPIC])
        } checks Group, Topic;
        offset_commit 8 {
            group_id: GROUP, topics: vec![of!(offset_commit::RequestTopic { name: TOPIC, partitions: committed })]
        } checks Group, Topic;
        offset_fetch 7 { group_id: GROUP, topics: None } checks Group, Topic;
        offset_fetch 7 {
            group_id: GROUP, topics: Some(vec![of!(offset_fetch::RequestTopic { name: TOPIC })])
        } checks Group, Topic;
        offset_delete 0 {
            group_id: GROUP, topics: vec![of!(offset_delete::RequestTopic { name: TOPIC, partitions: deleted })]
        } checks Group, Topic;

        share_group_heartbeat 1 {
            group_id: "sharers", member_id: "one", subscribed_topic_names: Some(vec![TOPIC])
        } checks Group, Topic;
        share_group_describe 1 { group_ids: vec!["sharers"] } checks Group;
        share_fetch 1 { group_id: Some("sharers"), member_id: Some("one") } checks Group;
        share_acknowledge 1 { group_id: Some("sharers"), member_id: Some("one") } checks Group;
        describe_share_group_offsets 0 {
            groups: vec![of!(describe_share_group_offsets::RequestGroup { group_id: "sharers" })]
        } checks Group;
        alter_share_group_offsets 0 { group_id: "sharers" } checks Group;
        delete_share_group_offsets 0 { group_id: "sharers" } checks Group;

        init_producer_id 5 {} checks Cluster;
        list_transactions 0 {} checks TransactionalId;
        describe_transactions 0 { transactional_ids: vec![ID] } checks TransactionalId;
        add_partitions_to_txn 3 {
            v3_and_below_transactional_id: ID, v3_and_below_producer_id: producer_id, v3_and_below_producer_epoch: epoch,
            v3_and_below_topics: vec![of!(add_partitions_to_txn::RequestTopic { name: TOPIC, partitions: vec![0] })]
        } checks TransactionalId, Topic;
        add_offsets_to_txn 4 {
            transactional_id: ID, producer_id: producer_id, producer_epoch: epoch, group_id: GROUP
        } checks TransactionalId, Group;
        txn_offset_commit 5 {
            transactional_id: ID, producer_id: producer_id, producer_epoch: epoch, group_id: GROUP,
            topics: vec![of!(txn_offset_commit::RequestTopic { name: TOPIC, partitions: staged })]
        } checks TransactionalId, Group, Topic;
        end_txn 4 { transactional_id: ID, producer_id: producer_id, producer_epoch: epoch } checks TransactionalId;
        init_producer_id 5 { transactional_id: Some(ID), transaction_timeout_ms: 1000 } checks TransactionalId;

        delete_groups 2 { groups_names: vec![GROUP] } checks Group;
        delete_topics 5 { topic_names: vec!["new"] } checks Topic;
        delete_topics 6 { topics: vec![of!(delete_topics::RequestTopic { name: None, topic_id: topic_id })] } checks Topic;
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "without users, only unoptimised builds keep a checklist")]
fn a_request_whose_handler_lacks_one_of_its_checks_gets_no_response_and_changes_nothing() {
    let listener = Listener::start_with_tokens();
    let connect = |id| {
        let mut client = Client::connect(&listener);
        client.authenticate(&token(TENANT, id));
        client
    };
    let (storage, mut client) = (&listener.storage, connect(1));
    let topic_id = client.create_topic().topic_id;
    assert_eq!(client.produce(1, "record").0.error_code, OK);
    assert_eq!(client.commit(&Member { group: GROUP.into(), id: String::new(), generation: -1 }, 1), OK);
    let init = of!(init_producer_id::Request { transactional_id: Some(ID), transaction_timeout_ms: 600_000 });
    let producer: wire::init_producer_id::Response = client.ask(5, &init);
    let probes = probes(topic_id, (producer.producer_id, producer.producer_epoch));
    for api in Api::ALL.iter().filter(|api| !Needs::of(**api).is_free() && !NEED_USERS.contains(api)) {
        assert!(probes.iter().any(|probe| probe.0 == *api), "{} has no probe", api.name());
    }

    for (place, Probe(api, request, checks)) in probes.iter().enumerate() {
        for &check in *checks {
            let case = format!("probe {place}, {} without its check on a {check}", api.name());
            storage.take_out_checks(Some(check));
            assert!(!connect(2).gets_response(request), "{case}");
            // The group's coordinator may write by itself, with the first token.
            let calls = storage.take_calls().into_iter().filter(|(_, by)| by.token == Some(token(TENANT, 2).into()));
            let writes = Vec::from_iter(calls.filter(|(name, _)| WRITES.split(' ').any(|write| write == *name)));
            assert!(writes.is_empty(), "{case}: {writes:?}");
        }
    }
    storage.take_out_checks(None);
    for (place, Probe(api, request, _)) in probes.iter().enumerate() {
        assert!(connect(2).gets_response(request), "probe {place}, {} with all its checks", api.name());
    }
}
