//! The phases of a rebalance: how each begins, and what happens when its time is up.

use queen_wire::kafka::ErrorCode;

use super::{Group, GroupState, Reply, members::Waiter};

/// The state of a group, with the deadlines that belong to it.
#[derive(Clone, Copy, Debug)]
pub enum Phase {
    Empty,
    /// The first members wait for others. The delay repeats while the group grows, up to the deadline.
    JoinDelay {
        until_ms: u64,
        deadline_ms: u64,
        has_grown: bool,
    },
    Joining {
        deadline_ms: u64,
    },
    Syncing {
        deadline_ms: u64,
    },
    /// The leader has synced. The deadline still applies to followers that have not.
    Stable {
        sync_deadline_ms: Option<u64>,
    },
}

impl Phase {
    pub fn due_ms(self) -> Option<u64> {
        match self {
            Self::Empty => None,
            Self::JoinDelay { until_ms, deadline_ms, .. } => Some(until_ms.min(deadline_ms)),
            Self::Joining { deadline_ms } | Self::Syncing { deadline_ms } => Some(deadline_ms),
            Self::Stable { sync_deadline_ms } => sync_deadline_ms,
        }
    }
}

impl<T: Copy> Group<T> {
    /// Drops the assignments and begins the join phase, unless it is already under way.
    pub(super) fn start_rebalance(&mut self, now_ms: u64) {
        if self.state() == GroupState::PreparingRebalance {
            return;
        }
        self.revision += 1;
        for id in self.members.ids_where(|member| !member.session.is_joining()) {
            if self.members[&id].session.waiter.is_some() {
                self.fail_waiter(&id, ErrorCode::REBALANCE_IN_PROGRESS);
                self.members.renew(&id, now_ms);
            }
            self.members.update(&id, |session| {
                session.assignment = Vec::new();
                session.owes_sync = false;
            });
        }
        let deadline_ms = self.phase_deadline_ms(now_ms);
        self.phase = match self.phase {
            Phase::Empty if self.config.join_delay_ms > 0 => self.join_delay(deadline_ms, now_ms),
            _ => Phase::Joining { deadline_ms },
        };
    }

    pub(super) fn complete_join_if_ready(&mut self, now_ms: u64) {
        let is_ready = match self.phase {
            Phase::JoinDelay { .. } => self.members.is_empty(),
            Phase::Joining { .. } => self.members.is_empty() || self.members.have_all_joined(),
            _ => false,
        };
        if is_ready {
            self.complete_join(now_ms);
        }
    }

    pub(super) fn handle_phase_timeout(&mut self, now_ms: u64) {
        match self.phase {
            Phase::Empty => {}
            Phase::JoinDelay { deadline_ms, has_grown: true, .. } => self.phase = self.join_delay(deadline_ms, now_ms),
            Phase::JoinDelay { .. } | Phase::Joining { .. } => self.complete_join(now_ms),
            // The leader is among the evicted, so the phase ends.
            Phase::Syncing { .. } => self.evict_unsynced(now_ms),
            Phase::Stable { .. } => {
                self.phase = Phase::Stable { sync_deadline_ms: None };
                self.evict_unsynced(now_ms);
            }
        }
    }

    /// Ends the join phase. Dynamic members that have not joined are dropped, and static ones keep their place.
    fn complete_join(&mut self, now_ms: u64) {
        self.revision += 1;
        for id in self.members.ids_where(|member| !member.session.is_joining() && member.instance_id.is_none()) {
            self.members.remove(&id);
        }
        if self.members.is_empty() {
            return self.start_generation(Phase::Empty);
        }
        let deadline_ms = self.phase_deadline_ms(now_ms);
        let joiners = self.members.ids_where(|member| member.session.is_joining());
        let Some(leader) = joiners.iter().find(|id| **id == self.leader).or(joiners.first()) else {
            // Only absent static members are left. The group waits until one returns or all have expired.
            self.phase = Phase::Joining { deadline_ms };
            return;
        };
        self.leader = leader.clone();
        self.protocol_name = self.members.elect_protocol(leader).to_owned();
        self.start_generation(Phase::Syncing { deadline_ms });
        for id in joiners {
            queen_coop::spend(4);
            if let Some(Waiter::Join(token)) = self.members[&id].session.waiter {
                self.replies.push((token, Reply::Join(self.join_response(&id))));
            }
            self.members.update(&id, |session| {
                session.waiter = None;
                session.knows_id = true;
                session.owes_sync = true;
            });
            self.members.renew(&id, now_ms);
        }
    }

    fn start_generation(&mut self, phase: Phase) {
        // A negative generation would stand for a client outside the group.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.phase = phase;
        self.inherited_epochs.clear();
    }

    fn evict_unsynced(&mut self, now_ms: u64) {
        for id in self.members.ids_where(|member| member.session.owes_sync) {
            self.evict(&id, now_ms);
        }
    }

    fn join_delay(&self, deadline_ms: u64, now_ms: u64) -> Phase {
        Phase::JoinDelay { until_ms: now_ms + self.config.join_delay_ms, deadline_ms, has_grown: false }
    }

    /// A phase may take as long as the largest rebalance timeout among the members at its start.
    fn phase_deadline_ms(&self, now_ms: u64) -> u64 {
        now_ms + self.members.iter().map(|member| member.profile.rebalance_timeout_ms).max().unwrap_or(0)
    }
}
