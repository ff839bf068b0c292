//! The key `qk:topiccfg`, with the width and the configs that a topic was declared with.
//!
//! An older Queen has no other place for them. A newer one has them in the queue, and the key only counts for a queue
//! without a width. Not every credential may use keys.

use std::{
    collections::HashMap,
    rc::Rc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_kafka::{KafkaError, config, topic::check_name};
use queen_listener::kafka::storage::{Cause, Credential, Refusal};
use queen_model::{
    id::QueueId,
    kafka::{
        facade_keys::{Width, width_key},
        request::TopicRow,
    },
    options::{Indexing, OptionsPatch, QueueOptions},
    row::QueueRow,
};

use super::{
    Right,
    read::{apply, lacks_width},
};
use crate::{
    Backend, access,
    keys::{self, Op, Row},
};

/// Those of these keys that exist. None, if the credential may not read keys.
async fn get(backend: &Backend, credential: &Credential, keys: &[String]) -> Result<Vec<Row>, Refusal> {
    if keys.is_empty() || backend.lacks_right(credential, Right::UseKeys) {
        return Ok(Vec::new());
    }
    match keys::get_many(backend, credential, keys).await {
        Err(Refusal { cause: Cause::Forbidden, .. }) => {
            backend.note_lack(credential, Right::UseKeys);
            Ok(Vec::new())
        }
        rows => rows,
    }
}

/// The patch that gives a queue what its key says, if that is about this very queue.
fn patch_of(queue: &QueueRow, key: &Row) -> Option<OptionsPatch> {
    let width = Width::read(key.json()).filter(|width| width.queue == queue.id)?;
    let declared = Width::read_configs(key.json());
    let set_all = |configs: &mut config::Configs| -> Result<(), KafkaError> {
        declared.iter().try_for_each(|(name, value)| config::set(configs, name, Some(value)))
    };
    let mut patch = config::patch(&queue.options, set_all).unwrap_or_default();
    (patch.topic.first_partitions, patch.topic.indexing) = (Some(width.partitions), Some(Indexing::Numbered));
    Some(patch)
}

/// The same, after reading the key.
pub(super) async fn read(
    backend: &Backend,
    credential: &Credential,
    queue: &QueueRow,
) -> Result<Option<OptionsPatch>, Refusal> {
    Ok(get(backend, credential, &[width_key(&queue.name)]).await?.first().and_then(|key| patch_of(queue, key)))
}

/// Gives the queues of a list that have no width what their keys say.
pub(super) async fn complete(backend: &Backend, credential: &Credential, rows: &mut [TopicRow]) -> Result<(), Refusal> {
    let queues = rows.iter_mut().map(|row| &mut row.queue);
    let lacking = queues.filter(|queue| lacks_width(&queue.options.topic) && check_name(&queue.name).is_ok());
    let mut lacking: HashMap<_, _> = lacking.map(|queue| (width_key(&queue.name), queue)).collect();
    for key in get(backend, credential, &lacking.keys().cloned().collect::<Vec<_>>()).await? {
        if let Some(queue) = lacking.get_mut(&key.key)
            && let Some(patch) = patch_of(queue, &key)
        {
            apply(queue, patch);
        }
    }
    Ok(())
}

/// Writes the key of a topic that has a width.
pub(super) async fn write(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: &str,
    queue: QueueId,
    options: &QueueOptions,
) -> Result<(), Refusal> {
    let Some(partitions) = options.topic.partitions else { return Ok(()) };
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let value = Width { queue, partitions }.value_with_configs(now_ms, options.topic.configs.clone());
    change(backend, credential, Op::put(width_key(name), value)).await
}

/// Removes the key of a deleted topic, if that is possible. It would not count for another.
pub(super) async fn remove(backend: &Rc<Backend>, credential: &Credential, name: &str) {
    let _removed = change(backend, credential, Op::delete(width_key(name))).await;
}

async fn change(backend: &Rc<Backend>, credential: &Credential, op: Op) -> Result<(), Refusal> {
    // No older Queen serves a store with users, and the key needs a right that the client's request does not.
    if access::is_ruled(backend, credential).await? {
        return Ok(());
    }
    if backend.lacks_right(credential, Right::UseKeys) {
        return Err(Refusal::new(Cause::Forbidden, "The credential may not write the key qk:topiccfg of the topic"));
    }
    let written = keys::write(backend, credential, &[op]).await;
    if matches!(written, Err(Refusal { cause: Cause::Forbidden, .. })) {
        backend.note_lack(credential, Right::UseKeys);
    }
    written.map(drop)
}
