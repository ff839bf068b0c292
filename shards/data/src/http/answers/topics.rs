//! The answers that show durable queues as logs with offsets: fetches, and what Kafka's clients see.

use super::{
    consuming::PLAIN_RECORD,
    queues::{ID_AND_NAMES, KAFKA_PAYLOAD, RETENTION, TOPIC_OPTIONS},
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Any, Boolean, Count, Either, Integer, Is, List, Map, Object, OrNull, Text, Time, Uuid, Word},
        always, maybe, shape,
    },
};

const LOG_START: Entry = always("logStartOffset", Count, "The offset of the oldest message that is kept.");

const OPTIONS: Kind = shape(
    "TopicOptions",
    "The options that Kafka's clients can see or change. `ifOptions` has this form.",
    &[
        AllOf(TOPIC_OPTIONS),
        maybe("kafkaUsed", Is(false), "There if `kafkaPartitions` is set, and can still be changed."),
        maybe(
            "kafkaRemappings",
            Count,
            "If not 0: how often that has changed, each time with a new topic id and epoch.",
        ),
        KAFKA_PAYLOAD,
        AllOf(RETENTION),
        always("retentionBytes", Integer, "The size limit of each partition; 0 is none."),
    ],
);

const QUEUE_MEMBERS: &[Entry] = &[
    AllOf(ID_AND_NAMES),
    always("retentionMs", Integer, "The age at which messages are removed, or -1."),
    always("fromEarlierRelease", Boolean, "Whether a release that stored no widths has last configured it."),
    always("options", OPTIONS, "Its options."),
];

const QUEUE: Kind = shape("TopicQueue", "What Kafka's clients need of a queue.", QUEUE_MEMBERS);

const LISTED_TOPIC: Kind = shape(
    "Topic",
    "A queue in the list of topics.",
    &[
        AllOf(QUEUE_MEMBERS),
        always("partitions", Count, "The number of its partitions."),
        always("indexes", Count, "One more than the highest index among its partitions, or 0."),
        maybe("leaderEpochs", Map(&Count), "The leader epochs that are not 0, by index, if there are any."),
    ],
);

pub(super) const TOPICS: Kind = shape(
    "TopicList",
    "The queues with `view=topic`.",
    &[
        always("view", Word(&["topic"]), "The view."),
        always("queues", List(&LISTED_TOPIC), "Sorted by name."),
        maybe("users", Boolean, "True on a broker with users, and missing otherwise."),
    ],
);

const EPOCH: Kind = shape(
    "LeaderEpoch",
    "The start of a leader epoch. One begins where the store may have lost messages.",
    &[
        always("epoch", Count, "Its number."),
        always("offset", Count, "Its first offset."),
        always("since_us", Integer, "When it began, in microseconds since 1970."),
        maybe("restart_us", Integer, "The time of the last restart that began an epoch, if one has."),
    ],
);

const PARTITION: Kind = shape(
    "TopicPartition",
    "A partition as Kafka's clients see it.",
    &[
        always("index", Count, "Its index."),
        always("name", Text, "Its name."),
        always("id", Uuid, "Its id."),
        LOG_START,
        always("lastStableOffset", Count, "The first offset of an open transaction, or else the end."),
        always("logEndOffset", Count, "The offset of the next message."),
        maybe("epochs", List(&EPOCH), "Its leader epochs after 0, if it has any."),
    ],
);

pub(super) const TOPIC: Kind = shape(
    "TopicChanges",
    "A queue with `view=topic`, or what the `watch` of a fetch has seen.",
    &[
        always("view", Word(&["topic"]), "The view."),
        always("queue", QUEUE, "The queue."),
        always("tag", Text, "The `since` of the next request."),
        always("complete", Boolean, "Whether `partitions` has all, and not only those that have changed."),
        always("partitions", List(&PARTITION), "The partitions that are stored."),
    ],
);

const PARTITION_SIZE: Kind = shape(
    "PartitionSize",
    "The stored size of a partition.",
    &[always("name", Text, "Its name."), always("retainedBytes", Count, "The size of its segments.")],
);

pub(super) const PARTITION_SIZES: Kind = shape(
    "PartitionSizes",
    "A queue with `view=bytes`.",
    &[
        always("view", Word(&["bytes"]), "The view."),
        always("partitions", List(&PARTITION_SIZE), "In the order of their creation."),
    ],
);

const OFFSET: Kind = shape(
    "CommittedOffset",
    "A group's offset in one partition.",
    &[
        always("index", Count, "The partition's index."),
        always("offset", Integer, "The next offset to read. Some clients commit negative ones."),
        always("leaderEpoch", Integer, "The leader epoch of the last record that was read, or -1."),
        always("metadata", Text, "The client's own text."),
        always("hasCursor", Boolean, "Whether the broker has a cursor, and not only a facade's key."),
    ],
);

const TOPIC_OFFSETS: Kind = shape(
    "TopicOffsets",
    "A group's offsets in one queue.",
    &[
        always("id", Uuid, "The queue's id."),
        always("name", Text, "Its name."),
        always("offsets", List(&OFFSET), "Sorted by index."),
        maybe("hasOtherCursors", Boolean, "True if the group also reads partitions that have no index, over HTTP."),
    ],
);

pub(super) const GROUP_OFFSETS: Kind = shape(
    "GroupOffsets",
    "The queues with `view=offsets`.",
    &[
        always("view", Word(&["offsets"]), "The view."),
        always("queues", List(&TOPIC_OFFSETS), "The queues in which the group has an offset, sorted by name."),
    ],
);

const GROUP: Kind = shape(
    "KafkaGroup",
    "A consumer group as Kafka's clients see it.",
    &[
        always("name", Text, "Its name."),
        always("state", Text, "Its state in Kafka's words, such as `Empty` or `Stable`."),
        always("members", Count, "The number of its members."),
        always("generation", Integer, "Its generation."),
        always("protocolType", Text, "Its protocol type, such as `consumer`."),
        always("groupType", Word(&["classic", "consumer"]), "The `group.protocol` by which it is coordinated."),
    ],
);

pub(super) const GROUPS: Kind = shape(
    "KafkaGroupList",
    "The groups, with `view=groups`.",
    &[always("view", Word(&["groups"]), "The view."), always("groups", List(&GROUP), "Sorted by name.")],
);

const RECORD: Kind = shape(
    "FetchedRecord",
    "A message that a fetch has read.",
    &[
        always("offset", Count, "Its offset."),
        always("transactionId", Text, "The `transactionId` of its push, or else its id."),
        always("payload", Any, "Its payload."),
        AllOf(PLAIN_RECORD),
        always("ts", Time, "When it was stored."),
    ],
);

const FETCH_ERROR: Kind = Word(&["UNKNOWN_TOPIC_OR_PARTITION", "OFFSET_OUT_OF_RANGE", "CORRUPT_MESSAGE"]);

const ENTRY: Kind = shape(
    "FetchedEntry",
    "What a fetch has found in one partition.",
    &[
        always("queue", Text, "As in the request."),
        always("partition", Text, "The partition's name."),
        always("records", List(&RECORD), "The messages, in order. Empty in a search by time."),
        always("highWatermark", Count, "The offset after the last message that can be read."),
        LOG_START,
        maybe("nextOffset", Count, "With `positions`: where the next fetch goes on."),
        maybe(
            "lastStableOffset",
            Count,
            "With `positions` or by time: where the first open transaction begins, or the end.",
        ),
        maybe("logEndOffset", Count, "With `positions` or by time: the offset of the next message."),
        maybe(
            "found",
            OrNull(&Object(&[
                always("offset", Count, "The message's offset."),
                always("timestamp", Integer, "Its time in milliseconds since 1970."),
            ])),
            "The result of a search by time. Null if there is no such message.",
        ),
        maybe("error", FETCH_ERROR, "What is wrong with this entry, if anything."),
    ],
);

const ENTRIES: Kind = shape(
    "Fetched",
    "The result of a fetch with `entries`.",
    &[always("entries", List(&ENTRY), "One for each of the request, in order.")],
);

pub(crate) const FETCHED: Kind = Either(&[ENTRIES, TOPIC]);

const LOG_START_RESULT: Kind = shape(
    "LogStart",
    "Where a partition starts now.",
    &[
        maybe("partition", Text, "Its name, if the request has that."),
        maybe("partitionId", Uuid, "Its id, if the request has that."),
        maybe("logStartOffset", Count, "The offset of the oldest message that is kept. Missing if it is unknown."),
        maybe("previousLogStartOffset", Count, "The same before this request."),
        maybe(
            "error",
            Word(&["UNKNOWN_TOPIC_OR_PARTITION", "OFFSET_OUT_OF_RANGE"]),
            "What is wrong with this entry, if anything.",
        ),
    ],
);

pub(crate) const LOG_STARTS: Kind = shape(
    "LogStarts",
    "The result of moving the starts of partitions.",
    &[
        always("queue", Text, "The queue's name."),
        always("partitions", List(&LOG_START_RESULT), "One for each of the request, in order."),
    ],
);

const CHANGED_PARTITION: Kind = shape(
    "ChangedPartition",
    "A partition that was written to.",
    &[
        always("name", Text, "Its name."),
        always("id", Uuid, "Its id."),
        always("lastOffset", Integer, "The offset of its newest message, or -1 if it has never had one."),
        always("logStart", Count, "The offset of the oldest message that is kept."),
        always("lastWriteAt", Time, "When it was last written to."),
    ],
);

const CHANGED_QUEUE: Kind = shape(
    "ChangedQueue",
    "A page of a queue's partitions that were written to.",
    &[
        always("queue", Text, "The queue's name."),
        maybe("partitions", List(&CHANGED_PARTITION), "The partitions. Missing with an error."),
        maybe("next", OrNull(&Text), "The `after` of the next page, or null. Missing with an error."),
        maybe(
            "error",
            Word(&["UNKNOWN_TOPIC_OR_PARTITION", "BAD_CURSOR"]),
            "What is wrong with this entry, if anything.",
        ),
    ],
);

pub(crate) const CHANGED: Kind = shape(
    "ChangedPartitions",
    "The partitions that were written to since a time.",
    &[
        always("safeTime", Time, "The `since` with which the next call misses no write."),
        always("safeTimeDegraded", Boolean, "Always false."),
        always("entries", List(&CHANGED_QUEUE), "One for each of the request, in order."),
    ],
);
