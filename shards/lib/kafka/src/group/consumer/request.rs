//! A ConsumerGroupHeartbeat request that has passed the checks that need no group. It owns its data, so it can cross shards.

use std::sync::Arc;

use queen_model::kafka::groups::GroupType;
use queen_wire::kafka::{ErrorCode, consumer_group_heartbeat::Request};

use super::{AWAY, Assignor, JOINING, Pattern, Subscription, partitions::Partitions};
use crate::{KafkaError, group::MemberRef};

/// From this version on, a member chooses its id.
const OWN_ID_VERSION: i16 = 1;

/// A heartbeat. What is `None` is as the member has said before.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    /// The type of group that the sender expects. It is `consumer` unless the caller changes it.
    pub group_type: GroupType,
    pub(super) member: MemberRef,
    pub(super) epoch: i32,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) rack_id: Option<String>,
    pub(super) rebalance_timeout_ms: Option<i32>,
    pub(super) assignor: Option<Assignor>,
    /// The partitions that it reads.
    pub(super) owned: Option<Partitions>,
    names: Option<Vec<Arc<str>>>,
    /// An empty one ends the subscription by a pattern.
    regex: Option<String>,
}

impl Heartbeat {
    /// The topics that it subscribes to by name.
    #[must_use]
    pub fn topic_names(&self) -> &[Arc<str>] {
        self.names.as_deref().unwrap_or_default()
    }

    /// Checks a request. `entropy` makes the id of a new member in version 0.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn new(
        request: &Request<'_>,
        version: i16,
        client_id: String,
        client_host: String,
        entropy: u128,
    ) -> Result<Self, KafkaError> {
        check(request, version).map_err(|message| KafkaError::new(ErrorCode::INVALID_REQUEST, message))?;
        let assignor = request.server_assignor.map(Assignor::named).transpose()?;
        request.subscribed_topic_regex.map(Pattern::new).transpose()?;
        let member_id = if request.member_id.is_empty() { format!("{entropy:032x}") } else { request.member_id.into() };
        Ok(Self {
            group_type: GroupType::Consumer,
            member: MemberRef { member_id, instance_id: request.instance_id.map(str::to_owned) },
            epoch: request.member_epoch,
            client_id,
            client_host,
            rack_id: request.rack_id.map(str::to_owned),
            rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1),
            assignor,
            owned: request.topic_partitions.as_deref().map(Partitions::from_wire),
            names: request.subscribed_topic_names.as_deref().map(Subscription::sorted_names).transpose()?,
            regex: request.subscribed_topic_regex.map(str::to_owned),
        })
    }

    /// Whether the sender joins, for the first time or after it has given up all its partitions.
    #[must_use]
    pub fn is_join(&self) -> bool {
        self.epoch == JOINING
    }

    /// Whether the sender stays, and says nothing of its subscription.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        self.epoch > JOINING && self.names.is_none() && self.regex.is_none()
    }

    /// Whether it says everything, as a client does that may have missed a response.
    pub(super) fn is_full(&self) -> bool {
        self.rebalance_timeout_ms.is_some() && (self.names.is_some() || self.regex.is_some()) && self.owned.is_some()
    }

    /// The sender's subscription, if it had this one before.
    pub(super) fn subscription(&self, before: Option<&Arc<Subscription>>) -> Arc<Subscription> {
        if let Some(before) = before.filter(|_| self.is_routine()) {
            return Arc::clone(before);
        }
        let names = self.names.as_ref().or(before.map(|before| &before.names));
        let regex = self.regex.as_ref().or(before.and_then(|before| before.regex.as_ref()));
        Arc::new(Subscription {
            names: names.cloned().unwrap_or_default(),
            regex: regex.filter(|regex| !regex.is_empty()).cloned(),
        })
    }
}

/// The fields go by their names in Kafka's schema.
fn check(request: &Request<'_>, version: i16) -> Result<(), &'static str> {
    let is_join = request.member_epoch == JOINING;
    let has_subscription = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let faults = [
        (request.member_id.is_empty() && (version >= OWN_ID_VERSION || !is_join), "MemberId is empty"),
        (request.group_id.is_empty(), "GroupId is empty"),
        (request.instance_id == Some(""), "InstanceId is empty; a member that is not static sends null"),
        (request.rack_id == Some(""), "RackId is empty; a member without a rack sends null"),
        (is_join && request.rebalance_timeout_ms == -1, "A member that joins has to send RebalanceTimeoutMs"),
        (
            is_join && request.topic_partitions.as_ref().is_none_or(|topics| !topics.is_empty()),
            "A member that joins has to send an empty list of TopicPartitions",
        ),
        (is_join && !has_subscription, "A member that joins has to send SubscribedTopicNames or SubscribedTopicRegex"),
        (request.member_epoch == AWAY && request.instance_id.is_none(), "MemberEpoch -2 needs an InstanceId"),
        (request.member_epoch < AWAY, "MemberEpoch is below -2"),
    ];
    faults.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, message)| Err(message))
}
