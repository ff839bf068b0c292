//! The answers of the routes of streams.

use super::{
    consuming::{HASHED_PARTITION, HIDDEN_WARNING},
    shape::{
        Entry,
        Kind::{self, Any, Boolean, Count, Either, Is, List, Object, OrNull, Text, Time, Uuid, Word},
        always, shape,
    },
};

const SUCCESS: Entry = always("success", Is(true), "Always true.");

const UNSUCCESSFUL: Kind = shape(
    "StreamRefusal",
    "A valid request of a stream that has had no effect.",
    &[
        always("success", Is(false), "Always false."),
        always(
            "reason",
            Word(&[
                "unknown_query",
                "unknown_partition",
                "bad_lease",
                "ack_rejected",
                "already_flushed",
                "queue_not_found",
                "placement",
            ]),
            "Why, for programs. Only a cycle has another reason than `unknown_query`.",
        ),
        always("error", Text, "The same for people."),
    ],
);

pub(crate) const REGISTERED: Kind = shape(
    "StreamRegistered",
    "A query that is registered.",
    &[
        SUCCESS,
        always("query_id", Uuid, "Its id. It stays the same until the query is deleted."),
        always("name", Text, "Its name."),
        always("config_hash", Text, "Its hash."),
        always("fresh", Boolean, "Whether this request has created it."),
        always("reset", Boolean, "Whether this request has deleted its state."),
    ],
);

pub(crate) const DELETED: Kind = shape(
    "StreamDeleted",
    "A query that is gone, with its state.",
    &[SUCCESS, always("name", Text, "Its name."), always("deleted", Boolean, "Whether it existed.")],
);

const ROW: Kind = shape(
    "StreamStateRow",
    "A row of state.",
    &[
        always("key", Text, "Its key."),
        always("value", Any, "Its value, exactly as it was sent."),
        always("updated_at", Time, "When it was written."),
    ],
);

pub(crate) const STATE: Kind = Either(&[
    shape(
        "StreamState",
        "The state of a query in a partition.",
        &[SUCCESS, always("rows", List(&ROW), "In byte order of their keys.")],
    ),
    UNSUCCESSFUL,
]);

const PUSH_RESULT: Kind = shape(
    "StreamPushResult",
    "What became of one message of a cycle.",
    &[
        always("queueName", Text, "Its queue."),
        always("messageId", Uuid, "Its id. All zeros if the cycle was sent before, and the id is unknown."),
        always("transactionId", Text, "Its `transactionId`, or else its id."),
        always("duplicate", Boolean, "Whether it was stored before."),
        HASHED_PARTITION,
        HIDDEN_WARNING,
    ],
);

const ACK_RESULT: Kind = Object(&[
    SUCCESS,
    always("count", Count, "The ack's `count`, or 0 if its status is not `completed`."),
    always("lease_released", Boolean, "Whether the lease has ended."),
    always("dlq", Is(false), "Always false."),
]);

pub(crate) const CYCLE: Kind = Either(&[
    shape(
        "StreamCycle",
        "A cycle that is committed.",
        &[
            SUCCESS,
            always("query_id", Uuid, "The query."),
            always("partition_id", Uuid, "The partition."),
            always("queueName", Text, "The query's source queue."),
            always("state_ops_applied", Count, "The number of its `state_ops`."),
            always("push_results", List(&PUSH_RESULT), "One for each item that names a queue, in order."),
            always("ack_result", OrNull(&ACK_RESULT), "Null without an ack."),
        ],
    ),
    UNSUCCESSFUL,
]);

const PARTITION: Kind = shape(
    "StreamPartition",
    "A partition in which a query has state.",
    &[
        always("partition_id", Uuid, "Its id."),
        always("partition", Text, "Its name."),
        always("queue", Text, "Its queue."),
        always("updated_at", Time, "When its newest row was written."),
    ],
);

pub(crate) const PARTITIONS: Kind = Either(&[
    shape(
        "StreamPartitions",
        "A page of the partitions in which a query has state.",
        &[
            SUCCESS,
            always("partitions", List(&PARTITION), "By id. There may be none although another page follows."),
            always("next", OrNull(&Uuid), "The `after` of the next page, if there is one."),
        ],
    ),
    UNSUCCESSFUL,
]);

const CLAIM_RESULT: Kind = shape(
    "StreamClaimResult",
    "What a claim has found in a partition.",
    &[
        always("partition_id", Uuid, "Its id."),
        always("partition", Text, "Its name. Empty if it is missing."),
        always(
            "status",
            Word(&["claimed", "busy", "backlog", "missing"]),
            "It has got the lease, it is leased or being written, messages wait in it, or the source queue lacks it.",
        ),
        always("lease_expires_at", OrNull(&Time), "When the lease ends. Null unless it is `claimed`."),
    ],
);

pub(crate) const CLAIM: Kind = Either(&[
    shape(
        "StreamClaim",
        "The results of a claim.",
        &[
            SUCCESS,
            always("lease_id", Uuid, "The lease of all partitions that are `claimed`."),
            always("lease_seconds", Count, "Its duration."),
            always("now_ms", Count, "The store's time, in milliseconds since 1970."),
            always("partitions", List(&CLAIM_RESULT), "One for each partition, in order."),
        ],
    ),
    UNSUCCESSFUL,
]);
