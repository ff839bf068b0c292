//! Snapshots: what the next coordinator needs to go on with a group, without a rebalance.
//!
//! A snapshot has all but the deadlines, which start anew. Its primitives are those of [`crate::group::encoding`].
//!
//! That of a share group may be followed by changes, so that a join costs the same in a group of any size. Each removes some
//! members, and then adds some.
//!
//! ```text
//! snapshot     = format:u8 epoch:i32 assignment_epoch:i32 assignor [topic_id name] [subscription] [member] change*
//! change       = 4:u8 epoch:i32 [id] [subscription] [member]
//! subscription = [name] [regex] [topic_id name width:u32]
//! member       = id [instance_id] profile [rack_id] [assignor] subscription:u32 epoch:i32 previous:i32 previous:i32
//!                target:partitions assigned:partitions revoking:partitions
//! partitions   = [topic_id [index:i32]]
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use bytes::BufMut;
use queen_model::kafka::groups::SNAPSHOT_CHANGE;
use queen_wire::kafka::Uuid;

use super::{
    Assignor, ConsumerConfig, ConsumerGroup, Found, Subscription, TopicShape,
    members::{Declaration, Member, Progress},
    partitions::{Partition, Partitions},
};
use crate::group::{
    MEMBERS_MAX,
    encoding::{Input, put_bytes, put_list, put_optional_text, put_profile},
    members::MemberId,
};

/// The first byte. That of a classic group is 1.
///
/// An older broker cannot read this format, and the members then join again. So the protocol needs no store feature.
const FORMAT: u8 = 2;

/// That of a share group, whose members have no partitions of their own.
const SHARE_FORMAT: u8 = 3;

/// How a share group differs from what is stored of it.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Those that have joined, left or changed since the last write.
    members: BTreeSet<MemberId>,
    /// The size of the changes behind the stored snapshot. `None` if that has to be replaced.
    stored_bytes: Option<usize>,
}

impl ConsumerGroup {
    /// Has a share group store changes from now on.
    pub(in crate::group) fn allow_changes(&mut self) {
        if self.is_share() {
            self.changes.get_or_insert_default();
        }
    }

    pub(super) fn note_change_of(&mut self, id: &MemberId) {
        if let Some(Changes { members, stored_bytes: Some(_) }) = &mut self.changes {
            members.insert(id.clone());
        }
    }

    /// Has the next write bring a whole snapshot.
    pub(in crate::group) fn forget_stored(&mut self) {
        self.changes.iter_mut().for_each(|changes| *changes = Changes::default());
    }

    /// What the next write brings: a change, unless the stored ones have outgrown the group, or else a snapshot.
    pub(in crate::group) fn take_unstored(&mut self) -> Vec<u8> {
        let Some(Changes { members: ids, stored_bytes }) = self.changes.as_mut().map(mem::take) else {
            return self.snapshot();
        };
        let Some(stored_bytes) = stored_bytes.filter(|&bytes| bytes < self.declared_bytes() && self.members() > 0)
        else {
            self.changes = Some(Changes { stored_bytes: (self.members() > 0).then_some(0), ..Changes::default() });
            return self.snapshot();
        };
        let mut out = vec![SNAPSHOT_CHANGE];
        out.put_i32(self.epoch);
        put_list(&mut out, ids.iter(), |out, id| put_bytes(out, id.as_bytes()));
        let members = Vec::from_iter(ids.iter().filter_map(|id| self.members.get(id)));
        let subscriptions = BTreeSet::from_iter(members.iter().map(|member| &member.declared.subscription));
        self.put_members(&mut out, &Vec::from_iter(subscriptions), members.into_iter());
        self.changes = Some(Changes { stored_bytes: Some(stored_bytes + out.len()), ..Changes::default() });
        out
    }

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
        let subscriptions = Vec::from_iter(self.subscriptions.iter().map(|(shared, _)| shared));
        self.put_members(&mut out, &subscriptions, self.members.iter());
        out
    }

    fn put_members<'m>(
        &self,
        out: &mut Vec<u8>,
        subscriptions: &[&Arc<Subscription>],
        members: impl ExactSizeIterator<Item = &'m Member>,
    ) {
        put_list(out, subscriptions.iter(), |out, subscription| {
            put_list(out, subscription.names.iter(), |out, name| put_bytes(out, name.as_bytes()));
            put_optional_text(out, subscription.regex.as_deref());
            put_list(out, self.subscriptions.topics_of(subscription).iter(), |out, topic| {
                put_topic(out, topic.id, &topic.name);
                out.put_u32(topic.width);
            });
        });
        // Members share the very copy that is listed.
        let places = BTreeMap::from_iter(subscriptions.iter().map(|shared| Arc::as_ptr(shared)).zip(0..));
        put_list(out, members, |out, member| {
            put_member(out, member, places[&Arc::as_ptr(&member.declared.subscription)]);
        });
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
        group.read_members(input, now_ms)?;
        while let Some(mark) = input.take(1) {
            if mark != [SNAPSHOT_CHANGE] || !group.is_share() {
                return None;
            }
            group.epoch = input.number()?.try_into().ok()?;
            for id in input.list(Input::text)? {
                if group.members.get(id).is_some() {
                    group.remove(id);
                }
            }
            group.read_members(input, now_ms)?;
        }
        (group.members() > 0).then_some(group)
    }

    fn read_members(&mut self, input: &mut Input<'_>, now_ms: u64) -> Option<()> {
        let listed = input.list(read_subscription)?;
        let subscriptions = Vec::from_iter(listed.iter().map(|(subscription, _)| Arc::clone(subscription)));
        let found = Found::from_iter(listed);
        for _ in 0..input.number().filter(|&count| self.members() + count as usize <= MEMBERS_MAX)? {
            let mut member = read_member(input, &subscriptions, now_ms).filter(|member| self.has_room_for(member))?;
            member.declared.subscription = self.subscriptions.acquire(&member.declared.subscription, &found).ok()?;
            if !member.is_classic() {
                member.declared.profile.session_timeout_ms = self.config.session_timeout_ms;
            }
            member.progress.deadline_ms = (!member.progress.revoking.is_empty()).then(|| member.deadline_from(now_ms));
            member.progress.may_be_ahead = self.is_share();
            self.members.insert(member);
        }
        Some(())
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
