//! The time between a signal and the stop that it asks for. Load balancers see at `/readyz` that this broker leaves, and
//! send their next requests to others. Until they all do, this broker serves everybody as before.

use std::{sync::Arc, time::Duration};

use queen_data::Node;
use queen_runtime as rt;

use crate::{child::Stopper, signals::Stop};

/// Turns the signal into the stop of all executors.
pub(super) struct Drain {
    /// Set by the signal.
    pub(super) signalled: Stop,
    /// Stops the executors.
    pub(super) stop: Stop,
    pub(super) node: Arc<Node>,
    /// `QUEEN_DRAIN_MS`.
    pub(super) time: Duration,
    /// A child that has to stop while the broker still serves, to hand its node id back.
    pub(super) child: Option<Stopper>,
}

impl Drain {
    /// Waits for the signal, announces the stop, and begins it once the time is over.
    pub(super) async fn run(self) {
        self.signalled.wait().await;
        self.node.announce_stop();
        if !self.time.is_zero() {
            tracing::info!(
                "draining for {} ms: /readyz is 503, and clients are served as before",
                self.time.as_millis()
            );
            rt::sleep(self.time).await;
            tracing::info!("drained: no new clients from now on");
        }
        self.node.leave_kafka_cluster().await;
        if let Some(child) = self.child {
            child.stop().await;
        }
        self.stop.set();
    }
}
