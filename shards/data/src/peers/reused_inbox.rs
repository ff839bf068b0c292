//! Keeps a late reply from the next user of an inbox's name.
//!
//! A reply names only its inbox. So an inbox is *guarded* if another user has held its name lately: before it takes a reply, its
//! shard asks the owner of the request's partition whether the request is still undelivered. If so, the reply is late. Asking
//! costs pops nothing, and no reply can overtake the answer, as it could a notice of the delivery.

use std::{
    cell::RefCell,
    hash::{BuildHasher, RandomState},
    rc::Rc,
};

use queen_ephemeral::{Millis, inbox};
use queen_ids::{QueueKey, TenantId};
use queen_runtime as rt;
use queen_wire::peer::Refusal;

use super::{Peers, convert};
use crate::shard::{error::ApiError, pending::Outcome, protocol::PushAsk};

/// How long after a request's timeout its reply is still expected.
const LATE_MS: u64 = 10 * 60 * 1000;

/// Names share a slot by their hash. That may guard an inbox needlessly, but no number of names makes a shard forget one.
const SLOTS: usize = 4096;

/// The name of no inbox. Replies to it count as late.
const NO_INBOX: &str = inbox::PREFIX;

/// Who has held the names of a shard's inboxes.
#[derive(Default)]
pub(super) struct InboxHolders {
    /// Empty until the first use.
    slots: RefCell<Vec<Slot>>,
    hasher: RandomState,
}

#[derive(Clone, Copy, Default)]
struct Slot {
    /// The latest holder.
    requester: u64,
    /// Until when replies may come for any holder, and for those before the latest.
    until_ms: Millis,
    others_until_ms: Millis,
}

impl InboxHolders {
    /// Notes that a user holds a name for `wait_ms`. Returns whether replies for another user may still come to it.
    pub(super) fn hold(&self, name: (TenantId, &str), requester: u64, now_ms: Millis, wait_ms: u64) -> bool {
        let mut slots = self.slots.borrow_mut();
        slots.resize(SLOTS, Slot::default());
        let slot = &mut slots[self.hasher.hash_one(name) as usize % SLOTS];
        if std::mem::replace(&mut slot.requester, requester) != requester {
            slot.others_until_ms = slot.until_ms;
        }
        slot.until_ms = slot.until_ms.max((now_ms + LATE_MS).saturating_add(wait_ms));
        now_ms < slot.others_until_ms
    }
}

impl Peers {
    /// Whether a name is that of a guarded inbox of this shard.
    pub(crate) fn is_guarded_inbox(&self, tenant: TenantId, name: &str) -> bool {
        self.users.is_some() && inbox::is_inbox(name) && self.engine.borrow().guarded_inbox(tenant, name).is_some()
    }

    /// Checks a reply to a guarded inbox. Returns the push to make at once, which goes to no inbox if the reply is late.
    pub(crate) fn screen_reply(
        self: &Rc<Self>,
        mut reply: PushAsk,
    ) -> impl Future<Output = Result<PushAsk, ApiError>> + use<> {
        let (peers, tenant, engine) = (Rc::clone(self), reply.key.tenant, self.engine.borrow());
        let (id, queue, partition) = engine.guarded_inbox(tenant, &reply.key.queue).expect("the inbox is guarded");
        let (key, reply_to) = (QueueKey { tenant, queue: queue.to_owned() }, Some(reply.key.queue.clone()));
        let question = PushAsk { reply_to, ..PushAsk::empty(key, partition.to_owned()) };
        async move {
            let owner = peers.owner_of(tenant, &question.key.queue, &question.partition);
            let is_undelivered = match peers.route_push(owner, Box::new(question))?.outcome().await {
                // An older node cannot tell.
                Outcome::Refused(error) if error != convert::local_error(Refusal::unsupported()) => return Err(error),
                outcome => matches!(outcome, Outcome::Pushed(1)),
            };
            let open = peers.engine.borrow().guarded_inbox(tenant, &reply.key.queue).map(|(id, ..)| id);
            if is_undelivered || open != Some(id) {
                reply.key.queue = NO_INBOX.to_owned();
            }
            Ok(reply)
        }
    }

    /// Answers that question at the owner of the partition.
    pub(crate) async fn has_undelivered_request(&self, question: &PushAsk) -> bool {
        let partition = (question.key.tenant, &*question.key.queue, &*question.partition);
        let (inbox, mut from) = (question.reply_to.as_deref().unwrap_or_default(), 0);
        loop {
            let found = self.engine.borrow().has_undelivered_request(partition, inbox, &mut from);
            match found {
                Some(found) => return found,
                None => rt::yield_if_spent().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_guarded_until_no_reply_for_another_user_is_expected() {
        let holders = InboxHolders::default();
        let hold = |(requester, now_ms)| holders.hold((TenantId::DEFAULT, "_inbox.a"), requester, now_ms, 10);
        let holds = [(1, 0), (1, 5), (2, 20), (2, LATE_MS + 14), (2, LATE_MS + 15), (1, LATE_MS + 30)];
        assert_eq!(holds.map(hold), [false, false, true, true, false, true]);
    }
}
