//! The members of the bodies of streams, for the table of routes.

use super::{
    Field, HEADERS,
    Kind::{Any, Boolean, Integer, Number, Object, Objects, Text, Texts, Word},
    field, required,
};

const QUERY_ID: Field = required("query_id", Text, "The id from its registration.");
const PARTITION_ID: Field = required("partition_id", Text, "The `partitionId` of the partition's messages.");
const GROUP: Field = field("consumer_group", Text, "The consumer group; `streams.` and the query's name by default.");

pub(crate) const STREAM_QUERY: &[Field] = &[
    required("name", Text, "The query's name, of up to 512 bytes. Runners with one name share their state."),
    required("source_queue", Text, "The queue that it consumes."),
    field(
        "sink_queue",
        Text,
        "A queue that the caller must be allowed to write to. It is not stored: each cycle names its own queues.",
    ),
    required("config_hash", Text, "Identifies its operators. Changing it needs `reset`."),
    field("reset", Boolean, "True deletes the query's state. Its consumer group stays where it is."),
];

pub(crate) const STREAM_STATE: &[Field] = &[
    QUERY_ID,
    PARTITION_ID,
    field("keys", Texts, "Only these keys, at most 10,000. An empty array means all."),
    field("key_prefix", Text, "Only keys that begin with this."),
    field("ripe_at_or_before", Number, "Only values whose member `windowEnd` is a number up to this one."),
];

pub(crate) const STREAM_CYCLE: &[Field] = &[
    QUERY_ID,
    PARTITION_ID,
    GROUP,
    field(
        "state_ops",
        Objects(&[
            required("type", Word(&["upsert", "delete"]), "What to do with the row."),
            required("key", Text, "Its key, of up to 2,048 bytes."),
            field("value", Any, "For `upsert`: any JSON value of up to 16 MiB."),
        ]),
        "The changes of the partition's state, in order, at most 50,000.",
    ),
    field(
        "push_items",
        Objects(&[
            field("queue", Text, "The queue's name. An item without one is skipped."),
            field("partition", Text, "The partition's name; `Default` if it is missing or empty."),
            field("payload", Any, "Any JSON value; `{}` by default."),
            field("data", Any, "The same as `payload`."),
            field("transactionId", Text, "A duplicate within `dedupWindowSeconds` is left out."),
            field("messageId", Text, "The `transactionId` of an item without one."),
            HEADERS,
        ]),
        "The messages to push, at most 50,000.",
    ),
    field(
        "ack",
        Object(&[
            required("leaseId", Text, "The lease of a pop or of a claim. It has to be live."),
            field("transactionId", Text, "The last message that was consumed. It has to be among the leased ones."),
            field(
                "status",
                Text,
                "`completed` by default. A failure ends the lease and the messages come again, but the state and the pushes are still committed.",
            ),
            field("count", Integer(0), "How many messages were consumed."),
        ]),
        "The ack of the cycle's input. Without it, the cycle needs no lease.",
    ),
    field(
        "release_lease",
        Boolean,
        "True, the default, completes all leased messages and ends the lease. False keeps it, needs `count`, and \
         completes the messages up to `ack.transactionId`, or else `count` of them.",
    ),
];

pub(crate) const STREAM_PARTITIONS: &[Field] = &[
    QUERY_ID,
    field("untouched_for_ms", Integer(0), "Only partitions whose newest row is at least this old."),
    field("after", Text, "The `next` of the previous page."),
    field("limit", Integer(1), "The maximum number of partitions to look at; 1,000 by default, at most 10,000."),
];

pub(crate) const STREAM_CLAIM: &[Field] = &[
    QUERY_ID,
    required("partition_ids", Texts, "The ids of at most 1,000 partitions of the query's source queue."),
    GROUP,
    field("lease_seconds", Integer(1), "The duration of the lease; 30 by default, at most 600."),
];
