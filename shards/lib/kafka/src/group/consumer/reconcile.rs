//! The targets of the members, and the steps by which each reaches its own.

use std::{collections::BTreeMap, mem, sync::Arc};

use super::{
    ConsumerGroup,
    assignors::Candidate,
    members::{Held, Member, Progress},
    partitions::Partitions,
};

/// What a request says of the partitions that its sender reads.
#[derive(Clone, Copy)]
pub enum Reads<'a> {
    /// The same as it has said last.
    Unchanged,
    /// These. It may be about to start on others that an earlier response has given it.
    SoFar(&'a Partitions),
    /// These, until it gets the response: it joins.
    Exactly(&'a Partitions),
}

pub fn release(held: &mut Held, partitions: &Partitions) {
    for partition in partitions.iter() {
        held.remove(partition);
    }
}

impl Progress {
    /// Frees what is not in the target, for a member that reads nothing now.
    pub fn keep_only_target(&mut self, held: &mut Held) {
        let (kept, surplus) = self.assigned.split(&self.target);
        self.assigned = kept;
        release(held, &surplus);
    }

    /// Whether the member has stopped reading what it was told to give up.
    fn has_revoked(&mut self, reads: Reads<'_>, now_ms: u64) -> bool {
        match reads {
            Reads::Unchanged => self.unlisted_from_ms.is_some_and(|from_ms| from_ms <= now_ms),
            Reads::SoFar(owned) | Reads::Exactly(owned) => {
                self.unlisted_from_ms = None;
                !self.revoking.overlaps(owned)
            }
        }
    }

    /// Takes the partitions of the target that nobody holds. Returns whether there were any.
    fn take_free(&mut self, held: &mut Held) -> bool {
        let free = Vec::from_iter(self.target.iter().copied().filter(|partition| held.insert(*partition)));
        if !free.is_empty() {
            self.assigned = self.assigned.iter().chain(&free).copied().collect();
        }
        !free.is_empty()
    }
}

impl ConsumerGroup {
    /// Computes the targets, unless they are those of the group's epoch. The member `sender_id` is about to get a response.
    pub(super) fn compute_targets(&mut self, sender_id: &str, now_ms: u64) {
        if self.assignment_epoch == self.epoch {
            return;
        }
        // Where the assignor has a choice, a free partition goes to the member that will hear of it first.
        let overdue_ms = self.config.heartbeat_interval_ms * 3 / 2;
        let is_slow =
            |member: &Member| member.is_classic() || member.is_away() || member.progress.heard_ms + overdue_ms < now_ms;
        let mut members = Vec::from_iter(self.members.iter());
        members.sort_by_key(|member| (*member.id != *sender_id, is_slow(member), member.progress.heard_ms));
        let candidates = Vec::from_iter(members.iter().map(|member| Candidate {
            name: member.declared.instance_id.as_deref().unwrap_or(&member.id),
            subscription: &member.declared.subscription,
            previous: &member.progress.target,
        }));
        self.assignor = self.members.elect_assignor();
        let targets = self.assignor.assign(&candidates, &self.subscriptions);
        let members = Vec::from_iter(members.iter().map(|member| (member.id.clone(), member.is_away())));
        for ((id, is_away), target) in members.into_iter().zip(targets) {
            self.members.update(&id, |progress, held| {
                progress.target = target;
                if is_away {
                    progress.keep_only_target(held);
                }
            });
        }
        self.renew_topic_names();
        self.assignment_epoch = self.epoch;
        self.revision += 1;
    }

    fn renew_topic_names(&mut self) {
        let subscribed = self.subscriptions.topics().map(|topic| (topic.id, Arc::clone(&topic.name)));
        let mut names = BTreeMap::from_iter(subscribed);
        for partition in self.members.iter().flat_map(|member| member.progress.held()) {
            names.entry(partition.topic).or_insert_with(|| Arc::clone(&self.topic_names[&partition.topic]));
        }
        self.topic_names = names;
    }

    /// Renews a member's session, and takes it as far towards its target as it can go. Returns whether the partitions that it
    /// is assigned have changed.
    pub(super) fn reconcile(&mut self, id: &str, sent_epoch: i32, reads: Reads<'_>, now_ms: u64) -> bool {
        let (epoch, deadline_ms) = (self.assignment_epoch, self.members[id].deadline_from(now_ms));
        let next_heartbeat_ms = now_ms + self.config.heartbeat_interval_ms * 3 / 4;
        let (is_revised, has_changed) = self.members.update(id, |progress, held| {
            progress.heard_ms = now_ms;
            let was_revoking = !progress.revoking.is_empty();
            if was_revoking && !progress.has_revoked(reads, now_ms)
                || progress.epoch == epoch && progress.has_reached_target()
            {
                return (false, false);
            }
            release(held, &mem::take(&mut progress.revoking));
            let (kept, surplus) = progress.assigned.split(&progress.target);
            (progress.assigned, progress.deadline_ms) = (kept, None);
            let is_unread = matches!(reads, Reads::Exactly(owned) if !surplus.overlaps(owned));
            if !surplus.is_empty() && !is_unread {
                let is_unlisted = matches!(reads, Reads::SoFar(owned) if !surplus.overlaps(owned));
                progress.unlisted_from_ms = is_unlisted.then_some(next_heartbeat_ms);
                (progress.revoking, progress.deadline_ms) = (surplus, Some(deadline_ms));
                return (true, true);
            }
            release(held, &surplus);
            let is_behind = progress.epoch != epoch;
            if is_behind {
                progress.previous_epochs = [mem::replace(&mut progress.epoch, epoch), sent_epoch];
            }
            let has_changed = progress.take_free(held) || !surplus.is_empty();
            (was_revoking || is_behind || has_changed, has_changed)
        });
        self.revision += u64::from(is_revised);
        has_changed
    }
}
