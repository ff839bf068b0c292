//! What the service manager is told about a broker, and when.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use queen_data::Node;

use super::{
    executors::Launcher,
    notify::{Manager, Service},
};
use crate::{
    child::Child,
    settings::Settings,
    signals::{self, Stop},
};

/// How long the broker waits for the port of its child. It serves without one, so it is ready after that in any case.
const CHILD_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Reports the broker ready once all its ports serve, and returns when it begins to stop. It does not wait for
/// PostgreSQL, because ephemeral queues work without it.
pub(super) fn report(
    manager: Manager,
    settings: &Settings,
    launcher: &Launcher,
    child: Option<&Child>,
    signalled: &Stop,
) {
    let stops = [signalled, &launcher.stop];
    while !launcher.listening.all_listen() && !signals::block_until_any(&stops, POLL_INTERVAL) {}
    if let Some(child) = child {
        let deadline = Instant::now() + CHILD_TIMEOUT;
        while !child.listens() && !signals::block_until_any(&stops, POLL_INTERVAL) {
            if Instant::now() >= deadline {
                tracing::warn!("the facade does not listen after {CHILD_TIMEOUT:?}; reporting ready without it");
                break;
            }
        }
    }
    let child_grace_ms = child.map_or(0, |_| settings.facade.shutdown_grace_ms);
    let departure_ms = launcher.node.kafka_departure_ms();
    let stop_ms = settings.process.drain_ms + departure_ms + child_grace_ms + settings.process.shutdown_grace_ms;
    let broker = Broker { node: &launcher.node, address: launcher.listening.address };
    manager.report(&broker, &stops, Duration::from_millis(stop_ms));
}

struct Broker<'a> {
    node: &'a Node,
    address: SocketAddr,
}

impl Service for Broker<'_> {
    fn status(&self) -> String {
        let fault = if self.node.is_store_connected() { "" } else { "; durable queues wait for the database" };
        format!("Serving on {}{fault}", self.address)
    }

    fn progress(&self) -> u64 {
        self.node.oldest_sign_of_life_ms()
    }
}
