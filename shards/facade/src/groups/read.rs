//! Reads offsets and lists groups. Queen lays keys and cursors over each other; of an older one, the keys are read alone.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    rc::Rc,
    sync::Arc,
};

use futures_util::future::try_join_all;
use queen_fabric::ShardId;
use queen_kafka::topic::StoredOffsets;
use queen_listener::kafka::storage::{Cause, Credential, GroupList, Refusal};
use queen_model::{
    id::QueueId,
    kafka::{
        facade_keys::{self, GROUPS_PREFIX, Group, Live, Offset},
        group_json::{GroupNames, GroupOffsets, PartitionOffset, TopicOffsets},
        groups::{CommittedOffset, GroupId, Presence},
    },
};
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    Backend, keys,
    queen::{Call, escaped},
    topics,
};

/// The most groups of a list, as on the listener.
const LISTED_MAX: usize = 100_000;

/// The most bytes that a group's offsets may take in keys, if those are read. No response could hold more.
const KEYS_BYTES_MAX: usize = 256 << 20;

/// Asks for a view of the queues. `None` if this Queen has no views.
async fn view<T: DeserializeOwned + Send + 'static>(
    backend: &Backend,
    credential: &Credential,
    query: &str,
) -> Result<Option<T>, Refusal> {
    #[derive(Deserialize)]
    struct Any {
        view: Option<String>,
    }
    let answer =
        backend.queen.call(credential, Call::get(format!("/api/v1/resources/queues?{query}"))).await?.success()?;
    match answer.long_json().await {
        Err(_) if answer.json::<Any>()?.view.is_none() => {
            backend
                .queen
                .lacks("a view of offsets", "a group that has read at its own listener or over HTTP starts anew");
            Ok(None)
        }
        read => read.map(Some),
    }
}

pub(crate) async fn offsets(
    backend: &Rc<Backend>,
    credential: &Credential,
    group: GroupId,
    queues: Option<Vec<QueueId>>,
) -> Result<Vec<StoredOffsets>, Refusal> {
    let topics = counting(backend, credential, &group.name, queues.as_deref()).await?;
    Ok(topics.into_iter().map(StoredOffsets::Indexed).collect())
}

/// The offsets of a group that count, in these queues or in all.
pub(super) async fn counting(
    backend: &Rc<Backend>,
    credential: &Credential,
    group: &str,
    queues: Option<&[QueueId]>,
) -> Result<Vec<TopicOffsets>, Refusal> {
    let filter = match queues {
        Some([]) => return Ok(Vec::new()),
        Some([only]) => format!("&id={only}"),
        _ => String::new(),
    };
    let mut topics = match view(backend, credential, &format!("view=offsets&group={}{filter}", escaped(group))).await? {
        Some(GroupOffsets { queues, .. }) => queues,
        None => in_keys(backend, credential, group).await?,
    };
    if let Some(queues) = queues.map(HashSet::<_>::from_iter) {
        topics.retain(|topic| queues.contains(&topic.id));
    }
    Ok(topics)
}

async fn in_keys(backend: &Rc<Backend>, credential: &Credential, group: &str) -> Result<Vec<TopicOffsets>, Refusal> {
    let (prefix, mut after, mut bytes) = (facade_keys::group_offsets_prefix(group), None, 0);
    let mut by_topic = BTreeMap::<_, Vec<_>>::new();
    loop {
        let page = keys::page(backend, credential, &prefix, after.as_deref()).await?;
        bytes += page.rows.iter().map(|row| row.key.len() + row.json().len()).sum::<usize>();
        if bytes > backend.config.kafka.within_limit(KEYS_BYTES_MAX) {
            return Err(Refusal::new(Cause::Unavailable, "the offsets of this group are too large to be read"));
        }
        for offset in page.rows.iter().filter_map(|row| Offset::read(&row.key, row.json())) {
            by_topic.entry(Arc::clone(&offset.topic)).or_default().push(offset);
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    // Read after the keys, the list has the topics of all of them.
    let rows = topics::list_topics(backend, credential).await?;
    let topics = rows.iter().filter_map(|row| {
        let (id, name) = (row.queue.id, &row.queue.name);
        let offsets = by_topic.remove(name)?.into_iter().filter(|offset| offset.is_of(id)).filter_map(|offset| {
            let CommittedOffset { next, leader_epoch, metadata } = offset.committed?;
            Some(PartitionOffset { index: offset.index, offset: next, leader_epoch, metadata, has_cursor: false })
        });
        Some(TopicOffsets { id, name: name.to_string(), offsets: offsets.collect(), has_other_cursors: false })
    });
    Ok(topics.collect())
}

pub(crate) async fn group(backend: &Backend, credential: &Credential, name: &str) -> Result<Option<Presence>, Refusal> {
    Ok(match view(backend, credential, &format!("view=groups&group={}", escaped(name))).await? {
        Some(GroupNames { mut groups, .. }) => groups.pop().map(|group| <(String, Presence)>::from(group).1),
        None => {
            let row = keys::get(backend, credential, &facade_keys::group_key(name)).await?;
            row.and_then(|row| Group::read(&row.key, row.json())).map(|group| group.presence())
        }
    })
}

/// That of the group's own key. A join at a listener does not count here.
pub(crate) async fn first_join_ms(
    backend: &Backend,
    credential: &Credential,
    group: GroupId,
) -> Result<Option<u64>, Refusal> {
    let row = keys::get(backend, credential, &facade_keys::group_key(&group.name)).await?;
    Ok(row.and_then(|row| Group::read(&row.key, row.json())?.first_join_ms))
}

/// Only a listener's members count: a facade's are known to the coordinator here, or left from a process that has died.
/// Queen shows a listener's presence if that has members, and otherwise the one in the live key.
pub(crate) async fn has_live_members(
    backend: &Backend,
    credential: &Credential,
    name: &str,
    stored: &Presence,
) -> Result<bool, Refusal> {
    if stored.members == 0 {
        return Ok(false);
    }
    let row = keys::get(backend, credential, &facade_keys::live_key(name)).await?;
    Ok(row.and_then(|row| Live::read(&row.key, row.json())).is_none_or(|live| live.presence != *stored))
}

/// States and members are those in this process. What Queen has of them may be left from one that has died.
pub(crate) async fn list_groups(backend: &Rc<Backend>, credential: &Credential) -> Result<GroupList, Refusal> {
    let mut groups: Vec<(String, Presence)> = match view(backend, credential, "view=groups").await? {
        Some(GroupNames { groups, .. }) => groups.into_iter().map(Into::into).collect(),
        None => {
            let rows = keys::scan(backend, credential, GROUPS_PREFIX, LISTED_MAX).await?;
            let groups = rows.iter().filter_map(|row| Group::read(&row.key, row.json()));
            groups.map(|group| (group.name.to_string(), group.presence())).collect()
        }
    };
    let mut present = present_groups(backend, credential).await?;
    for (name, presence) in &mut groups {
        *presence = present.remove(name.as_str()).unwrap_or_else(|| presence.clone().without_members());
    }
    Ok(Rc::new(groups))
}

/// A tenant's groups that have a coordinator on any executor.
async fn present_groups(
    backend: &Rc<Backend>,
    credential: &Credential,
) -> Result<HashMap<Arc<str>, Presence>, Refusal> {
    let tenant = credential.tenant;
    let asked = (0..backend.shards.count() as ShardId).map(|shard| {
        backend.on_shard(shard, move |backend| async move {
            let held = backend.groups.held.borrow();
            let own = held.iter().filter(|(group, _)| group.tenant == tenant);
            Vec::from_iter(own.map(|(group, held)| (Arc::clone(&group.name), held.presence.borrow().clone())))
        })
    });
    Ok(try_join_all(asked).await?.into_iter().flatten().collect())
}
