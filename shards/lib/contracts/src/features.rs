//! The features of a store: kinds of data that an older broker would misread or damage.
//!
//! A store lists the features that are on. A broker that does not know one of them refuses the store, so a feature is
//! only turned on when no such broker is left. It can be turned off only if the store can get rid of that data.

use std::{
    fmt,
    ops::{BitAnd, BitOr},
};

/// A feature of a store. New ones go to the end: brokers tell each other what they know by a count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Kafka's transactions. Partitions then hold markers, and records that are aborted or still open.
    KafkaTransactions,
    /// Large bodies of segments lie outside their rows: in files beside SQLite, or in tables of their own on PostgreSQL.
    BodiesApart,
    /// Timers. The message of a timer has an id of its own in its record, and deleting a queue removes its timers.
    Timers,
    /// The payloads of queues with `encryptionEnabled` are stored encrypted.
    Encryption,
    /// Kafka's compaction. Segments then lack some of their offsets, and their rows change.
    Compaction,
    /// The log checks the sequence numbers of the batches in a push. An older broker would store them unchecked, and the
    /// producer's next batch would seem to leave a gap.
    FacadeIdempotence,
    /// Declarations of ephemeral queues may have `sla`. An older broker would refuse them with all their other options.
    EphemeralSla,
    /// The embedded store commits to a journal in its files of bodies, which an older broker would not replay. PostgreSQL
    /// has its own.
    Journal,
    /// Declarations of ephemeral queues may have `sharded`, which an older broker would refuse as it does `sla`.
    ShardedQueues,
    /// Users, rules and client quotas. An older broker would serve clients that they refuse.
    Access,
    /// A redrive may be for one group. An older broker would deliver its messages to everybody.
    GroupRedrive,
    /// Timers have headers. An older broker would push them as a part of the payload.
    TimerHeaders,
    /// The queries and the state of streams. An older broker's change of key would leave the state under the old key.
    Streams,
    /// Leases per message, and Kafka's share groups. An older broker would deliver their leased and completed messages again.
    SharedLeases,
    /// `kafkaPartitions` may change until a Kafka client uses the topic. An older broker would not note that use, and would
    /// show the topic's old id.
    KafkaRemapping,
    /// The `sla` of an ephemeral queue may be a target on replies, which an older broker cannot parse.
    ReplySla,
    /// Retries wait outside their cursor's row, spans are stored as changes, groups can be paused, and dead letters can expire. An
    /// older broker would misread such spans, and ignore the rest.
    JobControl,
}

impl Feature {
    /// All features that this broker knows, oldest first.
    pub const ALL: [Self; 17] = [
        Self::KafkaTransactions,
        Self::BodiesApart,
        Self::Timers,
        Self::Encryption,
        Self::Compaction,
        Self::FacadeIdempotence,
        Self::EphemeralSla,
        Self::Journal,
        Self::ShardedQueues,
        Self::Access,
        Self::GroupRedrive,
        Self::TimerHeaders,
        Self::Streams,
        Self::SharedLeases,
        Self::KafkaRemapping,
        Self::ReplySla,
        Self::JobControl,
    ];

    /// Its name in the store, in settings and in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::KafkaTransactions => "kafka-transactions",
            Self::BodiesApart => "bodiesApart",
            Self::Timers => "timers",
            Self::Encryption => "encryption",
            Self::Compaction => "compaction",
            Self::FacadeIdempotence => "facade-idempotence",
            Self::EphemeralSla => "ephemeral-sla",
            Self::Journal => "journal",
            Self::ShardedQueues => "sharded-queues",
            Self::Access => "access",
            Self::GroupRedrive => "group-redrive",
            Self::TimerHeaders => "timer-headers",
            Self::Streams => "streams",
            Self::SharedLeases => "shared-leases",
            Self::KafkaRemapping => "kafka-remapping",
            Self::ReplySla => "reply-sla",
            Self::JobControl => "job-control",
        }
    }

    /// What it allows, for operators.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::KafkaTransactions => "Kafka producers with a transactional.id",
            Self::BodiesApart => "Large writes are stored beside the database's rows, which is faster",
            Self::Timers => "Timers, which push a message later",
            Self::Encryption => "Queues with encryptionEnabled are encrypted, once the broker has a key",
            Self::Compaction => "Topics with cleanup.policy=compact lose the older records of each key",
            Self::FacadeIdempotence => "Idempotent producers behind queen-kafka are stored once and in order",
            Self::EphemeralSla => "Ephemeral queues take the option sla",
            Self::Journal => "With bodiesApart, the embedded store commits to a journal, which is faster",
            Self::ShardedQueues => "Ephemeral queues take the option sharded",
            Self::Access => "Users, rules and client quotas, for brokers with QUEEN_USERS",
            Self::GroupRedrive => "A redrive takes groupOnly",
            Self::TimerHeaders => "Timers keep their headers",
            Self::Streams => "The streams of the published clients",
            Self::SharedLeases => "Queues take the option leaseMode, and Kafka clients get share groups",
            Self::KafkaRemapping => "kafkaPartitions can be changed until a Kafka client uses the topic",
            Self::ReplySla => "The option sla takes targets on the replies to calls",
            Self::JobControl => "Any number of retries can wait, groups can be paused, and dead letters can expire",
        }
    }

    /// Whether it can be turned off again.
    #[must_use]
    pub fn is_reversible(self) -> bool {
        match self {
            Self::KafkaTransactions
            | Self::Timers
            | Self::Encryption
            | Self::Compaction
            | Self::FacadeIdempotence
            | Self::EphemeralSla
            | Self::ShardedQueues
            | Self::Access
            | Self::GroupRedrive
            | Self::TimerHeaders
            | Self::Streams
            | Self::SharedLeases
            | Self::KafkaRemapping
            | Self::ReplySla
            | Self::JobControl => false,
            Self::BodiesApart | Self::Journal => true,
        }
    }

    /// The feature with this name, if this broker knows it.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|feature| feature.name() == name)
    }

    /// Tells an operator how to turn it on.
    #[must_use]
    pub fn remedy(self) -> String {
        let for_good = if self.is_reversible() { "" } else { " for good" };
        format!(
            "once every broker is upgraded, turn it on{for_good} with: curl -X PUT \
             http://BROKER:PORT/api/v1/system/features -d '{{\"enable\":[\"{}\"]}}'",
            self.name()
        )
    }
}

/// A set of features, displayed as their names or as `none`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    /// No feature.
    pub const NONE: Self = Self(0);
    /// All that this broker knows.
    pub const ALL: Self = Self((1 << Feature::ALL.len()) - 1);

    /// The features with these names.
    ///
    /// # Errors
    /// The names that this broker does not know.
    pub fn of_names<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> Result<Self, UnknownFeatures> {
        let (mut known, mut unknown) = (Self::NONE, Vec::new());
        for name in names {
            match Feature::of_name(name.as_ref()) {
                Some(feature) => known = known | feature.into(),
                None => unknown.push(name.as_ref().to_owned()),
            }
        }
        if unknown.is_empty() { Ok(known) } else { Err(UnknownFeatures(unknown)) }
    }

    /// Whether it has this feature.
    #[must_use]
    pub fn contains(self, feature: Feature) -> bool {
        self.0 & Self::from(feature).0 != 0
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self == Self::NONE
    }

    /// Those that `other` lacks.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The features, oldest first.
    pub fn iter(self) -> impl Iterator<Item = Feature> {
        Feature::ALL.into_iter().filter(move |&feature| self.contains(feature))
    }

    /// How many of [`Feature::ALL`] a broker has to know to know all of these.
    #[must_use]
    pub const fn level(self) -> u32 {
        u32::BITS - self.0.leading_zeros()
    }
}

impl From<Feature> for Features {
    fn from(feature: Feature) -> Self {
        Self(1 << feature as u32)
    }
}

impl BitOr for Features {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Features {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("none");
        }
        f.write_str(&self.iter().map(Feature::name).collect::<Vec<_>>().join(","))
    }
}

/// Names of features that this broker does not know, displayed in quotes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownFeatures(pub Vec<String>);

impl fmt::Display for UnknownFeatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_feature_is_found_by_its_name_and_has_the_level_of_its_place() {
        for (level, feature) in (1..).zip(Feature::ALL) {
            let found = Features::of_names([feature.name(); 2]).unwrap();
            assert_eq!((found.iter().collect::<Vec<_>>(), found.level()), (vec![feature], level));
            assert!(Features::ALL.contains(feature) && !Features::ALL.without(found).contains(feature));
        }
    }

    #[test]
    fn all_unknown_names_are_reported() {
        let unknown = Features::of_names(["a\n", "kafka-transactions", "b"]).unwrap_err();
        assert_eq!(unknown.to_string(), r#""a\n", "b""#);
    }
}
