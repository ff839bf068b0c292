//! Starts the executors of the data shards and the roles, and ends them together.

use std::{
    cell::RefCell,
    future::poll_fn,
    net::SocketAddr,
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Poll,
    thread,
    time::Duration,
};

use futures_channel::mpsc::UnboundedReceiver;
use queen_contracts::{mesh::MeshProtocol, store::StoreProtocol};
use queen_data::{Node, ShardInit};
use queen_fabric::port::PortInit;
use queen_mesh::{MeshConfig, Reloaded};
use queen_runtime::{self as rt, Executor, ExecutorOptions, JoinHandle};
use queen_store::Store;

use super::{drain::Drain, error::ServeError, roles};
use crate::signals::Stop;

/// How often the executors of the mesh, the store and the facade give a sign of life. Data shards do it on their own.
pub(super) const SIGN_OF_LIFE_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for all executors, and returns the first error.
pub(super) fn join(running: Vec<JoinHandle<Result<(), ServeError>>>) -> Result<(), ServeError> {
    let mut outcome = Ok(());
    for executor in running {
        let ended = executor.join().map_err(ServeError::from).and_then(|result| result);
        outcome = outcome.and(ended);
    }
    outcome
}

/// The store and its ports, on their way to an executor.
pub(super) struct StoreRole {
    pub(super) store: Store,
    pub(super) port: PortInit<StoreProtocol>,
    pub(super) peers: Option<PortInit<MeshProtocol>>,
}

impl StoreRole {
    pub(super) async fn run(self) -> Result<(), ServeError> {
        queen_store::run(self.store, self.port.open(), self.peers.map(PortInit::open)).await;
        Ok(())
    }
}

/// The mesh and its port, on their way to an executor.
pub(super) struct MeshRole {
    pub(super) config: MeshConfig,
    pub(super) reloads: UnboundedReceiver<Reloaded>,
    pub(super) port: PortInit<MeshProtocol>,
    pub(super) stop: Stop,
    pub(super) leave_notice: LeaveNotice,
    pub(super) listening: Weak<ListenCountdown>,
}

/// Set once peers have been told that this node leaves. No executor ends before that.
#[derive(Clone, Default)]
pub(super) struct LeaveNotice(Arc<AtomicBool>);

impl LeaveNotice {
    fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    async fn wait(&self) {
        while !self.0.load(Ordering::Acquire) {
            rt::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl MeshRole {
    pub(super) async fn run(self) -> Result<(), ServeError> {
        let leave_notice = self.leave_notice;
        // A member owns partitions, and peers forward requests to it. So it joins only once its shards listen.
        while !self.stop.is_set() && self.listening.upgrade().is_some_and(|listening| !listening.shards_listen()) {
            rt::sleep(Duration::from_millis(1)).await;
        }
        let listening = || {
            if let Some(listening) = self.listening.upgrade() {
                listening.one_listens();
            }
        };
        let left = || leave_notice.set();
        let outcome =
            queen_mesh::run(self.config, self.port.open(), self.reloads, self.stop.wait(), listening, left).await;
        // Without a mesh, there are no peers to tell.
        leave_notice.set();
        outcome.map_err(ServeError::MeshListen)
    }
}

/// What else runs in a data shard's executor.
pub(super) struct HostedRoles {
    pub(super) store: Option<StoreRole>,
    pub(super) mesh: Option<MeshRole>,
    /// In the first one.
    pub(super) drain: Option<Drain>,
}

/// Starts the executors, with what they have in common.
pub(super) struct Launcher {
    /// The number of executors.
    pub(super) executors: usize,
    pub(super) node: Arc<Node>,
    pub(super) stop: Stop,
    pub(super) leave_notice: LeaveNotice,
    pub(super) options: ExecutorOptions,
    pub(super) listening: Arc<ListenCountdown>,
}

impl Launcher {
    fn options(&self, cpu: Option<usize>) -> ExecutorOptions {
        ExecutorOptions { cpu, ..self.options }
    }

    /// Blocks until all data shards listen. Returns `false` if the node stops before that.
    pub(super) fn wait_until_listening(&self) -> bool {
        while !self.stop.is_set() && !self.listening.shards_listen() {
            thread::sleep(Duration::from_millis(1));
        }
        !self.stop.is_set()
    }

    pub(super) fn data(
        &self,
        shard: usize,
        cpu: Option<usize>,
        init: ShardInit,
        hosted: HostedRoles,
    ) -> Result<JoinHandle<Result<(), ServeError>>, ServeError> {
        let end = StopOnDrop(self.stop.clone());
        let (stop, stop_all, leave_notice) = (self.stop.wait(), self.stop.clone(), self.leave_notice.clone());
        let listening = Arc::clone(&self.listening);
        let running = Executor::spawn(&format!("queen-data-{shard}"), self.options(cpu), move || async move {
            let _end = end;
            let failed = Rc::new(RefCell::new(Ok(())));
            let spawn_hosted = |name, role: Pin<Box<dyn Future<Output = Result<(), ServeError>>>>| {
                let (failed, stop_all) = (Rc::clone(&failed), stop_all.clone());
                rt::spawn_local(async move {
                    rt::name_task(name);
                    let ended = role.await;
                    *failed.borrow_mut() = ended;
                    stop_all.set();
                })
            };
            let _store = hosted.store.map(|role| spawn_hosted("store", Box::pin(role.run())));
            let _drain = hosted.drain.map(|drain| rt::spawn_local(drain.run()));
            let _mesh = hosted.mesh.map(|role| spawn_hosted("mesh", Box::pin(role.run())));
            let served = queen_data::run(init, stop, || listening.one_listens()).await;
            served.map_err(|source| ServeError::Listen { shard, source })?;
            failed.replace(Ok(()))?;
            leave_notice.wait().await;
            Ok(())
        });
        running.map_err(|error| ServeError::of_executor(error, self.executors))
    }

    /// Starts a role on a core of its own. It runs until the last data shard has ended.
    pub(super) fn role<F: Future<Output = Result<(), ServeError>> + 'static>(
        &self,
        name: &'static str,
        cpu: Option<usize>,
        run: impl FnOnce() -> F + Send + 'static,
    ) -> Result<JoinHandle<Result<(), ServeError>>, ServeError> {
        let end = StopOnDrop(self.stop.clone());
        let stop = self.stop.wait();
        let listening = Arc::downgrade(&self.listening);
        let node = Arc::clone(&self.node);
        let index = node.roles.iter().position(|line| line.role == name).expect("a line for every role");
        // The helper threads need what the roles leave of their cores.
        let options = ExecutorOptions { busy_spin: Duration::ZERO, ..self.options(cpu) };
        let running = Executor::spawn(&format!("queen-{name}"), options, move || async move {
            let _end = end;
            rt::name_task(name);
            let _signs = rt::spawn_local(async move {
                loop {
                    node.record_sign_of_life(index);
                    rt::sleep(SIGN_OF_LIFE_INTERVAL).await;
                }
            });
            let mut role = pin!(run());
            let mut over = pin!(async move {
                stop.await;
                // Each data shard holds a reference while it runs, and so does the launcher.
                while listening.strong_count() > 1 {
                    rt::sleep(Duration::from_millis(5)).await;
                }
            });
            poll_fn(|cx| match role.as_mut().poll(cx) {
                Poll::Ready(outcome) => Poll::Ready(outcome),
                Poll::Pending => over.as_mut().poll(cx).map(Ok),
            })
            .await
        });
        running.map_err(|error| ServeError::of_executor(error, self.executors))
    }
}

/// Counts the shards that do not listen yet, and the mesh. The last one to listen logs the driver and the node's address.
pub(super) struct ListenCountdown {
    pub(super) missing: AtomicUsize,
    pub(super) address: SocketAddr,
}

impl ListenCountdown {
    fn shards_listen(&self) -> bool {
        self.missing.load(Ordering::Acquire) <= 1
    }

    pub(super) fn all_listen(&self) -> bool {
        self.missing.load(Ordering::Acquire) == 0
    }

    fn one_listens(&self) {
        if self.missing.fetch_sub(1, Ordering::AcqRel) == 1 {
            roles::log_driver();
            tracing::info!("listening on {}", self.address);
        }
    }
}

/// Stops the other executors when one ends, whatever the reason: a node serves completely or not at all.
pub(super) struct StopOnDrop(pub(super) Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}
