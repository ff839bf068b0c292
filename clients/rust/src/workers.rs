//! `work`, the loop that runs handlers for durable messages, and what `serve` shares with it.

use std::{
    fmt::Display,
    future::pending,
    panic::AssertUnwindSafe,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use crate::{Client, Error, Message, Pop, Result, Work, brokers::Retry, queues::whole_seconds};

/// The wait of a worker's pop. A stop lets the pop end, because its response may already carry messages.
pub(crate) const POP_WAIT: Duration = Duration::from_secs(1);
/// A renewal gets at least this time, also if a handler has blocked until the lease's end.
const RENEWAL_MIN: Duration = Duration::from_secs(1);
/// The largest batch that a broker pops.
const CONCURRENCY_MAX: usize = 10_000;

impl Client {
    /// Runs the handler for each message of a durable queue, until [`stop_workers`](Self::stop_workers). The lease is
    /// renewed meanwhile. Then the message gets an ack, or a nack if the handler has failed or panicked, unless the
    /// handler has settled it itself. A message is handled at least once. See also [`Message::lease_lost`].
    ///
    /// # Errors
    /// As for [`serve`](Self::serve).
    pub async fn work<'a, E, F>(&self, queue: impl Into<Work<'a>>, handler: impl Fn(Message) -> F) -> Result<()>
    where
        E: Display,
        F: Future<Output = Result<(), E>>,
    {
        let Work { queue, group, concurrency, lease, time_limit } = queue.into();
        if time_limit == Some(Duration::ZERO) {
            return Err(Error::invalid_input("the time limit is zero"));
        }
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
                            self.process(&message, lease, limited(time_limit, guarded(|| handler(message.clone()))))
                                .await;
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
        let consumers = join_all((0..check_concurrency(concurrency.unwrap_or(1))?).map(consume));
        self.run_worker(consumers.map(Result::from_iter)).await
    }

    async fn process(&self, message: &Message, lease: Duration, handling: impl Future<Output = Result<(), String>>) {
        let (queue, id, is_handled) = (&message.queue, &message.id, AtomicBool::new(false));
        let renewing = async {
            self.keep_lease(message, lease).await;
            // After the handler, the ack reports it.
            if !message.is_settled() && !is_handled.load(Relaxed) {
                warn!(queue, id, "the lease on a message is lost, and its handler still runs");
                message.note_lease_lost();
            }
            pending().await
        };
        let settling = async {
            let result = handling.await.inspect_err(|error| warn!(queue, id, error, "a handler has failed"));
            is_handled.store(true, Relaxed);
            match result {
                // A handler may have stopped because its lease is lost, so its message has neither succeeded nor failed.
                _ if message.is_settled() || message.is_lease_lost() => Ok(()),
                Ok(()) => self.ack(message).await,
                Err(error) => self.nack(message, &error[..error.floor_char_boundary(4096)], None).await,
            }
        };
        if let Err(error) = tokio::select! { biased; result = settling => result, never = renewing => never } {
            warn!(queue, id, %error, "a message may be delivered again");
        }
    }

    /// Renews a lease until its message is settled, the broker refuses, or the lease has run out.
    async fn keep_lease(&self, message: &Message, lease: Duration) {
        let (mut end, mut pause) = (Instant::now() + lease, lease / 3);
        while Instant::now() < end {
            sleep(pause).await;
            if message.is_settled() {
                return;
            }
            let sent = Instant::now();
            match timeout_at(end.max(sent + RENEWAL_MIN), self.extend(message, lease)).await {
                Ok(Ok(())) => (end, pause) = (sent + lease, lease / 3),
                Ok(Err(error)) if error.code != "lease_lost" => {
                    warn!(queue = message.queue, id = message.id, %error, "cannot renew a lease");
                    pause = lease / 20;
                }
                _ => return,
            }
        }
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

/// Drops a handler at its time limit.
async fn limited(limit: Option<Duration>, handling: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    let Some(limit) = limit else { return handling.await };
    timeout(limit, handling).await.map_err(|_| format!("the handler has exceeded its time limit of {limit:?}"))?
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
