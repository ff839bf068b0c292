//! The answers that the live page and the `queen` command read: the live view, and the slowest requests.

use super::{
    node::{CPU, DATABASE_STATE, MEMBER_ADDRESS, ROLE, VERSION},
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Any, Boolean, Count, Is, List, Number, Object, OrNull, Text, Uuid, Word},
        always, maybe, shape,
    },
};

const SERVER_ID: Entry = always("serverId", Text, "This broker's id.");

const NOW: Entry = always("nowMs", Count, "The broker's time, in milliseconds since 1970.");

const TENANT: Entry = always("tenant", OrNull(&Uuid), "The tenant. Null without tenants, or if it is not known.");

const QUEUE_KIND: Entry = always("kind", Word(&["ephemeral", "durable"]), "The kind of the queue.");

const OLDEST_AGE: Entry =
    always("oldestAgeMs", OrNull(&Count), "The age of the oldest message that waits. Null if none does.");

const MISSING_MEMBERS: Kind = List(&shape(
    "MissingMember",
    "A broker whose part an answer lacks.",
    &[
        always("id", Text, "Its id."),
        always("reason", Word(&["noAnswer", "olderRelease"]), "Why it is missing."),
        always("error", Text, "The same for people."),
    ],
));

pub(super) const MISSING: Entry = always("missing", MISSING_MEMBERS, "The members whose part is missing.");

const OF_CLUSTER: &[Entry] = &[
    maybe("cluster", Is(true), "Only with `cluster=true`. An older broker ignores that parameter, and lacks this."),
    maybe("missing", MISSING_MEMBERS, "With `cluster=true`, the members whose part is missing."),
];

const PERCENTILES: Kind = shape(
    "Percentiles",
    "A summary of times.",
    &[
        always("count", Count, "The number of times."),
        always("p50Us", OrNull(&Count), "Their median. Null if there are none."),
        always("p99Us", OrNull(&Count), "Their 99th percentile. Null if there are none."),
        always("p999Us", OrNull(&Count), "Their 99.9th percentile. Null if there are none."),
    ],
);

const SERIES: Kind = shape(
    "PercentileSeries",
    "A summary of the times in each step of `timeMs`.",
    &[
        always("count", List(&Count), "The number of times."),
        always("p50Us", List(&OrNull(&Count)), "Their median. Null in a step without any."),
        always("p99Us", List(&OrNull(&Count)), "Their 99th percentile. Null in a step without any."),
        always("p999Us", List(&OrNull(&Count)), "Their 99.9th percentile. Null in a step without any."),
    ],
);

const HISTORY: Kind = shape(
    "LiveHistory",
    "The last ten minutes, as columns of equal length. The oldest point is first.",
    &[
        always(
            "timeMs",
            List(&Count),
            "The end of each step, in milliseconds since 1970. The last is the next `sinceMs`.",
        ),
        always("stepMs", Count, "The length of a step."),
        always("requests", SERIES, "The times to answer a request."),
        always("durableRequests", SERIES, "Those of the routes for durable queues and keys, and Kafka's."),
        always("ephemeralRequests", SERIES, "Those of the routes for ephemeral queues."),
        always("deliveries", SERIES, "The times from a push to its delivery, in both kinds of queues."),
        always("durableDeliveries", SERIES, "Those of durable queues."),
        always("ephemeralDeliveries", SERIES, "Those of ephemeral queues."),
        always("storeCommits", SERIES, "The times that the database took to commit."),
        always("storeReads", SERIES, "The times that it took to read."),
        always(
            "rates",
            Object(&[
                always("http", List(&Number), "HTTP, without the routes for monitoring."),
                always("kafka", List(&Number), "Kafka."),
                always("rembus", List(&Number), "Rembus: calls and publications."),
            ]),
            "Requests per second, by protocol.",
        ),
    ],
);

const CORE: Kind = shape(
    "LiveCore",
    "A role of the broker, and its load.",
    &[
        ROLE,
        always(
            "shard",
            OrNull(&Count),
            "The data shard that it is, or runs on. Null for a role with a thread of its own.",
        ),
        CPU,
        always(
            "load",
            OrNull(&Number),
            "How busy it was in the last seconds, from 0 to 1. Null for a guest of a data shard.",
        ),
        always(
            "stalls",
            OrNull(&Count),
            "How often a request has held it for 5 ms or longer. Null but for a data shard.",
        ),
        always("connections", OrNull(&Count), "The number of open connections. Null but for a data shard."),
    ],
);

const QUEUE: Kind = shape(
    "LiveQueue",
    "A queue, and how long its messages wait.",
    &[
        TENANT,
        QUEUE_KIND,
        always("name", Text, "Its name."),
        always(
            "messages",
            Count,
            "The number of its messages. If it is durable and has groups, the slowest one's lag.",
        ),
        OLDEST_AGE,
    ],
);

const GROUP: Kind = shape(
    "LiveGroup",
    "A consumer group, and how far it is behind.",
    &[
        TENANT,
        QUEUE_KIND,
        always("queue", Text, "The queue's name."),
        always("group", Text, "The group's name. `__QUEUE_MODE__` stands for none."),
        always("lag", Count, "The number of messages that it has yet to consume."),
        OLDEST_AGE,
        always("deadLetters", OrNull(&Count), "The number of its dead letters. Null on an ephemeral queue."),
        super::groups::PAUSED,
    ],
);

const SLA_WINDOW: Kind = shape(
    "SlaWindow",
    "How a target was kept in a span of time.",
    &[
        always(
            "messages",
            Count,
            "First deliveries to each group, and messages that were dropped before theirs. Or calls.",
        ),
        always("missed", Count, "Those among them that were late, dropped or have failed."),
        always("burnRate", Number, "How many times as many are missed or overdue as the target allows."),
    ],
);

const SLA: Kind = shape(
    "LiveSla",
    "A queue with the option `sla`, and how well it keeps that at this broker, or with `cluster=true` in the cluster.",
    &[
        TENANT,
        QUEUE_KIND,
        always("name", Text, "Its name."),
        always("target", Text, "The option."),
        always(
            "state",
            Word(&["idle", "kept", "unknown", "burning", "missed"]),
            "`missed` if the hour's burn rate is above 1, and `burning` if only that of five minutes is.",
        ),
        always(
            "overdue",
            OrNull(&Count),
            "Messages that are too late already and still wait. Null if that is unknown.",
        ),
        always("last5m", SLA_WINDOW, "The last five minutes."),
        always("last1h", SLA_WINDOW, "The last hour."),
        maybe(
            "calls1h",
            Object(&[
                always("calls", Count, "Their number."),
                always("failed", Count, "Those without a reply."),
                always("burnRate", Number, "How many times as many that is as the target's percentage allows."),
            ]),
            "Beside a target on deliveries: the queue's calls of the last hour, if it has had any.",
        ),
    ],
);

const MEMBER: Kind = shape(
    "LiveMember",
    "A broker of the cluster.",
    &[
        AllOf(MEMBER_ADDRESS),
        always("isSelf", Boolean, "Whether it is this one."),
        maybe(
            "requestsPerSecond",
            OrNull(&Number),
            "With `cluster=true`, its mean of five seconds. Null if it is missing.",
        ),
        maybe(
            "status",
            Any,
            "With `cluster=true`, its own live view without `history`, `queues`, `groups`, `refusingQueues` and `slas`. Null if it is missing.",
        ),
    ],
);

const REFUSAL: Kind = shape(
    "Refusals",
    "The requests that were refused for one reason.",
    &[
        always("protocol", Word(&["http", "kafka", "rembus"]), "Their protocol."),
        always("code", Text, "The protocol's error code."),
        always("total", Count, "Their number since the start."),
        always("lastMinute", Count, "Their number in the last minute."),
    ],
);

pub(crate) const LIVE: Kind = shape(
    "LiveView",
    "This broker now and in the last minutes. Durable queues and groups are those of its database. With `cluster=true`, \
     messages, latency, history, queues, groups, SLAs and refusals are those of all members.",
    &[
        AllOf(OF_CLUSTER),
        SERVER_ID,
        VERSION,
        NOW,
        always("asOfMs", Count, "When the figures were gathered. Readers share them for up to 500 ms."),
        always("uptimeSeconds", Count, "The time since its start."),
        always("health", Word(&["healthy", "degraded", "stopping"]), "Whether it is well."),
        always(
            "database",
            Object(&[
                always("kind", OrNull(&Word(&["sqlite", "postgres"])), "Null until the store has answered once."),
                always("state", DATABASE_STATE, "Its state."),
            ]),
            "Its store.",
        ),
        always(
            "maintenance",
            Object(&[
                always("push", Boolean, "Whether durable pushes are spooled or refused."),
                always("pop", Boolean, "Whether durable pops are paused."),
            ]),
            "The maintenance switches.",
        ),
        always(
            "messages",
            Object(&[always("pushed", Count, "Those that came in."), always("popped", Count, "Those that went out.")]),
            "The numbers of messages since the start, over all protocols.",
        ),
        always(
            "latency",
            Object(&[
                always("windowSeconds", Count, "The span that they are from."),
                always(
                    "requests",
                    PERCENTILES,
                    "The times to answer, without monitoring and requests that wait by wish.",
                ),
                always("durableRequests", PERCENTILES, "Those of the routes for durable queues and keys, and Kafka's."),
                always("ephemeralRequests", PERCENTILES, "Those of the routes for ephemeral queues."),
                always("deliveries", PERCENTILES, "The times from a push to its delivery, in both kinds of queues."),
                always("durableDeliveries", PERCENTILES, "Those of durable queues."),
                always("ephemeralDeliveries", PERCENTILES, "Those of ephemeral queues."),
                always("storeCommits", PERCENTILES, "The times that the database took to commit."),
                always("storeReads", PERCENTILES, "The times that it took to read."),
            ]),
            "The times of the last `windowSeconds`.",
        ),
        always("history", HISTORY, "The same, second by second."),
        always("cores", List(&CORE), "Its roles."),
        always(
            "queueCount",
            Object(&[
                always("ephemeral", Count, "Ephemeral ones."),
                always("durable", OrNull(&Count), "Durable ones. Null until the store has answered once."),
            ]),
            "The numbers of all queues.",
        ),
        AllOf(super::parts::MEMBERS),
        always("queues", List(&QUEUE), "At most 100, the one with the oldest waiting message first."),
        always("groups", List(&GROUP), "At most 100, the one with the oldest waiting message first."),
        always(
            "refusingQueues",
            List(&Object(&[TENANT, QUEUE_KIND, always("name", Text, "Its name.")])),
            "The measured queues that had no room for a push in the last 10 to 20 seconds. The first 100 by name.",
        ),
        always(
            "slas",
            OrNull(&List(&SLA)),
            "At most 100, the worst first. Null if they are unknown or may not be named.",
        ),
        always("countedAtMs", OrNull(&Count), "When all durable queues were last counted. Null before the first time."),
        always("members", List(&MEMBER), "The brokers of its cluster."),
        always("refusals", List(&REFUSAL), "The most frequent of the last minute first."),
    ],
);

const RATES: Kind = shape(
    "QueueRates",
    "What has gone through a queue per second, in the last 10 to 20 seconds.",
    &[
        always("pushed", Number, "Pushed messages."),
        always("pushedBytes", Number, "Their bytes."),
        always("delivered", Number, "First deliveries to each group."),
        always("refused", Number, "Pushes that it had no room for."),
    ],
);

const COUNTS: Kind = shape(
    "QueueCounts",
    "What has gone through a queue since it is measured. A broker's part is gone when it restarts.",
    &[
        always("pushed", Count, "Pushed messages."),
        always("refused", Count, "Pushes that it had no room for."),
        always("failedCalls", Count, "Calls that have ended without a reply."),
        always("boundsUs", List(&Count), "The upper bounds of the buckets below. Their last bucket has none."),
        always("deliveries", List(&Count), "First deliveries to each group, by their waits."),
        always("replies", List(&Count), "Calls with a reply, by the time that they took."),
    ],
);

pub(crate) const QUEUE_VIEW: Kind = shape(
    "LiveQueueView",
    "One queue, over all members.",
    &[
        always("queue", Text, "Its name."),
        QUEUE_KIND,
        always("rates", OrNull(&RATES), "Null if a member measures the queue only from now on: ask again."),
        always("counts", OrNull(&COUNTS), "Null if `rates` is."),
        always("sla", OrNull(&SLA), "Null if it has no target, or the broker is too busy to tell."),
        MISSING,
    ],
);

const PARTS: Kind = shape(
    "SlowParts",
    "Where the time of a request went, in microseconds.",
    &[
        always("turn", Count, "Waiting for its turn on the shard."),
        always("work", Count, "Its own work."),
        always("lane", Count, "Waiting for another shard."),
        always("store", Count, "Waiting for the store."),
        always("socket", Count, "Waiting for the client to send or read."),
        always("kernel", Count, "The kernel ran something else on the core."),
        always("peer", Count, "Waiting for another broker."),
    ],
);

const SLOW_REQUEST: Kind = shape(
    "SlowRequest",
    "A request that took long.",
    &[
        maybe("serverId", Text, "With `cluster=true`, the broker that served it."),
        always("atMs", Count, "When it ended, in milliseconds since 1970."),
        always("shard", Count, "The data shard of its connection."),
        always("protocol", Word(&["http", "kafka"]), "Its protocol."),
        always("route", Text, "Its route as in the metrics, or its kind of Kafka request."),
        TENANT,
        always("queue", OrNull(&Text), "The first queue that it names, if any."),
        always("bytes", Count, "The size of its body, or of its Kafka frame."),
        always("totalUs", Count, "The time that it took, without `waitedUs`."),
        always("waitedUs", Count, "The wait that the client had asked for."),
        always(
            "cause",
            Word(&["turn", "work", "lane", "store", "socket", "kernel", "peer"]),
            "The largest of the parts.",
        ),
        always("partsUs", PARTS, "The parts of `totalUs`."),
    ],
);

const SLOW_CALL: Kind = shape(
    "SlowCall",
    "A call that took long.",
    &[
        maybe("serverId", Text, "With `cluster=true`, the broker of its caller."),
        always("atMs", Count, "When it ended, in milliseconds since 1970."),
        TENANT,
        always("queue", OrNull(&Text), "Its queue."),
        always("outcome", Text, "`replied`, the `reason` of `no_reply`, or `refused` for any other error."),
        always("totalUs", Count, "The time from its arrival to its end."),
        always(
            "partsUs",
            OrNull(&Object(&[
                always("queue", Count, "Waiting for a worker."),
                always("worker", Count, "From its delivery to its end."),
                always("peer", Count, "The way to the broker of its queue and back."),
            ])),
            "The parts of `totalUs`. Null until the broker of its queue has told them.",
        ),
    ],
);

pub(crate) const SLOW: Kind = shape(
    "SlowRequestList",
    "The slowest requests of a broker, or of the cluster.",
    &[
        AllOf(OF_CLUSTER),
        maybe("brokers", List(&Text), "With `cluster=true`, the ids of the members that have answered."),
        maybe(
            "members",
            List(&Object(&[always("id", Text, "Its id."), always("httpAddr", Text, "Its address.")])),
            "With `cluster=true`, all members.",
        ),
        SERVER_ID,
        NOW,
        always("windowSeconds", Count, "How long a request is kept."),
        always("thresholdUs", Count, "The time from which a request counts as slow."),
        always("requests", List(&SLOW_REQUEST), "The slowest first."),
        always("calls", List(&SLOW_CALL), "The same for calls, with their waits."),
    ],
);
