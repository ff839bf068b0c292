//! The answers for the status pages and charts of the published clients.

use super::{
    messages::PAGINATION,
    queues::{COMMON_OPTIONS, COUNTS, ID_AND_NAMES, IDENTITY, PARTITION_COUNT, PARTITION_MEMBERS, PRIORITY},
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Boolean, Count, Integer, List, Object, Text, Time, Word},
        always, empty, shape, zero,
    },
};

const RANGE: Kind =
    shape("TimeRange", "A span of time.", &[always("from", Time, "Its beginning."), always("to", Time, "Its end.")]);

const SPREAD: Kind = shape(
    "LagSpread",
    "Figures that the published clients expect, and this broker does not keep.",
    &[zero("avg"), zero("min"), zero("max"), zero("median")],
);

const CONSUMED: Entry =
    always("totalConsumed", Count, "The stored messages that are neither pending nor dead letters.");

pub(crate) const OVERVIEW: Kind = shape(
    "Overview",
    "The sums of all durable queues.",
    &[
        always("queues", Count, "The number of queues."),
        PARTITION_COUNT,
        always("namespaces", Count, "The number of namespaces."),
        always("tasks", Count, "The number of tasks."),
        always("messages", COUNTS, "Their messages."),
        always(
            "lag",
            Object(&[always("time", SPREAD, "Not kept."), always("offset", SPREAD, "Not kept.")]),
            "Not kept.",
        ),
        always("throughput", Object(&[zero("ingestedPerSecond"), zero("processedPerSecond")]), "Not kept."),
        zero("statsAge"),
        always("timestamp", Time, "When it was counted."),
    ],
);

const SUMMED_QUEUE: Kind =
    shape("StatusQueue", "A queue in the status.", &[AllOf(ID_AND_NAMES), PARTITION_COUNT, CONSUMED]);

pub(crate) const SUMS: Kind = shape(
    "DurableStatus",
    "The sums of the 1,000 newest durable queues.",
    &[
        always("timeRange", RANGE, "As in the query. It selects nothing."),
        always("bucketMinutes", Count, "Always 1."),
        zero("pointCount"),
        zero("statsAge"),
        empty("throughput"),
        empty("workers"),
        always("queues", List(&SUMMED_QUEUE), "The queues, the newest first."),
        always("messages", COUNTS, "Their messages."),
        always(
            "leases",
            Object(&[
                always("active", Count, "The number of leases on partitions."),
                always("partitionsWithLeases", Count, "The same as `active`."),
                always("totalBatchSize", Count, "The number of leased messages."),
            ]),
            "Their leases.",
        ),
        always(
            "deadLetterQueue",
            Object(&[
                always("totalMessages", Count, "The number of dead letters."),
                always("currentMessages", Count, "The same as `totalMessages`."),
                always("affectedPartitions", Count, "The number of partitions that have some."),
            ]),
            "Their dead letters.",
        ),
        always("errors", Object(&[always("dlqMessages", Count, "The number of dead letters.")]), "What has failed."),
    ],
);

const SUMMARY: Kind = shape(
    "QueueSummary",
    "A durable queue with its counts.",
    &[AllOf(IDENTITY), PARTITION_COUNT, always("messages", COUNTS, "Its messages.")],
);

pub(crate) const QUEUES: Kind = shape(
    "QueueSummaryList",
    "A page of durable queues with their counts.",
    &[always("queues", List(&SUMMARY), "The newest first."), PAGINATION],
);

const PARTITION: Kind = shape(
    "PartitionStatus",
    "A partition in the status of its queue.",
    &[
        AllOf(PARTITION_MEMBERS),
        always("lastActivity", Time, "`newestMessage`, or else `createdAt`."),
        always("messages", COUNTS, "The same as `stats`."),
        always("cursor", Object(&[CONSUMED, zero("batchesConsumed")]), "How far it is consumed."),
    ],
);

const CONFIG: Kind = shape(
    "QueueConfig",
    "The options in the status of a queue.",
    &[
        AllOf(COMMON_OPTIONS),
        always("maxQueueSize", Integer, "The option `maxSize`."),
        always("deadLetterQueue", Boolean, "Whether dead letters are kept."),
    ],
);

pub(crate) const QUEUE: Kind = shape(
    "QueueStatus",
    "A durable queue with its options and partitions.",
    &[
        always(
            "queue",
            Object(&[AllOf(IDENTITY), PRIORITY, always("config", CONFIG, "Some of its options.")]),
            "The queue.",
        ),
        always("totals", Object(&[always("messages", COUNTS, "Its messages.")]), "The sums of its partitions."),
        always("partitions", List(&PARTITION), "Its partitions."),
        super::queues::MORE_PARTITIONS,
    ],
);

pub(super) const DB_HEALTHY: Entry = always("dbHealthy", Boolean, "Whether the store can be used.");

pub(crate) const BUFFERS: Kind = shape(
    "BufferStatus",
    "Whether pushes can be stored, and what this broker's spool holds. With tenants, the counts are 0 for all but operators.",
    &[
        always("pending", Count, "The messages that wait for the database."),
        always("failed", Count, "The pushes that were set aside for an operator since the start."),
        DB_HEALTHY,
        zero("worker"),
    ],
);

pub(crate) const REFRESHED: Kind = shape(
    "StatsRefreshed",
    "The result of a refresh, which has nothing to do.",
    &[
        always("engine", Word(&["segments"]), "How messages are stored."),
        zero("queuesUpdated"),
        zero("segPartitions"),
        always("namespaces", Object(&[zero("namespacesUpdated")]), "Nothing is refreshed."),
        always("tasks", Object(&[zero("tasksUpdated")]), "Nothing is refreshed."),
        always("system", Object(&[zero("systemUpdated")]), "Nothing is refreshed."),
        always("refreshedAt", Time, "Now."),
    ],
);

const HOUR: Entry = always("timestamp", Time, "The beginning of the hour.");

const STORED_IN_HOUR: Kind = shape(
    "StoredInHour",
    "What this broker has stored in one hour.",
    &[HOUR, always("messages", Count, "The number of durable messages.")],
);

pub(crate) const STORED_BY_HOUR: Kind = shape(
    "Analytics",
    "The durable messages that this broker has stored, by hour.",
    &[
        always("interval", Word(&["hour"]), "The step."),
        always("from", Time, "The beginning of the first hour."),
        always("to", Time, "The end of the current hour."),
        always("dataPoints", List(&STORED_IN_HOUR), "The oldest first."),
    ],
);

const HOURS: &[Entry] = &[
    always("timeRange", RANGE, "The hours that it covers."),
    always("bucketMinutes", Count, "Always 60."),
    always("pointCount", Count, "The number of points in a series."),
];

const SAMPLE: Kind = shape(
    "SystemSample",
    "What a broker uses now.",
    &[
        HOUR,
        always("sampleCount", Count, "Always 1."),
        always(
            "metrics",
            Object(&[
                always("cpuUserUs", Count, "Processor time in user mode since the start."),
                always("cpuSystemUs", Count, "Processor time in the kernel since the start."),
                always("memoryRssBytes", Count, "Resident memory."),
                always("connections", Count, "The number of open connections."),
                always("requests", Count, "The number of requests since the start."),
            ]),
            "The figures.",
        ),
    ],
);

const REPLICA: Kind = shape(
    "Replica",
    "A broker with what it uses.",
    &[
        always("hostname", Text, "The broker's id."),
        always("port", Count, "The HTTP port in its settings."),
        zero("workerId"),
        always("timeSeries", List(&SAMPLE), "One sample."),
    ],
);

pub(crate) const SYSTEM_METRICS: Kind = shape(
    "SystemMetrics",
    "The memory, processor time and connections of this broker.",
    &[
        AllOf(HOURS),
        always("replicaCount", Count, "Always 1."),
        always("replicas", List(&REPLICA), "This broker alone."),
    ],
);

const WORK: &[Entry] = &[
    always("totalPushRequests", Count, "Durable pushes since the start."),
    always("totalPopRequests", Count, "Durable pops since the start."),
    always("totalAckRequests", Count, "Requests with durable acks since the start."),
    always("totalPushMessages", Count, "Durable messages that were stored since the start."),
    always("totalPopMessages", Count, "Durable messages that were popped since the start."),
    always("totalAckMessages", Count, "Durable acks that were accepted since the start."),
];

const WORKER: Kind =
    shape("Worker", "The work of one data shard.", &[always("workerId", Count, "The shard's number."), AllOf(WORK)]);

const PUSHED_IN_HOUR: Kind = shape(
    "PushedInHour",
    "What was pushed to this broker in one hour.",
    &[HOUR, always("pushMessages", Count, "The number of durable messages.")],
);

pub(crate) const WORKER_METRICS: Kind = shape(
    "WorkerMetrics",
    "The durable requests and messages of this broker.",
    &[
        AllOf(HOURS),
        always("summary", Object(WORK), "The sums of all shards."),
        always("timeSeries", List(&PUSHED_IN_HOUR), "The oldest first."),
        always("workers", List(&WORKER), "The data shards."),
        empty("queues"),
    ],
);
