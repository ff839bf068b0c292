//! Share groups (KIP-932). Members join, leave and expire as in a group of the type `consumer`, but each is assigned all
//! partitions of its topics. So an assignment follows from the subscription, and nothing is stored or revoked for it.

use std::mem;

use queen_wire::kafka::{
    consumer_group_describe as described,
    consumer_group_heartbeat::{Assignment, Response, TopicPartitions},
};

use super::{ConsumerConfig, ConsumerGroup, Heartbeat, Subscription, Subscriptions, TopicShape};

/// The name of Apache Kafka's assignor for share groups.
pub const SHARE_ASSIGNOR: &str = "simple";

fn all_indexes(topic: &TopicShape) -> Vec<i32> {
    queen_coop::spend_bytes(topic.width as usize * size_of::<i32>());
    (0..topic.width.cast_signed()).collect()
}

impl ConsumerGroup {
    /// An empty share group.
    pub(in crate::group) fn new_share(config: ConsumerConfig, epoch: i32, revision: u64) -> Self {
        Self { subscriptions: Subscriptions::of_share_group(), revision, ..Self::new(config, epoch) }
    }

    pub(in crate::group) fn is_share(&self) -> bool {
        self.subscriptions.assigns_all()
    }

    /// Renews the session of an enrolled member, and gives it the group's epoch.
    pub(super) fn answer_share_member(&mut self, heartbeat: &Heartbeat, now_ms: u64) -> Response<'static> {
        let (id, epoch) = (&heartbeat.member.member_id, self.epoch);
        self.members.update(id, |progress, _| {
            (progress.heard_ms, progress.may_be_ahead) = (now_ms, false);
            if progress.epoch != epoch {
                progress.previous_epochs = [mem::replace(&mut progress.epoch, epoch), heartbeat.epoch];
                // Otherwise each join would cost a write for every member.
                self.revision += u64::from(self.changes.is_none());
            }
        });
        let topics = self.subscriptions.topics_of(&self.members[id].declared.subscription).iter();
        let topics = topics.map(|topic| TopicPartitions { topic_id: topic.id, partitions: all_indexes(topic) });
        let may_lack_assignment = heartbeat.is_full() || heartbeat.epoch != epoch;
        Response {
            member_id: Some(id.clone().into()),
            member_epoch: epoch,
            heartbeat_interval_ms: self.config.heartbeat_interval_ms as i32,
            assignment: may_lack_assignment.then(|| Assignment { topic_partitions: topics.collect() }),
            ..Response::default()
        }
    }

    pub(in crate::group) fn describe_share(&self) -> described::Group<'static> {
        let mut group = self.describe();
        for (entry, member) in group.members.iter_mut().zip(self.members.iter()) {
            entry.assignment = self.describe_topics(&member.declared.subscription);
        }
        described::Group { assignment_epoch: self.epoch, assignor_name: SHARE_ASSIGNOR.into(), ..group }
    }

    fn describe_topics(&self, subscription: &Subscription) -> described::Assignment<'static> {
        let topics = self.subscriptions.topics_of(subscription).iter().map(|topic| described::TopicPartitions {
            topic_id: topic.id,
            topic_name: topic.name.to_string().into(),
            partitions: all_indexes(topic),
        });
        described::Assignment { topic_partitions: topics.collect() }
    }
}
