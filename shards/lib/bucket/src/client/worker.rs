//! The thread on which a bucket's requests run.

use std::{thread, time::Duration};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::AbortHandle,
};

use super::fault::unavailable;
use crate::{BucketError, OpenError, Reply};

const NAME: &str = "queen-bucket";

/// For files, checksums, and looking up names. They are started when needed, and end when idle.
const BLOCKING_THREADS_MAX: usize = 48;

/// A Tokio runtime on one thread. Dropping it ends the thread and all requests, without waiting.
#[derive(Debug)]
pub(super) struct Worker {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl Worker {
    pub(super) fn start() -> Result<Self, OpenError> {
        let mut builder = Builder::new_current_thread();
        builder.enable_all().thread_name(NAME).max_blocking_threads(BLOCKING_THREADS_MAX);
        let runtime = builder.build().map_err(OpenError::Thread)?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        let run = move || {
            // The threads that it starts inherit its cores.
            queen_runtime::become_helper();
            // The libraries would log every retry. The caller logs the outcome.
            let _silent = tracing::dispatcher::set_default(&tracing::Dispatch::none());
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        };
        thread::Builder::new().name(NAME.into()).spawn(run).map_err(OpenError::Thread)?;
        Ok(Self { runtime: handle, _stop: stop })
    }

    /// Starts a request, which fails if it takes longer than `limit`.
    pub(super) fn run<T: Send + 'static>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<T, BucketError>> + Send + 'static,
    ) -> Reply<T> {
        let task = self.runtime.spawn(async move {
            let late = |_| Err(unavailable(format!("the request has not ended within {} s", limit.as_secs())));
            tokio::time::timeout(limit, request).await.unwrap_or_else(late)
        });
        let cancel = CancelOnDrop(task.abort_handle());
        Box::pin(async move {
            let _cancel = cancel;
            task.await.unwrap_or_else(|error| Err(unavailable(format!("the request was cut short: {error}"))))
        })
    }
}

struct CancelOnDrop(AbortHandle);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
