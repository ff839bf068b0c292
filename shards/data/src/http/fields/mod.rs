//! The query parameters and body members of the API: their names, types and meanings. The table of routes refers to
//! them, and the reference is made from both.

mod access;
mod streams;

use self::Kind::{Any, Boolean, Integer, Integers, Number, Object, Objects, Text, Texts, Word};
pub(crate) use self::{access::*, streams::*};

/// A query parameter, or a member of a JSON object in a body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) is_required: bool,
    /// One or two sentences, with the unit of a number and its default.
    pub(crate) meaning: &'static str,
}

/// The type of a field.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    /// Any JSON value.
    Any,
    Text,
    Boolean,
    /// A whole number from this one on.
    Integer(i64),
    /// A number that may have a fraction.
    Number,
    /// One of these words.
    Word(&'static [&'static str]),
    Object(&'static [Field]),
    /// An array of objects.
    Objects(&'static [Field]),
    /// An array of strings.
    Texts,
    /// An array of whole numbers from 0 on.
    Integers,
}

pub(super) const fn field(name: &'static str, kind: Kind, meaning: &'static str) -> Field {
    Field { name, kind, is_required: false, meaning }
}

pub(super) const fn required(name: &'static str, kind: Kind, meaning: &'static str) -> Field {
    Field { is_required: true, ..field(name, kind, meaning) }
}

const QUEUE: Field = required("queue", Text, "The queue's name.");
const PARTITION: Field = field("partition", Text, "The partition's name; `Default` if there is none.");
const ANY_PARTITION: Field = field("partition", Text, "Only messages of this partition.");
const PAYLOAD: Field = required("payload", Any, "Any JSON value. It arrives exactly as it was sent.");
const GROUP: Field = field("group", Text, "The consumer group. Consumers without one share a default group.");
const CONSUMER_GROUP: Field = field("consumerGroup", Text, "The same as `group`.");
const WAIT: Field = field("wait", Boolean, "Whether to wait for a message if there is none; false by default.");
const TIMEOUT: Field = field(
    "timeout",
    Integer(0),
    "The longest wait in milliseconds; 30,000 by default. It is capped at 300,000 on an ephemeral queue, and at a day on a durable one.",
);
const REPLY_TIMEOUT: Field = field(
    "timeout",
    Integer(1),
    "The longest wait for the reply in milliseconds; 30,000 by default, and capped at 300,000.",
);
const DEADLINE: Field = field(
    "deadline",
    Integer(1),
    "Like `timeout`, but the message leaves its queue when the call ends. With both, the shorter one counts.",
);
const FAIL_FAST: Field = field("failFast", Boolean, "Whether the call fails at once if its queue has no worker.");
const EPHEMERAL_HEADERS: Field = field("headers", Object(&[]), "The message's headers, as strings.");
const AUTO_ACK: Field = field(
    "autoAck",
    Boolean,
    "Whether delivery counts as the ack. Otherwise messages come back when their lease ends without one.",
);
const BATCH: Field = field("batch", Integer(1), "The maximum number of messages; 1 by default, and capped at 10,000.");
const CLUSTER: Field = field("cluster", Boolean, "Whether to sum over all brokers of the cluster.");

const POP_MEMBERS: [Field; 8] = [QUEUE, ANY_PARTITION, GROUP, CONSUMER_GROUP, BATCH, WAIT, TIMEOUT, AUTO_ACK];

/// The query of an ephemeral pop.
pub(crate) const POP: &[Field] = &POP_MEMBERS;

const KAFKA: Field =
    field("kafka", Word(&["plain", "envelope"]), "Whether Kafka's records come as their values or in envelopes.");

pub(crate) const PAYLOADS: &[Field] = &[KAFKA];

/// The query of an ephemeral depth.
pub(crate) const DEPTH: &[Field] =
    &[field("group", Text, "Only the messages that this group has yet to consume."), CONSUMER_GROUP, CLUSTER];

/// The query of the ephemeral listing.
pub(crate) const QUEUES: &[Field] = &[
    field(
        "limit",
        Integer(1),
        "The maximum number of queues. Without it, as many as fit into one response, and then `more` says if that is not all.",
    ),
    field("after", Text, "Only queues whose names come after this one."),
    CLUSTER,
];

const EPHEMERAL_MESSAGE: &[Field] = &[
    field("payload", Any, "Any JSON value. It arrives exactly as it was sent. Required, unless there is an `error`."),
    EPHEMERAL_HEADERS,
    field(
        "error",
        Object(&[required("code", Text, "For programs."), field("message", Text, "For people.")]),
        "In a push to an inbox: the worker's error, in place of `payload`.",
    ),
];

/// The body of an ephemeral push.
pub(crate) const PUSH: &[Field] =
    &[QUEUE, PARTITION, required("messages", Objects(EPHEMERAL_MESSAGE), "The messages, in order; at most 10,000.")];

/// The body of an ephemeral ack.
pub(crate) const ACK: &[Field] = &[
    QUEUE,
    GROUP,
    CONSUMER_GROUP,
    required(
        "acks",
        Objects(&[
            required("id", Text, "The message's id, as the pop returned it."),
            field(
                "status",
                Text,
                "`completed` by default. `failed` and `retry` return the message if it has attempts left. `unread` \
                 returns it without using one up.",
            ),
        ]),
        "The messages to acknowledge.",
    ),
];

/// The body of a request.
pub(crate) const REQUEST: &[Field] = &[
    QUEUE,
    PARTITION,
    PAYLOAD,
    EPHEMERAL_HEADERS,
    DEADLINE,
    REPLY_TIMEOUT,
    FAIL_FAST,
    field("replyTo", Text, "An inbox that the requester chooses, a name under `_inbox.`."),
];

const CALL_ID: Field = required(
    "id",
    Integer(0),
    "0 or more. It comes back with the result. Each open call of a connection needs its own.",
);

/// The body of a batch of requests.
pub(crate) const REQUESTS: &[Field] = &[
    required(
        "requests",
        Objects(&[CALL_ID, QUEUE, PARTITION, PAYLOAD, EPHEMERAL_HEADERS, DEADLINE, REPLY_TIMEOUT, FAIL_FAST]),
        "At most 10,000.",
    ),
    field(
        "pipelined",
        Boolean,
        "Whether the connection's next request ends the response. The calls that are still open then pass to the next batch.",
    ),
    field("cancel", Integers, "The ids of open calls of earlier batches to cancel. They end at once with `no_reply`."),
];

/// The body of an exchange.
pub(crate) const EXCHANGE: &[Field] = &[
    field("acks", Object(ACK), "As in an ack."),
    field("pushes", Objects(PUSH), "Messages to push, as in a push."),
    field("pop", Object(POP), "Messages to pop, as in the query of a pop."),
];

const SLA: Field = field(
    "sla",
    Text,
    "A target for the time from push to delivery, such as `99.9% within 5ms`. The broker counts what misses it.",
);

const EPHEMERAL_OPTIONS: Kind = Object(&[
    field(
        "maxBytes",
        Integer(0),
        "The queue's capacity in payload bytes on each broker; `QUEEN_EPHEMERAL_QUEUE_MAX_BYTES` by default and at most.",
    ),
    field("maxLength", Integer(0), "The same in messages; `QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH` by default and at most."),
    field("policy", Word(&["reject", "dropOldest"]), "What happens to a push that exceeds either limit."),
    field("ttlSeconds", Integer(0), "The age at which a message is dropped; 0 keeps it."),
    field("leaseSeconds", Integer(0), "How long a message waits for its ack before it comes back."),
    field("retryLimit", Integer(0), "How many times a message is delivered before it is dropped; 0 means the default."),
    Field {
        meaning: "A target for the time from push to delivery, such as `99.9% within 5ms`, or for calls, such as `99.9% replied within 20ms`.",
        ..SLA
    },
    field("sharded", Boolean, "Whether its partitions are spread over all shards. This is fixed once it is declared."),
    field(
        "windowBuffer",
        Object(&[
            field("ms", Integer(0), "The longest wait after the first message, in milliseconds."),
            field(
                "count",
                Integer(0),
                "The number of messages that ends the wait. Without both this and `ms`, nothing is gathered.",
            ),
        ]),
        "How long a waiting pop gathers messages.",
    ),
]);

/// The body of an ephemeral declaration.
pub(crate) const CONFIGURE: &[Field] = &[
    QUEUE,
    field("options", EPHEMERAL_OPTIONS, "What differs from the defaults. Unknown options are refused."),
    field("changes", EPHEMERAL_OPTIONS, "In place of `options`: changes these, and keeps the others. Null resets one."),
];

/// A body that only names a queue.
pub(crate) const RESET: &[Field] = &[QUEUE];

const DURABLE_GROUP: Field = field("consumerGroup", Text, GROUP.meaning);
const DURABLE_GROUP_ALIAS: Field = field("group", Text, "The same as `consumerGroup`.");

/// The query of a durable pop.
pub(crate) const DURABLE_POP: &[Field] = &[
    DURABLE_GROUP,
    DURABLE_GROUP_ALIAS,
    field(
        "batch",
        Integer(0),
        "The maximum number of messages; 200 by default, or 1 with leases per message. If it is not given, acks also \
         renew the lease.",
    ),
    field(
        "partitions",
        Integer(0),
        "The maximum number of partitions to take messages from; 1 by default, 0 is no limit.",
    ),
    WAIT,
    TIMEOUT,
    AUTO_ACK,
    field("leaseSeconds", Integer(0), "How long to lease the messages; the queue's `leaseTime` by default."),
    field(
        "subscriptionMode",
        Text,
        "Where a new named group begins: `all` is the oldest message, `new` is what is pushed from then on. In a pop \
         of one partition it holds for that partition only.",
    ),
    field("subscriptionFrom", Text, "Where a new named group begins: `now`, or a time such as `2026-11-30T02:47:04Z`."),
    field(
        "conflation",
        Boolean,
        "In a group's first pop of the whole queue: whether it gets only the newest message of each partition. It \
         needs a named group and no `autoAck`.",
    ),
    field("takeover", Boolean, "Whether to pop although the group has live Kafka members."),
    KAFKA,
    field(
        "autopilot",
        Boolean,
        "Changes the default `batch` from 200 to 100, and `partitions` from 1 to 8. A pop of one partition ignores \
         it.",
    ),
    field("namespace", Text, "Without a queue in the path: messages of all queues of this namespace."),
    field("task", Text, "Without a queue in the path: messages of all queues of this task."),
];

const IF_QUEUE_ID: Field = field("ifQueueId", Text, "The id that the queue must have. Otherwise the response is 404.");
const IF_QUEUE_IDS: Field = field(
    "ifQueueIds",
    Object(&[]),
    "Up to 1,024 names of queues, each with the id that it must have. With another id, a queue counts as missing. It is never created. A transaction checks only the queues that it pushes to.",
);
const KAFKA_TIMESTAMP: Field = field(
    "kafkaTimestamp",
    Integer(-1),
    "If the payload is the envelope of a Kafka record: its timestamp `t`. Searches by time in this partition then use \
     these timestamps.",
);

pub(super) const HEADERS: Field =
    field("headers", Object(&[]), "The message's headers, as strings. Kafka's consumers get them as record headers.");

/// The body of a durable push.
pub(crate) const DURABLE_PUSH: &[Field] = &[
    required(
        "items",
        Objects(&[
            QUEUE,
            PARTITION,
            PAYLOAD,
            field(
                "transactionId",
                Text,
                "Makes it safe to push again: the message is not stored if its partition still has one with this id \
                 from the last `dedupWindowSeconds`.",
            ),
            HEADERS,
            KAFKA_TIMESTAMP,
        ]),
        "The messages, in order; at most 20,000. With `kafkaBatches`, one for every 56 bytes of the body if that is more.",
    ),
    field(
        "spool",
        Boolean,
        "Whether the messages may be `buffered`; true by default. They never are with `ifQueueIds` or `kafkaBatches`.",
    ),
    field(
        "kafkaBatches",
        Objects(&[
            required("count", Integer(1), "The number of consecutive items in the batch, all for one partition."),
            field("producerId", Integer(0), "The id of its idempotent producer. It needs the next two members."),
            field("epoch", Integer(0), "That producer's epoch."),
            field("sequence", Integer(0), "The sequence number of its first record."),
            field(
                "hasPredecessor",
                Boolean,
                "Whether to refuse the batch as out of order if the partition does not know its producer; false by \
                 default.",
            ),
        ]),
        "Divides all items into Kafka's batches, as a facade does. With the store feature `facade-idempotence`, each \
         is stored only if it has its producer's next sequence number. The results have no ids, and only the first of \
         a batch has `offset` or `code`.",
    ),
    IF_QUEUE_IDS,
];

const ACK_MEMBERS: [Field; 6] = [
    field("transactionId", Text, "The message's transaction id."),
    field("partitionId", Text, "The id of its partition."),
    field(
        "status",
        Text,
        "`completed` (the default), `failed`, `dlq` or `retry`. A `retry` does not count as an attempt.",
    ),
    field("leaseId", Text, "The lease that the pop returned."),
    field("error", Text, "Why it failed. A dead letter keeps it."),
    field(
        "retryAfterMs",
        Integer(0),
        "With `failed` or `retry`: the milliseconds until the next attempt, in place of the queue's backoff.",
    ),
];

/// The body of a durable ack.
pub(crate) const DURABLE_ACK: &[Field] = &[
    DURABLE_GROUP,
    DURABLE_GROUP_ALIAS,
    ACK_MEMBERS[0],
    ACK_MEMBERS[1],
    ACK_MEMBERS[2],
    ACK_MEMBERS[3],
    ACK_MEMBERS[4],
    ACK_MEMBERS[5],
];

/// The body of several durable acks.
pub(crate) const DURABLE_ACKS: &[Field] =
    &[DURABLE_GROUP, DURABLE_GROUP_ALIAS, field("acknowledgments", Objects(&ACK_MEMBERS), "The acks, in order.")];

const NAMESPACE: Field = required(
    "ns",
    Text,
    "The key's namespace: 1 to 64 characters of `a-z`, `0-9`, `.`, `_` and `-`, beginning with a letter or digit.",
);
const VALUE: Field = field("value", Any, "Any JSON value of up to 65,536 bytes. It is kept exactly as it was sent.");
const KEY_TTL: Field = field(
    "ttlSeconds",
    Integer(1),
    "Seconds until the key expires. A put or an `incr` needs this or `forever`. An `incr` applies them only to a new \
     key.",
);
const FOREVER: Field = field("forever", Boolean, "Whether the key never expires.");
const EXPECT: Field =
    field("expect", Integer(0), "The version that the key must have. 0 means that it must not exist.");
const REQUIRED: Field =
    field("required", Boolean, "Whether the whole call is rolled back if this write or check is not applied.");

const KEY_OP: &[Field] = &[
    required(
        "op",
        Word(&["get", "getMany", "getPrefix", "put", "putIfAbsent", "delete", "incr", "check"]),
        "What to do. `incr` adds to a number, and `check` only compares the version.",
    ),
    NAMESPACE,
    field("key", Text, "The key, of up to 512 bytes."),
    field("keys", Texts, "The keys of `getMany`."),
    field("prefix", Text, "The key prefix for `getPrefix`. A transaction cannot use it."),
    field("after", Text, "Only keys after this one: the `nextAfter` of the previous page."),
    field("limit", Integer(1), "The maximum number of keys of `getPrefix`; 100 by default, and at most 1,000."),
    field("keysOnly", Boolean, "Whether `getPrefix` leaves out the values."),
    VALUE,
    field("delta", Any, "The number that `incr` adds. A key that does not exist counts as 0."),
    field("min", Any, "`incr` is not applied if its result would be below this."),
    field("max", Any, "`incr` is not applied if its result would be above this."),
    KEY_TTL,
    FOREVER,
    EXPECT,
    REQUIRED,
];

/// The body of a call on keys.
pub(crate) const KEYS: &[Field] = &[required(
    "operations",
    Objects(KEY_OP),
    "Up to 256 operations on 1,024 keys. `getMany` and `getPrefix` run last, and see what the others wrote.",
)];

/// The body of a PUT of a key.
pub(crate) const PUT_KEY: &[Field] = &[Field { is_required: true, ..VALUE }, KEY_TTL, FOREVER, EXPECT, REQUIRED];

/// The body of a DELETE of a key.
pub(crate) const DELETE_KEY: &[Field] = &[EXPECT, REQUIRED];

/// The body of a call on locks.
pub(crate) const LOCKS: &[Field] = &[required(
    "operations",
    Objects(&[
        required("op", Word(&["acquire", "renew", "release", "get"]), "What to do."),
        required("name", Text, "The lock: 1 to 256 bytes, without `#` and control characters."),
        field("ttlSeconds", Integer(1), "The permit's lifetime from now on. `acquire` and `renew` need it."),
        field(
            "owner",
            Text,
            "The holder's name, of up to 256 bytes. With it, an `acquire` or `renew` is safe to send again.",
        ),
        field("limit", Integer(1), "For `acquire`: the number of permits, up to 1,024; 1 by default."),
        field(
            "maxWaitMs",
            Integer(0),
            "For an `acquire` that is the call's only operation: the longest wait for a permit, in milliseconds; 0 by \
             default, and at most 300,000.",
        ),
        field("token", Integer(1), "The permit's latest token. `renew` and `release` need it."),
        field("slot", Integer(0), "For `renew` and `release`: the permit's slot; 0 by default."),
    ]),
    "Up to 64 operations, each on a different lock, with 4,096 slots together.",
)];

const ROWS: Field = field("limit", Integer(1), "The maximum number of rows; 100 by default, and 1,000 at most.");
const NEXT_AFTER: Field = field("after", Text, "The `nextAfter` of the previous page.");

/// The query of the list of locks.
pub(crate) const LOCK_LIST: &[Field] =
    &[field("prefix", Text, "Only locks whose names have this prefix."), NEXT_AFTER, ROWS];

const TIMER_OP: &[Field] = &[
    required("op", Word(&["schedule", "reschedule", "cancel"]), "What to do. The first two do the same."),
    required("queue", Text, "The queue, which need not exist."),
    required("timerKey", Text, "The timer's name within the queue, in up to 1,024 bytes."),
    PARTITION,
    field("delayMs", Number, "The time until it fires, up to 90 days. A schedule needs it."),
    field("txn", Text, "The message's `transactionId`. A schedule needs it."),
    field("payload", Text, "The message: up to 1 MiB of JSON, in base64. A schedule needs it."),
    HEADERS,
    field("payloadZstd", Boolean, "Whether the JSON is compressed with zstd."),
    field("encrypted", Boolean, "Whether the client has encrypted it. Refused for a queue that the broker encrypts."),
];

/// The body of a call on timers.
pub(crate) const TIMERS: &[Field] =
    &[required("operations", Objects(TIMER_OP), "Up to 256 operations, each on a different timer.")];

/// The query of the list of timers.
pub(crate) const TIMER_LIST: &[Field] = &[NEXT_AFTER, ROWS];

/// The query of a cancel.
pub(crate) const CANCEL_TIMER: &[Field] =
    &[field("txn", Text, "It is echoed in the response if the timer is `absent`.")];

/// The body that switches keys and timers. It needs one of its members.
pub(crate) const KEYS_TIMERS: &[Field] = &[
    field("kv", Boolean, "Whether calls on keys and locks are served from now on."),
    field("timersSchedule", Boolean, "Whether timers may be scheduled."),
    field("timersFire", Boolean, "Whether timers fire. Those that become due meanwhile wait."),
];

/// The body of a transaction.
pub(crate) const TRANSACTION: &[Field] = &[
    field(
        "operations",
        Objects(&[
            required("type", Word(&["push", "ack"]), "What to do."),
            field(
                "items",
                Objects(&[
                    QUEUE,
                    PARTITION,
                    field("payload", Any, "Any JSON value; `{}` by default."),
                    field(
                        "transactionId",
                        Text,
                        "A duplicate within `dedupWindowSeconds` rolls the transaction back, unless this is a retry of the same request.",
                    ),
                    field("traceId", Text, "A UUID that comes back with the message. Any other value is ignored."),
                    HEADERS,
                    KAFKA_TIMESTAMP,
                ]),
                "The messages of a push. It may also have the members of one message itself.",
            ),
            DURABLE_GROUP,
            ACK_MEMBERS[0],
            ACK_MEMBERS[1],
            ACK_MEMBERS[2],
            ACK_MEMBERS[3],
            ACK_MEMBERS[4],
            ACK_MEMBERS[5],
        ]),
        "The pushes and acks, in the order of the results; at most 50,000 messages and acks.",
    ),
    field("requiredLeases", Texts, "Leases that have to be valid, or nothing is committed."),
    field("kv", Objects(KEY_OP), "Up to 64 operations on 256 keys. The `guard` of a lock is one of them."),
    field("timers", Objects(TIMER_OP), "Up to 256 operations, each on a different timer."),
    IF_QUEUE_IDS,
];

/// The body of a lease extension.
pub(crate) const EXTEND: &[Field] =
    &[field("seconds", Integer(1), "Seconds from now until the lease ends; 60 by default. It never shortens a lease.")];

/// The body of a durable configuration.
pub(crate) const DURABLE_CONFIGURE: &[Field] = &[
    QUEUE,
    field(
        "preset",
        Word(&["jobs", "events"]),
        "Sets the options for independent jobs, or for a log that HTTP and Kafka share. Those that the request names win. \
         On a queue that has messages, it sets no retention.",
    ),
    field("namespace", Text, "A name that several queues share, for pops across them."),
    field("task", Text, "A second shared name, used like `namespace`."),
    field(
        "mode",
        Text,
        "`replace` resets the options that are not named, but keeps Kafka's partitions and most topic configs.",
    ),
    field(
        "ifAbsent",
        Boolean,
        "Only creates the queue, with the defaults of one that a push makes. If it exists, the response is 409.",
    ),
    IF_QUEUE_ID,
    field(
        "ifOptions",
        Object(&[]),
        "The `options` that `view=topic` has shown. If the queue's partition count, topic configs or retention differ \
         by now, the response is 409.",
    ),
    field(
        "options",
        Object(&[
            field(
                "leaseTime",
                Integer(1),
                "Seconds that a message waits for its ack; 300 by default, but 60 in a queue created by its first use, over Kafka or with `ifAbsent`.",
            ),
            field(
                "leaseMode",
                Word(&["partition", "message"]),
                "`partition`, the default, keeps the order. With `message`, many consumers of a group work on one partition.",
            ),
            field(
                "retryLimit",
                Integer(0),
                "How many times a message is retried before it becomes a dead letter; 3 by default.",
            ),
            field(
                "deliveryLimit",
                Integer(0),
                "After this many failures and expired leases together, a message has no retries left. 0, the default, is no limit.",
            ),
            field(
                "backoffMs",
                Integer(0),
                "Milliseconds that a message waits after its first failure. Its partition waits too, unless the queue \
                 has leases per message. 0, the default, is off.",
            ),
            field(
                "backoffFactor",
                Integer(1),
                "Each further failure multiplies the delay by this, up to 100; 2 by default.",
            ),
            field(
                "backoffMaxMs",
                Integer(0),
                "The longest delay. By default it is an hour, or `backoffMs` if that is more.",
            ),
            field(
                "backoffJitterPercent",
                Integer(0),
                "A random share of each delay is taken off, up to this; 0 by default.",
            ),
            field(
                "jobOptions",
                Boolean,
                "Whether the next three options take effect; false by default. `QUEEN_JOB_OPTIONS` does that for all queues. \
                 It needs the store feature `job-control`.",
            ),
            field(
                "retryDelay",
                Integer(0),
                "With `jobOptions`: a delay in milliseconds that does not grow. `backoffMs` wins over it.",
            ),
            field(
                "maxSize",
                Integer(0),
                "With `jobOptions`: a push gets 429 if more than this many messages would be pending. \
                 While none are pending, a push of any size is accepted. 0, the default, is no limit.",
            ),
            field(
                "priority",
                Integer(-2_147_483_647),
                "With `jobOptions`: a pop over several queues takes the higher priority first; 0 by default.",
            ),
            field("delayedProcessing", Integer(0), "Seconds until a pushed message can be popped."),
            field(
                "windowBuffer",
                Integer(0),
                "Seconds that messages are gathered before they can be popped. A partition with 100 waiting messages \
                 is released early.",
            ),
            field("minPopWaitTime", Integer(0), "Milliseconds that a waiting pop gathers messages."),
            field(
                "dedupWindowSeconds",
                Integer(0),
                "How long a `transactionId` is remembered, in seconds; 3,600 by default. It is forgotten earlier if \
                 its message is removed.",
            ),
            field(
                "retentionEnabled",
                Boolean,
                "Whether `retentionSeconds` and `completedRetentionSeconds` apply; false by default.",
            ),
            field("retentionSeconds", Integer(0), "The age at which a message is removed."),
            field(
                "completedRetentionSeconds",
                Integer(0),
                "The age at which a message is removed if every group has consumed it.",
            ),
            field(
                "deadLetterRetentionSeconds",
                Integer(0),
                "The time after its failure at which a dead letter is removed. 0, the default, keeps it. \
                 Any other value needs the store feature `job-control`.",
            ),
            field(
                "maxWaitTimeSeconds",
                Integer(0),
                "The age at which a message is removed, even without `retentionEnabled`. 0, the default, keeps it. \
                 No retention applies if `cleanup.policy` lacks `delete`.",
            ),
            field(
                "retentionBytes",
                Integer(0),
                "How many bytes each partition keeps. When it has more, its oldest messages are deleted, read or not. The default, 0, means no limit.",
            ),
            SLA,
            field(
                "writeCaching",
                Boolean,
                "Whether pushes, pops and acks are answered before the disk has them. A power failure or a crash of PostgreSQL then loses the newest. It is the topic config `write.caching`, and false by default.",
            ),
            field(
                "encryptionEnabled",
                Boolean,
                "Whether new payloads are encrypted at rest; false by default. It needs `QUEEN_ENCRYPTION_KEY`.",
            ),
            field(
                "directWrites",
                Boolean,
                "Whether large batches go straight to object storage, and only their rows to the database. It needs PostgreSQL, tiering in mode `move`, and a queue without compaction. It is the topic config `direct.writes`, and false by default.",
            ),
            field(
                "deadLetterQueue",
                Boolean,
                "Whether a message without retries left becomes a dead letter. It does unless this and \
                 `dlqAfterMaxRetries` are both false.",
            ),
            field("dlqAfterMaxRetries", Boolean, "See `deadLetterQueue`."),
            field(
                "kafkaPartitions",
                Word(&["numbered", "ranked"]),
                "Whether Kafka's partition n is the partition named n (`numbered`), or the queue's n-th partition \
                 (`ranked`). It can be changed until a Kafka client uses the topic.",
            ),
            field(
                "kafkaUsed",
                Boolean,
                "For facades: `kafkaPartitions` only counts if the queue has none. With true, it can no longer be changed.",
            ),
            field(
                "kafkaPartitioner",
                Word(&["none", "hash"]),
                "With `hash`, a push without a numbered partition goes to one, by the hash of its partition's name. A \
                 `ranked` queue ignores it.",
            ),
            field(
                "kafkaPayload",
                Word(&["envelope", "plain"]),
                "Whether HTTP consumers get Kafka's records in envelopes or as plain values.",
            ),
            field(
                "kafkaWidth",
                Integer(1),
                "The number of partitions for Kafka's clients, at most 100,000. It has no effect if it is lower than before, or the queue is `ranked`.",
            ),
            field("kafkaFirstWidth", Integer(1), "The same, but only if the queue has no partition count yet."),
            field(
                "kafkaConfigs",
                Object(&[]),
                "Kafka's topic configs to set, or with `null` to remove. Retention follows them, unless the call names it too.",
            ),
        ]),
        "The options to change. `null` resets one, except Kafka's partition count and numbering.",
    ),
];

const SINCE_TAG: Field =
    field("since", Text, "The `tag` of the last response. Partitions that have not changed since may be left out.");

/// The query of a durable queue.
pub(crate) const DURABLE_QUEUE: &[Field] = &[
    field(
        "view",
        Word(&["topic", "bytes", "options"]),
        "Shows it as a Kafka topic, the sizes of its partitions, or only its options, instead of counts.",
    ),
    SINCE_TAG,
    field(
        "maxWaitMs",
        Integer(0),
        "With `view=topic` and `since`: the longest wait for new topic configs or partitions, in milliseconds; at \
         most 30,000.",
    ),
];

/// The body that moves the starts of partitions.
pub(crate) const LOG_START: &[Field] = &[
    required(
        "partitions",
        Objects(&[
            field("partition", Text, "The partition's name."),
            field("partitionId", Text, "In place of the name: an id that `view=topic` shows."),
            required("offset", Any, "The oldest offset to keep, or `\"end\"` to keep nothing."),
        ]),
        "The partitions, 1 to 1,024.",
    ),
    IF_QUEUE_ID,
];

/// The body of a fetch.
pub(crate) const FETCH: &[Field] = &[
    field(
        "entries",
        Objects(&[
            QUEUE,
            PARTITION,
            field("offset", Integer(0), "The first message to return."),
            field(
                "atTimestamp",
                Any,
                "In place of `offset`, in all entries: finds the first message from this time on, in milliseconds \
                 since 1970, or with `\"max\"` the first with the latest time.",
            ),
            field(
                "maxBytes",
                Integer(0),
                "The maximum number of payload bytes from this partition; 1 MiB by default, and at most 8 MiB. One \
                 message may exceed it.",
            ),
        ]),
        "The partitions to read, 1 to 1,024.",
    ),
    field(
        "watch",
        Object(&[QUEUE, SINCE_TAG]),
        "In place of `entries`: responds like a GET of the queue with `view=topic`, and any new message ends the wait \
         too.",
    ),
    field(
        "missing",
        Word(&["error", "empty"]),
        "How to report a partition that does not exist yet; `error` by default.",
    ),
    field("positions", Boolean, "Whether each entry also has `nextOffset`, `lastStableOffset` and `logEndOffset`."),
    field("peek", Boolean, "Whether to leave this read out of the queue's SLA and delivery times."),
    IF_QUEUE_IDS,
    field(
        "maxWaitMs",
        Integer(0),
        "The longest wait for `minBytes`, in milliseconds; 0 by default, and at most 30,000.",
    ),
    field("minBytes", Integer(0), "The fewest bytes that end the wait; 1 by default."),
    field(
        "maxBytes",
        Integer(0),
        "The maximum number of payload bytes in the response; 8 MiB by default, and at most 64 MiB or a quarter of \
         `QUEEN_HTTP_MAX_UNSENT_BYTES`, whichever is less. One message may exceed it.",
    ),
];

/// The body of a call for changed partitions.
pub(crate) const CHANGED: &[Field] = &[required(
    "entries",
    Objects(&[
        QUEUE,
        field("since", Text, "Only partitions that were written to from this time on."),
        field("after", Text, "The `next` of the previous page."),
        field("limit", Integer(1), "The maximum number of partitions; 1,000 by default and at most."),
    ]),
    "The queues, at most 1,024.",
)];

/// The query of the durable listing.
pub(crate) const DURABLE_QUEUES: &[Field] = &[
    field("stats", Text, "`cached` leaves out the `segments` of each queue."),
    field("after", Text, "Where the page begins, from the `Link` header of a list that was too long."),
    field(
        "view",
        Word(&["topic", "offsets", "groups"]),
        "Shows what Kafka's clients see, and counts no messages: the topics, a group's offsets in them, or the groups.",
    ),
    field("id", Text, "With `view=topic` or `view=offsets`: only the queue with this id."),
    field("group", Text, "With `view=offsets`: whose offsets. With `view=groups`: only this group."),
];

/// The query of a durable depth.
pub(crate) const DURABLE_DEPTH: &[Field] = &[
    field(
        "group",
        Text,
        "The consumer group. By default, each partition is counted for its slowest named group, if it has one.",
    ),
    CONSUMER_GROUP,
];

/// The query of the list of partitions.
pub(crate) const PARTITIONS: &[Field] = &[
    field("queue", Text, "Only partitions of this queue."),
    field("limit", Integer(0), "The maximum number of partitions; 610 by default."),
];

const LIMIT: Field = field("limit", Integer(1), "The maximum number of rows.");
const GROUP_LIMIT: Field = field("limit", Integer(1), "About how many rows a page has.");
const AFTER: Field = field("after", Text, "Where the page begins, from the previous page's `Link` header.");
const OFFSET: Field = field("offset", Integer(0), "How many rows to skip, up to 10,000.");

/// The query of the consumer groups.
pub(crate) const GROUPS: &[Field] = &[GROUP_LIMIT, AFTER];

/// The query of the lagging consumer groups.
pub(crate) const LAGGING_GROUPS: &[Field] = &[
    field(
        "minLagSeconds",
        Integer(0),
        "Only partitions whose oldest message to consume is older than this; 3,600 by default.",
    ),
    GROUP_LIMIT,
    AFTER,
];

/// The query of the deletion of a consumer group.
pub(crate) const DELETE_GROUP: &[Field] = &[field(
    "deleteMetadata",
    Boolean,
    "Whether the next pop counts as the group's first. Otherwise it starts again where it first started. True by \
     default.",
)];

/// The query of a queue's leases.
pub(crate) const LEASES: &[Field] = &[
    field("group", Text, "Only the leases of this consumer group."),
    field("partition", Text, "Only the leases on this partition."),
    field("limit", Integer(1), "The maximum number of leases; 100 by default, and at most 1,000."),
    field("after", Integer(0), "The `next` of the previous response."),
];

/// The query of a Kafka group's members.
pub(crate) const KAFKA_MEMBERS: &[Field] = &[field("queue", Text, "Only their partitions of this queue.")];

/// The body of a seek.
pub(crate) const SEEK: &[Field] = &[
    field("toEnd", Boolean, "True moves the group past the newest message."),
    field("timestamp", Text, "Moves the group to the first message from this time on, in ISO 8601."),
    field("offset", Integer(0), "Moves the group to this offset. Only in one partition."),
];

/// The body of a lease's release.
pub(crate) const RELEASE: &[Field] = &[
    field(
        "dlq",
        Boolean,
        "True makes a dead letter of the lease's first unfinished message. Without one, nothing is released.",
    ),
    field("partition", Text, "With `dlq`: that message's partition. By default, the lease's first one in the list."),
    field(
        "firstOffset",
        Integer(0),
        "With `dlq`: nothing is released unless the lease still begins at this offset there.",
    ),
];

/// The body of a change of a subscription.
pub(crate) const SUBSCRIPTION: &[Field] =
    &[required("subscriptionTimestamp", Text, "The group starts at the first message from this time on, in ISO 8601.")];

/// The body of a trace.
pub(crate) const TRACE: &[Field] = &[
    required("partitionId", Text, "The message's partition."),
    required("transactionId", Text, "The message's transaction id."),
    required("data", Any, "Any JSON value of up to 64 KiB."),
    field("consumerGroup", Text, "The consumer group."),
    field("traceNames", Any, "Up to 10 names under which the trace can be found, or one name."),
    field("eventType", Text, "The type of the event; `info` by default."),
];

/// The query of listings with an offset.
pub(crate) const PAGE: &[Field] = &[LIMIT, OFFSET];

/// The query of the status.
pub(crate) const STATUS: &[Field] = &[
    field("from", Text, "The `from` of `timeRange` in the response; an hour before `to` by default."),
    field("to", Text, "The `to` of `timeRange` in the response; now by default."),
];

/// The query of the queues' counts.
pub(crate) const QUEUE_STATUSES: &[Field] = &[
    LIMIT,
    OFFSET,
    field("namespace", Text, "Only queues of this namespace."),
    field("task", Text, "Only queues with this task."),
];

const LETTER_GROUP: Field = field("consumerGroup", Text, "Only dead letters of this consumer group.");

/// The query of the list of dead letters.
pub(crate) const LETTERS: &[Field] = &[
    field("queue", Text, "Only dead letters of this queue."),
    LETTER_GROUP,
    DURABLE_GROUP_ALIAS,
    field("limit", Integer(0), "The maximum number of dead letters; 100 by default, at most 1,000."),
    OFFSET,
    field("after", Text, "The `pagination.next` of the previous page. Unlike `offset`, it has no limit."),
];

const ERROR_ID: Field = field("errorId", Text, "Only dead letters whose error has this id.");

/// The query of the counts of dead letters by error.
pub(crate) const LETTER_ERRORS: &[Field] = &[
    QUEUE,
    LETTER_GROUP,
    DURABLE_GROUP_ALIAS,
    field("partition", Text, "Only dead letters of this partition."),
    ERROR_ID,
    field("after", Text, "The `next` of the previous response, to count the letters that it has left out."),
];

/// The body of a request that puts dead letters back.
pub(crate) const REDRIVE: &[Field] = &[
    QUEUE,
    LETTER_GROUP,
    DURABLE_GROUP_ALIAS,
    field("partition", Text, "Only dead letters of this partition."),
    field("ids", Texts, "Only dead letters with these ids, at most 500."),
    field("error", Text, "Only dead letters with exactly this error, of at most 64 KiB."),
    ERROR_ID,
    field(
        "after",
        Text,
        "With `error` or `errorId`: the `start` from `/api/v1/dlq/errors`, or the `next` of the previous response. \
         Newer dead letters are left alone.",
    ),
    field("toQueue", Text, "The queue to put them into; the one that they are from by default."),
    field("groupOnly", Boolean, "Whether only `consumerGroup` gets them again."),
    field(
        "limit",
        Integer(1),
        "Stops after this many dead letters; all that match by default. It never splits those of one message.",
    ),
];

/// The query of a deletion of dead letters.
pub(crate) const DELETE_LETTERS: &[Field] = &[
    QUEUE,
    LETTER_GROUP,
    DURABLE_GROUP_ALIAS,
    field("partition", Text, "Only dead letters of this partition."),
    field("ids", Text, "Only dead letters with these ids, separated by commas, at most 500."),
    field("limit", Integer(1), "Stops after this many dead letters; all that match by default."),
];

/// The query of the list of messages.
pub(crate) const MESSAGES: &[Field] = &[
    field("queue", Text, "Only messages of this queue."),
    KAFKA,
    ANY_PARTITION,
    field("namespace", Text, "Only messages of queues with this namespace."),
    field("ns", Text, "The same as `namespace`."),
    field("task", Text, "Only messages of queues with this task."),
    field("status", Text, "`pending`, `processing`, `completed` or `dead_letter`."),
    field(
        "from",
        Text,
        "The earliest time, such as `2026-11-30T02:47:04Z`; by default an hour before `to`, or an hour ago.",
    ),
    field("to", Text, "The latest time."),
    field("limit", Integer(0), "The maximum number of messages; 200 by default, at most 1,000."),
    OFFSET,
];

/// The query of the readiness probe.
pub(crate) const READY: &[Field] =
    &[field("for", Word(&["durable"]), "Whether the store of the durable queues has to be reachable as well.")];

const OF_CLUSTER: Field = field("cluster", Boolean, "Whether to show the whole cluster instead of this broker.");

const OF_MEMBER: Field = field("member", Text, "The id of a broker to show instead of this one. Not with `cluster`.");

/// The query of the live view.
pub(crate) const LIVE: &[Field] = &[
    field("sinceMs", Integer(0), "Only the points of `history` after this time, in milliseconds since 1970."),
    field("slaQueue", Text, "Only the queues with this name in `slas`."),
    OF_CLUSTER,
    OF_MEMBER,
];

/// The query of one queue's rates and SLA.
pub(crate) const LIVE_QUEUE: &[Field] =
    &[QUEUE, field("kind", Word(&["durable", "ephemeral"]), "The kind of the queue; durable by default.")];

/// The query of the slowest requests.
pub(crate) const SLOW: &[Field] = &[
    field(
        "limit",
        Integer(1),
        "The maximum number of requests; 100 by default. If there are more, each cause gets its share.",
    ),
    OF_CLUSTER,
    OF_MEMBER,
];

/// The body of a switch.
pub(crate) const SWITCH: &[Field] = &[required("enabled", Boolean, "Whether to switch it on.")];

/// The body that turns features on.
pub(crate) const FEATURES: &[Field] = &[
    field("enable", Texts, "The features to turn on. All others stay as they are."),
    field("disable", Texts, "The features to turn off. A request has either this or `enable`."),
];

/// The body of a tenant's grant.
pub(crate) const GRANT: &[Field] = &[
    field("enabled", Boolean, "Whether the tenant may use ephemeral queues; true by default."),
    field("maxBytes", Integer(1), "The maximum number of payload bytes on each broker."),
    field("maxQueues", Integer(1), "The maximum number of queues on each broker."),
    field("maxMsgsPerSec", Integer(1), "The maximum number of messages pushed per second through each broker."),
];

/// The body of a tenant's limits for durable queues.
pub(crate) const DURABLE_LIMITS: &[Field] = &[
    field("maxMsgsPerSec", Integer(1), "The maximum number of messages pushed per second."),
    field("maxBytesPerSec", Integer(1), "The maximum number of bytes of messages pushed per second."),
    field("maxStoredBytes", Integer(1), "The maximum number of stored bytes, including dead letters, keys and timers."),
    field("maxConnections", Integer(1), "The maximum number of connections to each broker, of all protocols."),
    field(
        "maxWaitingPops",
        Integer(1),
        "The maximum number of pops, fetches and requests that wait at each broker, on queues of either kind.",
    ),
    field("maxSpoolBytes", Integer(1), "The maximum number of bytes in each broker's spool."),
];

/// The query of what tenants have used of durable queues.
pub(crate) const DURABLE_USAGE: &[Field] = &[
    field("limit", Integer(1), "The maximum number of tenants; 1,000 by default and at most."),
    field("after", Text, "Only tenants after this one."),
];
