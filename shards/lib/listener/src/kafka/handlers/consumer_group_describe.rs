//! ConsumerGroupDescribe: the members of groups of the type `consumer`, with their partitions and their targets.
//!
//! A classic group is not found. Clients then ask with DescribeGroups.

use queen_kafka::{
    KafkaError,
    access::{Resource, operations},
    group::{Description, GroupState, consumer::Assignor},
};
use queen_model::kafka::groups::{GroupType, Presence};
use queen_wire::kafka::consumer_group_describe::{Group, Request, Response};

use super::{
    Call, Host,
    describe_groups::{Described, GROUPS_MAX, describe, of_other_type},
    for_each, remove_repeats,
};
use crate::kafka::groups::UNAVAILABLE;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.group_ids, |name| *name).await;
    let authorized_operations = operations(call.roles, Resource::Group, request.include_authorized_operations);
    let groups = for_each(request.group_ids.into_iter().enumerate(), async |(place, name)| {
        let described = if place < GROUPS_MAX { describe(call, name).await } else { Err(UNAVAILABLE.into()) };
        let group = match described.and_then(|described| entry(name, described)) {
            Ok(group) => Group { authorized_operations, ..group },
            Err(KafkaError { code, message }) => Group { error_code: code, error_message: message, ..Group::default() },
        };
        Group { group_id: name.into(), ..group }
    });
    Response { throttle_time_ms: 0, groups: groups.await }
}

fn entry(name: &str, described: Described) -> Result<Group<'static>, KafkaError> {
    match described {
        Described::Live(Description::Consumer(group)) => Ok(group),
        Described::Empty(Presence { group_type: GroupType::Consumer, generation, .. }) => Ok(Group {
            group_state: GroupState::Empty.name().into(),
            group_epoch: generation,
            assignment_epoch: generation,
            assignor_name: Assignor::default().name().into(),
            ..Group::default()
        }),
        _ => Err(of_other_type(name, GroupType::Consumer)),
    }
}
