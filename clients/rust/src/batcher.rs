//! Batches concurrent durable pushes.
//!
//! A batch has one attempt in one of a few lanes. If that fails, its pushes go on outside the lanes, by queue and in ever
//! smaller parts. So neither a refusal nor a retry holds up others. Their transaction ids make each repeat safe.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use serde::Deserialize;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    task::yield_now,
    time::{Instant, timeout_at},
};

use crate::{
    Error, Result,
    brokers::{self, Brokers, Request, Retry},
    json::{joined, parse},
};

/// One batch fills while the other is committed.
const LANES: usize = 2;
pub(crate) const BATCH_ITEMS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Of the batches that have failed, this many are sent at a time.
const REPAIRS_MAX: usize = 16;
const OPEN_BYTES_MAX: usize = 64 << 20;
const OPEN_PUSHES_MAX: usize = 65_536;
/// Pushes that began within a fiftieth of the timeout give up together.
const SAME_AGES_PER_TIMEOUT: u32 = 50;

/// What the broker says of one push.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Receipt {
    pub status: String,
    pub code: Option<String>,
    pub warning: Option<String>,
}

struct Item {
    queue: String,
    json: Vec<u8>,
    deadline: Instant,
    /// Closed if the push is cancelled.
    caller: oneshot::Sender<Result<Receipt>>,
    _permit: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Waiting {
    items: VecDeque<Item>,
    lanes: usize,
}

pub(crate) struct Batcher {
    brokers: Arc<Brokers>,
    waiting: Mutex<Waiting>,
    bytes: Arc<Semaphore>,
    repairs: Semaphore,
}

impl Batcher {
    pub fn new(brokers: Arc<Brokers>) -> Self {
        let bytes = Arc::new(Semaphore::new(OPEN_BYTES_MAX));
        Self { brokers, waiting: Mutex::default(), bytes, repairs: Semaphore::new(REPAIRS_MAX) }
    }

    pub async fn push(self: &Arc<Self>, queue: &str, json: Vec<u8>) -> Result<Receipt> {
        // Large ones would queue up for the lanes, and gain nothing there.
        if json.len() > brokers::BATCH_BYTES_MAX {
            return Ok(self.send(&[json], Retry::Transient, None, None).await?.remove(0));
        }
        let deadline = Instant::now() + self.brokers.timeout;
        let bytes = json.len().max(OPEN_BYTES_MAX / OPEN_PUSHES_MAX) as u32;
        let Ok(Ok(permit)) = timeout_at(deadline, Arc::clone(&self.bytes).acquire_many_owned(bytes)).await else {
            return Err(Error::new("unreachable", "the client has too many open pushes"));
        };
        let (caller, receipt) = oneshot::channel();
        if let Some(lane) = self.enqueue(Item { queue: queue.to_owned(), json, deadline, caller, _permit: permit }) {
            tokio::spawn(lane.run());
        }
        receipt.await.map_err(|_| Error::closed())?
    }

    fn enqueue(self: &Arc<Self>, item: Item) -> Option<Lane> {
        let mut waiting = self.waiting();
        waiting.items.push_back(item);
        (waiting.lanes < LANES).then(|| {
            waiting.lanes += 1;
            Lane(Some(Arc::clone(self)))
        })
    }

    /// Returns a receipt for each item.
    pub async fn send(
        &self,
        items: &[impl AsRef<[u8]>],
        retry: Retry,
        deadline: Option<Instant>,
        doubt: Option<&Error>,
    ) -> Result<Vec<Receipt>> {
        let body = &joined(r#"{"items":["#, items, "]}");
        let request = Request { route: "push", body, retry, deadline, doubt, is_movable: true, ..Request::default() };
        let receipts: Vec<Receipt> = parse(&self.brokers.send(request).await?)?;
        if receipts.len() != items.len() {
            return Err(Error::bad_response("the response does not have one result for each push"));
        }
        Ok(receipts)
    }

    /// Gives each item its receipt, or leaves them all and returns the error of the whole batch.
    async fn attempt(&self, items: &mut Vec<Item>, retry: Retry, doubt: Option<&Error>) -> Result<()> {
        items.retain(|item| !item.caller.is_closed());
        let Some(deadline) = items.iter().map(|item| item.deadline).min() else { return Ok(()) };
        let parts = Vec::from_iter(items.iter().map(|item| &item.json));
        let receipts = self.send(&parts, retry, Some(deadline), doubt).await?;
        for (item, receipt) in items.drain(..).zip(receipts) {
            let _ = item.caller.send(Ok(receipt));
        }
        Ok(())
    }

    fn start_repairs(self: &Arc<Self>, batch: Vec<Item>, error: Error) {
        if !error.is_transient && (batch.len() == 1 || !is_about_item(&error)) {
            return fail(batch, &error);
        }
        let mut by_queue = BTreeMap::<_, Vec<_>>::new();
        for item in batch {
            by_queue.entry(item.queue.clone()).or_default().push(item);
        }
        for items in by_queue.into_values() {
            tokio::spawn(Arc::clone(self).repair(items, error.is_transient.then(|| error.clone())));
        }
    }

    /// Takes pushes to one queue whose batch has failed, and the error if that may have stored them.
    async fn repair(self: Arc<Self>, items: Vec<Item>, mut doubt: Option<Error>) {
        let mut parts = vec![items];
        while let Some(mut items) = parts.pop() {
            let Some(deadline) = items.iter().map(|item| item.deadline).min() else { continue };
            let result = match timeout_at(deadline, self.repairs.acquire()).await {
                Ok(_permit) => self.attempt(&mut items, Retry::Transient, doubt.as_ref()).await,
                Err(_) => Err(doubt.clone().unwrap_or_else(Error::busy)),
            };
            match result {
                Ok(()) => {}
                Err(error) if is_about_item(&error) && items.len() > 1 => {
                    parts.extend([items.split_off(items.len() / 2), items]);
                }
                Err(error) if error.is_transient => {
                    let last = deadline + self.brokers.timeout / SAME_AGES_PER_TIMEOUT;
                    let (younger, late) = items.into_iter().partition(|item| item.deadline > last);
                    fail(late, &error);
                    parts.push(younger);
                    doubt = Some(error);
                }
                Err(error) => fail(items, &error),
            }
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts in `Waiting::lanes` until it has nothing to send, or its runtime drops it.
struct Lane(Option<Arc<Batcher>>);

impl Lane {
    async fn run(mut self) {
        while let Some((batcher, mut batch)) = self.take_batch() {
            if let Err(error) = batcher.attempt(&mut batch, Retry::Never, None).await {
                batcher.start_repairs(batch, error);
            }
            // Those who were waiting for this batch may push again.
            yield_now().await;
        }
    }

    fn take_batch(&mut self) -> Option<(Arc<Batcher>, Vec<Item>)> {
        let batcher = self.0.clone()?;
        let mut waiting = batcher.waiting();
        let count = batch_length(waiting.items.iter().map(|item| &item.json), BATCH_ITEMS_MAX);
        if count == 0 {
            // Under the same lock, or a push could count on this lane.
            waiting.lanes -= 1;
            self.0 = None;
            return None;
        }
        Some((Arc::clone(&batcher), waiting.items.drain(..count).collect()))
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        if let Some(batcher) = &self.0 {
            batcher.waiting().lanes -= 1;
        }
    }
}

/// How many of the first items go into a batch: at least one, if there is any.
pub(crate) fn batch_length<'a>(items: impl IntoIterator<Item = &'a Vec<u8>>, count_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |&(index, item): &(usize, &Vec<u8>)| {
        bytes += item.len();
        index == 0 || bytes <= BATCH_BYTES_MAX
    };
    items.into_iter().take(count_max).enumerate().take_while(fits).count()
}

/// Whether some pushes of a batch may be why it was refused, or may still fit into a queue or a quota.
fn is_about_item(error: &Error) -> bool {
    matches!(error.status, Some(400 | 403 | 404 | 409 | 413 | 429))
}

fn fail(items: Vec<Item>, error: &Error) {
    for item in items {
        let _ = item.caller.send(Err(error.clone()));
    }
}
