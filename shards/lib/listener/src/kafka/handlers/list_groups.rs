//! ListGroups: the groups that this broker coordinates. Clients ask every broker.

use queen_auth::{Resource, ResourceType};
use queen_wire::kafka::{
    ErrorCode,
    list_groups::{Group, Request, Response},
};

use super::{Call, Host, pacing};
use crate::kafka::{groups::refusal_code, storage::Storage};

/// Kafka has fewer states and types than this.
const FILTERS_MAX: usize = 32;

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response<'static> {
    match list(call, &request).await {
        Ok(groups) => Response { groups, ..Response::default() },
        Err(error_code) => Response { error_code, ..Response::default() },
    }
}

async fn list(call: Call<'_, impl Host>, request: &Request<'_>) -> Result<Vec<Group<'static>>, ErrorCode> {
    call.check_roles().map_err(|error| error.code)?;
    call.learn(Resource::Cluster).await.map_err(|error| error.code)?;
    let passes = |filter: &[&str], word: &str| {
        filter.is_empty() || filter.iter().take(FILTERS_MAX).any(|wanted| wanted.eq_ignore_ascii_case(word))
    };
    call.checklist().waive();
    let stored = call.kafka.storage().list_groups(&call.credential()).await.map_err(refusal_code)?;
    call.expect_filter(ResourceType::Group);
    let names = stored.iter().map(|(name, _)| name.as_str());
    let are_shown = call.allows_each(ResourceType::Group, names).await.map_err(|error| error.code)?;
    let mut groups = Vec::new();
    for ((name, presence), _) in stored.iter().zip(are_shown).filter(|(_, is_shown)| *is_shown) {
        pacing::next_part().await;
        match call.group_id(name).and_then(|_| call.kafka.check_coordinator(name)) {
            Err(ErrorCode::NOT_COORDINATOR | ErrorCode::INVALID_GROUP_ID) => continue,
            checked => checked?,
        }
        let group_type = presence.group_type.name();
        if passes(&request.states_filter, &presence.state) && passes(&request.types_filter, group_type) {
            groups.push(Group {
                group_id: name.clone().into(),
                protocol_type: presence.protocol_type.to_string().into(),
                group_state: presence.state.to_string().into(),
                group_type: group_type.into(),
            });
        }
    }
    Ok(groups)
}
