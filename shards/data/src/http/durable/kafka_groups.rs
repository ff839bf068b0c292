//! Consumer groups as Kafka's clients see them: two `view`s of the list of queues, by which a facade reads cursors. Their
//! answers are the types of [`queen_model::kafka::group_json`].

use std::{rc::Rc, sync::Arc};

use queen_contracts::queries::reads::{GetCommitted, ListGroups};
use queen_model::kafka::{
    group_json::{GroupJson, GroupNames, GroupOffsets, View},
    groups::GroupId,
};
use queen_wire::name;

use super::{queue_ids::parse_optional_id, topics::write_json};
use crate::{
    http::{
        Edge,
        dispatch::{Call, HandlerOutcome},
    },
    shard::error::ApiError,
};

impl Edge {
    /// GET resources/queues, with one of these views.
    pub(super) fn read_kafka_groups(self: &Rc<Self>, call: &Call<'_>, view: View) -> Result<HandlerOutcome, ApiError> {
        let tenant = call.tenant;
        let group = call.parameter("group")?.map(|group| Arc::<str>::from(&*group));
        if let Some(group) = &group {
            name::check_partition("group", group).map_err(ApiError::bad_request)?;
        }
        match view {
            View::Groups => self.serve_read(call, ListGroups { tenant, name: group }, move |groups, frame, out| {
                let groups = groups.iter().map(|(name, of)| (name.to_string(), of.clone().unwrap_or_default()));
                write_json(&GroupNames { view, groups: groups.map(GroupJson::from).collect() }, frame, out);
            }),
            View::Offsets => {
                let name = group.ok_or_else(|| ApiError::bad_request("`view=offsets` needs a `group`"))?;
                let queue = parse_optional_id("id", call.parameter("id")?.as_deref())?;
                let read = GetCommitted { group: GroupId { tenant, name }, queue };
                self.serve_read(call, read, move |queues, frame, out| {
                    write_json(&GroupOffsets { view, queues: queues.clone() }, frame, out);
                })
            }
        }
    }
}
