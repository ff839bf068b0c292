//! Appends batches: each record becomes a message with its envelope, and batches that wait together share a push.
//!
//! A topic belongs to one executor, by its id. So its batches have one order and its producers one window, whichever
//! executor a client connects to.
//!
//! | part | does |
//! |---|---|
//! | `items` | turns records into the items of a push |
//! | `outbox` | keeps the batches of each partition in order |
//! | `windows` | remembers the last batches of idempotent producers, and those that have failed |
//! | `push` | sends batches, holds them after a 429, and answers them |
//! | `answer` | reads what Queen has done with each batch |
//!
//! Only the log knows whether a push without an answer was stored, and what other facades have pushed. So each batch
//! carries its producer and its sequence number, and the log judges it. If Queen does not do that, the windows decide:
//! a repeated batch may then be stored twice.

mod answer;
mod items;
mod outbox;
mod push;
mod windows;

use std::{collections::BTreeMap, future::ready, rc::Rc, sync::Arc, time::Duration};

use futures_channel::oneshot::{self, Receiver};
use futures_util::future::join_all;
use queen_fabric::ShardId;
use queen_listener::kafka::storage::{Appended, Credential, Refusal};
use queen_model::{
    id::QueueId,
    kafka::{
        request::{PartitionError, ProducePart, TopicPartition},
        transactions::{ActiveProducer, ProduceTransaction},
    },
};

pub(crate) use self::push::Producers;
use self::{
    items::{NamedBatch, convert},
    outbox::{Batch, Failure, Outcome},
};
use crate::{Backend, topics, transactions};

/// The executor that a topic belongs to.
fn owner_of(backend: &Backend, topic: QueueId) -> ShardId {
    // The end of an id is random.
    (usize::from(u16::from_be_bytes([topic.0[14], topic.0[15]])) % backend.shards.count()) as ShardId
}

/// The batches of a request for one executor.
#[derive(Default)]
struct Share {
    batches: Vec<Batch>,
    outcomes: Vec<Receiver<Outcome>>,
    /// The place of each among the parts.
    places: Vec<usize>,
}

pub(crate) fn append(
    backend: &Rc<Backend>,
    credential: &Credential,
    transaction: Option<ProduceTransaction>,
    parts: Vec<ProducePart>,
    timeout: Duration,
) -> impl Future<Output = Result<Appended, Refusal>> + use<> {
    let mut appended = Appended::from(vec![Err(PartitionError::UnknownTopic); parts.len()]);
    let (mut shares, mut staged_places, mut staged_parts) = (BTreeMap::<_, Share>::new(), Vec::new(), Vec::new());
    let arrived_ms = backend.shards.now_ms();
    for (place, part) in parts.into_iter().enumerate() {
        if transaction.is_some() && part.batch().is_transactional() {
            staged_places.push(place);
            staged_parts.push(part);
            continue;
        }
        let ProducePart { to, bytes, has_predecessor } = part;
        let (key, credential) = (to.key, credential.clone());
        let found = topics::look_at(backend, &credential, &to, |view| {
            let log_start = view.head(key.index).map_or(0, |head| head.watermarks.log_start);
            Some((view.partition_name(key.index)?, log_start, view.row().options.direct_writes()))
        });
        let Some((partition, log_start, is_direct)) = found.flatten() else { continue };
        let named = NamedBatch::new(to.name, partition, bytes.into(), backend.config.deduplicates);
        let (reply, outcome) = oneshot::channel();
        let share = shares.entry(owner_of(backend, key.topic)).or_default();
        let (pause_ms, goes_alone) = (0, false);
        share.batches.push(Batch {
            named,
            key,
            credential,
            has_predecessor,
            log_start,
            arrived_ms,
            timeout,
            pause_ms,
            goes_alone,
            is_direct,
            reply,
        });
        share.outcomes.push(outcome);
        share.places.push(place);
    }
    let staged = transaction.filter(|_| !staged_parts.is_empty());
    let staged = staged.map(|transaction| transactions::stage(backend, credential, transaction, staged_parts));
    let submitted = Vec::from_iter(shares.into_iter().map(|(owner, Share { batches, outcomes, places })| {
        let outcomes = backend.on_shard(owner, move |backend| {
            push::submit(&backend, batches);
            join_all(outcomes)
        });
        (places, outcomes)
    }));
    async move {
        if let Some(staged) = staged {
            match staged.await {
                Ok(results) => {
                    staged_places.into_iter().zip(results).for_each(|(place, result)| appended.results[place] = result)
                }
                Err(refusal) => staged_places.into_iter().for_each(|place| appended.refuse(place, refusal.clone())),
            }
        }
        for (places, outcomes) in submitted {
            let refuse_all =
                |refusal: Refusal| places.iter().for_each(|&place| appended.refuse(place, refusal.clone()));
            let Ok(outcomes) = outcomes.await.map_err(refuse_all) else { continue };
            for (place, outcome) in places.into_iter().zip(outcomes) {
                let Outcome { result, pause_ms } = outcome.expect("every batch is answered");
                appended.pause_ms = appended.pause_ms.max(pause_ms);
                match result {
                    Ok(offsets) => appended.results[place] = Ok(offsets),
                    Err(Failure::Partition(error)) => appended.results[place] = Err(error),
                    Err(Failure::Refused(refusal)) => appended.refuse(place, refusal),
                }
            }
        }
        Ok(appended)
    }
}

/// The producers that have written to a partition through this process, outside of transactions.
pub(crate) async fn producers(
    backend: &Rc<Backend>,
    _: &Credential,
    TopicPartition { key, .. }: TopicPartition,
) -> Result<Option<Vec<ActiveProducer>>, Refusal> {
    let list = move |backend: Rc<Backend>| ready(backend.producers.windows.borrow().list(key));
    backend.on_shard(owner_of(backend, key.topic), list).await.map(Some)
}

/// The records of a batch as the items of a push.
pub(crate) struct Items {
    /// Objects with commas between them.
    pub(crate) json: Vec<u8>,
    pub(crate) count: u32,
    /// The size of the records' keys, values and headers.
    pub(crate) record_bytes: usize,
}

/// Converts a batch that is not pushed by [`append`]. Its items may have `bytes_max`.
pub(crate) async fn items_of(
    backend: &Rc<Backend>,
    credential: &Credential,
    part: &ProducePart,
    bytes_max: usize,
) -> Result<Result<Items, PartitionError>, Refusal> {
    let Some(partition) = topics::partition_name(backend, credential, &part.to).await? else {
        return Ok(Err(PartitionError::UnknownTopic));
    };
    let named = NamedBatch::new(Arc::clone(&part.to.name), partition, part.bytes.to_vec().into(), false);
    let bytes_max = backend.config.kafka.within_limit(bytes_max);
    let items = convert(vec![named], move |batches| {
        let mut json = Vec::with_capacity(batches[0].estimated_bytes().min(bytes_max));
        let record_bytes = batches[0].append_items(&mut json, bytes_max)?;
        json.shrink_to_fit();
        Ok(Items { json, count: batches[0].batch().count(), record_bytes })
    });
    Ok(items.await)
}
