//! DescribeGroups: the members of classic groups, with their assignments.

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    group::{Description, GroupState},
};
use queen_model::kafka::groups::{GroupType, Presence};
use queen_wire::kafka::{
    ErrorCode,
    describe_groups::{Group, Request, Response},
};

use super::{Call, Host, for_each, remove_repeats};
use crate::kafka::groups::{GroupAnswer, GroupRequest, UNAVAILABLE};

/// The maximum number of groups that one request describes. The client asks for the others again.
pub(super) const GROUPS_MAX: usize = 1000;

/// The first version in which an unknown group is an error.
const NOT_FOUND_VERSION: i16 = 6;

const NOT_FOUND: ErrorCode = ErrorCode::GROUP_ID_NOT_FOUND;

/// A group of either type.
pub(super) enum Described {
    Live(Description),
    /// What the store has of one without members.
    Empty(Presence),
}

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.groups, |name| *name).await;
    call.prepare(request.groups.iter().map(|name| Resource::Group(name))).await;
    let groups = for_each(request.groups.into_iter().enumerate(), async |(place, name)| {
        let described = if place < GROUPS_MAX { describe(call, name).await } else { Err(UNAVAILABLE.into()) };
        let group = match described.and_then(|described| entry(name, described)) {
            Ok(group) => {
                let authorized_operations =
                    call.operations(Resource::Group(name), request.include_authorized_operations);
                Group { authorized_operations, ..group }
            }
            Err(KafkaError { code: NOT_FOUND, message }) => Group {
                error_code: if call.version >= NOT_FOUND_VERSION { NOT_FOUND } else { ErrorCode::NONE },
                error_message: message,
                group_state: "Dead".into(),
                ..Group::default()
            },
            Err(error) => Group { error_code: error.code, ..Group::default() },
        };
        Group { group_id: name.into(), ..group }
    });
    Response { throttle_time_ms: 0, groups: groups.await }
}

fn entry(name: &str, described: Described) -> Result<Group<'static>, KafkaError> {
    match described {
        Described::Live(Description::Classic(group)) => Ok(group),
        Described::Empty(Presence { group_type: GroupType::Classic, protocol_type, .. }) => Ok(Group {
            group_state: GroupState::Empty.name().into(),
            protocol_type: protocol_type.to_string().into(),
            ..Group::default()
        }),
        _ => Err(of_other_type(name, GroupType::Classic)),
    }
}

pub(super) async fn describe(call: Call<'_, impl Host>, name: &str) -> Result<Described, KafkaError> {
    if let GroupAnswer::Description(Some(group)) = call.ask_group(name, GroupRequest::Describe).await? {
        return Ok(Described::Live(group));
    }
    call.stored_group(name).await.map(Described::Empty).map_err(|code| match code {
        NOT_FOUND => KafkaError::new(code, format_args!("Group {name} not found.")),
        _ => code.into(),
    })
}

/// The error for a group that is not of the type that the request describes.
pub(super) fn of_other_type(name: &str, wanted: GroupType) -> KafkaError {
    KafkaError::new(NOT_FOUND, format_args!("Group {name} is not a {} group.", wanted.name()))
}
