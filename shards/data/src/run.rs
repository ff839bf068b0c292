//! Starts and stops a data shard. This is the only file that knows all layers.

use std::{future::Future, rc::Rc, time::Duration};

use futures_util::future::join;
use queen_ephemeral::Millis;
use queen_listener::net::listener::stamp_arrivals;
use queen_runtime as rt;

use crate::{
    http::{Edge, listener::OpenPorts, routes::Route},
    peers::Peers,
    pump,
    shard::{Shard, ShardInit, kafka, store, timers},
};

/// How long a node that stops with messages waits for another node, if it is the only member. Another one may be
/// starting, and the mesh finds it within 6 s.
const LONE_NODE_WAIT_MS: u64 = 7_000;

/// The shortest time for which a stopping node goes on serving the other nodes. By then they know that it leaves, and
/// have the answers to what they asked before.
const LEAVING_MIN_MS: u64 = 200;

/// How long the store may take after the grace period to requeue the messages that clients did not read.
const REQUEUE_TIMEOUT_MS: u64 = 1_000;

/// How often a stopping shard checks whether it is done.
const DRAIN_TICK: Duration = Duration::from_millis(5);

/// Runs a data shard until `stop` resolves and its connections are served. Call it on the shard's executor. It calls
/// `listening` once the shard accepts connections.
///
/// # Errors
///
/// When the listener cannot be opened, or the [stored users](crate::Node::users_error) forbid serving.
pub async fn run(mut init: ShardInit, stop: impl Future<Output = ()>, listening: impl FnOnce()) -> std::io::Result<()> {
    let unix_socket = init.unix_socket.take().map(rt::TcpListener::of_unix).transpose()?;
    let keeper = init.keeper.clone();
    let (shard, declared) = Shard::new(init, Route::ALL.len());
    let peers = Rc::new(Peers::new(Rc::clone(&shard)));
    let edge = Rc::new(Edge::new(Rc::clone(&peers)));
    rt::spawn_local(store::run(Rc::clone(&shard))).detach();
    let is_store_reachable = declared.is_some();
    match declared {
        Some(declared) => {
            peers.restore(declared);
            // The switches and grants of operators apply from the first request on.
            while !shard.grants.are_known() {
                shard.apply_next_control().await;
            }
        }
        None => rt::spawn_local(Rc::clone(&peers).restore_from_store()).detach(),
    }
    rt::spawn_local(pump::run(Rc::clone(&edge))).detach();
    shard.start_users(keeper, is_store_reachable).await.map_err(std::io::Error::other)?;
    let addresses = [Some(shard.node.config.listen), shard.node.config.rembus.listen];
    let listeners = addresses.into_iter().flatten().map(rt::TcpListener::bind).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().for_each(stamp_arrivals);
    rt::spawn_local(timers::run_engine(Rc::clone(&shard))).detach();
    rt::spawn_local(Rc::clone(&peers).send_notices()).detach();
    rt::spawn_local(timers::run_sweep(Rc::clone(&shard))).detach();
    rt::spawn_local(Rc::clone(&edge).explain_slow_calls()).detach();
    rt::spawn_local(Rc::clone(&edge).sample_every_second()).detach();
    rt::spawn_local(Rc::clone(&peers).run_declarations()).detach();
    rt::spawn_local(Rc::clone(&shard).follow_control()).detach();
    rt::spawn_local(Rc::clone(&peers).listen_to_mesh()).detach();
    rt::spawn_local(Rc::clone(&peers).follow_members()).detach();
    if shard.node.cluster.is_some() {
        rt::spawn_local(Rc::clone(&peers).hand_over()).detach();
        rt::spawn_local(Rc::clone(&peers).follow_routes()).detach();
        rt::spawn_local(Rc::clone(&peers).refresh_declarations()).detach();
        rt::spawn_local(Rc::clone(&edge).replicate_slas()).detach();
    }
    edge.rembus.start();
    if is_store_reachable {
        edge.rembus.until_ready().await;
    }
    let ports = OpenPorts::new(&edge, listeners, unix_socket);
    let kafka_port = edge.kafka.as_ref().map(kafka::open_port).transpose()?;
    shard.engine.borrow_mut().expect_workers(shard.engine_now_ms());
    listening();
    stop.await;
    shard.node.stop();
    let deadline_ms = shard.now_ms() + shard.node.config.shutdown_grace_ms;
    if let Some(port) = kafka_port {
        port.close().await;
    }
    if shard.node.cluster.is_some() {
        // The ports stay open until the end, because peers may connect to ask for partitions that are to come to them.
        edge.rembus.end_links().await;
        join(edge.finish_calls(deadline_ms), edge.drain(deadline_ms)).await;
        edge.hand_over_slas(deadline_ms).await;
        ports.close().await;
    } else {
        edge.finish_calls(deadline_ms).await;
        ports.close().await;
        edge.rembus.end_links().await;
        edge.drain(deadline_ms).await;
    }
    edge.end_connections(deadline_ms).await;
    Ok(())
}

impl Edge {
    /// Whether this shard still has to hand over partitions to other nodes, `waited_ms` after it began to drain.
    fn is_handing_over(&self, waited_ms: u64) -> bool {
        let members = self.mesh.members();
        let (Some(members), true) = (members.as_ref(), self.node.cluster.is_some()) else { return false };
        let has_other_members = members.members.iter().any(|member| !members.is_me(member));
        let has_left = !members.members.iter().any(|member| members.is_me(member));
        if has_other_members {
            // Until the members show that this node has left, all partitions here look like its own. Messages on their
            // way to clients may still be requeued.
            waited_ms < LEAVING_MIN_MS || !has_left || !self.is_handover_complete()
        } else {
            waited_ms < LONE_NODE_WAIT_MS && self.has_messages_to_hand_over()
        }
    }

    /// Lets requests in flight finish within the grace period, and waits until no other shard needs this one.
    async fn drain(&self, deadline_ms: Millis) {
        let since_ms = self.now_ms();
        let is_done = || {
            self.clients() == 0
                && !self.node.has_last_calls()
                && self.kafka.as_ref().is_none_or(|kafka| kafka.connections() == 0)
                && !self.is_handing_over(self.now_ms() - since_ms)
        };
        self.wait_until(is_done, deadline_ms).await;
        self.node.shard_is_drained();
        self.wait_until(|| self.node.all_drained(), deadline_ms).await;
        if self.node.cluster.is_some() {
            self.report_lost_partitions();
            // The last shard logs the result for all.
            if self.node.shard_has_handed_over() {
                self.node.handed.log();
            }
        }
    }

    /// Serves the last connections, which were made while the node was stopping. After the grace period, all that are
    /// left are closed, and the store requeues the messages that did not reach their clients.
    async fn end_connections(&self, deadline_ms: Millis) {
        self.timeouts.wake_all();
        self.wait_until(|| self.open_connections() == 0, deadline_ms).await;
        let left = self.open_connections();
        if left > 0 {
            let shard = self.id();
            tracing::warn!(shard, connections = left, "shutdown grace period expired; closing remaining connections");
            self.end_grace();
        }
        let is_done = || self.open_connections() == 0 && self.store.counters().unanswered == 0;
        self.wait_until(is_done, self.now_ms() + REQUEUE_TIMEOUT_MS).await;
        self.node.shard_is_closed();
        self.wait_until(|| self.node.all_closed(), self.now_ms() + REQUEUE_TIMEOUT_MS).await;
    }

    /// Waits until something is done or the deadline has passed. Connections still reach their own deadlines meanwhile.
    async fn wait_until(&self, is_done: impl Fn() -> bool, deadline_ms: Millis) {
        while !is_done() && self.now_ms() < deadline_ms {
            rt::sleep(DRAIN_TICK).await;
            self.timeouts.wake_due(self.now_ms());
        }
    }
}
