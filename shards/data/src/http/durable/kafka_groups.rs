//! Consumer groups as Kafka's clients see them: two `view`s of the list of queues, by which a facade reads cursors. Their
//! answers are the types of [`queen_model::kafka::group_json`].

use std::{rc::Rc, sync::Arc};

use queen_model::{
    kafka::{
        group_json::{GroupJson, GroupNames, GroupOffsets, View},
        groups::{GroupId, GroupJob, GroupOutcome},
    },
    request::{Answer, Request},
};
use queen_wire::{name, target::Query};

use super::queue_ids::parse_optional_id;
use crate::{
    http::{
        Edge,
        dispatch::{Call, HandlerOutcome},
        reply::Reply,
    },
    shard::error::{ApiError, Code},
};

impl Edge {
    /// GET resources/queues, with one of these views.
    pub(super) fn read_kafka_groups(self: &Rc<Self>, call: &Call<'_>, view: View) -> Result<HandlerOutcome, ApiError> {
        let (tenant, query) = (call.tenant, Query::new(call.request.query));
        let once = |parameter| query.once(parameter).map_err(|fault| ApiError::bad_request(&fault));
        let group = once("group")?.map(|group| Arc::<str>::from(&*group));
        if let Some(group) = &group {
            name::check_partition("group", group).map_err(|fault| ApiError::bad_request(&fault))?;
        }
        let job = match view {
            View::Groups => GroupJob::List(tenant, group),
            View::Offsets => {
                let name = group.ok_or_else(|| ApiError::new(Code::BadRequest, "`view=offsets` needs a `group`"))?;
                GroupJob::Committed(GroupId { tenant, name }, parse_optional_id("id", once("id")?.as_deref())?)
            }
        };
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            let body = match edge.ask_log(Request::KafkaGroups(job)).await? {
                Answer::KafkaGroups(GroupOutcome::Committed(queues)) => {
                    serde_json::to_vec(&GroupOffsets { view, queues })
                }
                Answer::KafkaGroups(GroupOutcome::Groups(groups)) => {
                    let groups = groups.into_iter().map(|(name, of)| (name.to_string(), of.unwrap_or_default()));
                    serde_json::to_vec(&GroupNames { view, groups: groups.map(GroupJson::from).collect() })
                }
                answer => unreachable!("asked for groups, got {answer:?}"),
            };
            Ok(Reply::json(200, body.expect("these types have no maps")))
        }))
    }
}
