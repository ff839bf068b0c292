//! The whole listener, over a real socket, on a storage in memory. There is no ephemeral engine and no store role.

mod budget;
mod checklist;
mod client;
mod groups;
mod listener;
mod memory;
mod transactions;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use queen_fabric::{ShardId, slice};
use queen_ids::TenantId;
use queen_kafka::registry::Timing;
use queen_testing::eventually;
use queen_wire::kafka::{
    ErrorCode, create_partitions, delete_groups, delete_records, delete_topics, describe_groups, describe_log_dirs,
    find_coordinator, leave_group, list_groups, list_offsets, metadata,
};

use self::{
    client::{Client, Member, TOPIC, token},
    listener::{Listener, SHARDS},
    memory::Memory,
};
use super::storage::{Cause, Debt, Refusal};

const OK: ErrorCode = ErrorCode::NONE;
const TENANT: TenantId = TenantId([7; 16]);
const SENTENCE: &str = "Storage says no";

fn refusal(cause: Cause) -> Refusal {
    Refusal { cause, message: SENTENCE.into() }
}

/// A listener with the topic, and a client.
fn start() -> (Listener, Client) {
    let listener = Listener::start();
    let mut client = Client::connect(&listener);
    assert_eq!(client.create_topic().error_code, OK);
    (listener, client)
}

/// The name of a group whose coordinator is on this shard.
fn group_on(tenant: TenantId, shard: ShardId) -> String {
    let mut names = (0..).map(|number| format!("group-{number}"));
    names.find(|name| slice::owner(slice::slice(tenant, name), SHARDS) == shard).expect("there is no end")
}

fn leave(client: &mut Client, member: &Member) {
    let request = leave_group::Request { group_id: &member.group, member_id: &member.id, ..Default::default() };
    assert_eq!(client.ask::<leave_group::Response>(2, &request).error_code, OK);
}

fn groups(client: &mut Client) -> Vec<String> {
    let response: list_groups::Response = client.ask(4, &list_groups::Request::default());
    assert_eq!(response.error_code, OK);
    response.groups.iter().map(|group| format!("{} {}", group.group_id, group.group_state)).collect()
}

/// The names of all topics, each with its number of partitions.
fn topics(client: &mut Client) -> Vec<(String, usize)> {
    let response: metadata::Response = client.ask(12, &metadata::Request { topics: None, ..Default::default() });
    response
        .topics
        .iter()
        .map(|topic| (topic.name.as_deref().expect("a name").to_owned(), topic.partitions.len()))
        .collect()
}

#[test]
fn a_waiting_fetch_gets_the_record_that_another_client_produces() {
    let (listener, mut producer) = start();
    assert_eq!(producer.produce(1, "first").0.base_offset, 0);
    let mut consumer = Client::connect(&listener);
    consumer.start_fetch(1, 30_000);
    eventually("the wait for records", || (listener.storage.count_calls("wait_for_records") > 0).then_some(()));
    assert_eq!(listener.storage.count_calls("read"), 0, "a fetch at the end of the log reads nothing");
    assert_eq!(producer.produce(2, "second").0.base_offset, 1);
    assert_eq!(consumer.fetched().expect("no error"), ["second"]);
    consumer.start_fetch(0, 0);
    assert_eq!(consumer.fetched().expect("no error"), ["first", "second"]);
    consumer.start_fetch(3, 0);
    assert_eq!(consumer.fetched(), Err(ErrorCode::OFFSET_OUT_OF_RANGE));
}

#[test]
fn a_group_on_either_shard_forms_commits_and_finds_its_offset_again() {
    let (listener, mut client) = start();
    for (shard, offset) in [(0, 5), (1, 6)] {
        let group = group_on(TenantId::DEFAULT, shard);
        let member = client.join(&group);
        assert_eq!(client.committed(&group), Ok(-1));
        assert_eq!(client.commit(&member, offset), OK);
        assert!(groups(&mut client).contains(&format!("{group} Stable")));
        leave(&mut client, &member);

        let mut successor = Client::connect(&listener);
        assert!(successor.join(&group).generation > member.generation);
        assert_eq!(client.commit(&member, 1), ErrorCode::UNKNOWN_MEMBER_ID);
        assert_eq!(successor.committed(&group), Ok(offset));
    }
}

#[test]
fn a_throttled_producer_is_served_and_then_has_to_wait() {
    const WAIT_MS: u64 = 300;
    let (listener, mut client) = start();
    listener.storage.set_debt(Debt { before_ms: 0, after_ms: WAIT_MS });
    let sent = Instant::now();
    let (stored, pause_ms) = client.produce(1, "stored");
    assert_eq!((stored.error_code, stored.base_offset), (OK, 0));
    assert!((1..=WAIT_MS as i32).contains(&pause_ms));
    listener.storage.set_debt(Debt::default());
    let (stored, pause_ms) = client.produce(1, "delayed");
    assert_eq!((stored.error_code, stored.base_offset, pause_ms), (OK, 1, 0));
    // The listener's clock rounds down to a millisecond.
    assert!(sent.elapsed() >= Duration::from_millis(WAIT_MS - 1), "the next request has not waited");
}

#[test]
fn refused_records_are_only_charged_if_they_may_be_stored() {
    let (listener, mut client) = start();
    for (call, cause, charged_records) in [
        ("append", Cause::Unavailable, 0),
        (Memory::COMMIT, Cause::Unreached, 0),
        (Memory::COMMIT, Cause::Unavailable, 1),
    ] {
        listener.storage.refuse_next(call, refusal(cause));
        assert_eq!(client.produce(1, "refused").0.error_code, ErrorCode::NOT_ENOUGH_REPLICAS);
        assert_eq!(listener.storage.charged_records(), charged_records);
    }
}

#[test]
fn a_refusal_gets_the_code_that_clients_know_for_its_request() {
    use ErrorCode as E;
    let (listener, mut client) = start();
    let (storage, member) = (&listener.storage, client.join("readers"));
    assert_eq!(client.produce(1, "record").0.error_code, OK);
    let (topic, group) = (E::TOPIC_AUTHORIZATION_FAILED, E::GROUP_AUTHORIZATION_FAILED);
    for (cause, on_creation, on_produce, on_fetch, on_group) in [
        (
            Cause::Unavailable,
            E::LEADER_NOT_AVAILABLE,
            E::NOT_ENOUGH_REPLICAS,
            E::NOT_LEADER_OR_FOLLOWER,
            E::COORDINATOR_NOT_AVAILABLE,
        ),
        (Cause::Forbidden, topic, topic, topic, group),
    ] {
        storage.refuse_next("topic", refusal(cause));
        let created = client.create_topic();
        assert_eq!((created.error_code, created.error_message.as_deref()), (on_creation, Some(SENTENCE)));

        storage.refuse_next("append", refusal(cause));
        let (produced, pause_ms) = client.produce(1, "refused");
        assert_eq!((produced.error_code, produced.error_message.as_deref(), pause_ms), (on_produce, Some(SENTENCE), 0));

        storage.refuse_next("read", refusal(cause));
        client.start_fetch(0, 0);
        assert_eq!(client.fetched(), Err(on_fetch));

        storage.refuse_next("offsets", refusal(cause));
        assert_eq!(client.committed(&member.group), Err(on_group));

        // The coordinator's periodic write may meet the refusal first.
        let refused = eventually("a refused commit", || {
            storage.refuse_next("write_group", refusal(cause));
            Some(client.commit(&member, 1)).filter(|code| *code != OK)
        });
        assert_eq!(refused, on_group);
        assert_eq!(client.commit(&member, 1), OK, "the group outlives a refused commit");
    }
}

#[test]
fn a_fetch_during_maintenance_is_empty_and_the_next_one_reads_again() {
    let (listener, mut client) = start();
    assert_eq!(client.produce(1, "record").0.error_code, OK);
    // This brings the shard's copy of the topic up to date, so no change makes the next fetch read twice.
    client.start_fetch(1, 0);
    assert_eq!(client.fetched(), Ok(Vec::new()));
    listener.storage.refuse_next("read", refusal(Cause::Maintenance));
    client.start_fetch(0, 50);
    assert_eq!(client.fetched(), Ok(Vec::new()));
    client.start_fetch(0, 50);
    assert_eq!(client.fetched().expect("no error"), ["record"]);
}

#[test]
fn every_call_to_storage_carries_the_credential_of_its_connection() {
    let (listener, token) = (Listener::start_with_tokens(), token(TENANT, 1));
    let mut client = Client::connect(&listener);
    client.authenticate(&token);
    let topic_id = client.create_topic().topic_id;
    let by_id = Some(vec![metadata::RequestTopic { topic_id, name: None }]);
    let found: metadata::Response = client.ask(12, &metadata::Request { topics: by_id, ..Default::default() });
    assert_eq!(found.topics[0].name.as_deref(), Some(TOPIC));

    let wider = vec![create_partitions::RequestTopic { name: TOPIC, count: 3, assignments: None }];
    let grown: create_partitions::Response =
        client.ask(3, &create_partitions::Request { topics: wider, ..Default::default() });
    assert_eq!(grown.results[0].error_code, OK);
    assert_eq!(topics(&mut client), [(TOPIC.to_owned(), 3)]);

    let member = client.join(&group_on(TENANT, 1));
    assert_eq!((client.commit(&member, 1), client.committed(&member.group)), (OK, Ok(1)));
    for time_ms in [10, 20] {
        assert_eq!(client.produce(time_ms, "record").0.error_code, OK);
    }
    client.start_fetch(1, 30_000);
    assert_eq!(client.fetched().expect("no error"), ["record"]);
    eventually("the wait for records", || (listener.storage.count_calls("wait_for_records") > 0).then_some(()));

    let partitions = vec![list_offsets::RequestPartition { timestamp: 15, ..Default::default() }];
    let by_time = vec![list_offsets::RequestTopic { name: TOPIC, partitions }];
    let found: list_offsets::Response = client.ask(7, &list_offsets::Request { topics: by_time, ..Default::default() });
    assert_eq!((found.topics[0].partitions[0].offset, found.topics[0].partitions[0].timestamp), (1, 20));
    let sizes: describe_log_dirs::Response = client.ask(4, &describe_log_dirs::Request { topics: None });
    let has_bytes: Vec<_> =
        sizes.results[0].topics[0].partitions.iter().map(|partition| partition.partition_size > 0).collect();
    assert_eq!(has_bytes, [true, false, false]);
    let partitions = vec![delete_records::RequestPartition { partition_index: 0, offset: 1 }];
    let below = vec![delete_records::RequestTopic { name: TOPIC, partitions }];
    let deleted: delete_records::Response = client.ask(2, &delete_records::Request { topics: below, timeout_ms: 0 });
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 1);

    leave(&mut client, &member);
    assert_eq!(groups(&mut client), [format!("{} Empty", member.group)]);
    let deleted: delete_groups::Response = client.ask(2, &delete_groups::Request { groups_names: vec![&member.group] });
    assert_eq!(deleted.results[0].error_code, OK);
    let deleted: delete_topics::Response =
        client.ask(5, &delete_topics::Request { topic_names: vec![TOPIC], ..Default::default() });
    assert_eq!(deleted.responses[0].error_code, OK);
    assert_eq!(client.heartbeat(&member), ErrorCode::UNKNOWN_MEMBER_ID);
    assert!(groups(&mut client).is_empty() && topics(&mut client).is_empty());

    let calls = listener.storage.take_calls();
    for (name, credential) in &calls {
        assert_eq!((credential.tenant, credential.token.as_deref()), (TENANT, Some(&*token)), "{name}");
        assert!(!format!("{credential:?}").contains(&token), "a log must not show the token");
    }
    let all = "append configure_topic create_partitions create_topic delete_group delete_topic find_by_time group \
               list_groups list_topics offsets partition_bytes read topic topic_by_id wait_for_metadata \
               wait_for_records write_group delete_records has_snapshot take_group";
    assert_eq!(calls.iter().map(|(name, _)| *name).collect::<BTreeSet<_>>(), all.split(' ').collect());
}

#[test]
fn a_renewed_token_replaces_the_old_one() {
    let (listener, [old, new]) = (Listener::start_with_tokens(), [1, 2].map(|id| token(TENANT, id)));
    let mut client = Client::connect(&listener);
    client.authenticate(&old);
    assert_eq!(client.create_topic().error_code, OK);
    let member = client.join("readers");
    client.authenticate(&new);
    assert_eq!(client.produce(1, "record").0.error_code, OK);
    assert_eq!(client.commit(&member, 1), OK);
    let calls = listener.storage.take_calls();
    for name in ["append", "write_group"] {
        let (_, credential) = calls.iter().rfind(|(call, _)| *call == name).expect("it was called");
        assert_eq!(credential.token.as_deref(), Some(&*new), "{name}");
    }
}

#[test]
fn tenants_see_nothing_of_each_other() {
    let listener = Listener::start_with_tokens();
    let [mut one, mut other] = [TENANT, TenantId([8; 16])].map(|tenant| {
        let mut client = Client::connect(&listener);
        client.authenticate(&token(tenant, 1));
        client
    });
    assert_eq!(one.create_topic().error_code, OK);
    assert_eq!(one.produce(1, "record").0.error_code, OK);
    one.join("readers");
    other.start_fetch(0, 0);
    assert_eq!(other.fetched(), Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    let request = describe_groups::Request { groups: vec!["readers"], ..Default::default() };
    assert_eq!(other.ask::<describe_groups::Response>(6, &request).groups[0].error_code, ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn a_broker_of_a_cluster_is_in_the_registry_until_its_port_closes() {
    let listener =
        Listener::start_with(|config| config.cluster = Some(Timing { heartbeat_ms: 1_000, ttl_ms: 600_000 }));
    let (storage, mut client) = (listener.storage.clone(), Client::connect(&listener));
    let request = find_coordinator::Request { key: "readers", ..Default::default() };
    let node_id = eventually("a coordinator", || {
        let found: find_coordinator::Response = client.ask(3, &request);
        (found.error_code == OK).then_some(found.node_id)
    });
    assert_eq!(storage.node_ids(), [node_id]);
    drop((client, listener));
    assert!(storage.node_ids().is_empty());
}
