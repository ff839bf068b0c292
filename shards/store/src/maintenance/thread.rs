//! The thread `queen-maintain`. It is not pinned.

use std::{future::Future, rc::Rc, time::Instant};

use futures_channel::{mpsc::UnboundedSender, oneshot};
use futures_util::future::{LocalBoxFuture, join, select};
use queen_contracts::queries::Output;
use queen_model::store::StoreFailure;
use queen_runtime as rt;
use queen_runtime::{Driver, Executor, ExecutorError, ExecutorOptions, JoinHandle};
use queen_storage::{job::Job, outcomes, outcomes::Reply, random};

use super::{Host, Maintenance};

/// The handle of the thread. Dropping it gives up all jobs, and waits for the thread.
pub(crate) struct MaintenanceThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

struct Runtime {
    /// Each job waits for its query, which limits their number.
    to_role: UnboundedSender<(Job, Reply)>,
}

impl MaintenanceThread {
    /// Starts the jobs, and beside them what the database has to do on their thread.
    pub(crate) fn start<F: Future + 'static>(
        maintenance: Maintenance,
        to_role: UnboundedSender<(Job, Reply)>,
        serve: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Self, ExecutorError> {
        // A ring would take locked memory, for a few timers.
        let options =
            ExecutorOptions { driver: rt::RUNTIME.has_epoll().then_some(Driver::Epoll), ..Default::default() };
        let (stop, stopped) = oneshot::channel();
        let thread = Executor::spawn("queen-maintain", options, move || async move {
            rt::become_helper();
            let host = Rc::new(Runtime { to_role });
            select(stopped, Box::pin(join(maintenance.run(host), serve()))).await;
        })?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for MaintenanceThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // The panic hook has reported a panic of the thread already.
            let _ = thread.join();
        }
    }
}

impl Host for Runtime {
    fn run(&self, job: Job) -> LocalBoxFuture<'static, Result<Output, StoreFailure>> {
        let (reply, result) = outcomes::reply();
        drop(self.to_role.unbounded_send((job, reply)));
        Box::pin(result)
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep_until(&self, at: Instant) -> LocalBoxFuture<'static, ()> {
        Box::pin(rt::sleep_until(at))
    }

    fn random(&self) -> i64 {
        random::number()
    }
}
