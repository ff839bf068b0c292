//! Stores what Kafka's clients rely on when one of them first meets a queue: its width, and how its partitions get their
//! indexes. The store keeps the first value of each, so brokers with different settings agree. A width that a facade has
//! left in a key goes before the default.
//!
//! The indexing can be changed until a client uses the topic. A queue without partitions gets none before that, because their
//! names are to decide.
//!
//! [`Topics`](super::topics::Topics) reads new topics and lists through it.

use std::{
    cell::RefCell,
    collections::HashSet,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use queen_ids::TenantId;
use queen_kafka::topic::{DefaultWidth, check_name};
use queen_model::{
    kafka::request::{TopicRow, TopicUpdate},
    options::{Indexing, Occasion, TopicOptions, TopicPatch},
    row::QueueRow,
};
use queen_runtime as rt;

use super::{
    Host, pacing,
    storage::{Credential, Refusal, Scope, Storage, TopicList},
};

const LOG_TARGET: &str = "queen_data::kafka::first_contact";

/// How long a list waits for the widths of its queues to be stored, and how often it looks. After that it shows the
/// widths that they are about to get.
const LIST_WAIT_MS: u64 = 2000;
const LIST_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How many widths of a list are written at the same time.
const CONCURRENT_WRITES: usize = 32;

/// Whether a queue has all that its first contact stores.
pub(super) fn is_settled(topic: &TopicOptions) -> bool {
    topic.indexing.is_some_and(|indexing| indexing == Indexing::Ranked || topic.partitions.is_some())
}

/// Whether Kafka's clients would see a queue with a width that depends on the broker's settings.
fn lacks_width(row: &TopicRow) -> bool {
    row.queue.options.topic.partitions.is_none()
        && row.indexing() == Indexing::Numbered
        && check_name(&row.queue.name).is_ok()
}

pub(super) struct FirstContact<H> {
    host: Rc<H>,
    default_width: DefaultWidth,
    /// The tenants for whose list a task of this shard is storing widths.
    storing: RefCell<HashSet<TenantId>>,
}

impl<H: Host> FirstContact<H> {
    pub(super) fn new(host: Rc<H>, default_width: DefaultWidth) -> Rc<Self> {
        Rc::new(Self { host, default_width, storing: RefCell::default() })
    }

    /// Reads a topic. It is [settled](is_settled), unless its partitions are numbered and storage takes no writes.
    pub(super) async fn topic(&self, credential: &Credential, name: Arc<str>) -> Result<Option<TopicUpdate>, Refusal> {
        let storage = self.host.storage();
        let read = || storage.topic(credential, Arc::clone(&name), Scope::Metadata, 0);
        let mut update = read().await?;
        while let Some(unsettled) = update.as_ref().filter(|update| !is_settled(&update.row.options.topic))
            && let Some(row) = storage.topic_by_id(credential, unsettled.row.id).await?
        {
            match self.store(credential, &row, Some(row.indexing()), Occasion::Look).await {
                Ok(()) => update = read().await?,
                Err(_) if row.indexing() == Indexing::Numbered => break,
                // Storage only ranks partitions once it has stored that it should.
                Err(refusal) => return Err(refusal),
            }
        }
        match update {
            Some(update) if self.widen(credential, &update.row).await => read().await,
            update => Ok(update),
        }
    }

    /// Stores that a client uses a topic, which it has seen with this indexing. Returns whether that is done.
    pub(super) async fn store_use(&self, credential: &Credential, queue: QueueRow, indexing: Indexing) -> bool {
        let patch = TopicPatch { indexing: Some(indexing), occasion: Occasion::Use, ..TopicPatch::default() };
        self.host.storage().configure_topic(credential, queue, patch.into()).await.unwrap_or(false)
    }

    /// Stores the width that a facade has given a topic later, in front of an older broker. Returns whether there was one.
    async fn widen(&self, credential: &Credential, queue: &QueueRow) -> bool {
        let storage = self.host.storage();
        let Some(stored) = queue.options.topic.partitions else { return false };
        // After a refusal, the next contact tries again.
        let partitions = storage.facade_width(queue).await.ok().flatten().filter(|&width| width > stored);
        let patch = TopicPatch { partitions, ..TopicPatch::default() };
        partitions.is_some() && storage.configure_topic(credential, queue.clone(), patch.into()).await.is_ok()
    }

    /// Lists a tenant's queues. Producers choose partitions by such a list, so the widths are stored. The indexing is
    /// not: a console's list must not decide it for a queue that has yet to get its partitions.
    pub(super) async fn list(self: &Rc<Self>, credential: &Credential) -> Result<TopicList, Refusal> {
        let rows = self.host.storage().list_topics(credential).await?;
        if !pacing::collect(rows.iter().map(lacks_width)).await.contains(&true) {
            return Ok(rows);
        }
        if self.storing.borrow_mut().insert(credential.tenant) {
            rt::spawn_local(Rc::clone(self).store_widths(credential.clone(), rows)).detach();
        } else {
            drop(rows);
        }
        let deadline_ms = self.host.now_ms() + LIST_WAIT_MS;
        while self.storing.borrow().contains(&credential.tenant) && self.host.now_ms() < deadline_ms {
            rt::sleep(LIST_POLL_INTERVAL).await;
        }
        self.host.storage().list_topics(credential).await
    }

    async fn store_widths(self: Rc<Self>, credential: Credential, rows: TopicList) {
        let lacking = rows.iter().take_while(|_| !self.host.is_stopping()).filter(|row| lacks_width(row));
        let writes = stream::iter(lacking).map(|row| self.store(&credential, row, None, Occasion::default()));
        // After a refusal, the next list tries again.
        let _stored: Result<(), Refusal> = writes.buffer_unordered(CONCURRENT_WRITES).try_collect().await;
        self.storing.borrow_mut().remove(&credential.tenant);
    }

    async fn store(
        &self,
        credential: &Credential,
        row: &TopicRow,
        indexing: Option<Indexing>,
        occasion: Occasion,
    ) -> Result<(), Refusal> {
        let of_facade = if lacks_width(row) { self.host.storage().facade_width(&row.queue).await? } else { None };
        let by_default = lacks_width(row).then(|| self.default_width.of(&row.queue.options.topic));
        let patch =
            TopicPatch { first_partitions: of_facade.or(by_default), indexing, occasion, ..TopicPatch::default() };
        self.host.storage().configure_topic(credential, row.queue.clone(), patch.into()).await?;
        if let (None, Some(width)) = (of_facade, by_default) {
            self.note_default_width(&row.queue.name, width);
        }
        Ok(())
    }

    /// Notes that a topic has got its width by default. The node's first one with the wide default leaves a hint.
    pub(super) fn note_default_width(&self, topic: &str, width: u32) {
        let is_wide = width == DefaultWidth::WIDE && !matches!(self.default_width, DefaultWidth::Set(_));
        if is_wide && !self.host.shared().has_hinted_at_width.swap(true, Ordering::Relaxed) {
            tracing::info!(
                target: LOG_TARGET,
                topic,
                "kafka: a topic has got {width} partitions by default, and tools such as Streams are slow with so many; \
                 for fewer in new topics, set QUEEN_KAFKA_DEFAULT_PARTITIONS or start with --kafka HOST:PORT"
            );
        }
    }
}
