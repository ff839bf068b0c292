//! Pushes that wait until the waiting pops of a sharded queue have made room for them.
//!
//! Other queues hand messages to waiting pops within the push. A sharded one only wakes them, and they come over the lanes.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, VecDeque},
    rc::Rc,
    time::Duration,
};

use futures_channel::oneshot;
use queen_coop as coop;
use queen_ephemeral::{Millis, PushError, SharedPayloads};
use queen_ids::{QueueKey, TenantId};
use queen_runtime::{self as rt, Notify};

use crate::shard::{
    Shard,
    engine::PUSH_RECORDS_BYTES,
    error::ApiError,
    owners::OwnerReply,
    protocol::{Answer, Ask, SharedPush},
};

/// After this time, or while a shard holds more than this, the queue's policy decides at once.
const HELD_MS_MAX: Millis = 1000;
const HELD_BYTES_MAX: u64 = 16 << 20;

/// A shard does not hear of the room that other parts make, so it looks this often.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A push that was not refused at once.
#[must_use]
pub(crate) enum Pushed {
    /// This many messages were appended.
    Now(u32),
    Held(HeldAnswer),
}

/// The answer that a held push will get.
pub(crate) struct HeldAnswer(oneshot::Receiver<Answer>);

impl HeldAnswer {
    pub(crate) async fn get(self) -> Answer {
        self.0.await.unwrap_or_else(|_| Answer::Refused(Box::new(ApiError::owner_moved())))
    }

    pub(crate) fn into_reply(self, shard: &Shard) -> OwnerReply {
        let lanes = shard.lanes.clone();
        OwnerReply::Several(Box::pin(async move { lanes.own_reply(self.get().await) }))
    }
}

/// The held pushes of a shard.
#[derive(Default)]
pub(crate) struct HeldPushes {
    /// In their order. No list is empty.
    by_queue: RefCell<HashMap<QueueKey, VecDeque<Held>>>,
    bytes: Cell<u64>,
    changed: Notify,
}

struct Held {
    push: SharedPush,
    bytes: u64,
    due_ms: Millis,
    answer: oneshot::Sender<Answer>,
}

impl HeldPushes {
    /// Refuses a push that would overtake a held one.
    pub(super) fn check_order(&self, tenant: TenantId, queue: &str) -> Result<(), PushError> {
        let is_behind =
            self.bytes.get() > 0 && self.by_queue.borrow().contains_key(&QueueKey { tenant, queue: queue.to_owned() });
        if is_behind { Err(PushError::PopsUnderWay) } else { Ok(()) }
    }

    /// Has them tried again, because a pop has come.
    pub(crate) fn wake(&self) {
        if self.bytes.get() > 0 {
            self.changed.notify();
        }
    }
}

impl Shard {
    #[cold]
    pub(super) fn hold_push(
        &self,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        payloads: Option<SharedPayloads>,
    ) -> Result<Pushed, ApiError> {
        let payloads = payloads.ok_or_else(|| ApiError::push(PushError::MessageTooLarge, queue))?;
        let bytes = PUSH_RECORDS_BYTES + payloads.payloads().map(|payload| payload.len() as u64).sum::<u64>();
        let (key, (answer, answered)) = (QueueKey { tenant, queue: queue.to_owned() }, oneshot::channel());
        let push = SharedPush { key: key.clone(), partition: partition.to_owned(), payloads };
        let held = Held { push, bytes, due_ms: self.now_ms() + HELD_MS_MAX, answer };
        self.held_pushes.by_queue.borrow_mut().entry(key).or_default().push_back(held);
        self.held_pushes.bytes.update(|sum| sum + bytes);
        self.held_pushes.wake();
        Ok(Pushed::Held(HeldAnswer(answered)))
    }

    /// Retries held pushes, for as long as the shard runs. `has_moved` tells whether a partition has another owner by now.
    pub(crate) async fn serve_held_pushes(self: Rc<Self>, has_moved: impl Fn(&SharedPush) -> bool) {
        rt::name_task("held pushes");
        let HeldPushes { by_queue, bytes, changed } = &self.held_pushes;
        loop {
            if bytes.get() == 0 {
                changed.wait().await;
            } else {
                let _changed = rt::timeout(RETRY_INTERVAL, changed.wait()).await;
            }
            let keys = Vec::from_iter(by_queue.borrow().keys().cloned());
            for key in keys {
                while self.retry_first_held(&key, &has_moved) {
                    rt::yield_if_spent().await;
                }
                rt::yield_if_spent().await;
            }
        }
    }

    /// Returns whether a push was answered.
    fn retry_first_held(&self, key: &QueueKey, has_moved: &impl Fn(&SharedPush) -> bool) -> bool {
        let mut by_queue = self.held_pushes.by_queue.borrow_mut();
        let Some(list) = by_queue.get_mut(key) else { return false };
        let Held { push, due_ms, .. } = &list[0];
        let messages = push.payloads.payloads().len();
        coop::spend(1 + messages / 64);
        let is_overdue = *due_ms <= self.now_ms() || self.held_pushes.bytes.get() > HELD_BYTES_MAX;
        let appended = (!has_moved(push)).then(|| self.append_shared(push, is_overdue));
        if matches!(appended, Some(Err(PushError::PopsUnderWay))) {
            return false;
        }
        let held = list.pop_front().expect("no list is empty");
        let answer = match appended {
            Some(Err(error)) => Answer::Refused(Box::new(self.push_refusal(error, key.tenant, &key.queue))),
            Some(Ok(())) => Answer::Pushed(messages as u32),
            None => Answer::Moved(Box::new(Ask::PushShared(Box::new(held.push)))),
        };
        self.timers.rearm(self);
        if list.is_empty() {
            by_queue.remove(key);
        }
        self.held_pushes.bytes.update(|sum| sum - held.bytes);
        let _client_has_gone = held.answer.send(answer);
        true
    }
}
