//! Staged offsets follow what happens to their group, and are unstable for as long as they may be committed.
//!
//! What happens at this facade changes their [order](super::order). What happens at Queen shows in the offsets'
//! [stage keys](stage_key), which are written with them: whoever moves or deletes the group there deletes these.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    rc::Rc,
    sync::Arc,
};

use queen_fabric::slice;
use queen_ids::TenantId;
use queen_listener::kafka::{
    storage::{Cause, Credential, Fenced, Refusal, Staging},
    unix_ms,
};
use queen_model::kafka::{
    facade_keys::{Group, Offset, group_key, group_offsets_prefix, stage_key},
    groups::GroupId,
    transactions::{
        Decision, Serial, StagedOffsets, TransactionRow, TransactionState, TransactionalId, UnstableOffsets,
    },
};
use queen_runtime as rt;

use super::{
    ask,
    order::{Entry, Order, Outcome},
    owner::Job,
    predecessor,
    state::{READS_MAX, Resolution},
};
use crate::{
    Backend, groups,
    keys::{self, Op, TRANSACTION_OPS_MAX},
};

/// How much longer than any transaction a stage key lasts, in seconds.
const STAGE_KEY_MARGIN_S: u64 = 3600;

/// There is no cluster, so no other coordinator has the group.
pub(crate) async fn stage_offsets(
    backend: &Rc<Backend>,
    credential: &Credential,
    StagedOffsets { group, id, serial, offsets, .. }: StagedOffsets,
) -> Result<Result<Staging, Fenced>, Refusal> {
    let mut offsets = groups::name_offsets(backend, credential, &group, &offsets).await?;
    // These are too many already.
    offsets.truncate(TRANSACTION_OPS_MAX);
    let ttl_s = u64::from(backend.config.kafka.transaction_timeout_max_ms / 1000) + STAGE_KEY_MARGIN_S;
    let puts = offsets.iter().map(|offset| Op::put(stage_key(&offset.key()), "true").for_s(ttl_s));
    groups::write_with_group(backend, credential, &group, puts).await?;
    ask(backend, credential, id, move |reply| Job::Offsets(serial, offsets, reply)).await.map(Ok)
}

pub(crate) async fn unstable_offsets(
    backend: &Rc<Backend>,
    credential: &Credential,
    group: GroupId,
) -> Result<UnstableOffsets, Refusal> {
    predecessor::stop_commits(backend, credential).await?;
    let entries = entries_of(backend, &group).await?;
    // A commit stays in doubt until its key is read, and its own credential may have ended.
    for id in BTreeSet::from_iter(entries.iter().filter(|(_, entry)| entry.is_sent).map(|(_, entry)| &entry.id)) {
        ask_without_waiting(backend, credential, Arc::clone(id), Resolution::Look);
    }
    Ok(entries.into_iter().map(|(_, entry)| entry.partition).collect())
}

/// The keys of the offsets that transactions have staged for a group.
pub(crate) async fn staged_keys(backend: &Rc<Backend>, group: &GroupId) -> Result<HashSet<String>, Refusal> {
    Ok(entries_of(backend, group).await?.into_iter().map(|(key, _)| key).collect())
}

/// Returns when no offset that is staged for these keys can be committed any more. Some may have been meanwhile.
pub(crate) async fn overtake(backend: &Rc<Backend>, credential: &Credential, keys: Vec<String>) -> Result<(), Refusal> {
    for _ in 0..READS_MAX {
        let (tenant, keys) = (credential.tenant, keys.clone());
        let sent = with_order(backend, tenant, move |order| order.overtake(tenant, keys)).await?;
        if sent.is_empty() {
            return Ok(());
        }
        for id in sent {
            ask(backend, credential, id, |reply| Job::Resolve(Resolution::Stop, reply)).await?;
        }
    }
    Err(Refusal::new(Cause::Unavailable, "a transaction keeps committing offsets in the same partitions"))
}

async fn entries_of(backend: &Rc<Backend>, group: &GroupId) -> Result<Vec<(String, Entry)>, Refusal> {
    let (tenant, prefix) = (group.tenant, group_offsets_prefix(&group.name));
    with_order(backend, tenant, move |order| order.with_prefix(tenant, &prefix)).await
}

async fn with_order<T: Send + 'static>(
    backend: &Rc<Backend>,
    tenant: TenantId,
    work: impl FnOnce(&mut Order) -> T + Send + 'static,
) -> Result<T, Refusal> {
    let owner = slice::owner(slice::slice(tenant, ""), backend.shards.count());
    backend.on_shard(owner, |backend| std::future::ready(work(&mut backend.transactions.order.borrow_mut()))).await
}

fn ask_without_waiting(backend: &Rc<Backend>, credential: &Credential, id: Arc<str>, resolution: Resolution) {
    let job = move |reply| Job::Resolve(resolution, reply);
    rt::spawn_local(ask(backend, credential, id, job)).detach();
}

/// What is known of the commit of a transaction's offsets.
enum Progress {
    Unsent,
    /// It was sent with this credential, and the key of the transactional id has not been seen to change since.
    InDoubt(Credential),
    /// The order has yet to learn of this.
    Ended(Outcome),
}

/// The entries that a transactional id has in the order. While their commit is in doubt, they outlast the stage.
pub(super) struct OwnEntries {
    id: TransactionalId,
    serial: Serial,
    keys: BTreeSet<String>,
    progress: Progress,
}

impl OwnEntries {
    pub(super) fn new(id: TransactionalId) -> Self {
        Self { id, serial: 0, keys: BTreeSet::new(), progress: Progress::Unsent }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The credential of the commit that Queen may still take, if there is one.
    pub(super) fn in_doubt(&self) -> Option<&Credential> {
        if let Progress::InDoubt(credential) = &self.progress { Some(credential) } else { None }
    }

    /// Adds offsets of the open transaction. Those of earlier ones have to be [settled](Self::settle).
    pub(super) async fn add(
        &mut self,
        backend: &Rc<Backend>,
        serial: Serial,
        offsets: &[Offset],
    ) -> Result<(), Refusal> {
        let places = offsets.iter().map(|offset| (offset.key(), (offset.queue.unwrap_or_default(), offset.index)));
        let (id, places) = (self.id.clone(), Vec::from_iter(places));
        self.serial = serial;
        self.keys.extend(places.iter().map(|(key, _)| key.clone()));
        with_order(backend, id.tenant, move |order| order.add(&id, places)).await
    }

    /// What a commit has to write for those of its offsets that still count: a key for each, and that of each group.
    /// `None` if the commit of another transaction has to end first.
    pub(super) async fn prepare_commit(
        &mut self,
        backend: &Rc<Backend>,
        credential: &Credential,
        offsets: &BTreeMap<String, Offset>,
    ) -> Result<Option<Vec<Op>>, Refusal> {
        if offsets.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let wanted = offsets.iter().flat_map(|(key, offset)| [stage_key(key), group_key(&offset.group)]);
        let rows = keys::get_many(backend, credential, &Vec::from_iter(wanted)).await?;
        let find = |key: String| rows.iter().find(|row| row.key == key);
        let (id, kept) = (self.id.clone(), offsets.keys().filter(|key| find(stage_key(key)).is_some()));
        let kept = Vec::from_iter(kept.cloned());
        let counting = match with_order(backend, id.tenant, move |order| order.send(&id, kept)).await? {
            Ok(counting) => counting,
            Err(other) => {
                ask_without_waiting(backend, credential, other, Resolution::Stop);
                return Ok(None);
            }
        };
        self.progress = Progress::InDoubt(credential.clone());
        let names = BTreeSet::from_iter(counting.iter().map(|key| &offsets[key].group));
        let put_group = |name: &Arc<str>| {
            let stored = find(group_key(name)).and_then(|row| Group::read(&row.key, row.json()));
            let presence = stored.as_ref().map(Group::presence).unwrap_or_default();
            groups::put_group(name, &presence, stored.and_then(|group| group.first_join_ms))
        };
        let now_ms = unix_ms().unsigned_abs();
        let puts = counting.iter().map(|key| Op::put(key.clone(), offsets[key].value(now_ms)));
        Ok(Some(puts.chain(names.into_iter().map(put_group)).collect()))
    }

    /// Learns that the key of the transactional id has a new version, with this row. That ends any doubt.
    pub(super) fn key_has_changed(&mut self, row: Option<&TransactionRow>) {
        if self.in_doubt().is_some() {
            let committed = (self.serial, TransactionState::Ended(Decision::Commit));
            let is_committed = row.is_some_and(|row| (row.serial, row.state) == committed);
            self.progress = Progress::Ended(if is_committed { Outcome::Committed } else { Outcome::Stopped });
        }
    }

    /// Takes it as certain that no commit is on its way any more.
    pub(super) fn end_doubt(&mut self) {
        self.key_has_changed(None);
    }

    /// Tells the order what has become of them. `staged` is the transaction that has a stage now.
    pub(super) async fn settle(&mut self, backend: &Rc<Backend>, staged: Option<Serial>) -> Result<(), Refusal> {
        let is_staged = staged == Some(self.serial);
        let outcome = match self.progress {
            Progress::InDoubt(_) => return Ok(()),
            Progress::Unsent if is_staged || self.keys.is_empty() => return Ok(()),
            Progress::Ended(Outcome::Stopped) if is_staged => Outcome::Stopped,
            Progress::Ended(Outcome::Committed) => Outcome::Committed,
            Progress::Unsent | Progress::Ended(_) => Outcome::Dropped,
        };
        let (id, keys) = (self.id.clone(), Vec::from_iter(self.keys.iter().cloned()));
        with_order(backend, id.tenant, move |order| order.settle(&id, keys, outcome)).await?;
        self.progress = Progress::Unsent;
        if outcome != Outcome::Stopped {
            self.keys.clear();
        }
        Ok(())
    }
}
