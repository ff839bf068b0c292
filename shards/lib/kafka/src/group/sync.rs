//! SyncGroup: stores the leader's assignments and gives each member its own.

use bytes::Bytes;
use queen_wire::kafka::{ErrorCode, sync_group};

use super::{Group, GroupState, Reply, SyncRequest, members::Waiter, rebalance::Phase};

impl<T: Copy> Group<T> {
    /// Handles a SyncGroup request. The token gets one [`Reply::Sync`], now or when the sync phase ends.
    pub fn sync(&mut self, token: T, request: SyncRequest, now_ms: u64) {
        if let Err(code) = self.try_sync(token, &request, now_ms) {
            self.replies.push((token, Reply::sync_error(code)));
        }
    }

    fn try_sync(&mut self, token: T, request: &SyncRequest, now_ms: u64) -> Result<(), ErrorCode> {
        self.check_in(&request.member, request.generation, now_ms)?;
        if request.protocol_type.as_ref().is_some_and(|expected| *expected != self.protocol_type)
            || request.protocol_name.as_ref().is_some_and(|expected| *expected != self.protocol_name)
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let id = request.member.member_id.as_str();
        match self.phase {
            Phase::Syncing { deadline_ms } if *id == *self.leader => {
                self.assign(&request.assignments, now_ms)?;
                self.phase = Phase::Stable { sync_deadline_ms: Some(deadline_ms) };
                self.revision += 1;
            }
            Phase::Syncing { .. } | Phase::Stable { .. } => {}
            _ => return Err(ErrorCode::REBALANCE_IN_PROGRESS),
        }
        self.fail_waiter(id, ErrorCode::REBALANCE_IN_PROGRESS);
        self.members.update(id, |session| {
            session.waiter = Some(Waiter::Sync(token));
            session.expires_ms = None;
            session.owes_sync = false;
        });
        if self.state() == GroupState::Stable {
            self.answer_sync(id, now_ms);
        }
        Ok(())
    }

    /// Stores the assignments and answers the followers that wait. If they are too large, the rebalance starts over.
    fn assign(&mut self, assignments: &[(String, Bytes)], now_ms: u64) -> Result<(), ErrorCode> {
        let added_bytes = assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        if let Err(code) = self.check_memory(added_bytes, 0) {
            self.start_rebalance(now_ms);
            return Err(code);
        }
        for (id, assignment) in assignments {
            if self.members.get(id).is_some() {
                self.members.update(id, |session| session.assignment = assignment.to_vec());
            }
        }
        for id in self.members.ids_where(|member| member.session.waiter.is_some()) {
            self.answer_sync(&id, now_ms);
        }
        Ok(())
    }

    fn answer_sync(&mut self, id: &str, now_ms: u64) {
        let Some(Waiter::Sync(token)) = self.members.update(id, |session| session.waiter.take()) else {
            unreachable!("only syncs wait after the join phase");
        };
        let response = sync_group::Response {
            protocol_type: Some(self.protocol_type.clone().into()),
            protocol_name: Some(self.protocol_name.clone().into()),
            assignment: self.members[id].session.assignment.clone().into(),
            ..Default::default()
        };
        self.replies.push((token, Reply::Sync(response)));
        self.members.renew(id, now_ms);
    }
}
