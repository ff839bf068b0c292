//! Creates, changes and deletes topics.

use std::{collections::HashMap, rc::Rc, sync::Arc};

use queen_listener::kafka::storage::{Cause, Credential, Refusal, Scope};
use queen_model::{
    id::QueueId,
    kafka::{
        request::{TopicRow, index_of},
        topic_json::{KafkaOptions, PartitionSizes, id_text},
    },
    options::{Change, Indexing, Occasion, OptionsPatch, QueueOptions, TopicPatch},
    retention::{RecordDeletion, StartChange},
    row::QueueRow,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{QUEUES, Right, declared, topic};
use crate::{
    Backend,
    queen::{Call, escaped},
};

/// The answer to `configure`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Configured {
    #[serde(with = "id_text")]
    queue_id: QueueId,
    options: KafkaOptions,
}

/// The options of a patch, by their names in `configure`. Kafka's clients change no others.
fn options_of(patch: &OptionsPatch) -> Map<String, Value> {
    fn change<T: Into<Value>>(change: Change<T>) -> Option<Value> {
        match change {
            Change::Keep => None,
            Change::Default => Some(Value::Null),
            Change::Set(value) => Some(value.into()),
        }
    }
    let TopicPatch { partitions, first_partitions, configs, indexing, occasion, .. } = &patch.topic;
    let configs: Map<_, _> = configs.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    let options = [
        ("leaseTime", change(patch.lease_s)),
        ("retentionEnabled", change(patch.retention_enabled)),
        ("retentionSeconds", change(patch.retention_s)),
        ("completedRetentionSeconds", change(patch.completed_retention_s)),
        ("retentionBytes", change(patch.retention_bytes)),
        ("kafkaWidth", partitions.map(Value::from)),
        ("kafkaFirstWidth", first_partitions.map(Value::from)),
        ("kafkaPartitions", indexing.map(|indexing| json!(indexing))),
        ("kafkaUsed", indexing.map(|_| json!(*occasion == Occasion::Use))),
        ("kafkaConfigs", (!configs.is_empty()).then(|| configs.into())),
    ];
    options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// Configures a queue. Returns `None` if one of the `conditions` does not hold.
async fn configure(
    backend: &Backend,
    credential: &Credential,
    name: &str,
    patch: &OptionsPatch,
    mut conditions: Value,
) -> Result<Option<Configured>, Refusal> {
    (conditions["queue"], conditions["options"]) = (name.into(), options_of(patch).into());
    let answer = backend.queen.call(credential, Call::post_json("/api/v1/configure", &conditions)).await?;
    if answer.status == 409 || answer.is_queue_missing() { Ok(None) } else { answer.success()?.json().map(Some) }
}

pub(crate) async fn create_topic(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: &str,
    options: QueueOptions,
) -> Result<Option<QueueId>, Refusal> {
    let configs = options.topic.configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
    let (partitions, indexing) = (options.topic.partitions, options.topic.indexing);
    let patch = OptionsPatch {
        lease_s: Change::Set(options.lease_s),
        retention_enabled: Change::Set(options.retention_enabled),
        retention_s: Change::Set(options.retention_s),
        retention_bytes: Change::Set(options.retention_bytes),
        topic: TopicPatch { partitions, configs, indexing, occasion: Occasion::Look, ..TopicPatch::default() },
        ..OptionsPatch::default()
    };
    let Some(created) = configure(backend, credential, name, &patch, json!({"ifAbsent": true})).await? else {
        return Ok(None);
    };
    let has_stored_width = QueueOptions::from(created.options).topic.partitions.is_some();
    let has_only_defaults =
        partitions == Some(backend.config.kafka.default_partitions.of_new()) && options.topic.configs.is_empty();
    match declared::write(backend, credential, name, created.queue_id, &options).await {
        // An older Queen has nothing but the key.
        Err(refusal) if !has_stored_width && refusal.cause != Cause::Forbidden => Err(refusal),
        Err(_) if !has_stored_width && !has_only_defaults => Err(Refusal::new(
            Cause::Forbidden,
            "The topic is created, but without its partitions and configs: this release of Queen keeps them in the key \
             qk:topiccfg, which needs the scope consume",
        )),
        _ => Ok(Some(created.queue_id)),
    }
}

pub(crate) async fn configure_topic(
    backend: &Rc<Backend>,
    credential: &Credential,
    queue: QueueRow,
    patch: OptionsPatch,
) -> Result<bool, Refusal> {
    let Some(based_on) = &patch.topic.based_on else {
        return store_first_contact(backend, credential, &queue, &patch).await;
    };
    // The patch may rest on a width that is only assumed.
    let source = backend.look_at_view(&(credential.clone(), Arc::clone(&queue.name)), |view| view.source.clone());
    let Some(source) = source.filter(|source| source.row.id == queue.id && source.row.options == **based_on) else {
        return Ok(false);
    };
    let Some(stored) = source.stored else { return configure_older(backend, credential, queue, patch).await };
    let conditions = json!({"ifQueueId": queue.id.to_string(), "ifOptions": stored});
    let Some(configured) = configure(backend, credential, &queue.name, &patch, conditions).await? else {
        return Ok(false);
    };
    // The queue has all that counts. The key is a copy, for an older Queen.
    let _copied = declared::write(backend, credential, &queue.name, queue.id, &configured.options.into()).await;
    Ok(true)
}

/// An older Queen takes the options of retention. The rest is in the key.
async fn configure_older(
    backend: &Rc<Backend>,
    credential: &Credential,
    queue: QueueRow,
    patch: OptionsPatch,
) -> Result<bool, Refusal> {
    if queue.options.topic.partitions.is_none() {
        return Err(Refusal::new(
            Cause::Forbidden,
            "This release of Queen keeps no configs for a queue with named partitions",
        ));
    }
    if patch.retention_s != Change::Keep {
        configure(backend, credential, &queue.name, &patch, json!({})).await?;
    }
    let (options, ..) = patch.apply(&queue.options, "", "");
    declared::write(backend, credential, &queue.name, queue.id, &options).await.map(|()| true)
}

/// Stores what a queue gets at its first contact with Kafka. Returns `false` if the queue is gone, or the credential
/// may not do that. Its view then assumes the same.
pub(super) async fn store_first_contact(
    backend: &Backend,
    credential: &Credential,
    queue: &QueueRow,
    patch: &OptionsPatch,
) -> Result<bool, Refusal> {
    let TopicPatch { indexing, occasion, .. } = patch.topic;
    // A list has neither. It stops at its first refusal, or it would cause one for each queue.
    let scope = (indexing.is_some() || occasion == Occasion::Look).then_some(queue.id);
    let is_use = indexing.is_some() && *patch == TopicPatch { indexing, ..TopicPatch::default() }.into();
    let (right, may_store) = if is_use && backend.has_users() {
        (Right::StoreUse(queue.id), !backend.lacks_right(credential, Right::StoreUse(queue.id)))
    } else {
        (backend.right_to_configure(scope), backend.may_settle(credential, scope))
    };
    if !may_store {
        return Ok(false);
    }
    match configure(backend, credential, &queue.name, patch, json!({"ifQueueId": queue.id.to_string()})).await {
        Err(Refusal { cause: Cause::Forbidden, .. }) => {
            backend.note_lack(credential, right);
            Ok(false)
        }
        configured => Ok(configured?.is_some()),
    }
}

/// The keys of the topic's offsets stay. They name its id, so they do not count for a new topic of this name.
pub(crate) async fn delete_topic(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: Arc<str>,
) -> Result<bool, Refusal> {
    #[derive(Deserialize)]
    struct Deleted {
        deleted: bool,
    }
    let call = Call::delete(format!("{QUEUES}/{}", escaped(&name)));
    let Deleted { deleted } = backend.queen.call(credential, call).await?.success()?.json()?;
    if deleted {
        declared::remove(backend, credential, &name).await;
    }
    Ok(deleted)
}

pub(crate) async fn delete_records(
    backend: &Rc<Backend>,
    credential: &Credential,
    RecordDeletion { queue, starts }: RecordDeletion,
) -> Result<Vec<StartChange>, Refusal> {
    #[derive(Deserialize)]
    struct Moved {
        partitions: Vec<Start>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Start {
        log_start_offset: Option<u64>,
        previous_log_start_offset: Option<u64>,
    }
    let partitions: Vec<_> =
        starts.iter().map(|(id, offset)| json!({"partitionId": id.to_string(), "offset": offset})).collect();
    let body = json!({"ifQueueId": queue.id.to_string(), "partitions": partitions});
    let call = Call::post_json(format!("{QUEUES}/{}/log-start", escaped(&queue.name)), &body).repeatable();
    let answer = backend.queen.call(credential, call).await?;
    if answer.is_queue_missing() {
        return Ok(Vec::new());
    }
    if answer.code().as_deref() == Some("no_such_route") {
        backend.queen.lacks("the route that moves a log's start", "DeleteRecords is refused");
        return Err(Refusal::new(Cause::Forbidden, "This release of Queen cannot delete records over HTTP"));
    }
    let Moved { partitions } = answer.success()?.json()?;
    // The answers to producers have the starts of the view.
    let _refreshed = topic(backend, credential, queue.name, Scope::Metadata, 0).await;
    let changes = starts.into_iter().zip(partitions).filter_map(|((partition, _), start)| {
        Some(StartChange { partition, before: start.previous_log_start_offset?, after: start.log_start_offset? })
    });
    Ok(changes.collect())
}

pub(crate) async fn partition_bytes(
    backend: &Rc<Backend>,
    credential: &Credential,
    topic: &TopicRow,
) -> Result<HashMap<u32, u64>, Refusal> {
    let call = Call::get(format!("{QUEUES}/{}?view=bytes", escaped(&topic.queue.name)));
    let answer = backend.queen.call(credential, call).await?;
    if answer.is_queue_missing() {
        return Ok(HashMap::new());
    }
    let Ok(PartitionSizes { partitions, .. }) = answer.success()?.json() else {
        backend.queen.lacks("the sizes of partitions", "DescribeLogDirs shows them as 0");
        return Ok(HashMap::new());
    };
    let indexed = (0..).zip(partitions).filter_map(|(rank, partition)| match topic.indexing() {
        Indexing::Numbered => Some((index_of(&partition.name)?, partition.retained_bytes)),
        Indexing::Ranked => Some((rank, partition.retained_bytes)),
    });
    Ok(indexed.collect())
}
