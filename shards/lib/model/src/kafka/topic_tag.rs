//! Tags, with which HTTP's clients say what they know of a topic.
//!
//! Behind a load balancer, each request of a client may reach another broker, and versions only mean something to the broker
//! that has counted them. So a tag also has digests of the topic, by which any broker can tell whether there is news.

use std::{fmt, sync::Arc};

use queen_ids::TenantId;

use super::request::TopicWait;

/// A request for a topic, as far as it differs from what a tag stands for.
#[derive(Clone, Debug)]
pub struct TaggedTopicRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue.
    pub name: Arc<str>,
    /// The tag of the last answer that the client has.
    pub since: Option<TopicTag>,
    /// What ends the wait.
    pub wait: TopicWait,
    /// The longest wait in milliseconds. With 0, the answer shows everything that any broker had done.
    pub max_wait_ms: u64,
}

/// Stands for a topic at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicTag {
    /// Identifies the copy of the topic, in one broker, that has counted `version`.
    pub origin: u64,
    /// The version of that copy.
    pub version: u64,
    /// A digest of the queue, and of which partitions it has.
    pub metadata: u64,
    /// A digest of their watermarks and epochs.
    pub watermarks: u64,
}

impl TopicTag {
    /// Reads the text that [`Display`](fmt::Display) writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || parts.next().flatten();
        let tag = Self { origin: next()?, version: next()?, metadata: next()?, watermarks: next()? };
        parts.next().is_none().then_some(tag)
    }
}

impl fmt::Display for TopicTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}-{:x}", self.origin, self.version, self.metadata, self.watermarks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_of_a_tag_is_read_as_one() {
        let tag = TopicTag { origin: u64::MAX, version: 0, metadata: 17, watermarks: 3 };
        assert_eq!(TopicTag::parse(&tag.to_string()), Some(tag));
        for text in ["", "1-2-3", "1-2-3-4-5", "1-2-3-4-", "1-2-x-4", "1-2-3-10000000000000000"] {
            assert_eq!(TopicTag::parse(text), None, "{text}");
        }
    }
}
