//! Consumer groups as Kafka's clients see them: two `view`s of the list of queues, by which a facade reads cursors. Their
//! answers are the types of [`queen_model::kafka::group_json`].

use std::{rc::Rc, sync::Arc};

use queen_contracts::queries::reads::{GetCommitted, ListGroups};
use queen_model::kafka::{
    group_json::{GroupJson, GroupNames, GroupOffsets, View},
    groups::GroupId,
};
use queen_wire::{name, target::Query};

use super::{queue_ids::parse_optional_id, topics::append};
use crate::{
    http::{
        Edge,
        dispatch::{Call, HandlerOutcome},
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
        match view {
            View::Groups => self.serve_read(call, ListGroups { tenant, name: group }, move |groups, frame, out| {
                let groups = groups.iter().map(|(name, of)| (name.to_string(), of.clone().unwrap_or_default()));
                out.with_body(frame, 200, |body| {
                    append(body, &GroupNames { view, groups: groups.map(GroupJson::from).collect() })
                });
            }),
            View::Offsets => {
                let name = group.ok_or_else(|| ApiError::new(Code::BadRequest, "`view=offsets` needs a `group`"))?;
                let queue = parse_optional_id("id", once("id")?.as_deref())?;
                self.serve_read(
                    call,
                    GetCommitted { group: GroupId { tenant, name }, queue },
                    move |queues, frame, out| {
                        out.with_body(frame, 200, |body| append(body, &GroupOffsets { view, queues: queues.clone() }));
                    },
                )
            }
        }
    }
}
