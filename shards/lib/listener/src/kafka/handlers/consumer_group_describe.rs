//! ConsumerGroupDescribe: the members of groups of the type `consumer`, with their partitions and their targets.
//!
//! A classic group is not found. Clients then ask with DescribeGroups.

use queen_auth::{Resource, ResourceType};
use queen_kafka::{
    KafkaError,
    group::{
        Description, GroupState,
        consumer::{Assignor, SHARE_ASSIGNOR},
    },
};
use queen_model::kafka::groups::{GroupType, Presence};
use queen_wire::kafka::{
    ErrorCode,
    consumer_group_describe::{Group, Request, Response},
};

use super::{
    Call, Host,
    describe_groups::{Described, GROUPS_MAX, describe, of_other_type},
    for_each, remove_repeats,
};
use crate::kafka::groups::UNAVAILABLE;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.group_ids, |name| *name).await;
    call.prepare(request.group_ids.iter().map(|name| Resource::Group(name))).await;
    let groups = for_each(request.group_ids.into_iter().enumerate(), async |(place, name)| {
        let described =
            if place < GROUPS_MAX { describe_if_allowed(call, name).await } else { Err(UNAVAILABLE.into()) };
        let group = match described {
            Ok(group) => {
                let authorized_operations =
                    call.operations(Resource::Group(name), request.include_authorized_operations);
                Group { authorized_operations, ..group }
            }
            Err(KafkaError { code, message }) => Group { error_code: code, error_message: message, ..Group::default() },
        };
        Group { group_id: name.into(), ..group }
    });
    Response { throttle_time_ms: 0, groups: groups.await }
}

async fn describe_if_allowed(call: Call<'_, impl Host>, name: &str) -> Result<Group<'static>, KafkaError> {
    let group = entry(name, call.group_type(), describe(call, name).await?)?;
    call.expect_filter(ResourceType::Topic);
    let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let topics = assignments.flat_map(|assignment| &assignment.topic_partitions).map(|topic| &*topic.topic_name);
    if call.allows_each(ResourceType::Topic, topics).await?.contains(&false) {
        let message = "The group reads a topic on which the client lacks Describe";
        return Err(KafkaError::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, message));
    }
    Ok(group)
}

fn entry(name: &str, wanted: GroupType, described: Described) -> Result<Group<'static>, KafkaError> {
    let assignor = if wanted == GroupType::Share { SHARE_ASSIGNOR } else { Assignor::default().name() };
    match (described, wanted) {
        (Described::Live(Description::Consumer(group)), GroupType::Consumer)
        | (Described::Live(Description::Share(group)), GroupType::Share) => Ok(group),
        (Described::Empty(Presence { group_type, generation, .. }), _) if group_type == wanted => Ok(Group {
            group_state: GroupState::Empty.name().into(),
            group_epoch: generation,
            assignment_epoch: generation,
            assignor_name: assignor.into(),
            ..Group::default()
        }),
        _ => Err(of_other_type(name, wanted)),
    }
}
