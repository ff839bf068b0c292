//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup. They go to the group's coordinator as they are.

use bytes::Bytes;
use queen_kafka::group::{Join, MemberRef, Reply, SyncRequest};
use queen_wire::kafka::{ErrorCode, heartbeat, join_group, leave_group, sync_group};

use super::Call;
use crate::{
    kafka::random,
    shard::kafka::{GroupAnswer, GroupRequest},
};

/// The first version of LeaveGroup that names several members.
const BATCHED_LEAVE_VERSION: i16 = 3;

pub(super) fn member(member_id: &str, instance_id: Option<&str>) -> MemberRef {
    MemberRef { member_id: member_id.to_owned(), instance_id: instance_id.map(str::to_owned) }
}

/// Sends a request that may wait for the other members.
async fn rebalance(call: Call<'_>, group: &str, request: GroupRequest) -> Result<Reply, ErrorCode> {
    match call.client.unless_leaving(call.ask_group(group, request)).await.ok_or(ErrorCode::NOT_COORDINATOR)?? {
        GroupAnswer::Rebalance(reply) => Ok(reply),
        _ => unreachable!("the answer matches the request"),
    }
}

pub(super) async fn serve_join<'a>(
    call: Call<'_>,
    request: join_group::Request<'a>,
    client_id: &str,
) -> join_group::Response<'a> {
    let refusal =
        |error_code| join_group::Response { error_code, member_id: request.member_id.into(), ..Default::default() };
    // The type is stored as text.
    if request.protocol_type.contains('\0') {
        return refusal(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }
    let protocols =
        request.protocols.iter().map(|protocol| (protocol.name.to_owned(), Bytes::copy_from_slice(protocol.metadata)));
    let join = Join {
        member: member(request.member_id, request.group_instance_id),
        client_id: client_id.to_owned(),
        client_host: format!("/{}", call.client.address.ip()),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type.to_owned(),
        protocols: protocols.collect(),
        version: call.version,
        entropy: u128::from(random()) << 64 | u128::from(random()),
    };
    match rebalance(call, request.group_id, GroupRequest::Join(join)).await {
        Ok(Reply::Join(response)) => response,
        Ok(Reply::Sync(_)) => unreachable!("the answer matches the request"),
        Err(code) => refusal(code),
    }
}

pub(super) async fn serve_sync<'a>(call: Call<'_>, request: sync_group::Request<'a>) -> sync_group::Response<'a> {
    let assignments =
        request.assignments.iter().map(|given| (given.member_id.to_owned(), Bytes::copy_from_slice(given.assignment)));
    let sync = SyncRequest {
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id,
        protocol_type: request.protocol_type.map(str::to_owned),
        protocol_name: request.protocol_name.map(str::to_owned),
        assignments: assignments.collect(),
    };
    match rebalance(call, request.group_id, GroupRequest::Sync(sync)).await {
        Ok(Reply::Sync(response)) => response,
        Ok(Reply::Join(_)) => unreachable!("the answer matches the request"),
        Err(error_code) => sync_group::Response { error_code, ..Default::default() },
    }
}

pub(super) async fn serve_heartbeat(call: Call<'_>, request: heartbeat::Request<'_>) -> heartbeat::Response {
    let (member, generation) = (member(request.member_id, request.group_instance_id), request.generation_id);
    let answer = call.ask_group(request.group_id, GroupRequest::Heartbeat { member, generation }).await;
    heartbeat::Response { throttle_time_ms: 0, error_code: answer.err().unwrap_or_default() }
}

pub(super) async fn serve_leave<'a>(call: Call<'_>, request: leave_group::Request<'a>) -> leave_group::Response<'a> {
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
