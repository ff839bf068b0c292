//! The answers about single messages of durable queues: the messages themselves, dead letters and traces.

use super::{
    consuming::{MESSAGE_MEMBERS, PUSH_RESULT},
    queues::{COMMON_OPTIONS, PRIORITY},
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Any, Boolean, Count, Integer, Is, List, Map, Object, OrNull, Text, Time, Uuid, Word},
        always, maybe, null, shape,
    },
};

const SUCCESS: Entry = always("success", Is(true), "Always true.");

const PAGE_MEMBERS: &[Entry] = &[
    always("limit", Count, "The most rows of this page."),
    always("offset", Count, "The number of rows that were skipped."),
];

pub(super) const PAGINATION: Entry = always("pagination", PAGE, "Which page this is.");

const PAGE: Kind = shape("Pagination", "The place of a page in its list.", PAGE_MEMBERS);

const STATE: Kind = Word(&["pending", "processing", "completed", "dead_letter"]);

const MODE: Kind = shape(
    "ConsumptionMode",
    "Who consumes some messages.",
    &[
        always(
            "type",
            Word(&["none", "queue", "bus", "hybrid"]),
            "Nobody, consumers without a group, named groups, or both.",
        ),
        always("hasQueueMode", Boolean, "Whether there are consumers without a group."),
        always("busGroupsCount", Count, "The number of named groups."),
    ],
);

const STORED_MEMBERS: &[Entry] = &[
    AllOf(MESSAGE_MEMBERS),
    always("payload", Any, "The same as `data`."),
    always("queue", Text, "Its queue."),
    always("queuePath", Text, "The queue and the partition, with a slash between them."),
    always("namespace", Text, "The queue's namespace."),
    always("task", Text, "The queue's task."),
    always("status", STATE, "What has become of it."),
    always("leaseExpiresAt", OrNull(&Time), "When the last lease on it ends. Null if there is none."),
    always("isEncrypted", Boolean, "Whether the store has the message encrypted."),
];

const LISTED_MESSAGE: Kind = shape(
    "ListedMessage",
    "A message in the list.",
    &[
        AllOf(STORED_MEMBERS),
        always("txnHash", Text, "A digest of its `transactionId`, in hexadecimal digits."),
        always("queueStatus", STATE, "The same as `status`."),
        always(
            "busStatus",
            Object(&[
                always("consumedBy", Count, "The number of those that have consumed it."),
                always("totalGroups", Count, "The number of all."),
            ]),
            "How far the named groups are.",
        ),
        always("queuePriority", Integer, "The queue's `priority`."),
        always("payloadAvailable", Boolean, "False if the page had no room for the payload, which is null then."),
        always(
            "segment",
            Object(&[
                always("seq", Count, "The first offset of its segment."),
                always("frameIdx", Count, "Its place in the segment."),
            ]),
            "Where it is stored. The sum of the two is its offset.",
        ),
    ],
);

pub(crate) const MESSAGES: Kind = shape(
    "MessageList",
    "A page of messages.",
    &[
        always("messages", List(&LISTED_MESSAGE), "The newest first."),
        always("mode", MODE, "Who consumes them."),
        always("total", Count, "The number of messages on this page."),
        always("more", Boolean, "Whether there may be more."),
    ],
);

const GROUP_PROGRESS: Kind = shape(
    "MessageInGroup",
    "What became of a message in one group.",
    &[
        always("name", Text, "The group's name."),
        always("group", Text, "The same as `name`."),
        always("consumed", Boolean, "Whether the group has consumed it."),
        always("leaseExpiresAt", OrNull(&Time), "When the group's lease on it ends. Null if there is none."),
    ],
);

pub(crate) const MESSAGE: Kind = shape(
    "MessageDetails",
    "A message, and what became of it.",
    &[
        AllOf(STORED_MEMBERS),
        always("errorMessage", OrNull(&Text), "The error of its dead letter. Null if it has none."),
        always("retryCount", Integer, "The retries before it became a dead letter, or 0."),
        always("mode", MODE, "Who consumes it."),
        always("queueConfig", Object(&[AllOf(COMMON_OPTIONS), PRIORITY]), "Some options of its queue."),
        always("consumerGroups", List(&GROUP_PROGRESS), "The groups of its partition."),
    ],
);

const ADDRESS: &[Entry] = &[
    always("partitionId", Uuid, "The id of the message's partition."),
    always("transactionId", Text, "The message's transaction id."),
];

const LETTER: Kind = shape(
    "DeadLetter",
    "A message that a consumer group has given up.",
    &[
        always("id", Uuid, "The dead letter's own id."),
        AllOf(ADDRESS),
        always("queue", Text, "The message's queue."),
        always("partition", Text, "The name of its partition."),
        always("consumerGroup", Text, "The group. `__QUEUE_MODE__` stands for none."),
        always("errorMessage", Text, "Why it failed."),
        always("retryCount", Integer, "How often it was tried again."),
        always("data", Any, "The message's payload. Null if it cannot be read."),
        maybe("headers", Map(&Text), "The headers that it was pushed with, if any."),
        always("producerSub", OrNull(&Text), "The subject of the token of its push, if there was one."),
        always("failedAt", Time, "When it became a dead letter."),
        always("createdAt", Time, "The same as `failedAt`."),
    ],
);

pub(crate) const LETTERS: Kind = shape(
    "DeadLetterList",
    "A page of dead letters.",
    &[
        always("messages", List(&LETTER), "The newest first."),
        always(
            "pagination",
            Object(&[
                AllOf(PAGE_MEMBERS),
                always("next", OrNull(&Text), "The `after` of the next page. Null on the last."),
            ]),
            "Which page this is.",
        ),
        always("total", Count, "The number of dead letters on this page."),
    ],
);

const REMAINING: Entry = always("remaining", Count, "The number of those that match and are left, up to 10,000.");

pub(crate) const LETTERS_DELETED: Kind = shape(
    "DeadLettersDeleted",
    "The result of deleting dead letters.",
    &[
        always("queue", Text, "Their queue."),
        always("deleted", Count, "The number of dead letters that were deleted."),
        REMAINING,
    ],
);

const LETTER_ERROR: Kind = shape(
    "DeadLetterErrorCount",
    "An error, and how many dead letters have it.",
    &[
        always("errorId", Text, "The first 32 hex digits of the SHA-256 of its whole text."),
        always("error", Text, "Its first 256 bytes."),
        always("truncated", Boolean, "Whether it is longer."),
        always("count", Count, "The number of its dead letters."),
    ],
);

pub(crate) const LETTER_ERRORS: Kind = shape(
    "DeadLetterErrors",
    "A queue's dead letters, counted by error.",
    &[
        always("queue", Text, "The queue."),
        always("counted", Count, "The number of dead letters that this request has counted."),
        always("errors", List(&LETTER_ERROR), "At most 100, the most frequent first."),
        always("other", Count, "The number of counted letters that are not in `errors`."),
        always("exact", Boolean, "False with more than 1,000 different errors. Then each `count` is a lower bound."),
        always("start", Text, "The `after` of a redrive that leaves out what has failed since this count."),
        always("next", OrNull(&Text), "If the counts are partial, the `after` for the rest. Null otherwise."),
    ],
);

pub(crate) const REDRIVEN: Kind = shape(
    "DeadLettersRedriven",
    "The result of putting dead letters back.",
    &[
        always("queue", Text, "The queue that they are from."),
        always("redriven", Count, "The number of dead letters that were put back."),
        REMAINING,
        maybe("warning", Text, "There if Kafka's consumers of the queue do not see the partition of one of them."),
        maybe(
            "next",
            OrNull(&Text),
            "With an error: the `after` of the next request, or null at the end. Until then, `remaining` is at least 1.",
        ),
    ],
);

pub(crate) const LETTER_DELETED: Kind = shape(
    "DeadLetterDeleted",
    "The result of deleting the dead letter of a message.",
    &[SUCCESS, AllOf(ADDRESS), always("message", Text, "What was done, for people.")],
);

pub(crate) const LETTER_RETRIED: Kind = shape(
    "DeadLetterRetried",
    "The result of putting the dead letter of a message back.",
    &[
        SUCCESS,
        always("queue", Text, "Its queue."),
        always("partition", Text, "The name of its partition."),
        always("replayedAs", PUSH_RESULT, "The new message."),
        always("dlqRowRemoved", Is(true), "Always true."),
    ],
);

pub(crate) const TRACE_RECORDED: Kind =
    shape("TraceRecorded", "The result of storing a trace.", &[SUCCESS, always("traceId", Uuid, "The trace's id.")]);

const TRACE_MEMBERS: &[Entry] = &[
    always("id", Uuid, "The trace's id."),
    always("data", Any, "What the consumer has reported."),
    always("event_type", Text, "The type of the event."),
    always("consumer_group", Text, "The group. `__QUEUE_MODE__` stands for none."),
    always("trace_names", List(&Text), "The names under which it can be found."),
    null("worker_id"),
    always("created_at", Time, "When it was stored."),
];

const TRACE: Kind = shape("Trace", "What a consumer has reported about a message.", TRACE_MEMBERS);

const MORE: Entry = maybe("more", Is(true), "There if the page has ended early because of its size.");

pub(crate) const TRACES: Kind = shape(
    "TraceList",
    "A page of the traces of a message.",
    &[always("traces", List(&TRACE), "The oldest first."), MORE],
);

const NAMED_TRACE: Kind = shape(
    "NamedTrace",
    "A trace, with the message that it is about.",
    &[
        AllOf(TRACE_MEMBERS),
        always("transaction_id", Text, "The message's transaction id."),
        always("partition_id", Uuid, "The id of its partition."),
        always("partition_name", OrNull(&Text), "The partition's name. Null if there is no such partition."),
        always("queue_name", OrNull(&Text), "Its queue. Null if there is no such partition."),
        null("message_payload"),
    ],
);

pub(crate) const NAMED_TRACES: Kind = shape(
    "NamedTraceList",
    "A page of the traces with a name.",
    &[
        always("traces", List(&NAMED_TRACE), "The oldest first."),
        MORE,
        always("total", Count, "The number of traces on all pages."),
        PAGINATION,
    ],
);

const TRACE_NAME: Kind = shape(
    "TraceName",
    "A name under which traces can be found.",
    &[
        always("trace_name", Text, "The name."),
        always("trace_count", Count, "The number of its traces."),
        always("message_count", Count, "The number of messages that they are about."),
        always("last_seen", Time, "When the newest was stored."),
    ],
);

pub(crate) const TRACE_NAMES: Kind = shape(
    "TraceNameList",
    "A page of the names of traces.",
    &[
        always("trace_names", List(&TRACE_NAME), "The newest first."),
        always("total", Count, "The number of names on all pages."),
        PAGINATION,
    ],
);
