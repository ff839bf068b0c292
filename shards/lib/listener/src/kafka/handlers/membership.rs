//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup. They go to the group's coordinator as they are.

use std::time::Duration;

use bytes::Bytes;
use queen_auth::{Resource, ResourceType};
use queen_fabric::budget::PoolPermit;
use queen_kafka::{
    group::{GROUP_BYTES_MAX, Join, MEMBERS_MAX, MemberRef, Reply as GroupReply, SessionLimit, SyncRequest},
    topic::TopicRef,
};
use queen_runtime::{self as rt, random};
use queen_wire::kafka::{ErrorCode, consumer_protocol, heartbeat, join_group, leave_group, sync_group};

use super::{Call, Host, Reply, UNCHARGED_BYTES, for_each};
use crate::kafka::{
    groups::{GroupAnswer, GroupRequest, UNAVAILABLE},
    storage::Storage,
    topics::Freshness,
};

/// The first version of LeaveGroup that names several members.
const BATCHED_LEAVE_VERSION: i16 = 3;

/// How long a join waits for the use of its topics to be stored. After that, the first fetch stores it.
const USE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn member(member_id: &str, instance_id: Option<&str>) -> MemberRef {
    MemberRef { member_id: member_id.to_owned(), instance_id: instance_id.map(str::to_owned) }
}

/// Copies the protocols or assignments of a request, unless too many large ones wait for their coordinators.
fn copy_parts<'p>(
    call: Call<'_, impl Host>,
    parts: impl Iterator<Item = (&'p str, &'p [u8])> + Clone,
) -> Option<(Vec<(String, Bytes)>, PoolPermit)> {
    let bytes: usize = parts.clone().map(|(name, value)| size_of::<(String, Bytes)>() + name.len() + value.len()).sum();
    let permit = match bytes {
        ..=UNCHARGED_BYTES => Some(PoolPermit::default()),
        _ => PoolPermit::take(&call.kafka.shared().group_requests, bytes as u64),
    };
    let Some(permit) = permit else {
        call.warn("refused a large request of a Kafka group", "too many others wait for their coordinators");
        return None;
    };
    Some((parts.map(|(name, value)| (name.to_owned(), Bytes::copy_from_slice(value))).collect(), permit))
}

/// Sends a request that may wait for the other members. `refusal` gives the response for an error.
fn park<'c>(
    call: Call<'c, impl Host>,
    group: &str,
    request: GroupRequest,
    refusal: impl FnOnce(ErrorCode) -> GroupReply + 'c,
) -> Reply<'c> {
    let group = group.to_owned();
    Reply::Parked(Box::pin(async move {
        let answer = call.client.unless_leaving(call.ask_group(&group, request)).await;
        let reply = match answer.unwrap_or(Err(ErrorCode::NOT_COORDINATOR)) {
            Ok(GroupAnswer::Rebalance(reply)) => reply,
            Ok(_) => unreachable!("the answer matches the request"),
            Err(code) => refusal(code),
        };
        report_refusal(call, &group, &reply);
        Ok(Reply::Now(match reply {
            GroupReply::Join(response) => call.respond(&response).await,
            GroupReply::Sync(response) => call.respond(&response).await,
        }))
    }))
}

/// Logs why the coordinator has refused a member for good. The response has only a code, which may mislead.
fn report_refusal(call: Call<'_, impl Host>, group: &str, reply: &GroupReply) {
    let code = match reply {
        GroupReply::Join(response) => response.error_code,
        GroupReply::Sync(response) => response.error_code,
    };
    let mib = GROUP_BYTES_MAX >> 20;
    match code {
        ErrorCode::INVALID_COMMIT_OFFSET_SIZE => call.warn(
            "refused to let a Kafka group grow",
            format_args!("{group:?} would have more than {mib} MiB of its members' metadata and assignments"),
        ),
        ErrorCode::GROUP_MAX_SIZE_REACHED => call.warn(
            "refused a member of a full Kafka group",
            format_args!("{group:?} would have more than {MEMBERS_MAX} members, or too large subscriptions"),
        ),
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL => call.warn(
            "refused a member that does not fit its Kafka group",
            format_args!("it shares no protocol type or no assignor with {group:?}"),
        ),
        _ => {}
    }
}

pub(super) async fn serve_join<'c, H: Host>(
    call: Call<'c, H>,
    request: &join_group::Request<'_>,
    client_id: Option<&str>,
) -> Reply<'c> {
    let member_id = request.member_id.to_owned().into();
    let refusal = |error_code| join_group::Response { error_code, member_id, ..Default::default() };
    // The type is stored as text.
    if request.protocol_type.contains('\0') {
        call.checklist().waive();
        return Reply::Now(call.frame(&refusal(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)));
    }
    if let Err(code) = call.own_group(request.group_id).await {
        return Reply::Now(call.frame(&refusal(code)));
    }
    report_session_timeout(call, request);
    if H::Storage::CHECKS_RIGHTS {
        call.kafka.storage().note_group(&call.credential(), request.group_id);
    }
    if request.member_id.is_empty() && request.protocol_type == consumer_protocol::PROTOCOL_TYPE {
        let _in_time = rt::timeout(USE_TIMEOUT, use_topics(call, request)).await;
    }
    let protocols = request.protocols.iter().map(|protocol| (protocol.name, protocol.metadata));
    let Some((protocols, permit)) = copy_parts(call, protocols) else {
        return Reply::Now(call.frame(&refusal(UNAVAILABLE)));
    };
    let join = Join {
        member: member(request.member_id, request.group_instance_id),
        client_id: client_id.unwrap_or_default().to_owned(),
        client_host: format!("/{}", call.client.address.ip()),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type.to_owned(),
        protocols,
        version: call.version,
        entropy: u128::from_ne_bytes(random::bytes()),
    };
    park(call, request.group_id, GroupRequest::Join(join, permit), |code| GroupReply::Join(refusal(code)))
}

/// Fixes the indexing of the topics that a new member subscribes to, and may describe.
async fn use_topics(call: Call<'_, impl Host>, request: &join_group::Request<'_>) {
    let subscription = request.protocols.first().map(|protocol| protocol.metadata).unwrap_or_default();
    // A larger one would take the shard too long to read.
    let is_read = subscription.len() <= UNCHARGED_BYTES && call.require(Resource::Group(request.group_id)).is_ok();
    let names = is_read.then(|| consumer_protocol::subscribed_topics(subscription).ok()).flatten().unwrap_or_default();
    let Ok(are_shown) = call.describes_each(ResourceType::Topic, names.iter().copied()).await else { return };
    let (kafka, credential) = (call.kafka, &call.credential());
    for_each(names.iter().zip(are_shown).filter(|(_, is_shown)| *is_shown), async |(&name, _)| {
        let topic = TopicRef::Name(name.into());
        let find = || kafka.topics.find(credential, &topic, Freshness::Cached);
        if let Ok(Some(copy)) = call.client.unknown_topics.unless_known(kafka, credential, &topic, find).await {
            kafka.topics.store_use(credential, &copy).await;
        }
    })
    .await;
}

/// Names the setting for which the coordinator is going to refuse a join. The response has no room for that.
fn report_session_timeout(call: Call<'_, impl Host>, request: &join_group::Request<'_>) {
    let (config, asked_ms) = (call.kafka.config.groups, request.session_timeout_ms);
    let Err(limit) = config.check_session_timeout(asked_ms) else { return };
    let name = request.group_id;
    let (event, setting, limit_ms) = match limit {
        SessionLimit::Min => {
            ("refused a short Kafka session", "QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS", config.session_min_ms)
        }
        SessionLimit::Max => {
            ("refused a long Kafka session", "QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS", config.session_max_ms)
        }
    };
    call.warn(
        event,
        format_args!("a member of {name:?} has session.timeout.ms={asked_ms}, and {setting} is {limit_ms}"),
    );
}

pub(super) fn serve_sync<'c>(call: Call<'c, impl Host>, request: &sync_group::Request<'_>) -> Reply<'c> {
    let refusal = |error_code| sync_group::Response { error_code, ..Default::default() };
    let assignments = request.assignments.iter().map(|given| (given.member_id, given.assignment));
    let Some((assignments, permit)) = copy_parts(call, assignments) else {
        call.checklist().waive();
        return Reply::Now(call.frame(&refusal(UNAVAILABLE)));
    };
    let sync = SyncRequest {
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id,
        protocol_type: request.protocol_type.map(str::to_owned),
        protocol_name: request.protocol_name.map(str::to_owned),
        assignments,
    };
    park(call, request.group_id, GroupRequest::Sync(sync, permit), move |code| GroupReply::Sync(refusal(code)))
}

pub(super) async fn serve_heartbeat(call: Call<'_, impl Host>, request: heartbeat::Request<'_>) -> heartbeat::Response {
    let (member, generation) = (member(request.member_id, request.group_instance_id), request.generation_id);
    let answer = call.ask_group(request.group_id, GroupRequest::Heartbeat { member, generation }).await;
    heartbeat::Response { throttle_time_ms: 0, error_code: answer.err().unwrap_or_default() }
}

pub(super) async fn serve_leave<'a>(
    call: Call<'_, impl Host>,
    request: leave_group::Request<'a>,
) -> leave_group::Response<'a> {
    let only = (call.version < BATCHED_LEAVE_VERSION).then(|| member(request.member_id, None));
    let members =
        request.members.iter().map(|leaving| member(leaving.member_id, leaving.group_instance_id)).chain(only);
    let (error_code, codes) = match call.ask_group(request.group_id, GroupRequest::Leave(members.collect())).await {
        Ok(GroupAnswer::Codes(codes)) if call.version < BATCHED_LEAVE_VERSION => (codes[0], Vec::new()),
        Ok(GroupAnswer::Codes(codes)) => (ErrorCode::NONE, codes),
        Ok(_) => unreachable!("the answer matches the request"),
        Err(code) => (code, Vec::new()),
    };
    let members = request.members.iter().zip(codes).map(|(left, error_code)| leave_group::ResponseMember {
        member_id: left.member_id.into(),
        group_instance_id: left.group_instance_id.map(Into::into),
        error_code,
    });
    leave_group::Response { throttle_time_ms: 0, error_code, members: members.collect() }
}
