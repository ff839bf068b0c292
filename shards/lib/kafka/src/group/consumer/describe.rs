//! The entry of a group in a ConsumerGroupDescribe response.

use queen_wire::kafka::consumer_group_describe as wire;

use super::{ConsumerGroup, members::Member, partitions::Partitions};

impl ConsumerGroup {
    /// The entry without group id and operations.
    pub(in crate::group) fn describe(&self) -> wire::Group<'static> {
        wire::Group {
            group_state: self.state().name().into(),
            group_epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            assignor_name: self.assignor.name().into(),
            members: self.members.iter().map(|member| self.describe_member(member)).collect(),
            ..Default::default()
        }
    }

    fn describe_member(&self, Member { id, declared, progress }: &Member) -> wire::Member<'static> {
        wire::Member {
            member_id: id.to_string().into(),
            instance_id: declared.instance_id.as_ref().map(|id| id.to_string().into()),
            rack_id: declared.rack_id.clone().map(Into::into),
            member_epoch: progress.epoch,
            client_id: declared.profile.client_id.clone().into(),
            client_host: declared.profile.client_host.clone().into(),
            subscribed_topic_names: declared.subscription.names.iter().map(|name| name.to_string().into()).collect(),
            subscribed_topic_regex: Some(declared.subscription.regex.clone().unwrap_or_default().into()),
            assignment: self.describe_partitions(&progress.assigned),
            target_assignment: self.describe_partitions(&progress.target),
            member_type: i8::from(!declared.is_classic()),
        }
    }

    fn describe_partitions(&self, partitions: &Partitions) -> wire::Assignment<'static> {
        let topics = partitions.by_topic().map(|(topic_id, partitions)| wire::TopicPartitions {
            topic_id,
            topic_name: self.topic_names[&topic_id].to_string().into(),
            partitions,
        });
        wire::Assignment { topic_partitions: topics.collect() }
    }
}
