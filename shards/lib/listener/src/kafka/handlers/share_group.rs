//! ShareGroupHeartbeat and ShareGroupDescribe, and the checks that all requests of share groups have in common.
//!
//! Both requests are subsets of those for the type `consumer`, whose handlers serve them.

use queen_auth::Resource;
use queen_contracts::Feature;
use queen_kafka::{KafkaError, topic::StoredOffsets};
use queen_model::kafka::groups::{GroupType, Presence};
use queen_wire::kafka::{
    self as wire, Api, ErrorCode, share_group_describe as describe, share_group_heartbeat as heartbeat,
};

use super::{Call, Hangup, Host, consumer_group_describe, consumer_group_heartbeat, pacing};
use crate::kafka::{groups::refusal_code, storage::Storage};

/// Whether a request is only listed and served where there are share groups.
pub(super) fn is_needed_for(api: Api) -> bool {
    matches!(
        api,
        Api::ListConfigResources
            | Api::ShareGroupHeartbeat
            | Api::ShareGroupDescribe
            | Api::ShareFetch
            | Api::ShareAcknowledge
            | Api::DescribeShareGroupOffsets
            | Api::AlterShareGroupOffsets
            | Api::DeleteShareGroupOffsets
    )
}

/// Ends the connection unless there are share groups, as for any request that is not listed.
pub(super) async fn check_served(call: Call<'_, impl Host>) -> Result<(), Hangup> {
    match call.kafka.storage().has_share_groups().await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Hangup::fault("unsupported Kafka request", not_served(call.api.name()))),
        Err(_) => Err(Hangup::Routine("the store's features are not known yet")),
    }
}

/// Says what it takes to have share groups.
pub(super) fn not_served(what: &str) -> String {
    let feature = Feature::SharedLeases;
    format!("{what} needs the broker's own listener and a store feature: {}", feature.remedy())
}

impl<H: Host> Call<'_, H> {
    /// The type of group that a heartbeat or a description is for.
    pub(super) fn group_type(self) -> GroupType {
        if is_needed_for(self.api) { GroupType::Share } else { GroupType::Consumer }
    }

    /// Checks in the store that no consumers have used a group. Any broker can do that.
    pub(super) async fn check_share_group(self, name: &str) -> Result<(), KafkaError> {
        let (group, storage, credential) =
            (self.group_id(name)?, self.storage_for(Resource::Group(name))?, self.credential());
        let is_taken = match storage.group(&credential, name).await.map_err(refusal_code)? {
            None | Some(Presence { group_type: GroupType::Share, .. }) => false,
            // Consumers that choose their partitions commit without joining.
            Some(Presence { generation: 0, members: 0, .. }) => {
                storage.offsets(&credential, group, None).await.map_err(refusal_code)?.iter().any(has_commit)
            }
            Some(_) => true,
        };
        let message = "This is a group of consumers, not a share group: use another group.id, or delete it";
        if is_taken { Err(KafkaError::new(ErrorCode::GROUP_ID_NOT_FOUND, message)) } else { Ok(()) }
    }
}

/// Whether a Kafka client has committed one of these.
fn has_commit(offsets: &StoredOffsets) -> bool {
    match offsets {
        StoredOffsets::Cursors(it) => !it.ranges.0.is_empty() || it.cursors.iter().any(|row| row.committed().is_some()),
        StoredOffsets::Indexed(it) => !it.offsets.is_empty(),
    }
}

pub(super) async fn serve_heartbeat(
    call: Call<'_, impl Host>,
    request: heartbeat::Request<'_>,
    client_id: Option<&str>,
) -> heartbeat::Response<'static> {
    let request = wire::consumer_group_heartbeat::Request {
        group_id: request.group_id,
        member_id: request.member_id,
        member_epoch: request.member_epoch,
        rack_id: request.rack_id,
        // A member cannot join without a topic.
        subscribed_topic_names: request.subscribed_topic_names.filter(|it| request.member_epoch != 0 || !it.is_empty()),
        // It never has partitions to give up.
        rebalance_timeout_ms: 0,
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let response = consumer_group_heartbeat::serve(call, request, client_id).await;
    heartbeat::Response {
        throttle_time_ms: response.throttle_time_ms,
        error_code: response.error_code,
        error_message: response.error_message,
        member_id: response.member_id,
        member_epoch: response.member_epoch,
        heartbeat_interval_ms: response.heartbeat_interval_ms,
        assignment: response.assignment,
    }
}

pub(super) async fn serve_describe<'a>(
    call: Call<'_, impl Host>,
    describe::Request { group_ids, include_authorized_operations }: describe::Request<'a>,
) -> describe::Response<'a> {
    let request = wire::consumer_group_describe::Request { group_ids, include_authorized_operations };
    let groups = consumer_group_describe::serve(call, request).await.groups.into_iter().map(|group| describe::Group {
        error_code: group.error_code,
        error_message: group.error_message,
        group_id: group.group_id,
        group_state: group.group_state,
        group_epoch: group.group_epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: group.assignor_name,
        members: group.members.into_iter().map(share_member).collect(),
        authorized_operations: group.authorized_operations,
    });
    describe::Response { throttle_time_ms: 0, groups: pacing::collect(groups).await }
}

fn share_member(member: wire::consumer_group_describe::Member<'_>) -> describe::Member<'_> {
    pacing::count_part();
    describe::Member {
        member_id: member.member_id,
        rack_id: member.rack_id,
        member_epoch: member.member_epoch,
        client_id: member.client_id,
        client_host: member.client_host,
        subscribed_topic_names: member.subscribed_topic_names,
        assignment: member.assignment,
    }
}
