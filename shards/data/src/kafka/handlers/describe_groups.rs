//! DescribeGroups: the members of groups, with their assignments.

use queen_kafka::{
    access::{Resource, operations},
    group::GroupState,
};
use queen_wire::kafka::{
    ErrorCode,
    describe_groups::{Group, Request, Response},
    error_message,
};

use super::{Call, Host, for_each, remove_repeats};
use crate::kafka::groups::{GroupAnswer, GroupRequest, UNAVAILABLE};

/// The maximum number of groups that one request describes. The client asks for the others again.
const GROUPS_MAX: usize = 1000;

/// The first version in which an unknown group is an error.
const NOT_FOUND_VERSION: i16 = 6;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.groups, |name| *name);
    let authorized_operations = operations(call.roles, Resource::Group, request.include_authorized_operations);
    let groups = for_each(request.groups.into_iter().enumerate(), async |(place, name)| {
        let group = match if place < GROUPS_MAX { describe(call, name).await } else { Err(UNAVAILABLE) } {
            Ok(group) => Group { authorized_operations, ..group },
            Err(code @ ErrorCode::GROUP_ID_NOT_FOUND) => Group {
                error_code: if call.version >= NOT_FOUND_VERSION { code } else { ErrorCode::NONE },
                error_message: Some(error_message(format_args!("Group {name} not found."))),
                group_state: "Dead".into(),
                ..Group::default()
            },
            Err(error_code) => Group { error_code, ..Group::default() },
        };
        Group { group_id: name.into(), ..group }
    });
    Response { throttle_time_ms: 0, groups: groups.await }
}

async fn describe(call: Call<'_, impl Host>, name: &str) -> Result<Group<'static>, ErrorCode> {
    if let GroupAnswer::Description(Some(group)) = call.ask_group(name, GroupRequest::Describe).await? {
        return Ok(group);
    }
    let protocol_type = call.stored_group(name).await?.protocol_type.to_string().into();
    Ok(Group { group_state: GroupState::Empty.name().into(), protocol_type, ..Group::default() })
}
