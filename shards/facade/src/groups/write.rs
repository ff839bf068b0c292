//! Writes offsets and presence, and deletes groups. What does not fit one call takes several, each with its guards.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    rc::Rc,
    sync::Arc,
};

use queen_listener::kafka::{
    storage::{Cause, Credential, Fenced, GroupWritten, Refusal},
    unix_ms,
};
use queen_model::{
    id::QueueId,
    kafka::{
        facade_keys::{self, Live, Offset},
        group_json::PartitionOffset,
        groups::{CommittedOffset, GroupId, GroupWrite, OffsetWrite, Presence},
    },
};

use super::{
    held::{GUARDED_OPS_MAX, Guard, Held, Stopped},
    read,
};
use crate::{
    Backend, access,
    keys::{self, Op},
    queen::{Call, escaped},
    topics, transactions,
};

/// How often a write gives way to others that have come first. After that it overwrites them.
const GUARDED_ATTEMPTS_MAX: usize = 3;

/// Fewer repeats than this are written like any other offsets. That costs about as much as leaving them out.
const REPEATS_MIN: usize = 64;

/// Repeats are only looked up if they are at least one in this many of the group's offsets, which are read whole.
const READ_PER_REPEAT_MAX: usize = 4;

/// The offsets that count, by topic and index.
type Counting = HashMap<(QueueId, u32), PartitionOffset>;

pub(crate) async fn write_group(
    backend: &Rc<Backend>,
    credential: &Credential,
    GroupWrite { group, presence, renews_presence, offsets, .. }: GroupWrite,
) -> Result<Result<GroupWritten, Fenced>, Refusal> {
    let held = Held::of(backend, &group);
    note_presence(&held, presence);
    let offsets = name_offsets(backend, credential, &group, &offsets).await?;
    let staged = if offsets.is_empty() { HashSet::new() } else { transactions::staged_keys(backend, &group).await? };
    let written = async {
        write_guarded(backend, credential, &held, &offsets, renews_presence).await?;
        // Only a write that has succeeded removes staged offsets. One of them may be committed before it is gone.
        let overtaken = offsets.iter().filter(|_| !staged.is_empty()).map(Offset::key);
        let overtaken = Vec::from_iter(overtaken.filter(|key| staged.contains(key)));
        if !overtaken.is_empty() {
            held.commits.borrow_mut().clear();
            transactions::overtake(backend, credential, overtaken).await?;
            write_guarded(backend, credential, &held, &offsets, false).await?;
        }
        Ok(())
    };
    match written.await {
        Ok(()) => Ok(Ok(GroupWritten { lacks_snapshot: false })),
        Err(Stopped::Fenced(fenced)) => Ok(Err(fenced)),
        Err(stopped) => Err(refusal_for(stopped)),
    }
}

async fn write_guarded(
    backend: &Rc<Backend>,
    credential: &Credential,
    held: &Held,
    offsets: &[Offset],
    renews_presence: bool,
) -> Result<(), Stopped> {
    let mut attempts = 0;
    loop {
        let guard = if attempts < GUARDED_ATTEMPTS_MAX { Guard::Renew } else { Guard::Overwrite };
        let written = write_once(backend, credential, held, guard, offsets, renews_presence).await;
        if written.is_err() || guard == Guard::Overwrite {
            held.commits.borrow_mut().clear();
        }
        match written {
            Err(Stopped::Overtaken) => attempts += 1,
            written => return written,
        }
    }
}

fn refusal_for(stopped: Stopped) -> Refusal {
    match stopped {
        Stopped::Refused(refusal) => refusal,
        Stopped::Fenced(_) | Stopped::Overtaken => Refusal::new(Cause::Unavailable, "another facade has the group"),
    }
}

fn note_presence(held: &Held, mut presence: Presence) {
    let mut last = held.presence.borrow_mut();
    if presence.protocol_type.is_empty() {
        presence.protocol_type = Arc::clone(&last.protocol_type);
        presence.group_type = last.group_type;
    }
    // Between two generations the group may have been elsewhere, or an operator may have moved it.
    if presence.generation != last.generation {
        held.commits.borrow_mut().clear();
    }
    if presence.members > 0 && held.first_join_ms.get().is_none() {
        held.first_join_ms.set(Some(unix_ms().unsigned_abs()));
    }
    *last = presence;
}

async fn write_once(
    backend: &Rc<Backend>,
    credential: &Credential,
    held: &Held,
    guard: Guard,
    offsets: &[Offset],
    renews_presence: bool,
) -> Result<(), Stopped> {
    let live = renews_presence.then(|| live_op(backend, held));
    let (changes, counting) = changes(backend, credential, held, offsets).await?;
    let now_ms = unix_ms().unsigned_abs();
    let ops = changes.into_iter().filter_map(|offset| {
        let needs_put = offset.committed.is_some() || counting.get(&place(offset))?.has_cursor;
        Some(if needs_put { Op::put(offset.key(), offset.value(now_ms)) } else { Op::delete(offset.key()) })
    });
    let mut ops = live.into_iter().chain(ops).peekable();
    // Even repeats need the right to commit, and the fence.
    if ops.peek().is_none() && guard == Guard::Renew {
        return held.write(backend, credential, Guard::Check, []).await;
    }
    loop {
        held.write(backend, credential, guard, ops.by_ref().take(GUARDED_OPS_MAX)).await?;
        if ops.peek().is_none() {
            return Ok(());
        }
    }
}

/// What the broker's views show of the members. It expires if this process dies.
fn live_op(backend: &Backend, held: &Held) -> Op {
    let live =
        Live { name: Arc::clone(&held.name), presence: held.presence.borrow().clone(), fresh_ms: Live::FRESH_MS };
    if live.presence.members == 0 {
        return Op::delete(live.key());
    }
    let node = backend.config.kafka.cluster.map(|_| backend.config.kafka.node.id);
    Op::put(live.key(), live.value(unix_ms().unsigned_abs(), node)).for_s(live.fresh_ms.div_ceil(1000).into())
}

fn place(offset: &Offset) -> (QueueId, u32) {
    (offset.queue.unwrap_or_default(), offset.index)
}

/// The offsets that have to be written, and what counts so far in those that are deleted.
///
/// While a group has members, only they commit, so a repeat is stored already. Without members it may have been at a
/// listener, or moved over HTTP, and neither touches a key. Queen is asked then.
async fn changes<'o>(
    backend: &Rc<Backend>,
    credential: &Credential,
    held: &Held,
    offsets: &'o [Offset],
) -> Result<(Vec<&'o Offset>, Counting), Refusal> {
    let (mut repeats, mut changes): (Vec<_>, Vec<_>) =
        offsets.iter().partition(|offset| held.commits.borrow_mut().note(offset));
    let is_in_doubt = held.presence.borrow().members == 0;
    if repeats.len() < REPEATS_MIN || is_in_doubt && repeats.len() * READ_PER_REPEAT_MAX < held.commits.borrow().len() {
        changes.append(&mut repeats);
    } else if !is_in_doubt {
        repeats.clear();
    }
    let deletions = changes.iter().filter(|offset| offset.committed.is_none());
    let queues = HashSet::<_>::from_iter(deletions.chain(&repeats).filter_map(|offset| offset.queue));
    let mut counting = Counting::new();
    for topic in read::counting(backend, credential, &held.name, Some(&Vec::from_iter(queues))).await? {
        counting.extend(topic.offsets.into_iter().map(|offset| ((topic.id, offset.index), offset)));
    }
    changes.extend(
        repeats
            .into_iter()
            .filter(|offset| counting.remove(&place(offset)).map(CommittedOffset::from) != offset.committed),
    );
    Ok((changes, counting))
}

/// The last write of each partition, with the name of its topic. Those of topics that are gone are left out.
pub(crate) async fn name_offsets(
    backend: &Rc<Backend>,
    credential: &Credential,
    group: &GroupId,
    writes: &[OffsetWrite],
) -> Result<Vec<Offset>, Refusal> {
    let mut by_queue = BTreeMap::<_, BTreeMap<_, _>>::new();
    for write in writes {
        by_queue.entry(write.queue).or_default().insert(write.index, &write.offset);
    }
    // A key may be written once in a call. Of a deleted topic and its successor, the one with the later write counts.
    let mut by_name = BTreeMap::new();
    let mut seen = HashSet::new();
    for queue in writes.iter().rev().map(|write| write.queue).filter(|queue| seen.insert(*queue)) {
        if let Some(topic) = topics::name_of(backend, credential, queue).await? {
            by_name.entry(topic).or_insert(queue);
        }
    }
    let offsets = by_name.iter().flat_map(|(topic, queue)| {
        by_queue[queue].iter().map(move |(&index, &committed)| Offset {
            group: Arc::clone(&group.name),
            topic: Arc::clone(topic),
            index,
            queue: Some(*queue),
            committed: committed.clone(),
        })
    });
    Ok(offsets.collect())
}

/// Makes one call that also writes the group's own key, so the group exists from then on.
pub(crate) async fn write_with_group(
    backend: &Backend,
    credential: &Credential,
    group: &GroupId,
    ops: impl IntoIterator<Item = Op>,
) -> Result<(), Refusal> {
    let held = Held::of(backend, group);
    // Overwriting hides that somebody else has committed.
    held.commits.borrow_mut().clear();
    held.write(backend, credential, Guard::Overwrite, ops).await.map_err(refusal_for)
}

/// The group's own key goes last, so a deletion that is interrupted can be made again.
pub(crate) async fn delete_group(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: Arc<str>,
) -> Result<(), Refusal> {
    let group = GroupId { tenant: credential.tenant, name };
    let (held, staged) = (Held::of(backend, &group), transactions::staged_keys(backend, &group).await?);
    let deleted = async {
        delete_offsets(backend, credential, &held).await?;
        if !staged.is_empty() {
            transactions::overtake(backend, credential, Vec::from_iter(staged)).await?;
            delete_offsets(backend, credential, &held).await?;
        }
        held.delete(backend, credential).await
    };
    deleted.await.map_err(refusal_for)
}

/// Hides the group's cursors behind tombstones, and then deletes its other offsets.
async fn delete_offsets(backend: &Rc<Backend>, credential: &Credential, held: &Held) -> Result<(), Stopped> {
    if access::is_ruled(backend, credential).await? {
        // Deleting a group needs no right on its topics, whereas the keys of its offsets do.
        let call = Call::delete(format!("/api/v1/consumer-groups/{}", escaped(&held.name))).repeatable();
        return Ok(backend.queen.call(credential, call).await?.success().map(drop)?);
    }
    let now_ms = unix_ms().unsigned_abs();
    for topic in read::counting(backend, credential, &held.name, None).await? {
        let (group, queue) = (Arc::clone(&held.name), Some(topic.id));
        let first = Offset { group, topic: topic.name.into(), index: 0, queue, committed: None };
        let indexes =
            Vec::from_iter(topic.offsets.iter().filter(|offset| offset.has_cursor).map(|offset| offset.index));
        for indexes in indexes.chunks(GUARDED_OPS_MAX) {
            let tombstones = indexes.iter().map(|&index| Offset { index, ..first.clone() });
            let puts = tombstones.map(|tombstone| Op::put(tombstone.key(), tombstone.value(now_ms)));
            held.write(backend, credential, Guard::Overwrite, puts).await?;
        }
    }
    let (prefix, mut after) = (facade_keys::group_offsets_prefix(&held.name), None);
    loop {
        let mut page = keys::page(backend, credential, &prefix, after.as_deref()).await?;
        page.rows.retain(|row| Offset::read(&row.key, row.json()).is_none_or(|offset| offset.committed.is_some()));
        for rows in page.rows.chunks(GUARDED_OPS_MAX) {
            held.write(backend, credential, Guard::Overwrite, rows.iter().map(|row| Op::delete(row.key.clone())))
                .await?;
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}
