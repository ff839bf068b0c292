//! Answers requests for a topic that come with a [tag](queen_model::kafka::topic_tag) instead of a version.

use queen_model::kafka::{
    request::{Head, TopicRequest, TopicWait, Watermarks},
    topic_json::{HeadJson, QueueJson, TopicChanges, View},
    topic_tag::{TaggedTopicRequest, TopicTag},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{TopicOp, TopicView, Topics};
use crate::rows::Cache;

/// Digests of a view's partitions, which do not depend on the order of their changes.
#[derive(Debug, Default)]
pub(super) struct Digests {
    partitions: u64,
    watermarks: u64,
}

impl Digests {
    /// Adds a head, or removes one that was added.
    pub(super) fn toggle(&mut self, head: &Head) {
        let Watermarks { log_start, high, stable } = head.watermarks;
        let partition = xxh3_64(&head.id.0);
        let fields = [partition, log_start, high, stable, head.epochs.current().unsigned_abs().into()];
        self.partitions ^= partition;
        self.watermarks ^= xxh3_64(fields.map(u64::to_le_bytes).as_flattened());
    }
}

impl TopicView {
    /// What a client with this tag lacks. `None` if that is nothing that it waits for, unless its wait is over.
    pub(super) fn changes(&self, since: Option<TopicTag>, wait: TopicWait, is_over: bool) -> Option<TopicChanges> {
        let queue = QueueJson::from(&self.row);
        let options = xxh3_64(&serde_json::to_vec(&queue).expect("it has no map with other keys than strings"));
        let (metadata, watermarks) = (options ^ self.digests.partitions, self.digests.watermarks);
        let has_metadata = since.is_some_and(|since| since.metadata == metadata);
        let has_all = has_metadata && since.is_some_and(|since| since.watermarks == watermarks);
        if !is_over && (has_all || has_metadata && wait == TopicWait::Metadata) {
            return None;
        }
        let version = self.version - self.first_version;
        let seen = match since {
            _ if has_all => Some(version),
            Some(since) if since.origin == self.origin && since.version <= version => Some(since.version),
            _ => None,
        };
        let changed = self.heads.range(seen.map_or(0, |seen| self.first_version + seen + 1)..);
        Some(TopicChanges {
            view: View::Topic,
            queue,
            tag: TopicTag { origin: self.origin, version, metadata, watermarks }.to_string(),
            complete: seen.is_none(),
            partitions: changed.map(|(_, head)| HeadJson::new(head, self.name_of(head.index))).collect(),
        })
    }

    fn name_of(&self, index: u32) -> String {
        self.ranks.as_ref().map_or_else(|| index.to_string(), |ranks| ranks.partitions[index as usize].1.to_string())
    }
}

/// How a request says what its sender knows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Known {
    /// By [`TopicRequest::seen`].
    Version,
    /// By a tag, unless it knows nothing.
    Tag(Option<TopicTag>),
}

impl Topics {
    pub(crate) fn tagged_topic_op(&self, request: TaggedTopicRequest, cache: &Cache, mono_us: u64) -> TopicOp {
        let TaggedTopicRequest { tenant, name, since, wait, max_wait_ms } = request;
        let view = cache.queue(tenant, &name).and_then(|queue| self.views.get(&queue));
        // The broker that has made any other tag may know more than this one. The answer must not go back behind it.
        let is_watch = max_wait_ms > 0 && view.zip(since).is_some_and(|(view, since)| view.origin == since.origin);
        let wait = if max_wait_ms == 0 { TopicWait::Refresh } else { wait };
        TopicOp {
            request: TopicRequest { tenant, name, seen: 0, wait },
            known: Known::Tag(since),
            until_us: mono_us + max_wait_ms * 1000,
            refreshed: is_watch,
            needs_new_partitions: !is_watch,
        }
    }
}
