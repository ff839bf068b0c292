//! Finds the topics of the subscriptions that a coordinator asks about.
//!
//! It runs for a member's request, on the shard of its connection and with its credential. So a group only learns of
//! topics that a member may describe, and its coordinator never waits for them. Those count as used from then on.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, TryStreamExt};
use queen_auth::{Access, Operation, Resource, ResourceType};
use queen_coop as coop;
use queen_kafka::{
    group::consumer::{Found, Lookup, Pattern, TOPICS_MAX, TopicShape},
    topic::{TopicRef, check_name, topic_id, width},
};
use queen_model::kafka::request::TopicRow;
use queen_runtime as rt;
use queen_wire::kafka::ErrorCode;

use super::{UNAVAILABLE, refusal_code};
use crate::kafka::{
    Authority, Host, Kafka,
    checklist::{Checklist, Right},
    pacing,
    storage::{Credential, Refusal},
    topics::Freshness,
    unknown_topics::UnknownTopics,
};

/// How many topics are read at the same time.
const CONCURRENT_READS: usize = 32;

/// How long a lookup may take. If the group can do without it, it may only take a third of a session.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Who decides about the member's rights, and the checklist of its request.
type Rights<'a> = (&'a Authority, &'a Checklist);

const TOPICS: Right<'static> = Right::List(ResourceType::Topic);

async fn may_describe<'n>(
    (authority, checklist): Rights<'_>,
    names: impl Iterator<Item = &'n str>,
) -> Result<Vec<bool>, Refusal> {
    checklist.note(TOPICS, false);
    authority.allows_each(Access::ReadWrite, Operation::Describe, names.map(Resource::Topic)).await
}

impl<H: Host> Kafka<H> {
    /// The topics of these subscriptions. If the group has known them before, a failure only leaves it with those.
    pub(super) async fn look_up(
        &self,
        credential: &Credential,
        rights: Rights<'_>,
        lookups: &[Lookup],
    ) -> Result<Found, ErrorCode> {
        let is_needed = lookups.iter().any(|lookup| lookup.is_first);
        let session = Duration::from_millis(self.config.consumer_groups.session_timeout_ms);
        let (freshness, timeout) = if is_needed {
            (Freshness::Confirmed, LOOKUP_TIMEOUT)
        } else {
            (Freshness::Cached, LOOKUP_TIMEOUT.min(session / 3))
        };
        match rt::timeout(timeout, self.find_all(credential, rights, lookups, freshness)).await {
            Some(Ok(found)) => Ok(found),
            _ if !is_needed => Ok(Found::new()),
            Some(Err(refusal)) => Err(refusal_code(refusal)),
            None => Err(UNAVAILABLE),
        }
    }

    async fn find_all(
        &self,
        credential: &Credential,
        rights @ (_, checklist): Rights<'_>,
        lookups: &[Lookup],
        freshness: Freshness,
    ) -> Result<Found, Refusal> {
        let (mut found, mut named) = (Found::new(), HashMap::<Arc<str>, Option<TopicShape>>::new());
        let unknown = &UnknownTopics::default();
        for Lookup { subscription, is_first } in lookups {
            checklist.expect(TOPICS);
            let are_allowed = may_describe(rights, subscription.names.iter().map(|name| &**name)).await?;
            // A member that has lost a right must not take the topic from the others with its subscription.
            if !is_first && are_allowed.contains(&false) {
                continue;
            }
            let allowed = subscription.names.iter().zip(are_allowed).filter_map(|(name, it)| it.then_some(name));
            let unread = Vec::from_iter(allowed.filter(|name| !named.contains_key(*name)));
            checklist.require_filter(ResourceType::Topic)?;
            let reads = pacing::paced(unread).map(|name| async move {
                let find = || self.use_topic(credential, name, freshness);
                let shape = unknown.unless_known(self, credential, &TopicRef::Name(Arc::clone(name)), find).await?;
                Ok::<_, Refusal>((Arc::clone(name), shape))
            });
            named.extend(reads.buffered(CONCURRENT_READS).try_collect::<Vec<_>>().await?);
            let mut topics = Vec::from_iter(subscription.names.iter().filter_map(|name| named.get(name)?.clone()));
            if let Some(pattern) = subscription.regex.as_deref().and_then(|regex| Pattern::new(regex).ok()) {
                let matched = self.find_matching(credential, rights, &pattern).await?;
                topics
                    .extend(matched.into_iter().filter(|topic| subscription.names.binary_search(&topic.name).is_err()));
                topics.sort();
            }
            found.insert(Arc::clone(subscription), topics);
        }
        Ok(found)
    }

    /// The topics that match a pattern, but only one more than a subscription may have.
    async fn find_matching(
        &self,
        credential: &Credential,
        rights @ (_, checklist): Rights<'_>,
        pattern: &Pattern,
    ) -> Result<Vec<TopicShape>, Refusal> {
        let rows = self.topics.list(credential).await?;
        checklist.expect(TOPICS);
        let mut matched = Vec::new();
        let are_allowed = may_describe(rights, rows.iter().map(|row| &*row.queue.name)).await?;
        for (row, _) in
            rows.iter().zip(are_allowed).filter(|(row, is_allowed)| *is_allowed && check_name(&row.queue.name).is_ok())
        {
            let began = Instant::now();
            matched.extend(pattern.matches(&row.queue.name).then_some(row));
            if matched.len() > TOPICS_MAX {
                break;
            }
            // The length of a pattern says little about its cost.
            coop::spend(1 + began.elapsed().as_micros() as usize);
            rt::yield_if_spent().await;
        }
        checklist.require_filter(ResourceType::Topic)?;
        let shapes = pacing::paced(matched).map(|row| async move {
            if row.queue.options.topic.has_fixed_indexing() {
                return Ok(Some(self.shape(row)));
            }
            self.use_topic(credential, &row.queue.name, Freshness::Confirmed).await
        });
        Ok(shapes.buffered(CONCURRENT_READS).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    /// Finds a topic that a member subscribes to, and fixes its indexing.
    async fn use_topic(
        &self,
        credential: &Credential,
        name: &Arc<str>,
        freshness: Freshness,
    ) -> Result<Option<TopicShape>, Refusal> {
        let Some(copy) = self.topics.find(credential, &TopicRef::Name(Arc::clone(name)), freshness).await? else {
            return Ok(None);
        };
        self.topics.store_use(credential, &copy).await;
        Ok(Some(self.shape(&copy.get().row)))
    }

    fn shape(&self, row: &TopicRow) -> TopicShape {
        let width = width(row, self.config.default_partitions);
        TopicShape { name: Arc::clone(&row.queue.name), id: topic_id(&row.queue), width }
    }
}
