//! Queues as topics: finds them, lists them, and keeps up with their changes.
//!
//! | part | does |
//! |---|---|
//! | `views` | keeps what is known of each topic, for each credential |
//! | `read` | brings a view up to date, with one call |
//! | `watch` | waits for a change, by a long poll or by polling |
//! | `admin` | creates, changes and deletes topics |
//! | `declared` | keeps a topic's width and configs in its key `qk:topiccfg` |
//! | `older` | reads the queues of a Queen that does not know topics |

mod admin;
mod declared;
mod older;
mod read;
mod views;
mod watch;

use std::{cell::RefCell, collections::HashMap, ops::Deref, rc::Rc, sync::Arc, time::Duration};

use queen_coop as coop;
use queen_ids::TenantId;
use queen_listener::{
    kafka::storage::{Credential, Refusal, Scope, TopicList, TopicResult},
    net::shared_reads::SharedReads,
};
use queen_model::{
    id::QueueId,
    kafka::{
        request::{TopicPartition, TopicRow, TopicUpdate},
        topic_json,
    },
};
use queen_runtime as rt;

pub(crate) use self::{
    admin::{configure_topic, create_topic, delete_records, delete_topic, partition_bytes},
    views::View,
    watch::watch_topic,
};
use self::{
    views::{Key, Views},
    watch::LongPolls,
};
use crate::{Backend, queen::Call};

const QUEUES: &str = "/api/v1/resources/queues";

/// Beyond this many names by id, or refusals, all are forgotten.
const REMEMBERED_MAX: usize = 65_536;

/// How long a credential is not asked again for a right that it lacks.
const LACK_MS: u64 = 60_000;

/// What an executor knows of topics.
#[derive(Default)]
pub(crate) struct Topics {
    views: RefCell<Views>,
    names: RefCell<HashMap<(TenantId, QueueId), Arc<str>>>,
    /// Until when a credential counts as lacking a right.
    lacks: RefCell<HashMap<(Credential, Right), u64>>,
    /// Clients that ask at the same time share a call.
    reads: SharedReads<(Key, Scope), Result<(), Refusal>>,
    lists: SharedReads<Credential, Result<Rc<[TopicRow]>, Refusal>>,
    /// The last list of each of a few tenants, for clients that are throttled.
    last_lists: RefCell<crate::access::Recent<TenantId, Rc<[TopicRow]>, 32>>,
    long_polls: LongPolls,
}

/// What a topic can be used without.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Right {
    UseKeys,
    /// For one queue, or for all.
    Configure(Option<QueueId>),
    /// With users, a reader has this one too.
    StoreUse(QueueId),
}

impl Backend {
    fn lacks_right(&self, credential: &Credential, right: Right) -> bool {
        let until_ms = self.topics.lacks.borrow().get(&(credential.clone(), right)).copied();
        until_ms.is_some_and(|until_ms| self.shards.now_ms() < until_ms)
    }

    fn note_lack(&self, credential: &Credential, right: Right) {
        remember(&self.topics.lacks, (credential.clone(), right), self.shards.now_ms() + LACK_MS);
    }

    /// The right to store the first width of a queue, or without one those of a list. Only users have rights by queue.
    fn right_to_configure(&self, queue: Option<QueueId>) -> Right {
        Right::Configure(queue.filter(|_| self.has_users()))
    }

    /// Whether a credential may store what a queue gets at its first contact with Kafka. One that cannot read keys
    /// would put the default in the place of a width that was declared.
    fn may_settle(&self, credential: &Credential, queue: Option<QueueId>) -> bool {
        ![Right::UseKeys, self.right_to_configure(queue)].into_iter().any(|right| self.lacks_right(credential, right))
    }

    fn look_at_view<T>(&self, key: &Key, look: impl FnOnce(&mut View) -> T) -> Option<T> {
        self.topics.views.borrow_mut().get(key, self.shards.now_ms()).map(look)
    }
}

fn remember<K: Eq + std::hash::Hash, V>(map: &RefCell<HashMap<K, V>>, key: K, value: V) {
    let mut map = map.borrow_mut();
    if map.len() >= REMEMBERED_MAX {
        map.clear();
    }
    map.insert(key, value);
}

/// Brings a view up to date, and returns what has changed after the version `seen`.
pub(crate) async fn topic(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: Arc<str>,
    scope: Scope,
    seen: u64,
) -> TopicResult {
    let (shared, owner) = (((credential.clone(), name), scope), Rc::clone(backend));
    let read = move |(key, scope): (Key, Scope)| {
        let backend = Rc::clone(&owner);
        async move { read::read(&backend, &key, scope, Duration::ZERO).await }
    };
    backend.topics.reads.read(shared.clone(), read).await?;
    Ok(backend.look_at_view(&shared.0, |view| view.update(seen)))
}

/// Looks at the view of the topic whose records are being written or read. `None` if this executor has none of that
/// very topic.
pub(crate) fn look_at<T>(
    backend: &Backend,
    credential: &Credential,
    of: &TopicPartition,
    look: impl FnOnce(&View) -> T,
) -> Option<T> {
    let found = backend.look_at_view(&(credential.clone(), Arc::clone(&of.name)), |view| {
        view.has_traffic = true;
        (view.row().id == of.key.topic).then(|| look(view))
    });
    found.flatten()
}

/// The name of a partition, on an executor that need not know its topic yet. `None` if that is gone.
pub(crate) async fn partition_name(
    backend: &Rc<Backend>,
    credential: &Credential,
    of: &TopicPartition,
) -> Result<Option<Arc<str>>, Refusal> {
    let known = || {
        let name = |view: &View| view.row().options.topic.indexing.and_then(|_| view.partition_name(of.key.index));
        look_at(backend, credential, of, name)
    };
    if known().flatten().is_none() {
        topic(backend, credential, Arc::clone(&of.name), Scope::Metadata, 0).await?;
    }
    if matches!(known(), Some(None)) {
        // The executor of the connection has had the first contact, and could not store it.
        backend.note_lack(credential, backend.right_to_configure(Some(of.key.topic)));
        topic(backend, credential, Arc::clone(&of.name), Scope::Metadata, 0).await?;
    }
    Ok(known().flatten())
}

/// The name of the queue with this id. That may have been deleted since this executor has seen it.
pub(crate) async fn name_of(
    backend: &Rc<Backend>,
    credential: &Credential,
    id: QueueId,
) -> Result<Option<Arc<str>>, Refusal> {
    let known = backend.topics.names.borrow().get(&(credential.tenant, id)).cloned();
    match known {
        Some(name) => Ok(Some(name)),
        None => Ok(topic_by_id(backend, credential, id).await?.map(|row| row.queue.name)),
    }
}

pub(crate) async fn topic_by_id(
    backend: &Rc<Backend>,
    credential: &Credential,
    id: QueueId,
) -> Result<Option<TopicRow>, Refusal> {
    Ok(read_rows(backend, credential, Some(id)).await?.pop())
}

pub(crate) async fn list_topics(backend: &Rc<Backend>, credential: &Credential) -> Result<TopicList, Refusal> {
    let owner = Rc::clone(backend);
    let read = move |credential: Credential| {
        let backend = Rc::clone(&owner);
        async move { read_rows(&backend, &credential, None).await.map(Rc::<[TopicRow]>::from) }
    };
    let rows = backend.topics.lists.read(credential.clone(), read).await?;
    // With users, another client of the tenant may see other topics.
    if !backend.has_users() {
        backend.topics.last_lists.borrow_mut().insert(credential.tenant, Rc::clone(&rows));
    }
    Ok(Box::new(rows) as Box<dyn Deref<Target = [TopicRow]>>)
}

pub(crate) fn last_topic(backend: &Rc<Backend>, credential: &Credential, name: &Arc<str>) -> Option<TopicUpdate> {
    backend.look_at_view(&(credential.clone(), Arc::clone(name)), |view| view.update(0))
}

pub(crate) fn last_topics(backend: &Rc<Backend>, tenant: TenantId) -> Option<TopicList> {
    Some(Box::new(Rc::clone(backend.topics.last_lists.borrow_mut().get(&tenant).filter(|_| !backend.has_users())?)))
}

/// All queues, or the one with this id, sorted by name.
async fn read_rows(backend: &Backend, credential: &Credential, id: Option<QueueId>) -> Result<Vec<TopicRow>, Refusal> {
    let filter = id.map(|id| format!("&id={id}")).unwrap_or_default();
    let answer = backend.queen.call(credential, Call::get(format!("{QUEUES}?view=topic{filter}"))).await?.success()?;
    let rows = match answer.long_json::<topic_json::TopicList>().await {
        Ok(list) => {
            drop(answer);
            let rows =
                list.queues.into_iter().inspect(|_| coop::spend(1)).map(|topic| topic.into_row(credential.tenant));
            let mut rows: Vec<_> = rt::sliced(rows.len(), || rows.collect()).await;
            declared::complete(backend, credential, &mut rows).await?;
            rows
        }
        Err(_) => older::rows(backend, credential, answer, id).await?,
    };
    for TopicRow { queue, .. } in &rows {
        coop::spend(1);
        rt::yield_if_spent().await;
        remember(&backend.topics.names, (credential.tenant, queue.id), Arc::clone(&queue.name));
    }
    Ok(rows)
}
