//! Finds the groups that have not been written for a while. A coordinator writes its group several times a minute.
//!
//! No client is at hand, so this sees only the tenant of the process's own token.

use std::{collections::HashMap, rc::Rc, time::Duration};

use queen_listener::kafka::{
    storage::{Credential, Refusal},
    unix_ms,
};
use queen_model::kafka::{
    facade_keys::{self, GROUPS_PREFIX, Group},
    groups::GroupId,
};
use serde::de::IgnoredAny;

use super::read;
use crate::{
    Backend, access, keys,
    queen::{Call, escaped},
    transactions,
};

pub(crate) async fn idle_groups(
    backend: &Rc<Backend>,
    after: Option<GroupId>,
    with_offsets: Option<Duration>,
    without_offsets: Duration,
) -> Result<Vec<GroupId>, Refusal> {
    let (credential, mut idle) = (Credential::PROCESS, Vec::new());
    if backend.config.kafka.has_sasl() && !backend.config.queen.has_token() {
        return Ok(idle);
    }
    let mut after = after.map(|group| facade_keys::group_key(&group.name));
    loop {
        let page = keys::page(backend, &credential, GROUPS_PREFIX, after.as_deref()).await?;
        let now_us = unix_ms() * 1000;
        let aged = page.rows.iter().filter_map(|row| {
            let age = Duration::from_micros(u64::try_from(now_us - row.updated_us).ok()?);
            let is_overdue = with_offsets.is_some_and(|kept| age > kept);
            (is_overdue || age > without_offsets).then_some((Group::read(&row.key, row.json())?.name, is_overdue))
        });
        let aged = Vec::from_iter(aged);
        let prefixes = Vec::from_iter(aged.iter().map(|(name, _)| facade_keys::group_offsets_prefix(name)));
        let have_offsets = keys::are_used(backend, &credential, &prefixes).await?;
        let due =
            aged.into_iter().zip(have_offsets).filter(|((_, is_overdue), has_offsets)| *is_overdue || !has_offsets);
        for group in due.map(|((name, _), _)| GroupId { tenant: credential.tenant, name }) {
            if transactions::staged_keys(backend, &group).await?.is_empty() && !pops_elsewhere(backend, &group).await? {
                idle.push(group);
            }
        }
        // A group might seem to have no offsets only because they are hidden.
        if !idle.is_empty() && !access::sees_all_topics(backend, &credential).await? {
            backend.queen.warn("unused Kafka groups do not expire", "QUEEN_TOKEN needs Describe on every topic");
            return Ok(Vec::new());
        }
        after = page.next;
        if after.is_none() || !idle.is_empty() {
            return Ok(idle);
        }
    }
}

/// Whether a group has cursors in a queue that its offsets do not show. Pops of single partitions leave such cursors, because
/// they do not register the group.
async fn pops_elsewhere(backend: &Rc<Backend>, group: &GroupId) -> Result<bool, Refusal> {
    let (credential, path) = (Credential::PROCESS, format!("/api/v1/consumer-groups/{}", escaped(&group.name)));
    let answer = backend.queen.call(&credential, Call::get(path)).await?.success()?;
    let mut queues: HashMap<String, IgnoredAny> = answer.long_json().await?;
    for topic in read::counting(backend, &credential, &group.name, None).await? {
        queues.remove(&topic.name);
    }
    Ok(!queues.is_empty())
}
