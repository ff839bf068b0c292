//! The table of routes: their methods and paths, the access level that each of them needs, and what they take and
//! return. Requests are served by it, and the reference is made from it.

use std::sync::LazyLock;

use hashbrown::HashMap;
use queen_auth::Access;
use queen_wire::http::Method;

use super::fields::{self, Field};

/// The methods that a route allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Methods {
    /// GET alone, for a route that changes something.
    Get,
    /// GET and HEAD, for a route that only reads.
    Read,
    Post,
    Put,
    Delete,
}

impl Methods {
    fn allow(self, method: Method) -> bool {
        match self {
            Self::Get => method == Method::Get,
            Self::Read => matches!(method, Method::Get | Method::Head),
            Self::Post => method == Method::Post,
            Self::Put => method == Method::Put,
            Self::Delete => method == Method::Delete,
        }
    }

    /// The methods as in the header `Allow`.
    const fn names(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Read => "GET, HEAD",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }
}

/// The part of the API that a route belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Surface {
    /// Ephemeral queues. The kill switch and the tenants' grants apply to these routes.
    Ephemeral,
    /// Durable queues.
    Durable,
    /// A tenant's users, rules and client quotas.
    Users,
    /// The caller's identity, and the switches and grants that operators set.
    System,
    /// The node itself. These routes have no tenant. If there are tenants, totals over all of them are for operators
    /// only.
    Node,
}

impl Surface {
    /// Whether its routes are about resources of a tenant, on which rules decide.
    pub(crate) fn has_resources(self) -> bool {
        matches!(self, Self::Ephemeral | Self::Durable | Self::Users)
    }
}

/// A row of the table.
pub(crate) struct Row {
    /// The name in logs and metrics.
    pub(crate) name: &'static str,
    methods: Methods,
    /// Variable segments begin with a colon. The last one may begin with an asterisk: it takes the rest of the path, with
    /// its slashes. Empty if the route has no path of its own: the handler of another route chooses it.
    pub(crate) paths: &'static [&'static str],
    pub(crate) access: Access,
    pub(crate) surface: Surface,
    /// What it does: the lines of its doc comment.
    pub(crate) summary: &'static [&'static str],
    /// Its query parameters.
    pub(crate) query: &'static [Field],
    /// The members of its body. Empty if it has none.
    pub(crate) body: &'static [Field],
    /// Its successful responses: status and example.
    pub(crate) answers: &'static [(u16, &'static str)],
}

impl Row {
    /// The first method that it allows.
    pub(crate) fn method(&self) -> &'static str {
        self.methods.names().split(',').next().unwrap_or_default()
    }
}

/// A list of fields, or none.
macro_rules! fields {
    () => {
        &[]
    };
    ($list:ident) => {
        fields::$list
    };
}

/// Makes [`Route`] and its table. A row without an access level or a description does not compile.
macro_rules! routes {
    ($(
        $(#[doc = $doc:literal])+
        $route:ident $name:literal $methods:ident [$($path:literal),*] $access:ident $surface:ident
        $(query $query:ident)? $(body $body:ident)? => $($status:literal $example:literal),*;
    )*) => {
        /// A route. Its name is a label in the metrics.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Route {
            $($(#[doc = $doc])+ $route,)*
            /// The path does not exist, or does not allow the method.
            None,
        }

        impl Route {
            /// Every route, in the order of the discriminants.
            pub(crate) const ALL: &[Self] = &[$(Self::$route,)* Self::None];

            pub(crate) fn row(self) -> &'static Row {
                &TABLE[self as usize]
            }
        }

        const TABLE: &[Row] = &[
            $(Row {
                name: $name,
                methods: Methods::$methods,
                paths: &[$($path),*],
                access: Access::$access,
                surface: Surface::$surface,
                summary: &[$($doc),+],
                query: fields!($($query)?),
                body: fields!($($body)?),
                answers: &[$(($status, $example)),*],
            },)*
            Row {
                name: "none",
                methods: Methods::Read,
                paths: &[],
                access: Access::Open,
                surface: Surface::Node,
                summary: &[],
                query: &[],
                body: &[],
                answers: &[],
            },
        ];
    };
}

routes! {
    /// Adds messages to a queue, all or none.
    Push "push" Post ["/api/v1/ephemeral/push"] Push Ephemeral body PUSH => 201 r#"{"pushed":1}"#;
    /// Takes messages from a queue, and waits for some if there are none.
    Pop "pop" Get ["/api/v1/ephemeral/pop"] ReadWrite Ephemeral query POP =>
        200 r#"{"queue":"jobs","messages":[{"id":"e:1a22af92e9b69b56:Default:0","partition":"Default","attempts":1,"payload":{"n":7}}]}"#;
    /// A pop that waits. It has the path of [`Route::Pop`], but metrics of its own, because it is slow by design.
    WaitingPop "pop_wait" Get [] ReadWrite Ephemeral => ;
    /// Says what became of messages.
    Ack "ack" Post ["/api/v1/ephemeral/ack"] ReadWrite Ephemeral body ACK =>
        200 r#"{"results":[{"id":"e:1a22af92e9b69b56:Default:0","outcome":"acked"}]}"#;
    /// Adds a message to a queue and waits for the reply to it.
    Request "request" Post ["/api/v1/ephemeral/request"] ReadWrite Ephemeral body REQUEST =>
        200 r#"{"reply":{"squared":49}}"#;
    /// Acknowledges, pushes and pops in one call, in this order. Each part succeeds or fails on its own.
    Exchange "exchange" Post ["/api/v1/ephemeral/exchange"] ReadWrite Ephemeral body EXCHANGE =>
        200 r#"{"pushes":[{"status":201,"pushed":1}],"queue":"jobs","messages":[]}"#;
    /// An exchange whose pop waits. See [`Route::WaitingPop`].
    WaitingExchange "exchange_wait" Post [] ReadWrite Ephemeral => ;
    /// Declares a queue, or replaces all its options.
    Configure "configure" Post ["/api/v1/ephemeral/configure"] ReadWrite Ephemeral body CONFIGURE =>
        201 r#"{"queue":"jobs","options":{"maxLength":1000},"updatedAt":"2026-11-30T05:41:44.750Z"}"#;
    /// Drops all messages of a queue.
    Reset "reset" Post ["/api/v1/ephemeral/reset"] ReadWrite Ephemeral body RESET =>
        200 r#"{"queue":"jobs","dropped":3}"#;
    /// Deletes a queue with its messages and its declaration.
    Delete "delete" Delete ["/api/v1/ephemeral/queue/:queue"] ReadWrite Ephemeral =>
        200 r#"{"queue":"jobs","deleted":true,"declared":true}"#;
    /// Deletes a consumer group.
    DeleteGroup "group_delete" Delete ["/api/v1/ephemeral/queues/:queue/groups/:group"] ReadWrite Ephemeral =>
        200 r#"{"queue":"jobs","group":"billing","deleted":true,"dropped":0}"#;
    /// Lists the queues.
    Queues "queues" Read ["/api/v1/ephemeral/queues"] Read Ephemeral query QUEUES =>
        200 r#"{"queues":[],"count":0,"cellBytes":0}"#;
    /// Counts the messages that a queue holds.
    Depth "depth" Read ["/api/v1/ephemeral/queues/:queue/depth"] Read Ephemeral query DEPTH =>
        200 r#"{"queue":"jobs","group":null,"tier":"implicit","pending":0,"partitionsPending":0,"bytes":0,"partitions":[],"groups":[]}"#;
    /// Stores messages. They are on disk when the answer arrives: in the store, or in the broker's spool if they are `buffered`.
    DurablePush "durable_push" Post ["/api/v1/push"] Push Durable body DURABLE_PUSH =>
        201 r#"[{"index":0,"message_id":"01a22c71-8773-7000-8000-010000000000","transaction_id":"order-8","queueName":"orders","status":"queued","offset":0}]"#;
    /// Leases messages to a consumer, and waits for some if there are none. 204 if there are none.
    DurablePop "durable_pop" Get
        ["/api/v1/pop/queue/:queue", "/api/v1/pop/queue/:queue/partition/:partition", "/api/v1/pop"] ReadWrite Durable
        query DURABLE_POP =>
        200 r#"{"success":true,"queue":"orders","partition":"eu","partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","leaseId":"01a22c71-883a-7e60-b423-f19a512e55f3","consumerGroup":"billing","messages":[],"partitionsClaimed":1}"#,
        204 "";
    /// See [`Route::WaitingPop`].
    DurableWaitingPop "durable_pop_wait" Get [] ReadWrite Durable => ;
    /// Says what became of one message. Completing it also completes the messages before it in its partition.
    DurableAck "durable_ack" Post ["/api/v1/ack"] ReadWrite Durable body DURABLE_ACK =>
        200 r#"[{"index":0,"transactionId":"order-8","success":true,"error":null,"leaseReleased":true,"dlq":false,"noop":false}]"#;
    /// Says what became of several messages. Completing one also completes those before it in its partition, unless one
    /// of them fails in the same call: then that one and all after it come back.
    DurableAckBatch "durable_ack_batch" Post ["/api/v1/ack/batch"] ReadWrite Durable body DURABLE_ACKS =>
        200 r#"[{"index":0,"transactionId":"order-8","success":true,"error":null,"leaseReleased":true,"dlq":false,"noop":false}]"#;
    /// Pushes messages, acknowledges others, and changes keys and timers, all or nothing.
    Transaction "transaction" Post ["/api/v1/transaction"] ReadWrite Durable body TRANSACTION =>
        200 r#"{"transactionId":"01a22c71-9d0e-7c5b-a3f1-6c0b7d1e2f34","success":true,"results":[{"index":0,"type":"ack","success":true,"transactionId":"order-8","error":null,"dlq":false},{"index":1,"type":"push","success":true,"transactionId":"invoice-8","messageId":"01a22c71-9d11-7000-8000-020000000000","queueName":"invoices"}]}"#;
    /// Reads and changes keys, all or nothing.
    Keys "keys" Post ["/api/v1/kv"] ReadWrite Durable body KEYS =>
        200 r#"{"results":[{"index":0,"op":"incr","applied":true,"key":"visits","value":7,"version":1796017304750000}]}"#;
    /// Reads a key. Its version is in the header `etag`, too. 304 if `If-None-Match` has that tag.
    GetKey "key_get" Read ["/api/v1/kv/:namespace/*key"] Read Durable =>
        200 r#"{"index":0,"op":"get","found":true,"key":"order-8","value":{"step":2},"version":1796017304750000,"expiresAt":null,"updatedAt":"2026-11-30T05:41:44.750000+00:00"}"#;
    /// Sets a key. 412 if `If-Match` or `If-None-Match` does not hold.
    PutKey "key_put" Put ["/api/v1/kv/:namespace/*key"] ReadWrite Durable body PUT_KEY =>
        200 r#"{"index":0,"op":"put","applied":true,"key":"order-8","value":{"step":2},"version":1796017304750000}"#;
    /// Deletes a key. 412 if `If-Match` or `If-None-Match` does not hold.
    DeleteKey "key_delete" Delete ["/api/v1/kv/:namespace/*key"] ReadWrite Durable body DELETE_KEY =>
        200 r#"{"index":0,"op":"delete","applied":true,"key":"order-8","value":{"step":2},"version":1796017304750000}"#;
    /// Acquires, renews and releases locks and the permits of semaphores, in one commit. What is not granted is in the results,
    /// and the status is 200 either way.
    Locks "locks" Post ["/api/v1/locks"] ReadWrite Durable body LOCKS =>
        200 r#"{"results":[{"index":0,"op":"acquire","name":"report","acquired":true,"slot":0,"token":1796017304750000,"owner":"worker-1","guard":{"op":"check","ns":"queen-locks","key":"report#0","expect":1796017304750000,"required":true}}]}"#;
    /// See [`Route::WaitingPop`].
    WaitingLock "locks_wait" Post [] ReadWrite Durable => ;
    /// Lists who holds which lock.
    ListLocks "lock_list" Read ["/api/v1/locks"] Read Durable query LOCK_LIST =>
        200 r#"{"rows":[{"name":"report","slot":0,"owner":"worker-1","token":1796017304750000,"since":"2026-11-30T05:41:44.750000Z","expiresAt":"2026-11-30T05:42:14.750000Z","renewedAt":"2026-11-30T05:41:44.750000Z"}],"truncated":false,"nextAfter":null}"#;
    /// Schedules and cancels timers, all or nothing. A timer pushes a message when it is due.
    Timers "timers" Post ["/api/v1/timers"] Push Durable body TIMERS =>
        200 r#"{"results":[{"ok":true,"status":"scheduled","queue":"reminders","timerKey":"order-8","txn":"remind-8","messageId":"01a22c71-9d11-7000-8000-000000000007","deliverAt":"2026-11-30T06:41:44.750000Z"}]}"#;
    /// Lists a queue's pending timers, in byte order of their keys.
    ListTimers "timer_list" Read ["/api/v1/timers/:queue"] Read Durable query TIMER_LIST =>
        200 r#"{"rows":[],"truncated":false,"nextAfter":null}"#;
    /// Shows a pending timer with its payload.
    PeekTimer "timer_peek" Read ["/api/v1/timers/:queue/*timerKey"] Read Durable =>
        200 r#"{"found":false,"queue":"reminders","timerKey":"order-8"}"#;
    /// Cancels a timer.
    CancelTimer "timer_cancel" Delete ["/api/v1/timers/:queue/*timerKey"] ReadWrite Durable query CANCEL_TIMER =>
        200 r#"{"ok":true,"status":"cancelled","queue":"reminders","timerKey":"order-8","txn":"remind-8"}"#;
    /// Extends a lease. A lease that would end later anyway stays as it is.
    ExtendLease "lease_extend" Post ["/api/v1/lease/:lease/extend"] ReadWrite Durable body EXTEND =>
        200 r#"{"leaseId":"01a22c71-883a-7e60-b423-f19a512e55f3","success":true,"renewed":1,"newExpiresAt":"2026-11-30T05:42:44.750000Z","expiresAt":"2026-11-30T05:42:44.750000Z","lease_expires_at":"2026-11-30T05:42:44.750000Z"}"#;
    /// Creates a queue, or changes its options.
    DurableConfigure "durable_configure" Post ["/api/v1/configure"] ReadWrite Durable body DURABLE_CONFIGURE =>
        200 r#"{"configured":true,"queueId":"01a22c71-875d-7a41-8c0e-3f1b6d2a9e57","queue":"orders","namespace":"","task":"","partitionId":null,"storage":"segments","options":{"leaseTime":300,"retryLimit":3,"delayedProcessing":0,"windowBuffer":0,"minPopWaitTime":0,"dedupWindowSeconds":3600,"retentionSeconds":0,"completedRetentionSeconds":0,"maxWaitTimeSeconds":0,"priority":0,"ttl":3600,"maxSize":0,"retryDelay":1000,"retentionSinkHoldMaxSeconds":0,"deadLetterQueue":true,"dlqAfterMaxRetries":true,"encryptionEnabled":false,"retentionEnabled":false,"retentionSinkHold":false}}"#;
    /// Describes a queue.
    DurableQueue "durable_queue" Read ["/api/v1/resources/queues/:queue"] Read Durable query DURABLE_QUEUE =>
        200 r#"{"id":"01a22c71-875d-7a41-8c0e-3f1b6d2a9e57","name":"orders","namespace":"orders","task":"","createdAt":"2026-11-30T05:41:44.750Z","options":{"leaseTime":300,"retryLimit":3,"delayedProcessing":0,"windowBuffer":0,"minPopWaitTime":0,"dedupWindowSeconds":3600,"retentionSeconds":0,"completedRetentionSeconds":0,"maxWaitTimeSeconds":0,"priority":0,"ttl":3600,"maxSize":0,"retryDelay":1000,"retentionSinkHoldMaxSeconds":0,"deadLetterQueue":true,"dlqAfterMaxRetries":true,"encryptionEnabled":false,"retentionEnabled":false,"retentionSinkHold":false},"retainedBytes":0,"segments":{"segments":0,"messages":0},"totals":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0},"partitions":[]}"#;
    /// A description that waits for a change. See [`Route::WaitingPop`].
    WaitingQueue "durable_queue_wait" Read [] Read Durable => ;
    /// Deletes the messages below some offsets, for all readers, by moving the starts of partitions.
    LogStart "log_start" Post ["/api/v1/resources/queues/:queue/log-start"] Admin Durable body LOG_START =>
        200 r#"{"queue":"orders","partitions":[{"partition":"eu","logStartOffset":7,"previousLogStartOffset":0}]}"#;
    /// Deletes a queue with all its messages.
    DurableDelete "durable_delete" Delete ["/api/v1/resources/queues/:queue"] Admin Durable =>
        200 r#"{"deleted":true,"existed":true,"queue":"orders"}"#;
    /// Reads messages by offset, without a lease. It also finds offsets by time, or waits for the ends of partitions to move.
    Fetch "fetch" Post ["/api/v1/fetch"] ReadWrite Durable query PAYLOADS body FETCH =>
        200 r#"{"entries":[{"queue":"orders","partition":"eu","records":[],"highWatermark":0,"logStartOffset":0}]}"#;
    /// A fetch that waits. See [`Route::WaitingPop`].
    WaitingFetch "fetch_wait" Post [] ReadWrite Durable => ;
    /// Lists the partitions that were written to since a time.
    ChangedPartitions "partitions_changed" Post ["/api/v1/partitions/changed"] ReadWrite Durable body CHANGED =>
        200 r#"{"safeTime":"2026-11-30T05:41:44.750000Z","safeTimeDegraded":false,"entries":[]}"#;
    /// Lists the queues.
    DurableQueues "durable_queues" Read ["/api/v1/resources/queues"] Read Durable query DURABLE_QUEUES =>
        200 r#"{"queues":[],"kvRows":0,"kvBytes":0,"timerRows":0,"timerBytes":0}"#;
    /// Counts the messages that a consumer group has yet to consume.
    DurableDepth "durable_depth" Read ["/api/v1/resources/queues/:queue/depth"] Read Durable query DURABLE_DEPTH =>
        200 r#"{"queue":"orders","group":"billing","pending":0,"partitionsPending":0,"conflation":false,"effectivePending":0,"partitions":[]}"#;
    /// Lists the namespaces of the queues.
    Namespaces "namespaces" Read ["/api/v1/resources/namespaces"] Read Durable => 200 r#"{"namespaces":[]}"#;
    /// Lists the tasks of the queues.
    Tasks "tasks" Read ["/api/v1/resources/tasks"] Read Durable => 200 r#"{"tasks":[]}"#;
    /// Sums up all queues.
    Overview "overview" Read ["/api/v1/resources/overview"] Read Durable =>
        200 r#"{"queues":0,"partitions":0,"namespaces":0,"tasks":0,"messages":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0},"lag":{"time":{"avg":0,"min":0,"max":0,"median":0},"offset":{"avg":0,"min":0,"max":0,"median":0}},"throughput":{"ingestedPerSecond":0,"processedPerSecond":0},"statsAge":0,"timestamp":"2026-11-30T05:41:44.750Z"}"#;
    /// Lists partitions, and how far their consumers are behind.
    Partitions "partitions" Read ["/api/v1/resources/partitions"] Read Durable query PARTITIONS =>
        200 r#"{"partitions":[]}"#;
    /// Lists the consumer groups of each queue, and how far they are behind. The header `Link` has the next page.
    ConsumerGroups "groups" Read ["/api/v1/consumer-groups"] Read Durable query GROUPS =>
        200 r#"[{"name":"billing","kind":"group","queueName":"orders","topics":["orders"],"members":1,"partitionCursors":1,"partitionsWithLag":1,"totalLag":2,"maxTimeLag":7,"state":"Stable","storage":"segments","conflation":false,"subscriptionMode":"new","subscriptionTimestamp":"2026-11-30T05:41:44.750000+00:00","subscriptionCreatedAt":"2026-11-30T05:41:44.750000+00:00"}]"#;
    /// Lists the partitions in which a consumer group is far behind. The header `Link` has the next page.
    LaggingGroups "groups_lagging" Read ["/api/v1/consumer-groups/lagging"] Read Durable query LAGGING_GROUPS =>
        200 r#"[{"consumer_group":"billing","kind":"group","queue_name":"orders","partition_name":"eu","partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","worker_id":null,"offset_lag":2,"time_lag_seconds":7200,"lag_hours":2.0,"oldest_unconsumed_at":"2026-11-30T03:41:44.750Z","last_consumed_at":null}]"#;
    /// Shows a consumer group in each partition of each queue. The header `Link` has the next page.
    ConsumerGroup "durable_group" Read ["/api/v1/consumer-groups/:group"] Read Durable query GROUPS =>
        200 r#"{"orders":{"kind":"group","conflation":false,"partitions":[{"partition":"eu","workerId":null,"totalConsumed":5,"offsetLag":2,"timeLagSeconds":7,"leaseActive":false,"lastConsumedAt":null}]}}"#;
    /// Deletes a consumer group on all queues.
    DeleteConsumerGroup "durable_group_delete" Delete ["/api/v1/consumer-groups/:group"] Admin Durable
        query DELETE_GROUP =>
        200 r#"{"success":true,"consumerGroup":"billing","deletedPartitions":3,"metadataDeleted":true}"#;
    /// Deletes a consumer group on one queue.
    DeleteQueueGroup "queue_group_delete" Delete ["/api/v1/consumer-groups/:group/queues/:queue"] Admin Durable
        query DELETE_GROUP =>
        200 r#"{"success":true,"consumerGroup":"billing","queueName":"orders","deletedPartitions":3,"metadataDeleted":true}"#;
    /// Moves a consumer group to another place in a queue or in one partition. Its leases end.
    SeekGroup "group_seek" Post
        ["/api/v1/consumer-groups/:group/queues/:queue/seek",
        "/api/v1/consumer-groups/:group/queues/:queue/partitions/:partition/seek"] ReadWrite Durable body SEEK =>
        200 r#"{"success":true,"consumerGroup":"billing","queueName":"orders","partitionsUpdated":3,"seekToEnd":false,"targetTimestamp":"2026-11-30T05:00:00Z"}"#;
    /// Sets where a consumer group starts in partitions that are new to it.
    SubscribeGroup "group_subscription" Post ["/api/v1/consumer-groups/:group/subscription"] ReadWrite Durable
        body SUBSCRIPTION =>
        200 r#"{"success":true,"consumerGroup":"billing","newTimestamp":"2026-11-30T05:00:00Z","rowsUpdated":1}"#;
    /// Stores what a consumer reports about a message. It is kept for 7 days.
    RecordTrace "trace" Post ["/api/v1/traces"] ReadWrite Durable body TRACE =>
        201 r#"{"success":true,"traceId":"01a22c71-883a-7e60-b423-f19a512e55f3"}"#;
    /// Lists the names of traces, newest first.
    TraceNames "trace_names" Read ["/api/v1/traces/names"] Read Durable query PAGE =>
        200 r#"{"trace_names":[{"trace_name":"checkout","trace_count":2,"message_count":1,"last_seen":"2026-11-30T05:41:44.750Z"}],"total":1,"pagination":{"limit":50,"offset":0}}"#;
    /// Lists the traces with a name, oldest first.
    TracesByName "traces_by_name" Read ["/api/v1/traces/by-name/:name"] Read Durable query PAGE =>
        200 r#"{"traces":[],"total":0,"pagination":{"limit":100,"offset":0}}"#;
    /// Lists the traces of a message, oldest first.
    MessageTraces "traces" Read ["/api/v1/traces/:partition/:transaction"] Read Durable query PAGE =>
        200 r#"{"traces":[{"id":"01a22c71-883a-7e60-b423-f19a512e55f3","data":{"step":"paid"},"event_type":"info","consumer_group":"billing","trace_names":["checkout"],"worker_id":null,"created_at":"2026-11-30T05:41:44.750Z"}]}"#;
    /// Sums up the 1,000 newest queues.
    DurableStatus "durable_status" Read ["/api/v1/status"] Read Durable query STATUS =>
        200 r#"{"timeRange":{"from":"2026-11-30T04:41:44.750Z","to":"2026-11-30T05:41:44.750Z"},"bucketMinutes":1,"pointCount":0,"statsAge":0,"throughput":[],"workers":[],"queues":[],"messages":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0},"leases":{"active":0,"partitionsWithLeases":0,"totalBatchSize":0},"deadLetterQueue":{"totalMessages":0,"currentMessages":0,"affectedPartitions":0},"errors":{"dlqMessages":0}}"#;
    /// Lists the queues with their counts, newest first.
    QueueStatuses "queue_statuses" Read ["/api/v1/status/queues"] Read Durable query QUEUE_STATUSES =>
        200 r#"{"queues":[],"pagination":{"limit":100,"offset":0}}"#;
    /// Shows a queue with its options and partitions.
    QueueStatus "queue_status" Read ["/api/v1/status/queues/:queue"] Read Durable =>
        200 r#"{"queue":{"id":"01a22c71-875d-7a41-8c0e-3f1b6d2a9e57","name":"orders","namespace":"orders","task":"","createdAt":"2026-11-30T05:41:44.750Z","priority":0,"config":{"leaseTime":300,"retryLimit":3,"retryDelay":1000,"ttl":3600,"maxQueueSize":0,"deadLetterQueue":true}},"totals":{"messages":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0}},"partitions":[]}"#;
    /// Says whether pushes can be stored. It also counts what is in this broker's spool.
    BufferStatus "buffer_status" Read ["/api/v1/status/buffers"] Read Durable =>
        200 r#"{"pending":0,"failed":0,"dbHealthy":true,"worker":0}"#;
    /// Changes nothing: every answer counts anew, so there are no counts to refresh.
    RefreshStats "stats_refresh" Post ["/api/v1/stats/refresh"] Admin Durable =>
        200 r#"{"engine":"segments","queuesUpdated":0,"segPartitions":0,"namespaces":{"namespacesUpdated":0},"tasks":{"tasksUpdated":0},"system":{"systemUpdated":0},"refreshedAt":"2026-11-30T05:41:44.750Z"}"#;
    /// Lists dead letters, the newest first.
    Letters "dlq" Read ["/api/v1/dlq"] Read Durable query LETTERS =>
        200 r#"{"messages":[{"id":"01a22c74-1c0e-7b3a-9c55-6a1f0f6f7f10","transactionId":"order-8","partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","queue":"orders","partition":"eu","consumerGroup":"billing","errorMessage":"no such customer","retryCount":3,"data":{"order":8},"producerSub":null,"createdAt":"2026-11-30T05:44:44.750Z","failedAt":"2026-11-30T05:44:44.750Z"}],"pagination":{"limit":100,"offset":0,"next":null},"total":1}"#;
    /// Deletes the dead letters that match. `remaining` counts those that are left, up to 10,000.
    DeleteLetters "dlq_delete" Delete ["/api/v1/dlq"] ReadWrite Durable query DELETE_LETTERS =>
        200 r#"{"queue":"orders","deleted":3,"remaining":0}"#;
    /// Puts the dead letters that match back into a queue, as new messages, each exactly once. All groups get them,
    /// unless `groupOnly` is set. It stops after 10 seconds. `remaining` counts those that are left, up to 10,000: send the
    /// request again until it is 0.
    Redrive "dlq_redrive" Post ["/api/v1/dlq/redrive"] ReadWrite Durable body REDRIVE =>
        200 r#"{"queue":"orders","redriven":3,"remaining":0}"#;
    /// Lists messages, the newest first.
    Messages "messages" Read ["/api/v1/messages"] Read Durable query MESSAGES =>
        200 r#"{"messages":[],"mode":{"type":"none","hasQueueMode":false,"busGroupsCount":0},"total":0,"more":false}"#;
    /// Shows a message, and what became of it in each group.
    Message "message" Read ["/api/v1/messages/:partition/:transaction"] Read Durable query PAYLOADS =>
        200 r#"{"id":"01a22c71-8773-7000-8000-010000000000","transactionId":"order-8","partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","partition":"eu","queue":"orders","queuePath":"orders/eu","namespace":"orders","task":"","status":"pending","traceId":null,"producerSub":null,"createdAt":"2026-11-30T05:41:44.750Z","leaseExpiresAt":null,"data":{"order":8},"payload":{"order":8},"isEncrypted":false,"errorMessage":null,"retryCount":0,"mode":{"type":"none","hasQueueMode":false,"busGroupsCount":0},"queueConfig":{"leaseTime":60,"retryLimit":3,"retryDelay":1000,"ttl":3600,"priority":0},"consumerGroups":[]}"#;
    /// Deletes the dead letter of a message. The message itself stays where it is.
    DeleteLetter "message_delete" Delete ["/api/v1/messages/:partition/:transaction"] ReadWrite Durable =>
        200 r#"{"success":true,"partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","transactionId":"order-8","message":"Dead letter deleted"}"#;
    /// Puts the dead letter of a message back into its queue, as a new message for all groups.
    RetryLetter "message_retry" Post ["/api/v1/messages/:partition/:transaction/retry"] ReadWrite Durable =>
        200 r#"{"success":true,"queue":"orders","partition":"eu","replayedAs":{"index":0,"message_id":"01a22c75-2a11-7000-8000-010000000001","transaction_id":"01a22c75-2a11-7000-8000-010000000001","queueName":"orders","status":"queued","offset":1},"dlqRowRemoved":true}"#;
    /// Registers the query of a stream, or finds it again. 409 if it has another `config_hash`.
    RegisterStream "stream_register" Post ["/streams/v1/queries"] ReadWrite Durable body STREAM_QUERY =>
        200 r#"{"success":true,"query_id":"01a22c71-9d0e-7c5b-a3f1-6c0b7d1e2f34","name":"totals","config_hash":"5f0c2a9e","fresh":true,"reset":false}"#;
    /// Deletes a query with its state. Its consumer group stays.
    DeleteStream "stream_delete" Delete ["/streams/v1/queries/:name"] Admin Durable =>
        200 r#"{"success":true,"name":"totals","deleted":true}"#;
    /// Reads the state that a query has in a partition. 413 if the rows have more than 32 MiB.
    StreamState "stream_state" Post ["/streams/v1/state/get"] Read Durable body STREAM_STATE =>
        200 r#"{"success":true,"rows":[{"key":"eu","value":{"count":7},"updated_at":"2026-11-30T05:41:44.750000Z"}]}"#;
    /// Changes a partition's state, pushes messages and acknowledges the partition's leased ones, all or nothing.
    StreamCycle "stream_cycle" Post ["/streams/v1/cycle"] ReadWrite Durable body STREAM_CYCLE =>
        200 r#"{"success":true,"query_id":"01a22c71-9d0e-7c5b-a3f1-6c0b7d1e2f34","partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","queueName":"orders","state_ops_applied":1,"push_results":[],"ack_result":{"success":true,"count":7,"lease_released":true,"dlq":false}}"#;
    /// Lists the partitions in which a query has state.
    StreamPartitions "stream_partitions" Post ["/streams/v1/state/partitions"] Read Durable body STREAM_PARTITIONS =>
        200 r#"{"success":true,"partitions":[{"partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","partition":"eu","queue":"orders","updated_at":"2026-11-30T05:41:44.750000Z"}],"next":null}"#;
    /// Leases the partitions that a query has consumed to their ends, so that one runner closes their windows with a cycle.
    StreamClaim "stream_claim" Post ["/streams/v1/claim"] ReadWrite Durable body STREAM_CLAIM =>
        200 r#"{"success":true,"lease_id":"01a22c71-883a-7e60-b423-f19a512e55f3","lease_seconds":30,"now_ms":1796017304750,"partitions":[{"partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","partition":"eu","status":"claimed","lease_expires_at":"2026-11-30T05:42:14.750000Z"}]}"#;
    /// Says who the caller is.
    WhoAmI "auth_me" Read ["/auth/me"] Open System =>
        200 r#"{"user_id":"ann","role":"read-write","tenant_id":"11111111-1111-4111-8111-111111111111","standalone":false}"#;
    /// Says what the caller may do with some resources. Facades ask this for their clients.
    AuthCheck "auth_check" Post ["/auth/check"] Open System body AUTH_CHECK =>
        200 r#"{"users":true,"user":"shop","tenant":"11111111-1111-4111-8111-111111111111","roles":[],"isToken":null,"hasHostRules":false,"mayWriteSomeTopic":null,"mayDescribeAllTopics":null,"resources":[{"allowed":["write","describe"],"denied":[]}]}"#;
    /// Lists the users, by name.
    Users "users" Read ["/api/v1/access/users"] Read Users query USERS =>
        200 r#"{"users":[{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[]}],"next":null}"#;
    /// Adds a user. Its API key is in this answer only.
    AddUser "user_add" Post ["/api/v1/access/users"] Admin Users body NEW_USER =>
        201 r#"{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[],"apiKey":"queen_5f0c2a9e41b7d368_…"}"#;
    /// Shows a user.
    User "user" Read ["/api/v1/access/users/:user"] Read Users =>
        200 r#"{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[]}"#;
    /// Changes a user. What the body leaves out stays as it is.
    ChangeUser "user_change" Put ["/api/v1/access/users/:user"] Admin Users body USER =>
        200 r#"{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[]}"#;
    /// Removes a user with its credentials, and closes its connections. Its rules stay.
    DeleteUser "user_delete" Delete ["/api/v1/access/users/:user"] Admin Users =>
        200 r#"{"name":"shop","deleted":true,"rules":1}"#;
    /// Gives a user another API key, which is in this answer only.
    AddApiKey "api_key_add" Post ["/api/v1/access/users/:user/keys"] Admin Users body API_KEY =>
        201 r#"{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null,"apiKey":"queen_5f0c2a9e41b7d368_…"}"#;
    /// Removes an API key, and closes its connections.
    DeleteApiKey "api_key_delete" Delete ["/api/v1/access/users/:user/keys/:id"] Admin Users =>
        200 r#"{"id":"5f0c2a9e41b7d368","deleted":true}"#;
    /// Lists the rules that match, by principal.
    Rules "rules" Read ["/api/v1/access/rules"] Read Users query RULE_LIST =>
        200 r#"{"rules":[{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"}],"total":1}"#;
    /// Adds rules, all or none. One that exists already is stored once.
    AddRules "rules_add" Post ["/api/v1/access/rules"] Admin Users body RULES =>
        200 r#"{"rules":[{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"}],"total":1}"#;
    /// Removes the rules that match, and lists them. At least one parameter is needed.
    DeleteRules "rules_delete" Delete ["/api/v1/access/rules"] Admin Users query RULE_FILTER =>
        200 r#"{"rules":[{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"}],"total":1}"#;
    /// Says whether a user may do something, and names the rule or role that decides.
    Why "why" Read ["/api/v1/access/why"] Read Users query WHY =>
        200 r#"{"allowed":true,"reason":"rule","roleAllowsSome":false,"rule":{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"},"roles":[],"userExists":true}"#;
    /// Lists the client quotas.
    ClientQuotas "client_quotas" Read ["/api/v1/access/quotas"] Read Users =>
        200 r#"{"quotas":[{"user":"shop","clientId":null,"producerByteRate":1000000,"consumerByteRate":null}]}"#;
    /// Replaces both rates of a client quota. Without any rate, it is removed.
    PutClientQuota "client_quota_put" Put ["/api/v1/access/quotas"] Admin Users body CLIENT_QUOTA =>
        200 r#"{"user":"shop","clientId":null,"producerByteRate":1000000,"consumerByteRate":null}"#;
    /// Says whether ephemeral queues are switched on.
    EphemeralState "ephemeral_state" Read ["/api/v1/system/ephemeral"] Admin System => 200 r#"{"enabled":true}"#;
    /// Switches ephemeral queues on or off, on all brokers with the same store.
    SwitchEphemeral "ephemeral_switch" Post ["/api/v1/system/ephemeral"] Admin System body SWITCH =>
        200 r#"{"enabled":true}"#;
    /// Lists the tenants' grants for ephemeral queues.
    Quotas "quotas" Read ["/api/v1/system/ephemeral/quota"] Admin System => 200 r#"{"grants":[],"count":0}"#;
    /// Shows a tenant's grant.
    Quota "quota" Read ["/api/v1/system/ephemeral/quota/:tenant"] Admin System =>
        200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","enabled":true,"maxBytes":null,"maxQueues":null,"maxMsgsPerSec":null}"#;
    /// Sets a tenant's grant.
    PutQuota "quota_put" Put ["/api/v1/system/ephemeral/quota/:tenant"] Admin System body GRANT =>
        200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","enabled":true,"maxBytes":null,"maxQueues":null,"maxMsgsPerSec":null}"#;
    /// Removes a tenant's grant.
    DeleteQuota "quota_delete" Delete ["/api/v1/system/ephemeral/quota/:tenant"] Admin System =>
        200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","deleted":true}"#;
    /// Lists the tenants' limits for durable queues.
    DurableQuotas "durable_quotas" Read ["/api/v1/system/durable/quota"] Admin System => 200 r#"{"limits":[],"count":0}"#;
    /// Shows a tenant's limits for durable queues.
    DurableQuota "durable_quota" Read ["/api/v1/system/durable/quota/:tenant"] Admin System =>
        200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","maxMsgsPerSec":500,"maxBytesPerSec":null,"maxStoredBytes":null}"#;
    /// Sets a tenant's limits for durable queues.
    PutDurableQuota "durable_quota_put" Put ["/api/v1/system/durable/quota/:tenant"] Admin System body DURABLE_LIMITS =>
        200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","maxMsgsPerSec":500,"maxBytesPerSec":null,"maxStoredBytes":null}"#;
    /// Removes a tenant's limits for durable queues.
    DeleteDurableQuota "durable_quota_delete" Delete ["/api/v1/system/durable/quota/:tenant"] Admin System =>
        200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","deleted":true}"#;
    /// Counts what tenants have asked of durable queues, over all brokers. Some seconds may be missing.
    DurableUsage "durable_usage" Read ["/api/v1/system/durable/usage"] Admin System query DURABLE_USAGE =>
        200 r#"{"tenants":[{"tenant":"11111111-1111-4111-8111-111111111111","requests":3,"messages":2,"bytes":96}],"next":null}"#;
    /// Says whether push maintenance is on, and what this broker's spool holds.
    Maintenance "maintenance" Read ["/api/v1/system/maintenance"] Admin System =>
        200 r#"{"maintenanceMode":false,"popMaintenanceMode":false,"bufferedMessages":0,"bufferHealthy":true,"bufferStats":{"pendingCount":0,"failedCount":0,"dbHealthy":true,"failedFiles":{"count":0,"totalBytes":0,"totalMB":0,"failoverCount":0,"qos0Count":0}}}"#;
    /// Switches push maintenance on or off. While it is on, pushes go to the spool, and other writers of messages get 503.
    SwitchMaintenance "maintenance_switch" Post ["/api/v1/system/maintenance"] Admin System body SWITCH =>
        200 r#"{"maintenanceMode":true,"bufferedMessages":0,"bufferHealthy":true,"message":"Push maintenance is on: durable pushes get a 503 until it is off"}"#;
    /// Says whether durable pops are paused for maintenance.
    PopMaintenance "pop_maintenance" Read ["/api/v1/system/maintenance/pop"] Admin System =>
        200 r#"{"popMaintenanceMode":false,"message":"Pop maintenance is off: durable pops get messages"}"#;
    /// Pauses durable pops, or resumes them.
    SwitchPopMaintenance "pop_maintenance_switch" Post ["/api/v1/system/maintenance/pop"] Admin System body SWITCH =>
        200 r#"{"popMaintenanceMode":true,"message":"Pop maintenance is on: durable pops get no messages until it is off"}"#;
    /// Says whether keys and locks are served, and whether timers may be scheduled and fire.
    KeysTimersState "kv_timers_state" Read ["/api/v1/system/kv-timers"] Admin System =>
        200 r#"{"kvEnabled":true,"timersScheduleEnabled":true,"timersFireEnabled":true,"quotaAgeMs":null,"quotaHot":0,"quotaTenants":0}"#;
    /// Switches them off or on, on all brokers with the same store.
    SwitchKeysTimers "kv_timers_switch" Post ["/api/v1/system/kv-timers"] Admin System body KEYS_TIMERS =>
        200 r#"{"kvEnabled":true,"timersScheduleEnabled":true,"timersFireEnabled":false,"quotaAgeMs":null,"quotaHot":0,"quotaTenants":0}"#;
    /// Lists the features of the store that this broker knows, and says which are on.
    Features "features" Read ["/api/v1/system/features"] Admin System =>
        200 r#"{"features":[{"name":"kafka-transactions","enabled":false,"disabling":false,"description":"Kafka producers with a transactional.id"}]}"#;
    /// Turns features of the store on or off for all brokers. Older brokers refuse a store that has one. While such a broker is
    /// connected, the answer is 409 `older_broker`. Only `bodiesApart` and `journal` can be turned off. Each is `disabling`, and stays
    /// `enabled`, until older brokers can read all that is stored.
    ChangeFeatures "features_change" Put ["/api/v1/system/features"] Admin System body FEATURES =>
        200 r#"{"features":[{"name":"kafka-transactions","enabled":true,"disabling":false,"description":"Kafka producers with a transactional.id"}]}"#;
    /// Shows the maintenance switches in the form of queen-engine's report about shared state.
    SharedState "shared_state" Read ["/api/v1/system/shared-state"] Admin System =>
        200 r#"{"enabled":false,"reason":"single_node_segments_broker","maintenance_mode":false,"pop_maintenance_mode":false}"#;
    /// Reports the connections to the other brokers.
    MeshStats "mesh_stats" Read
        ["/internal/api/shared-state/stats", "/internal/api/inter-instance/stats"] Admin System =>
        200 r#"{"enabled":false,"reason":"no_peers","maintenance_mode":false,"pop_maintenance_mode":false}"#;
    /// The live page, for browsers.
    Page "page" Read ["/"] Open Node => 200 "";
    /// A script or style sheet of the live page. It never needs a token.
    PageFile "page_file" Read ["/page/:file"] Open Node => 200 "";
    /// This reference as OpenAPI 3.1.
    OpenApi "openapi" Read ["/openapi.json"] Open Node => 200 "";
    /// Says whether every part of the broker makes progress: 503 names what stands still.
    Livez "livez" Read ["/livez"] Open Node => 200 r#"{"status":"alive"}"#;
    /// Says whether the broker takes clients: 503 while it starts and from SIGTERM on.
    Ready "readyz" Read ["/readyz"] Open Node query READY => 200 r#"{"status":"ready"}"#;
    /// Says whether the broker is well, or what is degraded.
    Health "health" Read ["/health"] Open Node =>
        200 r#"{"status":"healthy","database":"connected","engine":"thread-per-core","version":"0.4.0"}"#;
    /// Shows connections, memory, queues and the cluster at a glance.
    Status "status" Read ["/status"] Read Node => 200 "";
    /// Shows the counters of each shard.
    Metrics "metrics" Read ["/metrics"] Read Node =>
        200 r#"{"uptime":0.435,"requests":{"total":146,"rate":146.0},"messages":{"total":45,"rate":45.0},"database":{"poolSize":1,"idleConnections":1,"waitingRequests":0},"memory":{"rss":42086400,"heapTotal":42086400,"heapUsed":384,"external":0,"arrayBuffers":0},"cpu":{"user":110000,"system":50000}}"#;
    /// Counts the durable messages that this broker stored in each of the last 24 hours.
    Analytics "analytics" Read ["/api/v1/status/analytics"] Read Node =>
        200 r#"{"interval":"hour","from":"2026-11-30T05:00:00Z","to":"2026-11-30T06:00:00Z","dataPoints":[{"timestamp":"2026-11-30T05:00:00Z","messages":7}]}"#;
    /// Shows the memory, processor time and connections of this broker.
    SystemMetrics "system_metrics" Read ["/api/v1/analytics/system-metrics"] Read Node =>
        200 r#"{"timeRange":{"from":"2026-11-30T05:00:00Z","to":"2026-11-30T06:00:00Z"},"bucketMinutes":60,"pointCount":1,"replicaCount":1,"replicas":[{"hostname":"a","port":6632,"workerId":0,"timeSeries":[{"timestamp":"2026-11-30T05:00:00Z","sampleCount":1,"metrics":{"cpuUserUs":110000,"cpuSystemUs":50000,"memoryRssBytes":42086400,"connections":1,"requests":146}}]}]}"#;
    /// Counts the durable requests and messages of this broker and of each of its shards.
    WorkerMetrics "worker_metrics" Read ["/api/v1/analytics/worker-metrics"] Read Node =>
        200 r#"{"timeRange":{"from":"2026-11-30T05:00:00Z","to":"2026-11-30T06:00:00Z"},"bucketMinutes":60,"pointCount":1,"summary":{"totalPushRequests":13,"totalPopRequests":14,"totalAckRequests":4,"totalPushMessages":22,"totalPopMessages":15,"totalAckMessages":8},"timeSeries":[{"timestamp":"2026-11-30T05:00:00Z","pushMessages":22}],"workers":[{"workerId":0,"totalPushRequests":13,"totalPopRequests":14,"totalAckRequests":4,"totalPushMessages":22,"totalPopMessages":15,"totalAckMessages":8}],"queues":[]}"#;
    /// Shows what the live page shows: latency, rates, cores, the queues and groups that are furthest behind, and refusals.
    Live "live" Read ["/api/v1/live"] Read Node query LIVE => 200 "";
    /// Lists this broker's slowest requests of the last ten minutes, the slowest first, with where their time went.
    Slow "slow" Read ["/api/v1/slow"] Read Node query SLOW =>
        200 r#"{"serverId":"a","nowMs":1796017304750,"windowSeconds":600,"thresholdUs":1000,"requests":[{"atMs":1796017301200,"shard":0,"protocol":"http","route":"durable_push","tenant":null,"queue":"orders","bytes":120,"totalUs":5000,"waitedUs":0,"cause":"store","partsUs":{"turn":0,"work":10,"lane":0,"store":4990,"socket":0,"kernel":0,"peer":0}}]}"#;
    /// Shows all metrics in the text format of Prometheus.
    Prometheus "prometheus" Read ["/metrics/prometheus"] Read Node => 200 "";
}

/// For each route, the methods that its path allows, as in the header `Allow`. Several routes may share a path.
static ALLOW: LazyLock<Vec<String>> = LazyLock::new(|| {
    let allowed = |row: &Row| {
        let same_path = TABLE.iter().filter(|other| other.paths == row.paths);
        same_path.map(|other| other.methods.names()).collect::<Vec<_>>().join(", ")
    };
    TABLE.iter().map(allowed).collect()
});

impl Route {
    /// The name in logs and metrics.
    pub(crate) fn name(self) -> &'static str {
        self.row().name
    }

    /// The part of the API that the route belongs to.
    pub(crate) fn surface(self) -> Surface {
        self.row().surface
    }

    /// Whether the audit log has a line for each request: it deletes, resets or reconfigures something.
    pub(crate) fn is_audited(self) -> bool {
        matches!(
            self,
            Self::Configure
                | Self::Reset
                | Self::Delete
                | Self::DeleteGroup
                | Self::DurableConfigure
                | Self::DurableDelete
                | Self::LogStart
                | Self::DeleteConsumerGroup
                | Self::DeleteQueueGroup
                | Self::SeekGroup
                | Self::SubscribeGroup
                | Self::DeleteLetters
                | Self::DeleteLetter
                | Self::Redrive
                | Self::RegisterStream
                | Self::DeleteStream
                | Self::SwitchEphemeral
                | Self::PutQuota
                | Self::DeleteQuota
                | Self::PutDurableQuota
                | Self::DeleteDurableQuota
                | Self::SwitchMaintenance
                | Self::SwitchPopMaintenance
                | Self::SwitchKeysTimers
                | Self::ChangeFeatures
        ) || (self.surface() == Surface::Users && !self.only_reads())
    }

    /// Whether an error may replace a response that is complete already. That is so if the request has changed nothing
    /// that cannot be undone. The node's own reports are never replaced: operators need them most when the node is in
    /// trouble.
    pub(crate) fn allows_late_error(self) -> bool {
        match self {
            Self::Pop | Self::WaitingPop | Self::DurablePop | Self::DurableWaitingPop => true,
            Self::Fetch | Self::WaitingFetch | Self::ChangedPartitions => true,
            _ => self.surface().has_resources() && self.row().access == Access::Read,
        }
    }

    /// Whether it is a pop or a fetch, or has a pop in it.
    pub(crate) fn returns_messages(self) -> bool {
        matches!(
            self,
            Self::Pop
                | Self::WaitingPop
                | Self::Exchange
                | Self::WaitingExchange
                | Self::DurablePop
                | Self::DurableWaitingPop
                | Self::Fetch
                | Self::WaitingFetch
        )
    }

    /// Whether its request may wait until a queue has something new.
    pub(crate) fn may_wait_for_messages(self) -> bool {
        self.returns_messages() || self == Self::DurableQueue
    }

    /// Whether it changes nothing.
    pub(crate) fn only_reads(self) -> bool {
        self.row().methods == Methods::Read
    }

    /// The access level that the route needs, on a broker with or without tenants.
    pub(crate) fn access(self, tenants: bool) -> Access {
        match self.row() {
            Row { surface: Surface::Node, access: Access::Read, .. } if tenants => Access::Admin,
            row => row.access,
        }
    }

    /// The route with the same path that allows the method.
    fn with(self, method: Method) -> Option<Self> {
        let paths = self.row().paths;
        let allows = |route: &&Self| route.row().paths == paths && route.row().methods.allow(method);
        if allows(&&self) { Some(self) } else { Self::ALL.iter().find(allows).copied() }
    }
}

/// A path and what it needs, for documentation and tests.
#[derive(Debug, Clone, Copy)]
pub struct RouteLine {
    /// Its first method.
    pub method: &'static str,
    /// Its path. Segments that begin with `:` are variables.
    pub path: &'static str,
    /// The access level that it needs on a broker without tenants. With tenants, routes about the node itself need
    /// [`Access::Admin`] instead of [`Access::Read`].
    pub access: Access,
}

/// Every path, once for each of its routes.
pub fn route_lines() -> impl Iterator<Item = RouteLine> {
    paths().map(|(path, route)| RouteLine { method: route.row().method(), path, access: route.row().access })
}

/// The result of looking up a route.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RouteMatch<'p> {
    /// The route, and the variable segments of the path, not decoded: a queue, a partition, a lease.
    Route { route: Route, segments: [Option<&'p str>; 3] },
    /// The path exists, but allows only other methods.
    WrongMethod { allow: &'static str },
    /// The path does not exist.
    Unknown,
}

/// Looks up the route of a request. Paths have to match exactly: a trailing slash makes another path.
pub(crate) fn resolve(method: Method, path: &str) -> RouteMatch<'_> {
    let Some((first, segments)) = find(path) else { return RouteMatch::Unknown };
    match first.with(method) {
        Some(route) => RouteMatch::Route { route, segments },
        None => RouteMatch::WrongMethod { allow: &ALLOW[first as usize] },
    }
}

/// The first route of each path without variable segments.
static PLAIN_PATHS: LazyLock<HashMap<&str, Route>> = LazyLock::new(|| {
    let plain = paths().filter(|(path, _)| !path.contains(':'));
    plain.fold(HashMap::new(), |mut routes, (path, route)| {
        routes.entry(path).or_insert(route);
        routes
    })
});

/// The paths with variable segments, in the order of the table.
static PATTERNS: LazyLock<Vec<(&str, Route)>> =
    LazyLock::new(|| paths().filter(|(path, _)| path.contains(':')).collect());

/// Every path with its route.
pub(crate) fn paths() -> impl Iterator<Item = (&'static str, Route)> {
    Route::ALL.iter().flat_map(|route| route.row().paths.iter().map(|path| (*path, *route)))
}

/// The first route of a path, whatever its method, and the variable segments of the path.
fn find(path: &str) -> Option<(Route, [Option<&str>; 3])> {
    if let Some(route) = PLAIN_PATHS.get(path) {
        return Some((*route, [None; 3]));
    }
    PATTERNS.iter().find_map(|(pattern, route)| Some((*route, captures(pattern, path)?)))
}

/// The variable segments of a path that has the form of `pattern`. They are never empty.
fn captures<'p>(pattern: &str, path: &'p str) -> Option<[Option<&'p str>; 3]> {
    let constant = pattern.find(':').unwrap_or(pattern.len());
    let mut rest = Some(path.strip_prefix(&pattern[..constant])?);
    let (mut captured, mut count) = ([None; 3], 0);
    for expected in pattern[constant..].split('/') {
        let path = rest?;
        let (segment, after) = match path.split_once('/') {
            Some(_) if expected.starts_with('*') => (path, None),
            Some((segment, after)) => (segment, Some(after)),
            None => (path, None),
        };
        if expected.starts_with([':', '*']) && !segment.is_empty() {
            captured[count] = Some(segment);
            count += 1;
        } else if expected != segment {
            return None;
        }
        rest = after;
    }
    rest.is_none().then_some(captured)
}

#[cfg(test)]
mod tests {
    use queen_wire::peer::{Ack, Ask, Pop, Push, RequestReply};

    use super::*;
    use crate::peers::access_to;

    fn to(route: Route) -> RouteMatch<'static> {
        RouteMatch::Route { route, segments: [None; 3] }
    }

    /// A request that another node forwards for a client needs the same access level as the client's own request.
    #[test]
    fn a_request_between_nodes_needs_the_access_of_its_route() {
        let (queue, group) = (String::new(), String::new());
        for (ask, route) in [
            (Ask::Reset { queue: queue.clone() }, Route::Reset),
            (Ask::DropGroup { queue: queue.clone(), group }, Route::DeleteGroup),
            (Ask::Depth { queue, group: None }, Route::Depth),
            (Ask::Queues { after: None, limit: 1 }, Route::Queues),
            (Ask::Push(Push::default()), Route::Push),
            (Ask::Pop(Pop::default()), Route::Pop),
            (Ask::Ack(Ack::default()), Route::Ack),
            (Ask::Request(RequestReply::default()), Route::Request),
        ] {
            assert_eq!(access_to(&ask), Some(route.access(false)), "{}", route.name());
        }
    }

    #[test]
    fn a_route_is_found_by_path_and_method() {
        assert_eq!(resolve(Method::Post, "/api/v1/ephemeral/push"), to(Route::Push));
        assert_eq!(resolve(Method::Get, "/api/v1/ephemeral/pop"), to(Route::Pop));
        assert_eq!(resolve(Method::Get, "/metrics/prometheus"), to(Route::Prometheus));
        assert_eq!(
            resolve(Method::Delete, "/api/v1/ephemeral/queue/a%2Fb"),
            RouteMatch::Route { route: Route::Delete, segments: [Some("a%2Fb"), None, None] }
        );
        assert_eq!(
            resolve(Method::Delete, "/api/v1/ephemeral/queues/q/groups/depth"),
            RouteMatch::Route { route: Route::DeleteGroup, segments: [Some("q"), Some("depth"), None] }
        );
        assert_eq!(
            resolve(Method::Head, "/api/v1/ephemeral/queues/q/depth"),
            RouteMatch::Route { route: Route::Depth, segments: [Some("q"), None, None] }
        );
    }

    #[test]
    fn a_durable_route_is_found_with_the_variables_in_its_path() {
        let to = |route, first, second| RouteMatch::Route { route, segments: [first, second, None] };
        for (method, path, expected) in [
            (Method::Post, "push", to(Route::DurablePush, None, None)),
            (Method::Get, "pop", to(Route::DurablePop, None, None)),
            (Method::Get, "pop/queue/a%2Fb", to(Route::DurablePop, Some("a%2Fb"), None)),
            (Method::Get, "pop/queue/q/partition/p", to(Route::DurablePop, Some("q"), Some("p"))),
            (Method::Post, "ack/batch", to(Route::DurableAckBatch, None, None)),
            (Method::Post, "lease/l/extend", to(Route::ExtendLease, Some("l"), None)),
            (Method::Get, "resources/queues/q", to(Route::DurableQueue, Some("q"), None)),
            (Method::Head, "resources/queues/q/depth", to(Route::DurableDepth, Some("q"), None)),
            (Method::Delete, "resources/queues/q", to(Route::DurableDelete, Some("q"), None)),
            (Method::Post, "resources/queues/q", RouteMatch::WrongMethod { allow: "GET, HEAD, DELETE" }),
            (Method::Head, "pop/queue/q", RouteMatch::WrongMethod { allow: "GET" }),
            (Method::Get, "pop/queue/", RouteMatch::Unknown),
            (Method::Get, "pop/queue/q/partition/", RouteMatch::Unknown),
            (Method::Get, "pop/queue/q/partition/p/", RouteMatch::Unknown),
            (Method::Get, "pop/queue/q/more", RouteMatch::Unknown),
            (Method::Post, "lease//extend", RouteMatch::Unknown),
        ] {
            assert_eq!(resolve(method, &format!("/api/v1/{path}")), expected, "{path}");
        }
    }

    #[test]
    fn a_key_is_the_rest_of_the_path() {
        let to = |route, key| RouteMatch::Route { route, segments: [Some("n"), Some(key), None] };
        for (method, key, route) in [
            (Method::Get, "k", Route::GetKey),
            (Method::Put, "a/b%2Fc//", Route::PutKey),
            (Method::Delete, "/", Route::DeleteKey),
        ] {
            assert_eq!(resolve(method, &format!("/api/v1/kv/n/{key}")), to(route, key));
        }
        for path in ["/api/v1/kv/n", "/api/v1/kv/n/", "/api/v1/kv//k"] {
            assert_eq!(resolve(Method::Get, path), RouteMatch::Unknown, "{path}");
        }
        let allow = "GET, HEAD, PUT, DELETE";
        assert_eq!(resolve(Method::Post, "/api/v1/kv/n/k"), RouteMatch::WrongMethod { allow });
    }

    #[test]
    fn a_wrong_method_gets_the_allowed_ones() {
        assert_eq!(resolve(Method::Get, "/api/v1/ephemeral/push"), RouteMatch::WrongMethod { allow: "POST" });
        assert_eq!(resolve(Method::Post, "/health"), RouteMatch::WrongMethod { allow: "GET, HEAD" });
        assert_eq!(resolve(Method::Other, "/api/v1/ephemeral/pop"), RouteMatch::WrongMethod { allow: "GET" });
    }

    #[test]
    fn a_pop_does_not_allow_head() {
        assert_eq!(resolve(Method::Head, "/api/v1/ephemeral/pop"), RouteMatch::WrongMethod { allow: "GET" });
    }

    #[test]
    fn similar_paths_are_unknown() {
        for path in [
            "/health/",
            "/api/v1/ephemeral/push/",
            "/api/v1/ephemeral/queue/",
            "/api/v1/ephemeral/queue/a/b",
            "/api/v1/ephemeral/queues//depth",
            "/api/v1/ephemeral/queues/q",
            "/api/v1/ephemeral/queues/q/groups/",
            "/api/v1/ephemeral/queues/q/groups/g/depth",
            "/API/v1/ephemeral/push",
        ] {
            assert_eq!(resolve(Method::Get, path), RouteMatch::Unknown, "{path}");
        }
    }

    #[test]
    fn every_row_of_the_table_is_found_by_its_path_and_method() {
        for (index, (&route, row)) in Route::ALL.iter().zip(TABLE).enumerate() {
            assert_eq!(route as usize, index);
            for path in row.paths {
                let (path, named) = (path.replace([':', '*'], "a-"), path.matches([':', '*']).count());
                for name in row.methods.names().split(", ") {
                    let method = match name {
                        "GET" => Method::Get,
                        "HEAD" => Method::Head,
                        "POST" => Method::Post,
                        "PUT" => Method::Put,
                        _ => Method::Delete,
                    };
                    let RouteMatch::Route { route: found, segments } = resolve(method, &path) else {
                        panic!("{name} {path} has no route");
                    };
                    assert_eq!((found, segments.iter().flatten().count()), (route, named), "{name} {path}");
                }
                assert_eq!(resolve(Method::Patch, &path), RouteMatch::WrongMethod { allow: &ALLOW[index] });
            }
        }
    }

    #[test]
    fn a_path_with_several_routes_allows_the_methods_of_all() {
        assert_eq!(
            resolve(Method::Patch, "/api/v1/system/ephemeral/quota/t"),
            RouteMatch::WrongMethod { allow: "GET, HEAD, PUT, DELETE" }
        );
        assert_eq!(
            resolve(Method::Put, "/api/v1/system/ephemeral"),
            RouteMatch::WrongMethod { allow: "GET, HEAD, POST" }
        );
    }

    #[test]
    fn with_tenants_the_metrics_of_the_node_are_for_admins() {
        assert_eq!(Route::Metrics.access(false), Access::Read);
        assert_eq!(Route::Metrics.access(true), Access::Admin);
        assert_eq!(Route::DurableQueues.access(true), Access::Read);
    }
}
