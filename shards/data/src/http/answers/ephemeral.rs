//! The answers of the routes of ephemeral queues.

use super::shape::{
    Entry::{self, AllOf},
    Kind::{self, Any, Boolean, Count, Either, List, Object, OrNull, Text, Time, Word},
    always, maybe, shape,
};

const QUEUE: Entry = always("queue", Text, "The queue's name.");

const TIER: Entry =
    always("tier", Word(&["declared", "implicit"]), "Whether the queue was declared, or made by its first use.");

const NODE_FAILURE: Kind = shape(
    "NodeFailure",
    "A broker of the cluster that has not done its part.",
    &[
        always("node", Text, "Its id."),
        always("error", Text, "What is wrong, for people."),
        always("code", Text, "The same for programs."),
    ],
);

const NOT_TOLD: Entry = maybe("failed", List(&NODE_FAILURE), "The brokers that could not be told, if there are any.");

/// Which brokers the numbers of an answer are from.
const SOURCES: &[Entry] = &[
    maybe("node", Text, "In a cluster, without `cluster=true`: the broker that the numbers are from."),
    maybe("nodes", List(&Text), "With `cluster=true`: the brokers that the sums include."),
    maybe("failed", List(&NODE_FAILURE), "With `cluster=true`: the brokers that the sums lack."),
];

pub(crate) const PUSHED: Kind = shape(
    "EphemeralPushed",
    "The result of an ephemeral push.",
    &[always("pushed", Count, "The number of messages that were added.")],
);

const MESSAGE: Kind = shape(
    "EphemeralMessage",
    "A message of an ephemeral queue.",
    &[
        always("id", Text, "The id of this delivery, for its ack."),
        always("partition", Text, "Its partition."),
        always("attempts", Count, "The number of deliveries to this group, with this one."),
        always("payload", Any, "The JSON value, exactly as it was pushed."),
        maybe("replyTo", Text, "If it is a request: the inbox to push the reply to."),
        maybe("deadlineMs", Count, "If it is a request with a deadline: the milliseconds that are left."),
        maybe("headers", Any, "Its headers, an object of strings, if it has any."),
    ],
);

pub(crate) const POPPED: Kind = shape(
    "EphemeralPopped",
    "The result of an ephemeral pop.",
    &[QUEUE, always("messages", List(&MESSAGE), "The messages. Empty if there are none.")],
);

const ACK_RESULT: Kind = shape(
    "EphemeralAckResult",
    "What became of one ephemeral ack.",
    &[
        always("id", Text, "The id in the ack."),
        always(
            "outcome",
            Word(&["acked", "redelivered", "stale", "unknown", "unavailable"]),
            "`stale`: from before a restart. `unknown`: no such lease. `unavailable`: its broker was not reached.",
        ),
    ],
);

pub(crate) const ACKED: Kind = shape(
    "EphemeralAcked",
    "The results of ephemeral acks.",
    &[always("results", List(&ACK_RESULT), "One for each ack, in order.")],
);

pub(crate) const REPLY: Kind = shape(
    "EphemeralReply",
    "The reply to a request.",
    &[
        always("reply", Any, "The payload of the reply."),
        maybe("headers", Any, "Its headers, an object of strings, if it has any."),
    ],
);

const PART_PUSHED: Kind = shape(
    "ExchangePush",
    "A push of an exchange that has succeeded.",
    &[always("status", Count, "Always 201."), always("pushed", Count, "The number of messages that were added.")],
);

const PART_FAILED: Kind = shape(
    "ExchangeFailure",
    "A part of an exchange that has failed.",
    &[
        always("status", Count, "The HTTP status that it would have had alone."),
        always("error", Text, "What is wrong, for people."),
        always("code", Text, "The same for programs."),
        super::errors::NOT_SENT,
    ],
);

pub(crate) const EXCHANGED: Kind = shape(
    "EphemeralExchanged",
    "The results of an exchange. It has only the parts that the request had.",
    &[
        maybe("results", List(&ACK_RESULT), "One for each ack, in order."),
        maybe("acksError", PART_FAILED, "In place of `results`, if the acks have failed."),
        maybe("pushes", List(&Either(&[PART_PUSHED, PART_FAILED])), "One for each push, in order."),
        maybe("queue", Text, "The queue of the pop."),
        maybe("messages", List(&MESSAGE), "The messages of the pop."),
        maybe("popError", PART_FAILED, "In place of `queue` and `messages`, if the pop has failed."),
    ],
);

const DECLARED_OPTIONS: Kind = shape(
    "EphemeralDeclaredOptions",
    "The options of a declaration, exactly as they were sent.",
    &[
        maybe("maxBytes", OrNull(&Count), "The most payload bytes in the queue."),
        maybe("maxLength", OrNull(&Count), "The most messages in the queue."),
        maybe("policy", OrNull(&POLICY), "What happens to a push that exceeds either."),
        maybe("ttlSeconds", OrNull(&Count), "The age at which a message is dropped."),
        maybe("leaseSeconds", OrNull(&Count), "How long a message waits for its ack."),
        maybe("sla", OrNull(&Text), "The target for its deliveries or replies."),
        maybe("sharded", OrNull(&Boolean), "Whether its partitions are spread over all shards."),
        maybe("retryLimit", OrNull(&Count), "How often a message is delivered before it is dropped."),
        maybe(
            "windowBuffer",
            OrNull(&Object(&[
                maybe("ms", OrNull(&Count), "The longest wait after the first message."),
                maybe("count", OrNull(&Count), "The number of messages that ends the wait."),
            ])),
            "How long a waiting pop gathers messages.",
        ),
    ],
);

const POLICY: Kind = Word(&["reject", "dropOldest"]);

pub(crate) const DECLARED: Kind = shape(
    "EphemeralDeclared",
    "The result of a declaration.",
    &[
        QUEUE,
        always("options", DECLARED_OPTIONS, "Its options."),
        always("updatedAt", Time, "When the declaration was stored."),
        NOT_TOLD,
    ],
);

pub(crate) const RESET: Kind = shape(
    "EphemeralReset",
    "The result of a reset.",
    &[QUEUE, always("dropped", Count, "The number of messages that were dropped.")],
);

pub(crate) const DELETED: Kind = shape(
    "EphemeralDeleted",
    "The result of deleting an ephemeral queue.",
    &[
        QUEUE,
        always("deleted", Boolean, "Whether there was such a queue."),
        always("declared", Boolean, "Whether it had a declaration."),
        NOT_TOLD,
    ],
);

pub(crate) const GROUP_DELETED: Kind = shape(
    "EphemeralGroupDeleted",
    "The result of deleting a group of an ephemeral queue.",
    &[
        QUEUE,
        always("group", Text, "The group's name."),
        always("deleted", Boolean, "Whether there was such a group."),
        always("dropped", Count, "The number of messages that only this group had yet to consume."),
    ],
);

const OPTIONS: Kind = shape(
    "EphemeralOptions",
    "The options that are in force for an ephemeral queue.",
    &[
        always("maxBytes", Count, "The most payload bytes in the queue."),
        always("maxLength", Count, "The most messages in the queue."),
        always("policy", POLICY, "What happens to a push that exceeds either."),
        always("ttlSeconds", Count, "The age at which a message is dropped; 0 keeps it."),
        always("leaseSeconds", Count, "How long a message waits for its ack."),
        maybe("sla", Text, "The target for its deliveries or replies, if it has one."),
        maybe("sharded", Boolean, "True if its partitions are spread over all shards."),
        always("retryLimit", Count, "How often a message is delivered before it is dropped."),
        always(
            "windowBuffer",
            Object(&[
                always("ms", Count, "The longest wait after the first message."),
                always("count", Count, "The number of messages that ends the wait."),
            ]),
            "How long a waiting pop gathers messages. Both are 0 if it does not.",
        ),
    ],
);

const LISTED_QUEUE: Kind = shape(
    "EphemeralQueue",
    "An ephemeral queue in the list.",
    &[
        QUEUE,
        TIER,
        always("depth", Count, "The number of its messages."),
        always("bytes", Count, "Their payload bytes."),
        always("partitions", Count, "The number of its partitions."),
        always("groups", Count, "The number of its consumer groups."),
        always(
            "drops",
            Object(&[
                always("bounds", Count, "For `maxBytes` or `maxLength`."),
                always("ttl", Count, "For their age."),
                always("retry", Count, "After their last delivery."),
            ]),
            "The numbers of messages that it has dropped, by cause.",
        ),
        maybe(
            "options",
            OPTIONS,
            "Its options, with the defaults and the broker's limits. A user needs DescribeConfigs for them.",
        ),
    ],
);

pub(crate) const QUEUES: Kind = shape(
    "EphemeralQueueList",
    "A page of ephemeral queues.",
    &[
        always("queues", List(&LISTED_QUEUE), "The queues, sorted by name."),
        always("count", Count, "The number of queues on this page."),
        always("cellBytes", Count, "The payload bytes of all queues, also of those on other pages."),
        maybe(
            "more",
            Boolean,
            "Whether more queues follow: with `cluster=true`, and if the list is too long for one answer.",
        ),
        AllOf(SOURCES),
    ],
);

const PARTITION_DEPTH: Kind = shape(
    "EphemeralPartitionDepth",
    "What a partition of an ephemeral queue holds.",
    &[
        always("partition", Text, "Its name."),
        always("pending", Count, "The number of its messages."),
        always("bytes", Count, "Their payload bytes."),
    ],
);

const GROUP_DEPTH: Kind = shape(
    "EphemeralGroupDepth",
    "How far a group of an ephemeral queue is behind.",
    &[
        always("group", Text, "Its name."),
        always("pending", Count, "The number of messages that it has yet to consume."),
        always("skipped", Count, "The number of messages that were dropped before it got them."),
    ],
);

pub(crate) const DEPTH: Kind = shape(
    "EphemeralDepth",
    "What an ephemeral queue holds.",
    &[
        QUEUE,
        always("group", OrNull(&Text), "The group in the query, if there is one."),
        TIER,
        always("pending", Count, "The number of messages."),
        always("partitionsPending", Count, "The number of partitions that have some."),
        always("bytes", Count, "Their payload bytes."),
        always("partitions", List(&PARTITION_DEPTH), "The partitions."),
        always("groups", List(&GROUP_DEPTH), "The consumer groups."),
        AllOf(SOURCES),
    ],
);
