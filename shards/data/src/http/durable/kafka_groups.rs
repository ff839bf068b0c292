//! Consumer groups as Kafka's clients see them: two `view`s of the list of queues, by which a facade reads cursors. Their
//! answers are the types of [`queen_model::kafka::group_json`].

use std::{rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::reads::{GetCommitted, ListGroups};
use queen_model::kafka::{
    group_json::{GroupJson, GroupNames, GroupOffsets, View},
    groups::GroupId,
};
use queen_wire::name;

use super::{queue_ids::parse_optional_id, rights::spend_verdict, topics::write_json};
use crate::http::handler::{ApiError, Call, Edge, HandlerResult, Right};

impl Edge {
    /// GET resources/queues, with one of these views.
    pub(super) fn read_kafka_groups(self: &Rc<Self>, call: &Call<'_>, view: View) -> HandlerResult {
        call.guard.checklist.restart(&[Right::Group(Operation::Describe), Right::Clearance]);
        let tenant = call.tenant;
        let group = call.parameter("group")?.map(|group| Arc::<str>::from(&*group));
        if let Some(group) = &group {
            name::check_partition("group", group).map_err(ApiError::bad_request)?;
        }
        call.guard.check_group(Operation::Describe, group.as_deref())?;
        let clearance = call.guard.clearance();
        match view {
            View::Groups => self.serve_read(call, ListGroups { tenant, name: group }, move |groups, frame, out| {
                let may_list_all = clearance.allows_by_rule(Operation::Describe, Resource::Cluster);
                let groups = groups.iter().inspect(|_| spend_verdict());
                let groups = groups
                    .filter(|(name, _)| may_list_all || clearance.allows(Operation::Describe, Resource::Group(name)));
                let groups = groups.map(|(name, of)| (name.to_string(), of.clone().unwrap_or_default()));
                write_json(&GroupNames { view, groups: groups.map(GroupJson::from).collect() }, frame, out);
            }),
            View::Offsets => {
                let name = group.ok_or_else(|| ApiError::bad_request("`view=offsets` needs a `group`"))?;
                let queue = parse_optional_id("id", call.parameter("id")?.as_deref())?;
                let read = GetCommitted { group: GroupId { tenant, name }, queue };
                self.serve_read(call, read, move |queues, frame, out| {
                    let queues = queues.iter().inspect(|_| spend_verdict());
                    let queues =
                        queues.filter(|queue| clearance.allows(Operation::Describe, Resource::Topic(&queue.name)));
                    write_json(&GroupOffsets { view, queues: queues.cloned().collect() }, frame, out);
                })
            }
        }
    }
}
