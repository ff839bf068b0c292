//! Sends clients away from a broker that has lost its database while others still have it. The first shard decides.
//!
//! Clients retry at the same broker after most errors, and this one can tell them no leaders. After a closed connection
//! they all ask another. If no broker has the database they stay, because their backoff would outlast the outage.

use std::{rc::Rc, sync::atomic::Ordering, time::Duration};

use queen_runtime as rt;

use super::{Host, Kafka};

const LOG_TARGET: &str = "queen_data::kafka::registry";

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How many checks in a row have to agree. After an outage of the database, brokers reconnect one by one.
const CHECKS_MIN: u32 = 5;

impl<H: Host> Kafka<H> {
    pub(super) fn sends_clients_away(&self) -> bool {
        self.shared().sends_clients_away.load(Ordering::Relaxed)
    }

    pub(super) async fn watch_for_cut_off(self: Rc<Self>) {
        let mut checks = 0;
        loop {
            rt::sleep(CHECK_INTERVAL).await;
            checks = if self.host.is_cut_off().await { CHECKS_MIN.min(checks + 1) } else { 0 };
            // Until its lease ends, the others would send the clients back.
            let sends_away = checks == CHECKS_MIN && self.view().lease_ms.end <= self.host.now_ms();
            match (self.shared().sends_clients_away.swap(sends_away, Ordering::Relaxed), sends_away) {
                (false, true) => tracing::warn!(
                    target: LOG_TARGET,
                    "closing Kafka connections: this broker has lost the database, and others still have it"
                ),
                (true, false) => tracing::info!(target: LOG_TARGET, "accepting Kafka connections again"),
                _ => {}
            }
        }
    }
}
