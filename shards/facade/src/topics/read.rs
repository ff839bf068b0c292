//! Brings the view of a topic up to date.
//!
//! A queue that HTTP's clients have made has neither a width nor an indexing, until the listener stores them at its
//! first contact. The keys of producers and consumers may not do that. For them, a view assumes what would have been
//! stored.

use std::{sync::Arc, time::Duration};

use queen_listener::kafka::storage::{Cause, Refusal, Scope};
use queen_model::{
    kafka::topic_json::TopicChanges,
    options::{Indexing, OptionsPatch, TopicOptions},
    row::QueueRow,
};
use serde_json::json;

use super::{
    QUEUES, admin, declared, older, read_rows, remember,
    views::{Key, Partition, Reading, Source},
};
use crate::{
    Backend,
    fetch::FETCH,
    queen::{Answer, Call, escaped},
};

/// How often a topic is read, if its options keep changing meanwhile.
const ATTEMPTS_MAX: usize = 16;

/// The outcome of one attempt.
enum Found {
    Topic(Box<Reading>),
    Nothing,
    /// The attempt has changed the topic, so it has to be read again.
    Changed,
}

/// Reads a topic into its view, or removes the view if there is no such topic. Queen answers after `wait` at the
/// latest, or as soon as something in `scope` differs from the view.
pub(super) async fn read(backend: &Backend, key: &Key, scope: Scope, mut wait: Duration) -> Result<(), Refusal> {
    for _ in 0..ATTEMPTS_MAX {
        let (revision, known) = backend.look_at_view(key, |view| (view.revision, view.source.clone())).unzip();
        match attempt(backend, key, known, scope, wait).await? {
            Found::Topic(reading) => {
                reserve(backend, key, &reading)?;
                let id = reading.source.row.id;
                if backend.topics.views.borrow_mut().apply(key, revision, *reading, backend.shards.now_ms()) {
                    remember(&backend.topics.names, (key.0.tenant, id), Arc::clone(&key.1));
                    return Ok(());
                }
            }
            // Another call may have found the topic that was created meanwhile.
            Found::Nothing
                if backend.look_at_view(key, |view| view.revision).is_some_and(|now| Some(now) != revision) => {}
            Found::Nothing => {
                backend.topics.views.borrow_mut().remove(key);
                return Ok(());
            }
            Found::Changed => {}
        }
        wait = Duration::ZERO;
    }
    Err(Refusal::new(Cause::Unreached, "The topic keeps changing; try again"))
}

/// Under a memory limit, the views of all executors get a quarter of it.
fn reserve(backend: &Backend, key: &Key, reading: &Reading) -> Result<(), Refusal> {
    let Some(limit_bytes) = backend.config.kafka.memory_limit_bytes else { return Ok(()) };
    let bytes_max = (limit_bytes / 4) as usize / backend.shards.count();
    if backend.topics.views.borrow_mut().reserve(key, reading, bytes_max, backend.shards.now_ms()) {
        return Ok(());
    }
    let message = "the topics in use have too many partitions for the facade's memory limit";
    backend.queen.warn(message, &format!("{:?} cannot be served now; raise the limit", key.1));
    Err(Refusal::new(Cause::Unreached, message))
}

async fn attempt(
    backend: &Backend,
    key: &Key,
    known: Option<Source>,
    scope: Scope,
    wait: Duration,
) -> Result<Found, Refusal> {
    let answer = ask(backend, key, known.as_ref(), scope, wait).await?;
    if answer.is_queue_missing() {
        return Ok(Found::Nothing);
    }
    let answer = answer.success()?;
    let mut found = match answer.long_json::<TopicChanges>().await {
        Ok(changes) => {
            drop(answer);
            settle(backend, key, reading_of(key, changes), known).await?
        }
        Err(_) => Found::Topic(Box::new(older::topic(backend, &key.0, answer, known.as_ref()).await?)),
    };
    if let Found::Topic(reading) = &mut found
        && scope == Scope::Watermarks
        && !reading.has_watermarks
    {
        older::read_watermarks(backend, key, &mut reading.partitions).await?;
        reading.has_watermarks = true;
    }
    Ok(found)
}

/// Asks for what has changed since `known`. An older Queen answers with its description of the queue.
async fn ask(
    backend: &Backend,
    (credential, name): &Key,
    known: Option<&Source>,
    scope: Scope,
    wait: Duration,
) -> Result<Answer, Refusal> {
    let (tag, wait_ms) = (known.and_then(|known| known.tag.as_deref()), wait.as_millis() as u64);
    let send = |call: Call| backend.queen.call(credential, if wait.is_zero() { call } else { call.waiting(wait) });
    if scope == Scope::Watermarks && known.is_none_or(|known| known.tag.is_some()) {
        let body = json!({"watch": {"queue": &**name, "since": tag}, "maxWaitMs": wait_ms});
        let answer = send(Call::post_json(FETCH, &body).repeatable()).await?;
        // An older Queen misses the entries.
        if answer.status != 400 {
            return Ok(answer);
        }
    }
    let since = tag.map(|tag| format!("&since={}&maxWaitMs={wait_ms}", escaped(tag))).unwrap_or_default();
    send(Call::get(format!("{QUEUES}/{}?view=topic{since}", escaped(name)))).await
}

fn reading_of((credential, _): &Key, changes: TopicChanges) -> Reading {
    let TopicChanges { queue, tag, complete, partitions, .. } = changes;
    let stored = Some(queue.options.clone());
    let partitions =
        partitions.into_iter().map(|head| Partition { name: head.name.as_str().into(), head: head.into() });
    Reading {
        source: Source { row: queue.into_row(credential.tenant), stored, tag: Some(tag), is_assumed: false },
        partitions: partitions.collect(),
        is_complete: complete,
        has_watermarks: true,
    }
}

pub(super) fn lacks_width(topic: &TopicOptions) -> bool {
    topic.partitions.is_none() && topic.indexing != Some(Indexing::Ranked)
}

/// Completes the reading of a queue that lacks its width or its indexing, unless the listener is about to store them.
async fn settle(backend: &Backend, key: &Key, mut reading: Reading, known: Option<Source>) -> Result<Found, Refusal> {
    let (credential, row) = (&key.0, &mut reading.source.row);
    let stored_indexing = row.options.topic.indexing;
    if stored_indexing.is_some() && !lacks_width(&row.options.topic) {
        return Ok(Found::Topic(Box::new(reading)));
    }
    if let Some(known) =
        known.filter(|known| known.is_assumed && known.stored == reading.source.stored && known.row.id == row.id)
    {
        *row = known.row;
    } else {
        let declared =
            if lacks_width(&row.options.topic) { declared::read(backend, credential, row).await? } else { None };
        if let Some(patch) = declared {
            if admin::store_first_contact(backend, credential, row, &patch).await? {
                return Ok(Found::Changed);
            }
            apply(row, patch);
        } else if backend.may_settle(credential, Some(row.id)) {
            return Ok(Found::Topic(Box::new(reading)));
        }
        if row.options.topic.indexing.is_none() {
            let Some(listed) = read_rows(backend, credential, Some(row.id)).await?.pop() else {
                return Ok(Found::Changed);
            };
            let topic = Arc::make_mut(&mut row.options.topic);
            (topic.indexing, topic.is_unused) = (Some(listed.indexing()), true);
        }
        assume_width(backend, row);
    }
    reading.source.is_assumed = true;
    if stored_indexing.is_none() && reading.source.row.options.topic.indexing == Some(Indexing::Ranked) {
        // Queen only ranks partitions once it has stored that it should.
        let Some(partitions) = older::ranked_partitions(backend, key, reading.source.row.id).await? else {
            return Ok(Found::Changed);
        };
        let source = Source { tag: None, ..reading.source };
        reading = Reading { source, partitions, is_complete: true, has_watermarks: false };
    }
    Ok(Found::Topic(Box::new(reading)))
}

pub(super) fn apply(row: &mut QueueRow, patch: OptionsPatch) {
    row.options = patch.apply(&row.options, "", "").0;
}

/// Gives a numbered queue the default width, unless it has one.
pub(super) fn assume_width(backend: &Backend, row: &mut QueueRow) {
    if lacks_width(&row.options.topic) {
        let width = backend.config.kafka.default_partitions.of(&row.options.topic);
        Arc::make_mut(&mut row.options.topic).partitions = Some(width);
    }
}
