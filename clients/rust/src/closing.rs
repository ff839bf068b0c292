//! How a client ends: its workers stop, and then all other operations fail.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{Client, Result, brokers::Brokers, workers::POP_WAIT};

tokio::task_local! {
    /// Set in a worker, and so in its handlers.
    static IN_WORKER: ();
}

#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
enum Phase {
    #[default]
    Open,
    Closing,
    Closed,
}

#[derive(Default)]
struct State {
    phase: Phase,
    workers: usize,
}

#[derive(Default)]
pub(crate) struct Lifecycle {
    is_stopping: AtomicBool,
    state: watch::Sender<State>,
}

impl Lifecycle {
    pub fn is_closed(&self) -> bool {
        self.state.borrow().phase == Phase::Closed
    }

    pub async fn until_closed(&self) {
        self.until(Phase::Closed).await;
    }

    async fn until(&self, phase: Phase) {
        let _ = self.state.subscribe().wait_for(|state| state.phase >= phase).await;
    }
}

impl Brokers {
    /// A client that is closing closes with its last worker.
    fn change_state(&self, change: impl FnOnce(&mut State)) {
        self.lifecycle.state.send_if_modified(|state| {
            let before = state.phase;
            change(state);
            if state.phase == Phase::Closing && state.workers == 0 {
                state.phase = Phase::Closed;
            }
            state.phase != before
        });
        if self.lifecycle.is_closed() {
            self.idle().clear();
        }
    }

    fn begin_close(&self) {
        self.lifecycle.is_stopping.store(true, Relaxed);
        self.change_state(|state| {
            if state.phase == Phase::Open {
                state.phase = Phase::Closing;
            }
        });
    }

    /// The time that workers have to finish.
    fn grace(&self) -> Duration {
        POP_WAIT + self.timeout
    }
}

/// Counts a worker until it returns or is dropped.
struct Running<'a>(&'a Brokers);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.change_state(|state| state.workers -= 1);
    }
}

impl Client {
    /// Makes every [`serve`](Self::serve) and [`work`](Self::work) of this client and its clones return, now and later.
    /// They first finish their pop, which waits up to a second, and what they have taken. Dropping their futures
    /// abandons that.
    pub fn stop_workers(&self) {
        self.brokers.lifecycle.is_stopping.store(true, Relaxed);
    }

    /// [Stops the workers](Self::stop_workers), and waits for them. Handlers that outlast the client's timeout are dropped.
    /// Then all other operations of this client and its clones fail with `closed`. In a handler, it does not wait.
    pub async fn close(&self) {
        self.brokers.begin_close();
        if IN_WORKER.try_get().is_err() {
            let _ = timeout(self.brokers.grace(), self.brokers.lifecycle.until_closed()).await;
            self.brokers.change_state(|state| state.phase = Phase::Closed);
        }
    }

    /// [Closes](Self::close) the client at SIGTERM or SIGINT, so that its workers finish what they have. A second signal
    /// ends the process.
    ///
    /// # Errors
    /// `invalid_input` if the process cannot handle these signals.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[cfg(unix)]
    pub fn close_on_signal(&self) -> Result<()> {
        use tokio::signal::unix::{SignalKind, signal};

        let kinds = [SignalKind::terminate(), SignalKind::interrupt()];
        let [terminate, interrupt] = kinds.map(|kind| signal(kind).map_err(crate::Error::invalid_input));
        let (mut terminate, mut interrupt) = (terminate?, interrupt?);
        let mut brokers = Some(std::sync::Arc::downgrade(&self.brokers));
        tokio::spawn(async move {
            loop {
                let kind = tokio::select! {
                    Some(()) = terminate.recv() => kinds[0],
                    Some(()) = interrupt.recv() => kinds[1],
                    else => return,
                };
                // Tokio cannot restore a signal's default action.
                let Some(brokers) = brokers.take() else { std::process::exit(128 + kind.as_raw_value()) };
                brokers.upgrade().inspect(|brokers| brokers.begin_close());
            }
        });
        Ok(())
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.brokers.lifecycle.is_stopping.load(Relaxed)
    }

    /// Runs the loop of `serve` or `work`, which a close waits for.
    pub(crate) async fn run_worker(&self, worker: impl Future<Output = Result<()>>) -> Result<()> {
        self.brokers.change_state(|state| state.workers += 1);
        let _running = Running(&self.brokers);
        let overdue = async {
            self.brokers.lifecycle.until(Phase::Closing).await;
            sleep(self.brokers.grace()).await;
            tracing::warn!("the client is closed, and drops the handlers that have not finished in time");
        };
        tokio::select! {
            biased;
            result = IN_WORKER.scope((), worker) => result,
            () = overdue => Ok(()),
        }
    }
}
