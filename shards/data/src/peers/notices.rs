//! Carries the engine's [notices](Notice) to the other ends of their calls. One that is lost only makes its call end later.

use std::rc::Rc;

use futures_util::FutureExt;
use queen_coop as coop;
use queen_ephemeral::{Notice, NoticeKind};
use queen_ids::QueueKey;
use queen_runtime as rt;
use queen_wire::peer::Purpose;

use super::{DEFAULT_PARTITION, Peers};
use crate::shard::protocol::PushAsk;

impl Peers {
    /// Sends them, for as long as the shard runs.
    pub(crate) async fn send_notices(self: Rc<Self>) {
        rt::name_task("notices");
        loop {
            let notice = self.engine.borrow_mut().take_notice();
            let Some(Notice { tenant, call, kind }) = notice else {
                self.timers.until_notices().await;
                continue;
            };
            let (queue, partition, purpose) = match kind {
                NoticeKind::Failed { inbox, reason } => {
                    (inbox, DEFAULT_PARTITION.into(), Purpose::Failure(reason, Some(call)))
                }
                NoticeKind::Withdrawn { queue, partition } => (queue, partition, Purpose::Withdrawal(call)),
            };
            let owner = self.owner_of(tenant, &queue, &partition);
            let push = PushAsk { purpose, ..PushAsk::empty(QueueKey { tenant, queue }, partition) };
            if let Ok(sent) = self.forward_call(&owner, Box::new(push)) {
                rt::spawn_local(sent.map(drop)).detach();
            }
            coop::spend(2);
            rt::yield_if_spent().await;
        }
    }
}
