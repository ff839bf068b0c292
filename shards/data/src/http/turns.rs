//! Reports that are collected from all shards take memory by what the node holds. Each shard makes one of a kind at a time,
//! so that this memory does not grow with the number of clients.

use std::cell::Cell;

use futures_channel::oneshot::{self, Receiver, Sender};
use queen_runtime as rt;

/// A line for each kind of report. Those that wait for other brokers hold up no others.
#[derive(Default)]
pub(crate) struct ReportTurns {
    pub(crate) of_queues: Line,
    pub(crate) of_cluster: Line,
    pub(crate) of_metrics: Line,
    /// For each page of a redrive. Many at once would take each other's memory between reading and committing.
    pub(crate) of_redrives: Line,
}

/// Tasks that run one after the other, in the order of their arrival. Each belongs to a request, which limits their number.
#[derive(Default)]
pub(crate) struct Line {
    /// Ends with the turn of the task that came last.
    last: Cell<Option<Receiver<()>>>,
}

impl Line {
    /// Waits for the tasks that came before. The turn ends when the result is dropped.
    pub(crate) async fn turn(&self) -> Sender<()> {
        let (turn, ended) = oneshot::channel();
        if let Some(mut before) = self.last.replace(Some(ended))
            && before.try_recv().is_ok()
        {
            let _ended = before.await;
            // Its connection takes the response first.
            rt::yield_now().await;
        }
        turn
    }
}
