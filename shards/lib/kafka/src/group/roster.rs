//! The members of a group as operators see them. They come from its snapshot, so any broker can list them.

use queen_coop as coop;
use queen_wire::kafka::{
    consumer_group_describe,
    consumer_protocol::{Assignment, PROTOCOL_TYPE},
    describe_groups,
};

use super::{AnyGroup, Description, GroupConfig, consumer::ConsumerConfig};

/// A member of a group of any type.
#[derive(Debug)]
pub struct ListedMember {
    /// Its `client.id`.
    pub client_id: String,
    /// Its IP address, after a slash.
    pub client_host: String,
    /// Its `group.instance.id`.
    pub instance_id: Option<String>,
    /// Its partitions, by topic. A member that is no consumer has none.
    pub assignment: Vec<(String, Vec<i32>)>,
}

/// The members in a snapshot. One that cannot be read has none.
#[must_use]
pub fn members_in(snapshot: &[u8]) -> Vec<ListedMember> {
    // No time passes for this copy of the group, so its timeouts do not matter.
    let classic = GroupConfig { join_delay_ms: 0, session_min_ms: 0, session_max_ms: 0 };
    let consumer = ConsumerConfig { heartbeat_interval_ms: 0, session_timeout_ms: 0 };
    match AnyGroup::<()>::restore(classic, consumer, snapshot, 0).and_then(|group| group.describe()) {
        Some(Description::Classic(group)) => {
            let is_consumer = group.protocol_type == PROTOCOL_TYPE;
            group.members.into_iter().map(|member| of_classic(member, is_consumer)).collect()
        }
        Some(Description::Consumer(group) | Description::Share(group)) => {
            group.members.into_iter().map(of_consumer).collect()
        }
        None => Vec::new(),
    }
}

fn of_classic(member: describe_groups::Member<'_>, is_consumer: bool) -> ListedMember {
    coop::spend(1);
    let assignment = Assignment::decode(&member.member_assignment).ok().filter(|_| is_consumer);
    let topics = assignment.into_iter().flat_map(|assignment| assignment.partitions).inspect(|_| coop::spend(1));
    ListedMember {
        client_id: member.client_id.into(),
        client_host: member.client_host.into(),
        instance_id: member.group_instance_id.map(Into::into),
        assignment: topics.map(|(topic, partitions)| (topic.to_owned(), partitions)).collect(),
    }
}

fn of_consumer(member: consumer_group_describe::Member<'_>) -> ListedMember {
    coop::spend(1);
    let topics = member.assignment.topic_partitions.into_iter();
    ListedMember {
        client_id: member.client_id.into(),
        client_host: member.client_host.into(),
        instance_id: member.instance_id.map(Into::into),
        assignment: topics.map(|topic| (topic.topic_name.into(), topic.partitions)).collect(),
    }
}
