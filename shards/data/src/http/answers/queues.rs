//! The answers about durable queues: their options, and what they hold.

use super::{
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Boolean, Count, Either, Integer, Is, List, Map, Object, OrNull, Text, Time, Uuid, Word},
        always, maybe, null, shape, zero,
    },
    topics,
};

const NAMES: &[Entry] = &[
    always("name", Text, "The queue's name."),
    always("namespace", Text, "Its namespace, which may be empty."),
    always("task", Text, "Its task, which may be empty."),
];

/// What tells a queue from others.
pub(super) const ID_AND_NAMES: &[Entry] =
    &[always("id", Uuid, "The queue's id. A new queue with the same name has another."), AllOf(NAMES)];

pub(super) const IDENTITY: &[Entry] = &[AllOf(ID_AND_NAMES), always("createdAt", Time, "When it was created.")];

pub(super) const TOPIC_OPTIONS: &[Entry] = &[
    maybe(
        "kafkaPartitions",
        Word(&["numbered", "ranked"]),
        "If set: whether Kafka's partition n has the name n or is the n-th.",
    ),
    maybe("kafkaWidth", Count, "If set: the number of partitions for Kafka's clients."),
    maybe("kafkaConfigs", Map(&Text), "Kafka's topic configs that are set, if any."),
];

pub(super) const KAFKA_PAYLOAD: Entry =
    maybe("kafkaPayload", Word(&["plain"]), "There if Kafka's records come over HTTP as their values.");

/// The options that every view of a queue's options has.
pub(super) const COMMON_OPTIONS: &[Entry] = &[
    always("leaseTime", Integer, "Seconds that a message waits for its ack."),
    always("retryLimit", Integer, "How often a message is tried again before it is a dead letter."),
    maybe("leaseMode", Word(&["message"]), "There if each message has a lease of its own."),
    maybe(
        "jobOptions",
        Is(true),
        "There if `retryDelay`, `maxSize` and `priority` take effect without `QUEEN_JOB_OPTIONS`.",
    ),
    maybe("deliveryLimit", Count, "If set: the failures and expired leases that make a dead letter."),
    maybe("retentionBytes", Count, "If set: the size limit of each partition."),
    maybe("deadLetterRetentionSeconds", Count, "If set: the time after which a dead letter is removed."),
    maybe("sla", Text, "The target for its deliveries, if it has one."),
    maybe("directWrites", Is(true), "There if the queue asks for large batches to go straight to object storage."),
    maybe("writeCaching", Is(true), "There if writes are answered before the disk has them."),
    maybe("backoffMs", Count, "If set: the delay after a message's first failure."),
    maybe("backoffFactor", Count, "If set: what each further failure multiplies the delay by."),
    maybe("backoffMaxMs", Count, "If set: the longest delay."),
    maybe("backoffJitterPercent", Count, "If set: the largest share that is taken off a delay."),
    always(
        "retryDelay",
        Integer,
        "With job options: the delay after a failure. It shows 1000 until it is set, and has no effect until then.",
    ),
    always("ttl", Integer, "Stored and shown, without effect."),
];

pub(super) const RETENTION: &[Entry] = &[
    always("retentionEnabled", Boolean, "Whether messages are removed by age."),
    always("retentionSeconds", Integer, "The age at which a message is removed; 0 keeps it."),
    always("completedRetentionSeconds", Integer, "The age at which a consumed message is removed; 0 keeps it."),
];

pub(super) const PRIORITY: Entry =
    always("priority", Integer, "With job options: a pop over several queues takes the higher one first.");

const EFFECTS: &[Entry] = &[
    maybe(
        "ineffectiveOptions",
        Map(&Text),
        "With all options: those that have no effect at this broker, each with the reason. A topic config is named like \
         `kafkaConfigs.flush.ms`.",
    ),
    maybe(
        "defaultOptions",
        Map(&Kind::Any),
        "With all options: those in force that `options` lacks until they are set.",
    ),
];

const OPTIONS: Kind = shape(
    "QueueOptions",
    "The options of a durable queue.",
    &[
        AllOf(COMMON_OPTIONS),
        always("delayedProcessing", Integer, "Seconds until a pushed message can be popped."),
        always("windowBuffer", Integer, "Seconds that messages are gathered before they can be popped."),
        always("minPopWaitTime", Integer, "Milliseconds that a waiting pop gathers messages."),
        always("dedupWindowSeconds", Integer, "How long a `transactionId` is remembered."),
        AllOf(RETENTION),
        always("maxWaitTimeSeconds", Integer, "The age at which a message is removed in any case; 0 keeps it."),
        always("deadLetterQueue", Boolean, "Whether dead letters are kept."),
        always("dlqAfterMaxRetries", Boolean, "The same as `deadLetterQueue`: either keeps them."),
        AllOf(TOPIC_OPTIONS),
        KAFKA_PAYLOAD,
        maybe("kafkaPartitioner", Word(&["hash"]), "There if pushes are hashed onto Kafka's partitions."),
        PRIORITY,
        always("maxSize", Integer, "With job options: the most pending messages; 0 is no limit."),
        always("encryptionEnabled", Boolean, "Whether payloads are stored encrypted, if the broker has a key."),
        always("retentionSinkHold", Boolean, "Stored and shown, without effect."),
        always("retentionSinkHoldMaxSeconds", Integer, "Stored and shown, without effect."),
    ],
);

pub(crate) const CONFIGURED: Kind = shape(
    "QueueConfigured",
    "The result of creating or changing a durable queue.",
    &[
        always("configured", Is(true), "Always true."),
        always("queueId", Uuid, "The queue's id."),
        always("queue", Text, "Its name."),
        always("namespace", Text, "Its namespace, which may be empty."),
        always("task", Text, "Its task, which may be empty."),
        null("partitionId"),
        always("storage", Word(&["segments"]), "How messages are stored."),
        always("options", OPTIONS, "All its options."),
        AllOf(EFFECTS),
        maybe(
            "encryptionActive",
            Boolean,
            "With `encryptionEnabled`: whether the broker has a key, and the store the feature `encryption`.",
        ),
    ],
);

pub(crate) const DELETED: Kind = shape(
    "QueueDeleted",
    "The result of deleting a durable queue.",
    &[
        always("deleted", Boolean, "Whether there was such a queue."),
        always("existed", Boolean, "The same as `deleted`."),
        always("queue", Text, "The queue's name."),
        maybe("message", Text, "Says so if there was none."),
    ],
);

const TOTAL: Entry = always("total", Count, "The messages that are stored.");

const PENDING: Entry = always("pending", Count, "The messages that the slowest group has yet to consume.");

const PROCESSING: Entry = always("processing", Count, "The messages that are leased.");

pub(super) const PARTITION_COUNT: Entry = always("partitions", Count, "The number of partitions.");

const RETAINED_BYTES: Entry = always("retainedBytes", Count, "The stored size of its messages, after compression.");

pub(super) const UNFINISHED: Entry = maybe(
    "unfinished",
    shape(
        "UnfinishedMessages",
        "Messages that were delivered with leases of their own, and are neither completed nor dead letters.",
        &[
            always("leased", Count, "Those that a consumer holds."),
            always("delayed", Count, "Those that wait for the end of a delay."),
            always("due", Count, "Those that the next pops deliver again."),
            always("fullPartitions", Count, "The partitions that have 2,000 of them, and so deliver only retries."),
        ],
    ),
    "With leases per message: there while some are unfinished.",
);

pub(super) const COUNTS: Kind = shape(
    "MessageCounts",
    "Numbers of messages, by state.",
    &[
        TOTAL,
        PENDING,
        PROCESSING,
        UNFINISHED,
        always("completed", Count, "The stored messages that are neither pending nor dead letters."),
        null("failed"),
        always("deadLetter", Count, "The dead letters."),
    ],
);

const SEGMENTS: Kind = shape(
    "SegmentCounts",
    "How a queue's messages are stored.",
    &[
        always("segments", Count, "The number of segments."),
        always("messages", Count, "The number of messages in them."),
    ],
);

pub(super) const PARTITION_MEMBERS: &[Entry] = &[
    always("id", Uuid, "The partition's id."),
    always("name", Text, "Its name."),
    always("createdAt", Time, "When it was created."),
    always("oldestMessage", OrNull(&Time), "When its oldest message was stored. Null if it has none."),
    always("newestMessage", OrNull(&Time), "The same for its newest."),
    always("stats", COUNTS, "Its messages."),
];

const PARTITION: Kind = shape("Partition", "A partition of a durable queue.", PARTITION_MEMBERS);

pub(super) const MORE_PARTITIONS: Entry = maybe(
    "more",
    Is(true),
    "There if the list of partitions is too long for one answer, and ends early. The sums include all partitions.",
);

const DETAILS: Kind = shape(
    "QueueDetails",
    "A durable queue with its partitions.",
    &[
        AllOf(IDENTITY),
        AllOf(TOPIC_OPTIONS),
        RETAINED_BYTES,
        always("options", OPTIONS, "All its options."),
        AllOf(EFFECTS),
        always("segments", SEGMENTS, "Its segments."),
        always("totals", COUNTS, "Its messages."),
        always("partitions", List(&PARTITION), "Its partitions."),
        MORE_PARTITIONS,
    ],
);

const WITHOUT_COUNTS: Kind = shape(
    "QueueWithoutCounts",
    "A queue with `view=options`.",
    &[
        always("view", Word(&["options"]), "The view."),
        AllOf(IDENTITY),
        AllOf(TOPIC_OPTIONS),
        maybe("options", OPTIONS, "All its options, if the caller may see them."),
        AllOf(EFFECTS),
    ],
);

pub(crate) const QUEUE: Kind = Either(&[DETAILS, topics::TOPIC, topics::PARTITION_SIZES, WITHOUT_COUNTS]);

const LISTED_QUEUE: Kind = shape(
    "Queue",
    "A durable queue in the list.",
    &[
        AllOf(IDENTITY),
        AllOf(TOPIC_OPTIONS),
        PARTITION_COUNT,
        RETAINED_BYTES,
        always("messages", Object(&[TOTAL, PENDING, PROCESSING]), "The numbers of its messages."),
        maybe("segments", SEGMENTS, "Its segments. Missing with `stats=cached`."),
    ],
);

const LIST: Kind = shape(
    "QueueList",
    "All durable queues.",
    &[
        always("queues", List(&LISTED_QUEUE), "The queues."),
        zero("kvRows"),
        zero("kvBytes"),
        zero("timerRows"),
        zero("timerBytes"),
    ],
);

pub(crate) const QUEUES: Kind = Either(&[LIST, topics::TOPICS, topics::GROUP_OFFSETS, topics::GROUPS]);

const PARTITION_DEPTH: Kind = shape(
    "PartitionDepth",
    "What a group has yet to consume in one partition.",
    &[always("partition", Text, "The partition's name."), always("pending", Count, "The number of messages.")],
);

pub(crate) const DEPTH: Kind = shape(
    "QueueDepth",
    "What a group has yet to consume in a durable queue.",
    &[
        always("queue", Text, "The queue's name."),
        always("group", OrNull(&Text), "The group in the query, if there is one."),
        always("pending", Count, "The number of messages."),
        always("partitionsPending", Count, "The number of partitions that have some."),
        always("conflation", Boolean, "Whether the group gets only the newest message of each partition."),
        always("effectivePending", Count, "The number of messages that it will get."),
        always("partitions", List(&PARTITION_DEPTH), "The partitions that have some."),
        MORE_PARTITIONS,
    ],
);

const SUMS: &[Entry] = &[
    always("queues", Count, "The number of its queues."),
    PARTITION_COUNT,
    always("messages", Object(&[TOTAL, PENDING]), "The numbers of their messages."),
];

const NAMESPACE: Kind = shape(
    "Namespace",
    "The sums of the queues of a namespace.",
    &[always("namespace", Text, "Its name. Empty for the queues without one."), AllOf(SUMS)],
);

pub(crate) const NAMESPACES: Kind =
    shape("NamespaceList", "All namespaces.", &[always("namespaces", List(&NAMESPACE), "Sorted by name.")]);

const TASK: Kind =
    shape("Task", "The sums of the queues of a task.", &[always("task", Text, "Its name."), AllOf(SUMS)]);

pub(crate) const TASKS: Kind = shape("TaskList", "All tasks.", &[always("tasks", List(&TASK), "Sorted by name.")]);

const PARTITION_LAG: Kind = shape(
    "PartitionLag",
    "How far the consumers of a partition are behind.",
    &[
        always("queue", Text, "Its queue."),
        always("partition", Text, "Its name."),
        always("id", Uuid, "Its id."),
        PENDING,
        PROCESSING,
        always("lagSeconds", OrNull(&Count), "The age of the oldest pending message. Null if there is none."),
    ],
);

pub(crate) const PARTITIONS: Kind = shape(
    "PartitionList",
    "Partitions with their lag.",
    &[always("partitions", List(&PARTITION_LAG), "At most `limit` of them.")],
);
