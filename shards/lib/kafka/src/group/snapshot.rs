//! Snapshots: what the next coordinator needs to go on with a group's members.
//!
//! A snapshot has the generation, and the members with their profiles and assignments. It has no deadlines and no
//! waiting requests: sessions start anew, and clients repeat what was not answered. A rebalance that was under way starts
//! over, in a new generation.
//!
//! Its primitives are those of [`super::encoding`].
//!
//! ```text
//! snapshot = format:u8 is_stable:u8 generation:i32 protocol_type protocol_name leader [member]
//! member   = id [instance_id] profile assignment
//! ```
//!
//! Apache Kafka stores a group when it becomes stable or empty. Here a rebalance and a member's departure are stored
//! too, so that no generation is used twice and no rebalance waits for a member that has left. Each writes the whole
//! group.

use bytes::BufMut;

use super::{
    Group, GroupConfig, GroupState, MEMBERS_MAX,
    encoding::{Input, put_bytes, put_optional_text, put_profile},
    members::Member,
    rebalance::Phase,
};

/// The first byte. A broker that finds another one cannot read the snapshot, and the members join again.
const FORMAT: u8 = 1;

impl<T: Copy> Group<T> {
    /// A number that changes when the snapshot has to be stored again. The caller does that before it sends any reply.
    ///
    /// A member that joins a rebalance does not change it: the next coordinator would tell it to join again.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The group's snapshot, or nothing if no member could come back. It is smaller than [`Self::memory_bytes`].
    pub fn snapshot(&self) -> Vec<u8> {
        let members = Vec::from_iter(self.members.iter().filter(|member| member.can_return()));
        if members.is_empty() {
            return Vec::new();
        }
        let mut out = Vec::with_capacity(self.memory_bytes());
        out.put_slice(&[FORMAT, u8::from(self.state() == GroupState::Stable)]);
        out.put_i32(self.generation);
        for text in [&*self.protocol_type, &*self.protocol_name, &*self.leader] {
            put_bytes(&mut out, text.as_bytes());
        }
        out.put_u32(members.len() as u32);
        for member in members {
            put_member(&mut out, member);
        }
        out
    }

    /// The group of a snapshot. Each member has its whole session timeout to come back. `None` if the bytes are not a
    /// snapshot.
    pub fn restore(config: GroupConfig, snapshot: &[u8], now_ms: u64) -> Option<Self> {
        let mut input = Input(snapshot);
        let [FORMAT, is_stable @ (0 | 1)] = *input.take(2)? else { return None };
        let mut group = Self {
            phase: Phase::Stable { sync_deadline_ms: None },
            generation: input.number()?.try_into().ok()?,
            protocol_type: input.text()?.to_owned(),
            protocol_name: input.text()?.to_owned(),
            leader: input.text()?.into(),
            ..Self::new(config)
        };
        for _ in 0..input.number().filter(|count| (1..=MEMBERS_MAX).contains(&(*count as usize)))? {
            let (member, members) = (read_member(&mut input)?, &mut group.members);
            let has_twin = member.instance_id.as_ref().is_some_and(|id| members.get_static(id).is_some());
            if has_twin || members.get(&member.id).is_some() || !members.has_common_protocol(&member.profile, None) {
                return None;
            }
            let id = member.id.clone();
            members.insert(member);
            members.renew(&id, now_ms);
        }
        if is_stable == 0 {
            group.start_rebalance(now_ms);
        }
        input.0.is_empty().then_some(group)
    }
}

fn put_member<T>(out: &mut Vec<u8>, Member { id, instance_id, profile, session }: &Member<T>) {
    put_bytes(out, id.as_bytes());
    put_optional_text(out, instance_id.as_deref());
    put_profile(out, profile);
    put_bytes(out, &session.assignment);
}

fn read_member<T>(input: &mut Input<'_>) -> Option<Member<T>> {
    let mut member = Member::new(input.text()?.into(), input.optional_text()?.map(Into::into), input.profile()?);
    member.session.knows_id = true;
    member.session.assignment = input.bytes()?.to_vec();
    Some(member)
}
