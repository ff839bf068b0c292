//! The answers about the broker itself: the probes, `/status` and `/metrics`.

use super::shape::{
    Entry::{self, AllOf},
    Kind::{self, Any, Boolean, Count, Either, List, Map, Number, Object, OrNull, Text, Word},
    always, maybe, shape, zero,
};

pub(crate) const OPENAPI: Kind = shape(
    "OpenApiDocument",
    "This reference, as the OpenAPI Specification 3.1 defines it.",
    &[
        always("openapi", Text, "The version of the specification."),
        always("info", Map(&Any), "The title and the broker's version."),
        always("security", List(&Any), "A token, or none."),
        always("paths", Map(&Any), "The routes."),
        always("components", Map(&Any), "The named objects."),
    ],
);

pub(crate) const LIVENESS: Kind = shape(
    "Liveness",
    "Whether every part of the broker makes progress.",
    &[
        always("status", Word(&["alive", "stalled"]), "`alive` is a 200, and `stalled` a 503."),
        maybe("stalled", List(&Text), "The roles that stand still, if any."),
    ],
);

const DEGRADED: Entry = maybe("degraded", List(&Text), "What does not work and why, for people, if there is anything.");

pub(crate) const READINESS: Kind = shape(
    "Readiness",
    "Whether the broker takes clients.",
    &[
        always(
            "status",
            Word(&["ready", "starting", "stopping", "degraded"]),
            "`ready` is a 200, and all others are a 503.",
        ),
        DEGRADED,
    ],
);

pub(super) const VERSION: Entry = always("version", Text, "The broker's version.");

const ENGINE: Entry = always("engine", Word(&["thread-per-core"]), "Which kind of Queen this is.");

pub(super) const DATABASE_STATE: Kind = Word(&["connected", "disconnected", "full"]);

pub(crate) const HEALTH: Kind = shape(
    "Health",
    "Whether the broker is well.",
    &[
        always(
            "status",
            Word(&["healthy", "degraded", "unhealthy", "stopping"]),
            "The first two are a 200, and the others a 503.",
        ),
        DEGRADED,
        always("database", DATABASE_STATE, "The state of the store."),
        ENGINE,
        VERSION,
    ],
);

const EPHEMERAL: Kind = shape(
    "EphemeralStatus",
    "What the ephemeral queues of this broker hold.",
    &[
        always("queues", Count, "The number of queues."),
        always("messages", Count, "The number of their messages."),
        always("bytes", Count, "Their payload bytes."),
        always("memoryBytes", Count, "The memory that they take."),
        always("maxBytes", Count, "The broker's limit for them."),
        always("enabled", Boolean, "Whether they are switched on."),
    ],
);

const REMBUS: Kind = shape(
    "RembusStatus",
    "The load of the Rembus router.",
    &[
        always("links", Count, "The number of open links."),
        always("names", Count, "The number of components and brokers that it knows."),
        always("topics", Count, "The number of topics with an exposer or a subscriber."),
        always("calls", Count, "The number of calls that wait for their answer."),
    ],
);

const LISTENER: Kind = shape(
    "KafkaListenerStatus",
    "Kafka's listener on the data shards.",
    &[
        always("mode", Word(&["shards"]), "How Kafka's clients are served."),
        always("phase", Word(&["running", "stopping"]), "Its state."),
        always("connections", Count, "The number of open connections."),
        always("groups", Count, "The number of groups that this broker coordinates."),
        always("openTransactions", Count, "The number of open transactions, over all brokers."),
        always("oldestTransactionMs", Count, "The age of the oldest of them, or 0."),
        always("committedTransactions", Count, "The transactions that this broker has committed since its start."),
        always("abortedTransactions", Count, "Those that it has aborted."),
        always("nodes", Count, "The number of brokers that Kafka's clients see."),
    ],
);

const CHILD: Kind = shape(
    "KafkaChildStatus",
    "The facade that the broker runs as its child.",
    &[
        always("mode", Word(&["embedded"]), "How Kafka's clients are served."),
        always("phase", Word(&["starting", "running", "backoff", "stopping", "stopped"]), "Its state."),
        always("pid", OrNull(&Count), "Its process id. Null while it does not run."),
        always("restarts", Count, "How often it was started again."),
        always("lastExit", OrNull(&Text), "How it ended last. Null if it never has."),
        always("uptimeMs", Count, "How long it has run, or 0."),
        always("backoffMs", Count, "In `backoff`: the pause before its next start. Otherwise 0."),
    ],
);

pub(super) const MEMBER_ADDRESS: &[Entry] = &[
    always("id", Text, "The broker's id."),
    always("httpAddr", Text, "The address at which other brokers reach its HTTP port."),
    always("linkError", OrNull(&Text), "Why this broker cannot forward requests to it, while it cannot."),
];

const MEMBER: Kind = shape(
    "MeshMember",
    "A broker that shares the ephemeral queues.",
    &[AllOf(MEMBER_ADDRESS), always("epoch", Text, "Its `bootEpoch`.")],
);

const MESH: Kind = shape(
    "MeshStatus",
    "The cluster as this broker sees it.",
    &[
        always("serverId", Text, "This broker's id."),
        always("peers", Count, "The number of its peers."),
        always("connected", Count, "The number of those that it is connected to."),
        always("authenticated", Boolean, "Whether peers need the secret."),
        always("starting", Boolean, "Whether it has yet to hear from its peers, and serves no partitions."),
        always("membersVersion", Count, "Rises with each change of `members` or `quiet`."),
        always("members", List(&MEMBER), "The members, with this broker."),
        always(
            "quiet",
            List(&Text),
            "The ids of those that calls with a deadline go around, because no broker hears them.",
        ),
    ],
);

pub(super) const ROLE: Entry = always("role", Word(&["data", "mesh", "store"]), "What it does.");

pub(super) const CPU: Entry = always("cpu", OrNull(&Count), "The core that it is pinned to. Null if there is none.");

const SHARD: Kind = shape(
    "RoleStatus",
    "A role of the broker. Only a data shard has `shard` and the members after it.",
    &[
        ROLE,
        CPU,
        always("owns", Text, "What it owns, for people."),
        maybe("shard", Count, "The shard's number."),
        maybe("connections", Count, "The number of open connections."),
        maybe("parked", Count, "The number of ephemeral pops that wait."),
        maybe("requests", Count, "The requests since the start."),
        maybe("queues", Count, "The number of its ephemeral queues."),
        maybe("messages", Count, "The number of their messages."),
        maybe("bytes", Count, "Their payload bytes."),
        maybe("memoryBytes", Count, "The memory that they take."),
        maybe("stalls", Count, "How often a task has held it for 5 ms or longer."),
        maybe("sleeps", Count, "How often it has waited for work from its lanes."),
        maybe("foreignWakes", Count, "How often it has woken another shard."),
        maybe("creditsRefused", Count, "The requests that it has refused because a lane was full."),
        maybe("membersVersion", Count, "The version of the members that it goes by."),
    ],
);

pub(crate) const STATUS: Kind = shape(
    "BrokerStatus",
    "The broker at a glance.",
    &[
        always("status", Word(&["ok"]), "Always `ok`."),
        ENGINE,
        VERSION,
        always("io", Word(&["io_uring", "epoll"]), "What the executors wait for events with."),
        always("runtime", Word(&["native", "glommio"]), "The runtime that it was built with."),
        always("bootEpoch", Text, "Tells this run from others: 16 hexadecimal digits."),
        always("uptimeSeconds", Count, "The time since its start."),
        always("connections", Count, "The number of open HTTP connections."),
        always("parked", Count, "The number of pops and fetches that wait."),
        always("openRequests", Count, "The number of requests that wait for their reply."),
        always("ephemeral", EPHEMERAL, "Its ephemeral queues."),
        maybe(
            "replicated",
            Boolean,
            "Whether its commits wait for a synchronous standby. There once PostgreSQL has told.",
        ),
        always(
            "features",
            Map(&OrNull(&Boolean)),
            "Whether each feature of the store is on. Null until the store was read.",
        ),
        AllOf(super::parts::MEMBERS),
        always("rembus", REMBUS, "Its Rembus router."),
        maybe("kafka", Either(&[LISTENER, CHILD]), "There if it serves Kafka's clients."),
        always("mesh", MESH, "Its cluster."),
        always("shards", List(&SHARD), "Its roles, the data shards first."),
    ],
);

const TOTAL: Kind = shape(
    "TotalAndRate",
    "A count since the broker's start.",
    &[always("total", Count, "The count."), always("rate", Number, "Its average per second.")],
);

pub(crate) const METRICS: Kind = shape(
    "Metrics",
    "The short report that the published clients read.",
    &[
        always("uptime", Number, "Seconds since the broker's start."),
        always("requests", TOTAL, "Its requests."),
        always("messages", TOTAL, "The messages that were pushed, and those that were popped."),
        always(
            "database",
            Object(&[
                always("poolSize", Count, "Always 1."),
                always("idleConnections", Count, "1 if the store can be used and no request waits for it, or else 0."),
                always("waitingRequests", Count, "The number of requests that wait for the store."),
            ]),
            "Its use of the store.",
        ),
        always(
            "memory",
            Object(&[
                always("rss", Count, "Resident memory."),
                always("heapTotal", Count, "The same as `rss`."),
                always("heapUsed", Count, "The memory of the ephemeral queues."),
                zero("external"),
                zero("arrayBuffers"),
            ]),
            "Its memory, in bytes.",
        ),
        always(
            "cpu",
            Object(&[always("user", Count, "In user mode."), always("system", Count, "In the kernel.")]),
            "Its processor time since the start, in microseconds.",
        ),
    ],
);
