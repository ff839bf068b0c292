//! Topics from the routes of a Queen that does not know them: the description of a queue has the names of its
//! partitions, and a fetch of no bytes has their watermarks.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use queen_ids::TenantId;
use queen_kafka::topic::check_name;
use queen_listener::kafka::storage::{Credential, Refusal};
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{
        epochs::LeaderEpochs,
        request::{Head, PARTITIONS_MAX, TopicRow, Watermarks, index_of},
        topic_json::id_text,
    },
    options::{Indexing, QueueOptions},
    row::QueueRow,
};
use serde::Deserialize;

use super::{
    QUEUES, declared,
    read::{apply, assume_width},
    views::{Key, Partition, Reading, Source},
};
use crate::{
    Backend, fetch,
    queen::{Answer, Call, escaped},
};

/// How many queues of a list are described at the same time.
const CONCURRENT_READS: usize = 8;

#[derive(Deserialize)]
struct List {
    queues: Vec<Queue<u64>>,
}

/// A queue, with the number of its partitions or with all of them, in the order of their creation.
#[derive(Deserialize)]
struct Queue<P> {
    #[serde(with = "id_text")]
    id: QueueId,
    name: String,
    partitions: P,
}

type Description = Queue<Vec<NamedPartition>>;

#[derive(Deserialize)]
struct NamedPartition {
    #[serde(with = "id_text")]
    id: PartitionId,
    name: String,
}

impl<P> Queue<P> {
    fn row(&self, tenant: TenantId) -> QueueRow {
        let (name, options) = (self.name.as_str().into(), QueueOptions::implicit());
        QueueRow { id: self.id, tenant, name, namespace: "".into(), task: "".into(), created_us: 0, options }
    }
}

impl Description {
    fn topic_row(&self, tenant: TenantId) -> TopicRow {
        let highest = self.partitions.iter().filter_map(|partition| index_of(&partition.name)).max();
        TopicRow {
            queue: self.row(tenant),
            indexes: highest.map_or(0, |index| index + 1),
            partitions: self.partitions.len().min(PARTITIONS_MAX as usize) as u32,
            leader_epochs: [].into(),
        }
    }

    /// Its Kafka partitions, without their watermarks.
    fn into_partitions(self, indexing: Indexing) -> Vec<Partition> {
        let indexed = self.partitions.into_iter().zip(0..).filter_map(|(NamedPartition { id, name }, rank)| {
            let index = match indexing {
                Indexing::Numbered => index_of(&name)?,
                Indexing::Ranked => (rank < PARTITIONS_MAX).then_some(rank)?,
            };
            let head = Head { index, id, watermarks: Watermarks::default(), epochs: LeaderEpochs::default() };
            Some(Partition { head, name: name.into() })
        });
        indexed.collect()
    }
}

fn note_age(backend: &Backend) {
    backend.queen.lacks(
        "topics",
        "the facade polls for records; widths and configs are only in qk:topiccfg keys, and a credential that cannot \
         read them gets the default width; a producer may bring a deleted topic back",
    );
}

async fn describe(backend: &Backend, credential: &Credential, name: &str) -> Result<Option<Description>, Refusal> {
    let answer = backend.queen.call(credential, Call::get(format!("{QUEUES}/{}", escaped(name)))).await?;
    if answer.is_queue_missing() { Ok(None) } else { answer.success()?.json().map(Some) }
}

/// The topic in the description of a queue. It keeps the indexing that it is `known` with.
pub(super) async fn topic(
    backend: &Backend,
    credential: &Credential,
    answer: Answer,
    known: Option<&Source>,
) -> Result<Reading, Refusal> {
    let description: Description = answer.json()?;
    drop(answer);
    note_age(backend);
    let mut listed = description.topic_row(credential.tenant);
    if let Some(patch) = declared::read(backend, credential, &listed.queue).await? {
        apply(&mut listed.queue, patch);
    }
    let known = known.filter(|known| known.row.id == description.id).and_then(|known| known.row.options.topic.indexing);
    let (indexing, mut row) = (known.unwrap_or_else(|| listed.indexing()), listed.queue);
    Arc::make_mut(&mut row.options.topic).indexing = Some(indexing);
    assume_width(backend, &mut row);
    Ok(Reading {
        source: Source { row, stored: None, tag: None, is_assumed: true },
        partitions: description.into_partitions(indexing),
        is_complete: true,
        has_watermarks: false,
    })
}

/// The partitions of this very queue by rank, without their watermarks.
pub(super) async fn ranked_partitions(
    backend: &Backend,
    (credential, name): &Key,
    id: QueueId,
) -> Result<Option<Vec<Partition>>, Refusal> {
    let description = describe(backend, credential, name).await?.filter(|queue| queue.id == id);
    Ok(description.map(|queue| queue.into_partitions(Indexing::Ranked)))
}

/// The queues of a list, or the one with this id, sorted by name. They have the default width, unless they have a key.
pub(super) async fn rows(
    backend: &Backend,
    credential: &Credential,
    answer: Answer,
    id: Option<QueueId>,
) -> Result<Vec<TopicRow>, Refusal> {
    let List { mut queues } = answer.json()?;
    drop(answer);
    note_age(backend);
    queues.retain(|queue| id.is_none_or(|id| queue.id == id));
    queues.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let rows = stream::iter(queues).map(async |queue| {
        if queue.partitions == 0 || check_name(&queue.name).is_err() {
            let queue = queue.row(credential.tenant);
            return Ok(Some(TopicRow { queue, indexes: 0, partitions: 0, leader_epochs: [].into() }));
        }
        let description = describe(backend, credential, &queue.name).await?.filter(|found| found.id == queue.id);
        Ok::<_, Refusal>(description.map(|found| found.topic_row(credential.tenant)))
    });
    let rows: Vec<_> = rows.buffered(CONCURRENT_READS).try_collect().await?;
    let mut rows: Vec<_> = rows.into_iter().flatten().collect();
    declared::complete(backend, credential, &mut rows).await?;
    for row in rows.iter_mut().filter(|row| row.indexing() == Indexing::Numbered) {
        assume_width(backend, &mut row.queue);
    }
    Ok(rows)
}

/// Fills in the watermarks of these partitions.
pub(super) async fn read_watermarks(
    backend: &Backend,
    (credential, name): &Key,
    partitions: &mut [Partition],
) -> Result<(), Refusal> {
    let names: Vec<_> = partitions.iter().map(|partition| &*partition.name).collect();
    let watermarks = fetch::probe(backend, credential, name, &names).await?;
    for (partition, watermarks) in partitions.iter_mut().zip(watermarks) {
        partition.head.watermarks = watermarks;
    }
    Ok(())
}

/// Reads the watermarks of the partitions that a view knows.
pub(super) async fn refresh_watermarks(backend: &Backend, key: &Key) -> Result<(), Refusal> {
    let known = backend
        .look_at_view(key, |view| (view.revision, view.source.clone(), view.partitions().cloned().collect::<Vec<_>>()));
    let Some((revision, source, mut partitions)) = known else { return Ok(()) };
    read_watermarks(backend, key, &mut partitions).await?;
    let reading = Reading { source, partitions, is_complete: false, has_watermarks: true };
    // If it does not apply, a newer reading has.
    backend.topics.views.borrow_mut().apply(key, Some(revision), reading, backend.shards.now_ms());
    Ok(())
}
