//! Turns a classic group into one of the type `consumer`, and back, while its members go on reading.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_wire::kafka::{
    ErrorCode,
    consumer_protocol::{self, Assignment, NamedPartitions, PROTOCOL_TYPE},
};

use super::{
    ConsumerConfig, ConsumerGroup, Found, Heartbeat, Lookup, Subscription, TopicShape,
    classic::subscription_in,
    members::{Declaration, Held, Member, Progress},
    partitions::{Partition, Partitions},
};
use crate::{
    KafkaError,
    group::{Group, GroupConfig, GroupState, members as classic_members, rebalance::Phase},
};

/// The assignors of Kafka's clients. They can do without what they put into an assignment beside the partitions.
const PLAIN_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// A classic member with what its bytes say.
struct Decoded<'a, T> {
    member: &'a classic_members::Member<T>,
    metadata: consumer_protocol::Subscription<'a>,
    subscription: Arc<Subscription>,
    assigned: NamedPartitions<'a>,
}

/// The members of a classic group, if it can be upgraded now.
fn decode<T: Copy>(group: &Group<T>) -> Result<Vec<Decoded<'_, T>>, KafkaError> {
    let refusal = |reason: &str| {
        let message = format_args!("This classic group cannot take a member with group.protocol=consumer: {reason}");
        KafkaError::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
    };
    match group.state() {
        GroupState::Empty => return Ok(Vec::new()),
        _ if !group.is_consumer_group() => return Err(refusal("its members are not consumers")),
        GroupState::Stable => {}
        // Nobody knows who reads what until the leader has assigned again. Clients retry this code.
        GroupState::PreparingRebalance | GroupState::CompletingRebalance => {
            let message = "The classic members of this group are rebalancing; try again";
            return Err(KafkaError::new(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, message));
        }
    }
    let mut members = Vec::new();
    for member in group.members.iter() {
        let metadata = consumer_protocol::Subscription::decode(member.profile.metadata(&group.protocol_name));
        let (Ok(metadata), Ok(assignment)) = (metadata, Assignment::decode(&member.session.assignment)) else {
            return Err(refusal("a subscription or an assignment cannot be read"));
        };
        if assignment.user_data.is_some_and(|data| !data.is_empty())
            && !PLAIN_ASSIGNORS.contains(&&*group.protocol_name)
        {
            return Err(refusal("its members have an assignor of their own"));
        }
        let subscription =
            subscription_in(&metadata).ok_or_else(|| refusal("a member subscribes to too many topics"))?;
        members.push(Decoded { member, metadata, subscription, assigned: assignment.partitions });
    }
    Ok(members)
}

/// The topics that members may be reading although they do not subscribe to them any more.
fn abandoned<T>(members: &[Decoded<'_, T>]) -> Arc<Subscription> {
    let names = members.iter().flat_map(|decoded| {
        let names = decoded.assigned.iter().chain(&decoded.metadata.owned).map(|(name, _)| *name);
        names.filter(|name| decoded.subscription.names.binary_search_by(|known| (**known).cmp(name)).is_err())
    });
    let names = BTreeSet::from_iter(names).into_iter().take(super::TOPICS_MAX);
    Arc::new(Subscription { names: names.map(Arc::from).collect(), regex: None })
}

/// Those of the partitions that exist and that nobody has claimed before.
fn claim(named: &NamedPartitions<'_>, topics: &BTreeMap<&str, &TopicShape>, claimed: &mut Held) -> Partitions {
    let existing =
        named.iter().filter_map(|(name, indexes)| Some((*topics.get(name)?, indexes))).flat_map(|(topic, indexes)| {
            let indexes = indexes.iter().filter(|index| index.cast_unsigned() < topic.width);
            indexes.map(|&index| Partition { topic: topic.id, index })
        });
    existing.filter(|partition| claimed.insert(*partition)).collect()
}

impl ConsumerGroup {
    /// What [`upgrade`](Self::upgrade) and the heartbeat that causes it need to have found.
    pub(in crate::group) fn upgrade_lookups<T: Copy>(
        classic: &Group<T>,
        heartbeat: &Heartbeat,
    ) -> Result<Vec<Lookup>, KafkaError> {
        let members = decode(classic)?;
        let mut subscriptions = BTreeSet::from([heartbeat.subscription(None), abandoned(&members)]);
        subscriptions.extend(members.into_iter().map(|decoded| decoded.subscription));
        Ok(subscriptions.into_iter().map(|subscription| Lookup { subscription, is_first: true }).collect())
    }

    /// A group with the members of a classic one, each with its partitions and with the generation as its epoch.
    pub(in crate::group) fn upgrade<T: Copy>(
        config: ConsumerConfig,
        classic: &Group<T>,
        found: &Found,
        now_ms: u64,
    ) -> Result<Self, KafkaError> {
        let members = decode(classic)?;
        let topics = BTreeMap::from_iter(found.values().flatten().map(|topic| (&*topic.name, topic)));
        let mut group = Self {
            topic_names: topics.values().map(|topic| (topic.id, Arc::clone(&topic.name))).collect(),
            revision: classic.revision + 1,
            ..Self::new(config, classic.generation)
        };
        let mut claimed = Held::new();
        let assignments = Vec::from_iter(members.iter().map(|decoded| claim(&decoded.assigned, &topics, &mut claimed)));
        for (Decoded { member, metadata, subscription, .. }, assigned) in members.into_iter().zip(assignments) {
            let declared = Declaration {
                instance_id: member.instance_id.clone(),
                profile: member.profile.clone(),
                rack_id: metadata.rack_id.map(str::to_owned),
                assignor: None,
                subscription: group.subscriptions.acquire(&subscription, found)?,
            };
            let progress = Progress {
                epoch: classic.generation,
                target: assigned.clone(),
                assigned,
                // Between the two rounds of a cooperative rebalance, it still reads what the leader has taken away.
                revoking: claim(&metadata.owned, &topics, &mut claimed),
                ..Progress::new(now_ms)
            };
            group.members.insert(Member { id: member.id.clone(), declared, progress });
        }
        Ok(group)
    }

    /// A classic group with these members, all of which are classic. It begins with a rebalance.
    pub(in crate::group) fn downgrade<T: Copy>(&self, config: GroupConfig, now_ms: u64) -> Group<T> {
        let mut group = Group { generation: self.epoch, revision: self.revision + 1, ..Group::new(config) };
        for Member { id, declared, progress } in self.members.iter() {
            let mut member =
                classic_members::Member::new(id.clone(), declared.instance_id.clone(), declared.profile.clone());
            member.session.knows_id = true;
            group.members.insert(member);
            group.members.renew(id, now_ms);
            group.inherited_epochs.insert(id.clone(), progress.epoch);
        }
        if let Some(leader) = self.members.iter().next() {
            group.protocol_type = PROTOCOL_TYPE.to_owned();
            group.protocol_name = group.members.elect_protocol(&leader.id).to_owned();
            (group.leader, group.phase) = (leader.id.clone(), Phase::Stable { sync_deadline_ms: None });
            group.start_rebalance(now_ms);
        }
        group
    }
}
