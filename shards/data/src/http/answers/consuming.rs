//! The answers to durable pushes, pops, acks and transactions.

use super::{
    keys,
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Any, Boolean, Count, Either, Is, List, Map, Object, OrNull, Text, Time, Uuid, Word},
        always, empty, maybe, null, shape,
    },
    timers,
};

pub(super) const HASHED_PARTITION: Entry =
    maybe("partition", Text, "The partition that `kafkaPartitioner` has chosen for it.");
pub(super) const HIDDEN_WARNING: Entry =
    maybe("warning", Text, "There if Kafka's consumers of its queue do not see its partition.");

pub(super) const PUSH_RESULT: Kind = shape(
    "PushResult",
    "What became of one message of a durable push.",
    &[
        always("index", Count, "Its place in `items`, from 0."),
        maybe("message_id", Uuid, "The message's id; of a duplicate, that of the original. Missing if it has failed."),
        maybe("transaction_id", Text, "Its `transactionId`, or else its id. Missing if it has failed."),
        always("queueName", Text, "Its queue."),
        always(
            "status",
            Word(&["queued", "duplicate", "failed", "buffered"]),
            "`queued` has stored a message. One that is `buffered` is in the broker's spool, and is stored later.",
        ),
        maybe("offset", Count, "Its offset in its partition. Missing if it has failed or is `buffered`."),
        HASHED_PARTITION,
        HIDDEN_WARNING,
        maybe(
            "code",
            Word(&["queue_not_found", "out_of_order", "old_epoch", "open_transaction"]),
            "Why it has failed: its queue has another id than `ifQueueIds` says, or its producer may not send this batch now.",
        ),
        maybe(
            "checked",
            Boolean,
            "True for the first item of one of `kafkaBatches`, if its sequence number was checked.",
        ),
    ],
);

pub(crate) const PUSHED: Kind = List(&PUSH_RESULT);

const BASE64: Kind = shape("Base64", "Bytes that are not UTF-8.", &[always("$base64", Text, "The bytes in base64.")]);

const BYTES: Kind = Either(&[Text, BASE64]);

const HEADER: Kind = shape(
    "KafkaHeader",
    "A header of a Kafka record.",
    &[always("key", BYTES, "Its name."), always("value", OrNull(&BYTES), "Its value, if it has one.")],
);

/// The headers, and the rest of the envelope of a Kafka record whose value is returned as the payload.
pub(super) const PLAIN_RECORD: &[Entry] = &[
    maybe("key", OrNull(&BYTES), "Of a Kafka record with a plain payload: its key, if it has one."),
    maybe(
        "headers",
        Either(&[Map(&Text), List(&HEADER)]),
        "The headers that it was pushed with, if any. With plain payloads they are a list, behind those of a Kafka record.",
    ),
    maybe(
        "producedAt",
        OrNull(&Time),
        "Of a Kafka record with a plain payload: its timestamp, if that is in the years 1970 to 9999.",
    ),
];

/// What a message has in a pop, in the list of messages, and alone.
pub(super) const MESSAGE_MEMBERS: &[Entry] = &[
    always("id", Uuid, "The message's id."),
    always("transactionId", Text, "The `transactionId` of its push, or else its id. An ack needs it."),
    always("partitionId", Uuid, "The id of its partition. An ack needs it."),
    always("partition", Text, "The name of its partition."),
    always("data", Any, "Its payload."),
    AllOf(PLAIN_RECORD),
    always("traceId", OrNull(&Uuid), "The `traceId` of its push, if that had one."),
    always("producerSub", OrNull(&Text), "The subject of the token of its push, if there was one."),
    always("createdAt", Time, "When it was stored."),
];

const MESSAGE: Kind = shape(
    "PoppedMessage",
    "A message that a durable pop has delivered.",
    &[
        AllOf(MESSAGE_MEMBERS),
        always("leaseId", Text, "The lease on it. Empty with `autoAck`."),
        always("consumerGroup", Text, "The group. `__QUEUE_MODE__` stands for none."),
        always(
            "deliveryAttempt",
            Count,
            "1 for the first delivery to this group. After that, one more than its failures and expired leases, but at \
             least 2.",
        ),
        always("offset", Count, "Its offset in its partition."),
    ],
);

const DELIVERY: Kind = shape(
    "Popped",
    "The result of a durable pop.",
    &[
        always("success", Is(true), "Always true."),
        always("queue", Text, "The queue. Empty for a pop by namespace or task."),
        always("partition", Text, "The partition of the first message. Empty without messages."),
        always("partitionId", Text, "The id of that partition. Empty without messages."),
        always("leaseId", Text, "The lease on all messages. Empty with `autoAck`."),
        always("consumerGroup", Text, "The group. `__QUEUE_MODE__` stands for none."),
        always("messages", List(&MESSAGE), "The messages. Only a pop with conflation gets none in place of a 204."),
        always("partitionsClaimed", Count, "The number of partitions that they are from."),
        maybe("conflation", Is(true), "There if the group conflates, or the pop has asked for that."),
        maybe("conflationConflict", Is(true), "There if the pop's `conflation` differs from the group's."),
        maybe(
            "autopilot",
            Object(&[
                always("partitions", Count, "The most partitions."),
                always("batch", Count, "The most messages."),
                always("waitMs", Count, "Always 100."),
            ]),
            "With `autopilot=true`: what the broker has chosen.",
        ),
    ],
);

const PAUSED: Kind = shape(
    "PopPaused",
    "What a pop with conflation gets during pop maintenance.",
    &[empty("messages"), always("paused", Is(true), "Always true."), always("conflation", Is(true), "Always true.")],
);

pub(crate) const POPPED: Kind = Either(&[DELIVERY, PAUSED]);

const ACK_RESULT: Kind = shape(
    "AckResult",
    "What became of one durable ack.",
    &[
        always("index", Count, "Its place in the request, from 0."),
        always("transactionId", Text, "As in the ack. Empty if that had none."),
        always("success", Boolean, "Whether it was accepted. The status is 200 either way."),
        always("error", OrNull(&Text), "Why not. Null if it was."),
        always("leaseReleased", Boolean, "Whether the acks of this call have ended the lease on the partition."),
        always("dlq", Boolean, "Whether the message has become a dead letter."),
        always("noop", Boolean, "Whether it changed nothing, because the message was done before."),
        maybe("conflated", Count, "In a group that conflates: the number of older messages that it skipped."),
    ],
);

pub(crate) const ACKED: Kind = List(&ACK_RESULT);

pub(crate) const EXTENDED: Kind = shape(
    "LeaseExtended",
    "The result of extending a lease.",
    &[
        always("leaseId", Text, "As in the path."),
        always("success", Boolean, "False if the lease is unknown or has ended."),
        always("renewed", Count, "The number of partitions whose lease was extended."),
        always("newExpiresAt", OrNull(&Time), "When the lease ends now. Null without success."),
        always("expiresAt", OrNull(&Time), "The same as `newExpiresAt`."),
        always("lease_expires_at", OrNull(&Time), "The same as `newExpiresAt`."),
    ],
);

const PUSH_STEP: Kind = shape(
    "TransactionPush",
    "A message that a transaction has pushed.",
    &[
        always("index", Count, "Its place in `results`, from 0."),
        always("type", Word(&["push"]), "What it is."),
        always("success", Is(true), "Always true."),
        always("transactionId", Text, "The message's `transactionId`, or else its id."),
        always("messageId", Uuid, "The message's id."),
        always("queueName", Text, "Its queue."),
        maybe("offset", Count, "With `ifQueueIds`: its offset in its partition, if that is known."),
        maybe("duplicate", Is(true), "There if it was stored before, and not again."),
        HASHED_PARTITION,
        HIDDEN_WARNING,
    ],
);

const ACK_STEP: Kind = shape(
    "TransactionAck",
    "An ack of a transaction.",
    &[
        always("index", Count, "Its place in `results`, from 0."),
        always("type", Word(&["ack"]), "What it is."),
        always("success", Is(true), "Always true."),
        always("transactionId", Text, "As in the ack."),
        null("error"),
        always("dlq", Boolean, "Whether the message has become a dead letter."),
    ],
);

const KEY_STEP: Kind = shape(
    "TransactionKeyResult",
    "An operation on keys of a transaction.",
    &[
        AllOf(keys::RESULT_MEMBERS),
        always("opIndex", Count, "Its place in `kv`, from 0."),
        always("type", Word(&["kv"]), "What it is."),
    ],
);

const TIMER_STEP: Kind = shape(
    "TransactionTimerResult",
    "An operation on a timer of a transaction.",
    &[
        always("index", Count, "Its place in `results`, from 0."),
        AllOf(timers::RESULT_MEMBERS),
        always("opIndex", Count, "Its place in `timers`, from 0."),
        always("type", Word(&["timer"]), "What it is."),
    ],
);

const ROLLBACK_REASON: Kind =
    Word(&["duplicate", "queue_not_found", "ack_rejected", "kv_precondition", "placement", "bad_request", "db_error"]);

pub(crate) const TRANSACTION: Kind = shape(
    "TransactionResult",
    "The result of a transaction. The status is also 200 if it was rolled back.",
    &[
        always("transactionId", Uuid, "An id of this answer. Nothing is stored under it."),
        always("success", Boolean, "Whether it was committed."),
        always(
            "results",
            List(&Either(&[PUSH_STEP, ACK_STEP, KEY_STEP, TIMER_STEP])),
            "The messages and acks in order, then the operations on keys, then those on timers. Empty without success.",
        ),
        maybe(
            "pushed",
            Count,
            "If a binary body asks for counts: the messages that were stored. They have no `results`.",
        ),
        maybe("duplicate", Count, "With `pushed`: the messages that were stored before."),
        maybe("acked", Count, "With `pushed`: the acks. They have no `results` either."),
        maybe("reason", ROLLBACK_REASON, "Without success: why, for programs."),
        maybe("error", Text, "Without success: why, for people."),
        maybe("detail", Text, "What is wrong with an operation on keys that is not valid."),
        maybe("failedIndex", Count, "The place that the step at fault would have had in `results`."),
        maybe("ok", Is(false), "There with `kv_precondition`."),
        maybe("kvReason", OrNull(&keys::REFUSAL), "With `kv_precondition`: why the operation had no effect."),
        maybe("value", Any, "With `kv_precondition`: the key's value, or null."),
        maybe("version", Count, "With `kv_precondition`: the key's version, or 0."),
    ],
);
