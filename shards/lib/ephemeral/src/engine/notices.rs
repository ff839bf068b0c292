//! Notices between the two ends of a call. Its inbox and its message may be in different engines, so the caller carries them.

use std::collections::VecDeque;

use queen_ids::{NoReplyReason, TenantId};

use super::Engine;
use crate::{partition::Slot, queue::Contents};

/// Further ones are left out, and their calls end at their timeouts.
const NOTICES_MAX: usize = 65_536;

/// News of a call for its other end.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Notice {
    /// The tenant.
    pub tenant: TenantId,
    /// The call's id.
    pub call: u64,
    /// What has happened.
    pub kind: NoticeKind,
}

/// What a [`Notice`] says.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum NoticeKind {
    /// No reply will come. Close its inbox, if that is still [of this call](Engine::call_of).
    Failed {
        /// The name of the inbox.
        inbox: String,
        /// Why not.
        reason: NoReplyReason,
    },
    /// The caller has left. Pass it to [`Engine::withdraw`].
    Withdrawn {
        /// The queue of the message.
        queue: String,
        /// Its partition.
        partition: String,
    },
}

/// The notices that the caller has not taken yet.
#[derive(Default)]
pub(super) struct Notices(VecDeque<Notice>);

impl Notices {
    pub(super) fn add(&mut self, notice: Notice) {
        if self.0.len() < NOTICES_MAX {
            self.0.push_back(notice);
        }
    }

    /// Tells the caller of a live message, if it is a call that has time left.
    fn fail(&mut self, (tenant, contents): (TenantId, &Contents), slot: &Slot, reason: NoReplyReason, now_ms: u64) {
        if let Some((inbox, terms)) = contents.chunks.request(slot.span)
            && now_ms < slot.pushed_at.end_of(terms)
        {
            self.add(Notice { tenant, call: terms.id, kind: NoticeKind::Failed { inbox: inbox.to_owned(), reason } });
        }
    }
}

impl Engine {
    /// Whether there is a [`Notice`] to take.
    pub fn has_notices(&self) -> bool {
        !self.notices.0.is_empty()
    }

    /// The oldest one.
    pub fn take_notice(&mut self) -> Option<Notice> {
        let notices = &mut self.notices.0;
        notices.pop_front().inspect(|_| notices.shrink_to(if notices.is_empty() { 0 } else { usize::MAX }))
    }

    /// Fails the calls that no worker has got, because none will come. Their messages stay.
    pub fn fail_undelivered_calls(&mut self, reason: NoReplyReason) {
        for queue in 0..self.queues.slots() {
            self.fail_undelivered_in(queue, reason);
        }
    }

    /// The same for one queue.
    pub(super) fn fail_undelivered_in(&mut self, queue: u32, reason: NoReplyReason) {
        let Some(record) = self.queues.get(queue).filter(|record| record.workers().is_some()) else { return };
        let Some(contents) = record.contents.as_deref() else { return };
        for partition in contents.places().map(|place| contents.partition(place)) {
            for slot in partition.ring.iter().filter(|slot| slot.is_call() && partition.is_undelivered(slot)) {
                self.notices.fail((self.tenants.id(record.tenant), contents), slot, reason, self.now_ms);
            }
        }
    }

    /// Fails the call of one live message.
    pub(super) fn fail_call_at(&mut self, queue: u32, place: u32, at: usize, reason: NoReplyReason) {
        let (record, now_ms) = (&self.queues[queue], self.now_ms);
        let contents = record.contents();
        self.notices.fail(
            (self.tenants.id(record.tenant), contents),
            &contents.partition(place).ring[at],
            reason,
            now_ms,
        );
    }
}
