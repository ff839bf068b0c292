//! `work`, the loop that runs handlers for durable messages, and what `serve` shares with it.

use std::{
    fmt::Display,
    future::pending,
    panic::AssertUnwindSafe,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use tokio::time::sleep;
use tracing::warn;

use crate::{Client, Error, Message, Pop, Result, Work, brokers::Retry, queues::whole_seconds};

/// The wait of a worker's pop. A stop lets the pop end, because its response may already carry messages.
pub(crate) const POP_WAIT: Duration = Duration::from_secs(1);
/// The largest batch that a broker pops.
const CONCURRENCY_MAX: usize = 10_000;

impl Client {
    /// Runs the handler for each message of a durable queue, until [`stop_workers`](Self::stop_workers). The lease is
    /// renewed meanwhile. Then the message gets an ack, or a nack if the handler has failed or panicked. A message is
    /// handled at least once.
    ///
    /// # Errors
    /// As for [`serve`](Self::serve).
    pub async fn work<'a, E, F>(&self, queue: impl Into<Work<'a>>, handler: impl Fn(Message) -> F) -> Result<()>
    where
        E: Display,
        F: Future<Output = Result<(), E>>,
    {
        let Work { queue, group, concurrency, lease } = queue.into();
        let lease = Duration::from_secs(lease.map_or(30, whole_seconds));
        let pop = Pop { group, ..Pop::new(queue) }.wait(POP_WAIT).lease(lease);
        let has_failed = AtomicBool::new(false);
        let consume = |_| async {
            let mut failures = 0;
            while !self.is_stopping() && !has_failed.load(Relaxed) {
                match self.pop_durable(pop, Retry::Never).await {
                    Ok(messages) => {
                        failures = 0;
                        for message in messages {
                            self.process(&message, lease, guarded(|| handler(message.clone()))).await;
                        }
                    }
                    Err(error) => {
                        sleep(self.pause_after(error, &mut failures).inspect_err(|_| has_failed.store(true, Relaxed))?)
                            .await;
                    }
                }
            }
            Ok(())
        };
        join_all((0..check_concurrency(concurrency.unwrap_or(1))?).map(consume)).await.into_iter().collect()
    }

    async fn process(&self, message: &Message, lease: Duration, handling: impl Future<Output = Result<(), String>>) {
        let renewing = async {
            loop {
                sleep(lease / 3).await;
                while let Err(error) = self.extend(message, lease).await {
                    warn!(queue = message.queue, id = message.id, %error, "cannot renew a lease");
                    if error.code == "lease_lost" {
                        return pending().await;
                    }
                    sleep(lease / 20).await;
                }
            }
        };
        let settling = async {
            match handling.await {
                Ok(()) => self.ack(message).await,
                Err(error) => {
                    warn!(queue = message.queue, id = message.id, error, "a handler has failed");
                    self.nack(message, &error[..error.floor_char_boundary(4096)], None).await
                }
            }
        };
        if let Err(error) = tokio::select! { biased; result = settling => result, never = renewing => never } {
            warn!(queue = message.queue, id = message.id, %error, "a message may be delivered again");
        }
    }

    /// Makes every [`serve`](Self::serve) and [`work`](Self::work) of this client and its clones return, now and later.
    /// They first finish their pop, which waits up to a second, and what they have taken. Dropping their futures
    /// abandons that.
    pub fn stop_workers(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    /// The pause after a worker's request has failed, or the error if it ends the worker.
    pub(crate) fn pause_after(&self, error: Error, failures: &mut usize) -> Result<Duration> {
        if !error.is_transient && error.status != Some(429) {
            return Err(error);
        }
        warn!(%error, "a worker's request has failed");
        *failures += 1;
        Ok(self.brokers.backoff(*failures, &error))
    }
}

pub(crate) fn check_concurrency(concurrency: usize) -> Result<usize> {
    match concurrency {
        1..=CONCURRENCY_MAX => Ok(concurrency),
        _ => Err(Error::invalid_input(format!("the concurrency must be from 1 to {CONCURRENCY_MAX}"))),
    }
}

/// Runs a handler, and turns its error or panic into text.
pub(crate) async fn guarded<R, E: Display, F: Future<Output = Result<R, E>>>(
    start: impl FnOnce() -> F,
) -> Result<R, String> {
    match AssertUnwindSafe(async { start().await }).catch_unwind().await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err("the handler has panicked".to_owned()),
    }
}
