//! The answers about the consumer groups of durable queues.

use super::{
    queues::UNFINISHED,
    shape::{
        Entry,
        Kind::{self, Boolean, Count, Is, List, Map, Number, OrNull, Text, Time, Uuid, Word},
        always, maybe, null, shape,
    },
};

const KIND: Entry =
    always("kind", Word(&["group", "queueMode", "kafka"]), "`queueMode` stands for the consumers that name no group.");

const CONFLATION: Entry = always("conflation", Boolean, "Whether it gets only the newest message of each partition.");

pub(super) const PAUSED: Entry = maybe("paused", Is(true), "There while the group is paused on the queue.");

const NAME: Entry = always("consumerGroup", Text, "The group's name.");

const SUCCESS: Entry = always("success", Is(true), "Always true.");

const LISTED_GROUP: Kind = shape(
    "ConsumerGroup",
    "A consumer group on one queue.",
    &[
        always("name", Text, "The group's name."),
        KIND,
        always("queueName", Text, "The queue."),
        always("topics", List(&Text), "The same, as a list of one."),
        always("members", Count, "The number of its Kafka members. For other kinds, `partitionCursors`."),
        always("partitionCursors", Count, "The number of partitions in which it has a cursor."),
        always("partitionsWithLag", Count, "The number of partitions that have messages for it."),
        always("totalLag", Count, "The number of messages that it has yet to consume."),
        UNFINISHED,
        always("maxTimeLag", Count, "The age of the oldest of them in seconds, or 0."),
        always("state", Text, "Kafka's state, or `Lagging` (over 300 s), `Stable`, or `Dead` (has consumed nothing)."),
        maybe(
            "groupType",
            Word(&["classic", "consumer", "share"]),
            "Of a Kafka group: its `group.protocol`, or `share`.",
        ),
        always("storage", Word(&["segments"]), "How messages are stored."),
        CONFLATION,
        PAUSED,
        always(
            "subscriptionMode",
            OrNull(&Text),
            "Where it began: `all`, `new` or `timestamp`. Null if it is not registered.",
        ),
        always("subscriptionTimestamp", OrNull(&Time), "The time from which it reads, or null."),
        always("subscriptionCreatedAt", OrNull(&Time), "When it was registered, or null."),
    ],
);

pub(crate) const GROUPS: Kind = List(&LISTED_GROUP);

const LAGGING_PARTITION: Kind = shape(
    "LaggingPartition",
    "A partition in which a group is far behind.",
    &[
        always("consumer_group", Text, "The group's name."),
        KIND,
        always("queue_name", Text, "The queue."),
        always("partition_name", Text, "The partition's name."),
        always("partition_id", Uuid, "Its id."),
        always("worker_id", OrNull(&Uuid), "The id of the group's lease on it, if there is one."),
        always("offset_lag", Count, "The number of messages that the group has yet to consume."),
        always("time_lag_seconds", Count, "The age of the oldest of them."),
        always("lag_hours", Number, "The same in hours."),
        always("oldest_unconsumed_at", OrNull(&Time), "When that message was stored, if that is known."),
        null("last_consumed_at"),
        PAUSED,
    ],
);

pub(crate) const LAGGING: Kind = List(&LAGGING_PARTITION);

const POSITION: Kind = shape(
    "GroupPartition",
    "A consumer group in one partition.",
    &[
        always("partition", Text, "The partition's name."),
        always("workerId", OrNull(&Uuid), "The id of the group's lease on it, if there is one."),
        always("totalConsumed", Count, "The number of messages that its cursor has passed."),
        always("offsetLag", Count, "The number of messages that it has yet to consume."),
        always("timeLagSeconds", Count, "The age of the oldest of them, or 0."),
        always("leaseActive", Boolean, "Whether the lease is in force."),
        null("lastConsumedAt"),
        UNFINISHED,
        maybe("delayedUntil", Time, "There while the partition waits for the retry of a message."),
    ],
);

const IN_QUEUE: Kind = shape(
    "GroupInQueue",
    "A consumer group in the partitions of one queue. The answer has one under each queue's name.",
    &[
        KIND,
        maybe("members", Count, "Of a Kafka group: the number of its members."),
        maybe("state", Text, "Of a Kafka group: its state."),
        CONFLATION,
        PAUSED,
        always("partitions", List(&POSITION), "The partitions."),
    ],
);

pub(crate) const GROUP: Kind = Map(&IN_QUEUE);

pub(crate) const DELETED: Kind = shape(
    "GroupDeleted",
    "The result of deleting a consumer group.",
    &[
        SUCCESS,
        NAME,
        maybe("queueName", Text, "The queue, if the path has one."),
        always("deletedPartitions", Count, "The number of cursors that were deleted."),
        always("metadataDeleted", Boolean, "Whether its registration was deleted."),
    ],
);

pub(crate) const MOVED: Kind = shape(
    "GroupMoved",
    "The result of a seek.",
    &[
        SUCCESS,
        NAME,
        always("queueName", Text, "The queue."),
        maybe("partitionsUpdated", Count, "Of a seek in a queue: the number of cursors that were moved."),
        maybe("partitionName", Text, "Of a seek in a partition: its name."),
        maybe("updated", Boolean, "Of a seek in a partition: whether the cursor was moved."),
        always("seekToEnd", Boolean, "Whether the seek was to the end."),
        always("targetTimestamp", OrNull(&Time), "The time of a seek by time, or null."),
    ],
);

pub(crate) const PAUSE_SET: Kind = shape(
    "GroupPauseSet",
    "The result of pausing or resuming a consumer group.",
    &[SUCCESS, NAME, always("queueName", Text, "The queue."), always("paused", Boolean, "Whether it is paused now.")],
);

pub(crate) const SUBSCRIBED: Kind = shape(
    "GroupSubscribed",
    "The result of setting where a group starts.",
    &[
        SUCCESS,
        NAME,
        always("newTimestamp", Text, "The time, as the request has it."),
        always("rowsUpdated", Count, "The number of queues on which it was set."),
    ],
);
