//! The answers about the caller, and about what operators control: switches, grants, features and the mesh.

use super::{
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Boolean, Count, Either, Is, List, Map, Object, OrNull, Text, Uuid, Word},
        always, maybe, null, shape, zero,
    },
    status::DB_HEALTHY,
};

const TOKEN_CALLER: Kind = shape(
    "Caller",
    "The caller, as its token has it.",
    &[
        always("user_id", OrNull(&Text), "The token's subject, if it has one."),
        always("role", Word(&["admin", "read-write", "write-only", "read-only", "none"]), "Its strongest role."),
        always("tenant_id", Uuid, "The tenant that the request acts for."),
        always("standalone", Is(false), "Always false."),
    ],
);

const LOCAL: &[Entry] = &[always("id", Text, "Always `local`."), always("slug", Text, "Always `local`.")];

const LOCAL_CLUSTER: Kind = shape(
    "LocalCluster",
    "The one cluster that a client which manages several finds here.",
    &[
        AllOf(LOCAL),
        always("cell_slug", Text, "Always `queen`."),
        always("role", Text, "Always `admin`."),
        always("status", Text, "Always `active`."),
        always("tenant_id", Uuid, "The default tenant."),
        always("tenant_slug", Text, "Always `local`."),
    ],
);

const STANDALONE_CALLER: Kind = shape(
    "StandaloneCaller",
    "Any caller of a broker that needs no tokens. It is always the same.",
    &[
        always("user_id", Text, "Always `standalone`."),
        always("role", Text, "Always `admin`."),
        always("standalone", Is(true), "Always true."),
        null("email"),
        always("tenant_slug", Text, "Always `local`."),
        null("cluster"),
        always("acting_cluster", Object(LOCAL), "The cluster that requests go to."),
        always("act_cluster_header", Text, "The header by which clients choose a cluster. It has no effect."),
        always("clusters", List(&LOCAL_CLUSTER), "One cluster."),
        always("is_operator", Boolean, "Always true."),
        always("operator_enabled", Boolean, "Always true."),
        always("operator_live", Boolean, "Always true."),
    ],
);

pub(crate) const CALLER: Kind = Either(&[TOKEN_CALLER, STANDALONE_CALLER]);

pub(crate) const EPHEMERAL_SWITCH: Kind = shape(
    "EphemeralSwitch",
    "The switch of the ephemeral queues.",
    &[always("enabled", Boolean, "Whether they are on.")],
);

const TENANT: Entry = always("tenant", Uuid, "The tenant.");

const RATE: Entry =
    always("maxMsgsPerSec", OrNull(&Count), "The most messages pushed per second. Null if it is not set.");

pub(crate) const GRANT: Kind = shape(
    "Grant",
    "A tenant's grant for ephemeral queues.",
    &[
        TENANT,
        always("enabled", Boolean, "Whether the tenant may use them."),
        always("maxBytes", OrNull(&Count), "The most payload bytes at a time. Null if it is not set."),
        always("maxQueues", OrNull(&Count), "The most queues at a time. Null if it is not set."),
        RATE,
    ],
);

pub(crate) const GRANTS: Kind = shape(
    "GrantList",
    "All grants for ephemeral queues.",
    &[always("grants", List(&GRANT), "Sorted by tenant."), always("count", Count, "Their number.")],
);

pub(crate) const QUOTA_DELETED: Kind = shape(
    "QuotaDeleted",
    "The result of removing a tenant's grant or limits.",
    &[TENANT, always("deleted", Boolean, "Whether there was something to remove.")],
);

pub(crate) const LIMITS: Kind = shape(
    "DurableLimits",
    "A tenant's limits for durable queues.",
    &[
        TENANT,
        RATE,
        always("maxBytesPerSec", OrNull(&Count), "The most bytes pushed per second. Null if it is not set."),
        always("maxStoredBytes", OrNull(&Count), "The most bytes stored at a time. Null if it is not set."),
        maybe("maxConnections", Count, "The most connections to each broker, of all protocols, if it is set."),
        maybe(
            "maxWaitingPops",
            Count,
            "The most pops, fetches and requests that wait at each broker, on queues of either kind, if it is set.",
        ),
        maybe("maxSpoolBytes", Count, "The most bytes in each broker's spool, if it is set."),
    ],
);

pub(crate) const ALL_LIMITS: Kind = shape(
    "DurableLimitsList",
    "All limits for durable queues.",
    &[always("limits", List(&LIMITS), "Sorted by tenant."), always("count", Count, "Their number.")],
);

const TENANT_USAGE: Kind = shape(
    "TenantUsage",
    "What a tenant has asked of durable queues.",
    &[
        TENANT,
        always("requests", Count, "The number of its requests."),
        always("messages", Count, "The number of messages that it has pushed."),
        always("bytes", Count, "Their size."),
    ],
);

pub(crate) const USAGE: Kind = shape(
    "UsageList",
    "A page of what tenants have asked of durable queues.",
    &[
        always("tenants", List(&TENANT_USAGE), "Sorted by tenant."),
        always("next", OrNull(&Uuid), "The `after` of the next page. Null if this one is not full."),
    ],
);

const PUSHES_REFUSED: &[Entry] = &[
    always("maintenanceMode", Boolean, "Whether durable pushes are spooled or refused."),
    always("bufferedMessages", Count, "The messages in this broker's spool."),
    always("bufferHealthy", Boolean, "Whether its spool takes pushes, and drains when it may."),
];

const POPS_PAUSED: Entry = always("popMaintenanceMode", Boolean, "Whether durable pops are paused.");

const MESSAGE: Entry = always("message", Text, "The same for people.");

pub(crate) const MAINTENANCE: Kind = shape(
    "Maintenance",
    "Both maintenance switches.",
    &[
        AllOf(PUSHES_REFUSED),
        POPS_PAUSED,
        always(
            "bufferStats",
            Object(&[
                always("pendingCount", Count, "The same as `bufferedMessages`."),
                always("failedCount", Count, "The pushes that were set aside since the start."),
                DB_HEALTHY,
                always(
                    "failedFiles",
                    Object(&[
                        always("count", Count, "Their number."),
                        always("totalBytes", Count, "Their size."),
                        always("totalMB", Count, "The same in MiB, rounded up."),
                        always("failoverCount", Count, "The same as `count`."),
                        zero("qos0Count"),
                    ]),
                    "The files that are set aside.",
                ),
            ]),
            "This broker's spool for pushes.",
        ),
    ],
);

pub(crate) const PUSH_MAINTENANCE: Kind = shape(
    "PushMaintenance",
    "The switch for durable pushes.",
    &[AllOf(PUSHES_REFUSED), always("message", Text, "The state, for people.")],
);

pub(crate) const POP_MAINTENANCE: Kind =
    shape("PopMaintenance", "The switch for durable pops.", &[POPS_PAUSED, MESSAGE]);

const FEATURE: Kind = shape(
    "Feature",
    "A feature of the store.",
    &[
        always("name", Text, "Its name."),
        always("enabled", Boolean, "Whether it is on."),
        always("disabling", Boolean, "Whether it is being turned off."),
        always("description", Text, "What it allows, for people."),
    ],
);

pub(crate) const FEATURES: Kind = shape(
    "FeatureList",
    "The features of the store that this broker knows.",
    &[always("features", List(&FEATURE), "The oldest first.")],
);

const SWITCHES: &[Entry] = &[
    always("maintenance_mode", Boolean, "Whether durable pushes are spooled or refused."),
    always("pop_maintenance_mode", Boolean, "Whether durable pops are paused."),
];

pub(crate) const SHARED_STATE: Kind = shape(
    "SharedState",
    "The maintenance switches, in the form of queen-engine's report.",
    &[
        always("enabled", Is(false), "Always false."),
        always("reason", Word(&["single_node_segments_broker"]), "Always the same."),
        AllOf(SWITCHES),
    ],
);

const NO_MESH: Kind = shape(
    "MeshOff",
    "The report of a broker without a mesh.",
    &[
        always("enabled", Is(false), "Always false."),
        always("reason", Word(&["no_peers", "sync_disabled"]), "Why it has none."),
        AllOf(SWITCHES),
    ],
);

const PEER: Kind = shape(
    "MeshPeer",
    "A broker that this one sends to.",
    &[
        always("host", Text, "Its host, as in the settings."),
        always("port", Count, "Its mesh port."),
        always("connected", Boolean, "Whether there is a connection to it."),
        always("resolved", Boolean, "The same as `connected`."),
        always("resolved_ip", OrNull(&Text), "Its address. Null without a connection."),
        always("server_id", OrNull(&Text), "Its id. Null if that is not known."),
        always("messages_sent", Count, "The frames sent to it."),
        always("messages_dropped", Count, "The frames for it that were dropped."),
    ],
);

const SENDER: Kind = shape(
    "MeshSender",
    "A broker that has sent to this one.",
    &[
        always("server_id", Text, "Its id."),
        always("alive", Boolean, "Whether it has sent something recently."),
        always("messages_received", Count, "The frames received from it."),
    ],
);

const MESH_REPORT: Kind = shape(
    "MeshStats",
    "The mesh as this broker sees it. Frames and failures are counted since its start.",
    &[
        always("enabled", Is(true), "Always true."),
        always("server_id", Text, "This broker's id."),
        always("transport", Word(&["tcp-mesh"]), "How brokers talk."),
        always("port", Count, "The port that peers connect to."),
        always("authenticated", Boolean, "Whether peers need the secret."),
        always("peer_count", Count, "The number of `peers`."),
        always("peers", List(&PEER), "The brokers that this one sends to."),
        always("servers_alive", Count, "The number of `servers` that are alive."),
        always("servers_dead", Count, "The number of the others."),
        always("servers", List(&SENDER), "The brokers that have sent to this one."),
        always("eph_members", Count, "The number of brokers that share the ephemeral queues."),
        always("messages_sent", Count, "The frames sent."),
        always("messages_received", Count, "The frames received."),
        always("messages_dropped", Count, "The frames dropped."),
        always("handshake_failures", Count, "The handshakes that have failed."),
        always("signature_failures", Count, "The same as `handshake_failures`."),
        always("handshake_failures_by_reason", Map(&Count), "The same by reason."),
        always("faults_by_reason", Map(&Count), "The faults of connections after their handshake, by reason."),
        zero("sequence_rejections"),
        AllOf(SWITCHES),
    ],
);

pub(crate) const MESH: Kind = Either(&[MESH_REPORT, NO_MESH]);
