//! Snapshots: what the next coordinator needs to go on with a group, without a rebalance.
//!
//! A snapshot has all but the deadlines, which start anew. Its primitives are those of [`crate::group::encoding`].
//!
//! ```text
//! snapshot     = format:u8 epoch:i32 assignment_epoch:i32 assignor [topic_id name] [subscription] [member]
//! subscription = [name] [regex] [topic_id name width:u32]
//! member       = id [instance_id] profile [rack_id] [assignor] subscription:u32 epoch:i32 previous:i32 previous:i32
//!                target:partitions assigned:partitions revoking:partitions
//! partitions   = [topic_id [index:i32]]
//! ```

use std::{collections::BTreeMap, sync::Arc};

use bytes::BufMut;
use queen_wire::kafka::Uuid;

use super::{
    Assignor, ConsumerConfig, ConsumerGroup, Found, Subscription, TopicShape,
    members::{Declaration, Member, Progress},
    partitions::{Partition, Partitions},
};
use crate::group::{
    MEMBERS_MAX,
    encoding::{Input, put_bytes, put_list, put_optional_text, put_profile},
};

/// The first byte. That of a classic group is 1.
///
/// An older broker cannot read this format, and the members then join again. So the protocol needs no store feature.
const FORMAT: u8 = 2;

/// That of a share group, whose members have no partitions of their own.
const SHARE_FORMAT: u8 = 3;

impl ConsumerGroup {
    /// The group's snapshot, or nothing if it has no members.
    pub(in crate::group) fn snapshot(&self) -> Vec<u8> {
        if self.members.is_empty() {
            return Vec::new();
        }
        let mut out = vec![if self.is_share() { SHARE_FORMAT } else { FORMAT }];
        out.put_i32(self.epoch);
        out.put_i32(self.assignment_epoch);
        put_bytes(&mut out, self.assignor.name().as_bytes());
        put_list(&mut out, self.topic_names.iter(), |out, (id, name)| put_topic(out, *id, name));
        put_list(&mut out, self.subscriptions.iter(), |out, (subscription, entry)| {
            put_list(out, subscription.names.iter(), |out, name| put_bytes(out, name.as_bytes()));
            put_optional_text(out, subscription.regex.as_deref());
            put_list(out, entry.topics.iter(), |out, topic| {
                put_topic(out, topic.id, &topic.name);
                out.put_u32(topic.width);
            });
        });
        // Members share the very copy that is listed.
        let places = BTreeMap::from_iter(self.subscriptions.iter().map(|(shared, _)| Arc::as_ptr(shared)).zip(0..));
        put_list(&mut out, self.members.iter(), |out, member| {
            put_member(out, member, places[&Arc::as_ptr(&member.declared.subscription)]);
        });
        out
    }

    /// The group of a snapshot. Each member has its whole session timeout to come back. `None` if the bytes are not a
    /// snapshot.
    pub(in crate::group) fn restore(config: ConsumerConfig, snapshot: &[u8], now_ms: u64) -> Option<Self> {
        let [format @ (FORMAT | SHARE_FORMAT), ref rest @ ..] = *snapshot else { return None };
        let input = &mut Input(rest);
        let epoch = input.number()?.try_into().ok()?;
        let empty = if format == FORMAT { Self::new(config, epoch) } else { Self::new_share(config, epoch, 0) };
        let mut group = Self {
            assignment_epoch: input.number()?.try_into().ok()?,
            assignor: Assignor::named(input.text()?).ok()?,
            topic_names: input.list(read_topic)?.into_iter().collect(),
            ..empty
        };
        let listed = input.list(read_subscription)?;
        let subscriptions = Vec::from_iter(listed.iter().map(|(subscription, _)| Arc::clone(subscription)));
        let found = Found::from_iter(listed);
        for _ in 0..input.number().filter(|count| (1..=MEMBERS_MAX).contains(&(*count as usize)))? {
            let mut member = read_member(input, &subscriptions, now_ms).filter(|member| group.has_room_for(member))?;
            member.declared.subscription = group.subscriptions.acquire(&member.declared.subscription, &found).ok()?;
            if !member.is_classic() {
                member.declared.profile.session_timeout_ms = config.session_timeout_ms;
            }
            member.progress.deadline_ms = (!member.progress.revoking.is_empty()).then(|| member.deadline_from(now_ms));
            group.members.insert(member);
        }
        input.0.is_empty().then_some(group)
    }

    /// Whether a member of a snapshot agrees with what has been read before it.
    fn has_room_for(&self, Member { id, declared, progress }: &Member) -> bool {
        let members = &self.members;
        members.get(id).is_none()
            && members.get_static(declared.instance_id.as_deref()).is_none()
            && (!declared.is_classic() || !self.is_share() && members.has_common_protocol(&declared.profile, None))
            && !progress.revoking.overlaps(&progress.assigned)
            && !progress.held().any(|partition| members.is_held(partition))
            && progress
                .held()
                .chain(progress.target.iter())
                .all(|partition| self.topic_names.contains_key(&partition.topic))
    }
}

fn put_member(out: &mut Vec<u8>, Member { id, declared, progress }: &Member, subscription: u32) {
    put_bytes(out, id.as_bytes());
    put_optional_text(out, declared.instance_id.as_deref());
    put_profile(out, &declared.profile);
    put_optional_text(out, declared.rack_id.as_deref());
    put_optional_text(out, declared.assignor.map(Assignor::name));
    out.put_u32(subscription);
    for epoch in [progress.epoch, progress.previous_epochs[0], progress.previous_epochs[1]] {
        out.put_i32(epoch);
    }
    for partitions in [&progress.target, &progress.assigned, &progress.revoking] {
        put_list(out, Vec::from_iter(partitions.by_topic()).into_iter(), |out, (topic, indexes)| {
            out.put_u128(topic.0);
            put_list(out, indexes.into_iter(), |out, index| out.put_i32(index));
        });
    }
}

fn put_topic(out: &mut Vec<u8>, id: Uuid, name: &str) {
    out.put_u128(id.0);
    put_bytes(out, name.as_bytes());
}

fn read_member(input: &mut Input<'_>, subscriptions: &[Arc<Subscription>], now_ms: u64) -> Option<Member> {
    let id = input.text()?.into();
    let declared = Declaration {
        instance_id: input.optional_text()?.map(Into::into),
        profile: input.profile()?,
        rack_id: input.optional_text()?.map(str::to_owned),
        assignor: input.optional_text()?.map(Assignor::named).transpose().ok()?,
        subscription: Arc::clone(subscriptions.get(input.number()? as usize)?),
    };
    let progress = Progress {
        epoch: input.number()?.cast_signed(),
        previous_epochs: [input.number()?.cast_signed(), input.number()?.cast_signed()],
        target: read_partitions(input)?,
        assigned: read_partitions(input)?,
        revoking: read_partitions(input)?,
        ..Progress::new(now_ms)
    };
    Some(Member { id, declared, progress })
}

fn read_subscription(input: &mut Input<'_>) -> Option<(Arc<Subscription>, Vec<TopicShape>)> {
    let names = input.list(|input| input.text().map(Arc::from))?;
    let regex = input.optional_text()?.map(str::to_owned);
    let topics = input.list(|input| {
        let (id, name) = read_topic(input)?;
        Some(TopicShape { name, id, width: input.number()? })
    })?;
    Some((Arc::new(Subscription { names, regex }), topics))
}

fn read_partitions(input: &mut Input<'_>) -> Option<Partitions> {
    let topics = input.list(|input| {
        let topic = read_topic_id(input)?;
        input.list(|input| Some(Partition { topic, index: input.number()?.cast_signed() }))
    })?;
    Some(topics.into_iter().flatten().collect())
}

fn read_topic(input: &mut Input<'_>) -> Option<(Uuid, Arc<str>)> {
    Some((read_topic_id(input)?, input.text()?.into()))
}

fn read_topic_id(input: &mut Input<'_>) -> Option<Uuid> {
    Some(Uuid(u128::from_be_bytes(input.take(size_of::<u128>())?.try_into().ok()?)))
}
