//! Starts and stops an executor of the facade.

use std::{io, rc::Rc, sync::Arc, time::Duration};

use futures_util::future::LocalBoxFuture;
use queen_listener::kafka::Host as _;
use queen_runtime as rt;

use crate::{
    Backend, FacadeInit,
    access::name_own_tenant,
    host::{FacadeHost, FacadeKafka},
    shards::{self, Shards},
};

const LOG_TARGET: &str = "queen_data::facade::run";

/// How often connections are checked for their deadlines.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// How often a stopping executor checks whether it is done.
const DRAIN_TICK: Duration = Duration::from_millis(5);

/// Runs an executor of the facade until `stop` resolves and its connections are served. Call it on that executor. It
/// calls `listening` once it accepts connections, and fails if it cannot open the port.
///
/// Nothing in its signature is generic, so the listener is compiled in this crate and not in the caller's.
pub fn run_facade(
    init: FacadeInit,
    stop: LocalBoxFuture<'static, ()>,
    listening: Box<dyn FnOnce()>,
) -> LocalBoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let FacadeInit { facade, lanes } = init;
        let backend = Backend::new(Arc::clone(&facade.config), Shards::new(Arc::clone(&facade), lanes.open()));
        let registers = facade.config.kafka.cluster.is_some() && backend.shards.id() == 0;
        let _tenant = registers.then(|| rt::spawn_local(name_own_tenant(Rc::clone(&backend))));
        let kafka = FacadeKafka::new(FacadeHost::new(backend), Arc::clone(&facade.config.kafka));
        let _handover = rt::spawn_local(shards::serve(Rc::clone(&kafka)));
        let _sweep = rt::spawn_local(sweep(Rc::clone(&kafka)));
        let port = kafka.open().inspect_err(|_| facade.executor_is_drained())?;
        listening();

        stop.await;
        facade.kafka.departure.leave(facade.config.shutdown_grace_ms).await;
        facade.stop();
        let deadline_ms = kafka.host().now_ms() + facade.config.shutdown_grace_ms;
        // The connections drain while the node id is handed back.
        kafka.host().timeouts().wake_all();
        port.close().await;
        wait_until(&kafka, || kafka.connections() == 0, deadline_ms).await;
        if kafka.connections() > 0 {
            let (shard, connections) = (kafka.host().id(), kafka.connections());
            tracing::warn!(
                target: LOG_TARGET,
                shard, connections, "shutdown grace period expired; closing remaining connections"
            );
        }
        // The connections of the other executors may need the state that this one owns.
        facade.executor_is_drained();
        wait_until(&kafka, || facade.is_drained(), deadline_ms).await;
        Ok(())
    })
}

/// Wakes the connections that have reached their deadline.
async fn sweep(kafka: Rc<FacadeKafka>) {
    loop {
        rt::sleep(SWEEP_INTERVAL).await;
        kafka.host().timeouts().wake_due(kafka.host().now_ms());
    }
}

/// Waits until something is done or the deadline has passed.
async fn wait_until(kafka: &FacadeKafka, is_done: impl Fn() -> bool, deadline_ms: u64) {
    while !is_done() && kafka.host().now_ms() < deadline_ms {
        rt::sleep(DRAIN_TICK).await;
        kafka.host().timeouts().wake_due(kafka.host().now_ms());
    }
}
