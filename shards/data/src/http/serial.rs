//! Work that takes memory by what the node holds. Each shard does one piece of a kind at a time, so that this memory does
//! not grow with the number of clients.

use queen_listener::net::semaphore::{Permit, Semaphore};
use queen_runtime as rt;

/// The kinds of such work. Those that wait for other brokers hold up no others.
#[derive(Default)]
pub(crate) struct SerialWork {
    pub(crate) queue_reports: Serial,
    pub(crate) cluster_reports: Serial,
    pub(crate) long_slow_lists: Serial,
    pub(crate) metrics: Serial,
    /// Many pages of redrives at once would take each other's memory between reading and committing.
    pub(crate) redrives: Serial,
    /// Steps of scans for the errors of dead letters, which would otherwise take all of the store's readers.
    pub(crate) letter_scans: Serial,
}

/// Tasks that run one after the other. Each belongs to a request, which limits their number.
pub(crate) struct Serial(Semaphore);

impl Default for Serial {
    fn default() -> Self {
        Self(Semaphore::new(1))
    }
}

impl Serial {
    /// Waits for the tasks that came before. The turn ends when the result is dropped.
    pub(crate) async fn turn(&self) -> Permit<&Semaphore> {
        let permit = self.0.acquire().await;
        // The connection of the task before takes its response first.
        rt::yield_now().await;
        permit
    }
}
