//! Tells the router when a linked broker falls silent, long before its link counts as dead.

use std::{cell::Cell, rc::Rc, time::Duration};

use queen_rembus::router::LinkId;
use queen_runtime::{self as rt, Notify};

use super::{super::Rembus, Outbox};
use crate::shard::protocol::LinkEvent;

/// Checks are counted rather than time, so that a pause of this process does not count.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// After how many checks without a sign of life the broker is pinged, and after how many it is silent.
const PING_AFTER_CHECKS: u32 = 1;
const SILENT_AFTER_CHECKS: u32 = 6;

/// What is known of the life of a link's peer.
#[derive(Default)]
pub(in crate::rembus) struct Liveness {
    is_watched: Cell<bool>,
    has_progress: Cell<bool>,
    is_silent: Cell<bool>,
    fell_silent: Notify,
}

impl Liveness {
    /// Notes that the peer has sent bytes, or has taken some from a full socket.
    pub(super) fn note_progress(&self) {
        self.has_progress.set(true);
    }

    pub(in crate::rembus) fn is_silent(&self) -> bool {
        self.is_silent.get()
    }

    pub(in crate::rembus) async fn until_silent(&self) {
        while !self.is_silent() {
            self.fell_silent.wait().await;
        }
    }
}

impl Rembus {
    /// Watches the link of another broker for as long as it is open.
    pub(in crate::rembus) async fn watch_broker(self: Rc<Self>, link: LinkId, outbox: Rc<Outbox>) {
        if outbox.liveness.is_watched.replace(true) {
            return;
        }
        let mut checks = 0;
        while self.links.borrow().contains_key(&link) {
            let is_unread = outbox.is_paused() || outbox.throttle.is_holding();
            checks = if outbox.liveness.has_progress.take() || is_unread { 0 } else { checks + 1 };
            let was_silent = outbox.liveness.is_silent.replace(checks >= SILENT_AFTER_CHECKS);
            match checks {
                0 if was_silent => self.report(LinkEvent::Silent(link, false)),
                PING_AFTER_CHECKS => outbox.ping(),
                SILENT_AFTER_CHECKS => {
                    self.report(LinkEvent::Silent(link, true));
                    outbox.liveness.fell_silent.notify();
                }
                _ => {}
            }
            rt::sleep(CHECK_INTERVAL).await;
        }
    }
}
