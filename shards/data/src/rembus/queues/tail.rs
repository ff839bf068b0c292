//! Follows the queues that have live subscribers.
//!
//! A tail reads all partitions of a queue, from the offsets at which it started. It has no consumer group, and stores
//! nothing.

use std::{cell::Cell, collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

use queen_contracts::queries::reads::ListChanged;
use queen_coop as coop;
use queen_model::{
    read::{ChangedEntry, ChangedRow},
    request::{Answer, FetchEntry, FetchError, FetchRequest, Fetched, Request},
};
use queen_runtime as rt;
use queen_runtime::Notify;

use super::{
    super::{Rembus, backpressure::until, memory},
    cancellable,
    catalog::{Kind, QueueName},
    message,
    message::Message,
};

/// One queue that is being followed.
pub(super) struct Tail {
    /// The tenant as it appears in the names of components.
    pub(super) tenant: Arc<str>,
    pub(super) queue: QueueName,
    /// Whether it knows its starting offsets. From then on it misses nothing.
    pub(super) has_offsets: Cell<bool>,
    /// Notified when the broker stops, and when something was pushed here.
    pub(super) changed: Notify,
    pub(super) is_over: Cell<bool>,
}

/// How long one request waits for messages.
const WAIT_MS: u64 = 1000;

/// The most bytes of messages that are read at once.
const BYTES_MAX: u64 = 4 << 20;

/// The most partitions that are listed at once.
const PARTITIONS_AT_ONCE: u32 = 1000;

/// The pause after a failure, and the first one while a queue has no partitions. The next ones are longer.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const EMPTY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The partitions of a queue, with the next offset to read of each.
#[derive(Default)]
struct Offsets {
    next: BTreeMap<Arc<str>, u64>,
    /// The highest number among them.
    last: u64,
}

impl Tail {
    /// Follows the queue until it has no live subscribers or is deleted. With `from_start`, the messages that it has
    /// already are delivered, too.
    pub(super) async fn follow(self: Rc<Self>, rembus: Rc<Rembus>, from_start: bool) {
        rt::set_tenant(self.queue.0.turn_key());
        let mut offsets = Offsets::default();
        let mut is_new = !from_start;
        let mut pause = RETRY_INTERVAL;
        loop {
            match self.find_partitions(&rembus, offsets.last).await {
                Ok(None) => break rembus.hub().queues.catalog.note(&self.queue, Kind::Topic),
                Ok(Some(rows)) => {
                    let may_have_more = rows.len() == PARTITIONS_AT_ONCE as usize;
                    for row in rows {
                        offsets.last = row.number;
                        offsets.next.insert(row.name, if is_new { row.next } else { row.log_start });
                    }
                    // A partition that is left for later would count as new, and be read from its start.
                    if is_new && may_have_more {
                        continue;
                    }
                }
                Err(()) => {
                    rt::sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }
            is_new = false;
            self.has_offsets.set(true);
            if self.is_over.get() || !rembus.hub().router.borrow().has_live_subscribers(&self.tenant, &self.queue.1) {
                break;
            }
            if offsets.next.is_empty() {
                let _changed = rt::timeout(pause, self.changed.wait()).await;
                pause = (pause * 2).min(EMPTY_INTERVAL_MAX);
                continue;
            }
            let since_ms = rembus.shard.now_ms();
            while rembus.shard.now_ms() < since_ms + WAIT_MS {
                if !self.read(&rembus, &mut offsets).await {
                    rt::sleep(RETRY_INTERVAL).await;
                    break;
                }
            }
        }
        // A tail that ends without offsets must not keep subscriptions waiting.
        self.has_offsets.set(true);
        rembus.hub().queues.tails.borrow_mut().remove(&self.queue);
    }

    /// The partitions with a higher number than `after`. `None` if there is no such queue.
    async fn find_partitions(&self, rembus: &Rc<Rembus>, after: u64) -> Result<Option<Vec<ChangedRow>>, ()> {
        let (tenant, queue) = self.queue.clone();
        let entries = vec![ChangedEntry { queue, since_us: None, after, limit: PARTITIONS_AT_ONCE }];
        Ok(rembus.shard.store.query(ListChanged { tenant, entries }).await.map_err(drop)?.entries.pop().flatten())
    }

    /// Waits for messages, and delivers them. Returns false if that failed.
    async fn read(&self, rembus: &Rc<Rembus>, offsets: &mut Offsets) -> bool {
        let (tenant, queue) = &self.queue;
        let entries = offsets.next.iter().map(|(partition, offset)| FetchEntry {
            queue: Arc::clone(queue),
            partition: Arc::clone(partition),
            offset: *offset,
            max_bytes: BYTES_MAX,
        });
        let request = FetchRequest {
            tenant: *tenant,
            entries: entries.collect(),
            max_bytes: BYTES_MAX,
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            ..FetchRequest::default()
        };
        let fetched = rembus.shard.store.request(Request::Fetch(request));
        let Some(Ok(Answer::Fetched(fetched))) = cancellable(|| self.is_over.get(), &self.changed, fetched).await
        else {
            return false;
        };
        let mut gone = Vec::new();
        for ((partition, next), fetched) in offsets.next.iter_mut().zip(fetched) {
            match fetched.error {
                Some(FetchError::Unknown) => gone.push(Arc::clone(partition)),
                // Retention was faster, or the queue was reset.
                Some(FetchError::OutOfRange) => {
                    *next = fetched.watermarks.log_start.max((*next).min(fetched.high_watermark))
                }
                None => {
                    // That is also behind what was redriven for one group, which would otherwise be read again and again.
                    *next = fetched.next.max(*next);
                    self.deliver(rembus, &fetched).await;
                }
            }
        }
        offsets.next.retain(|partition, _| !gone.contains(partition));
        gone.is_empty()
    }

    async fn deliver(&self, rembus: &Rc<Rembus>, fetched: &Fetched) {
        for (record, id) in message::records(fetched.number, &fetched.slices) {
            let deliver = || self.deliver_one(rembus, &coop::pausable(|| Message::read(&record, id)));
            rt::sliced_in_parts(message::translation_units(record.payload.len()), deliver).await;
            if let Some(bottleneck) = rembus.apply_outputs_of(None) {
                until(|| !rembus.hub().backpressure.has(bottleneck)).await;
            }
            rembus.pace().await;
        }
    }

    fn deliver_one(&self, rembus: &Rembus, message: &Message) {
        let stored = match message.publication(&self.queue.1) {
            Ok(stored) => stored,
            Err(error) => return rembus.message_lost(&self.queue.1, message, error),
        };
        match memory::charged_publication(&rembus.shard.node, &stored.original()) {
            Some(frame) => {
                rembus.hub().router.borrow_mut().deliver_stored(&self.tenant, &stored, &frame, rembus.shard.now_ms())
            }
            None => rembus.dropped_for_memory(),
        }
    }
}
