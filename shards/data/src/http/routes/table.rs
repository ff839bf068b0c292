//! The table of routes. A row says what a route takes, then its handler and who may call it, then what it answers. [`Row`]
//! explains the columns.

use queen_auth::{Access, Operation::*};

use super::{
    rights::Right::*,
    row::{Audit, Methods, Quota, Row, Surface, Tag},
};
use crate::http::{
    answers::{
        Body::{Json, Text},
        *,
    },
    fields::*,
};

/// Makes [`Route`], its rows, and `call_handler!`. A row without a handler, a role, its audit, its quota or its rights does not
/// compile.
///
/// `waits` declares a second route for the requests that wait. They are slow by design, so they have metrics of their own.
macro_rules! routes {
    ($(
        $(#[doc = $doc:literal])+
        $route:ident $name:literal $surface:ident $methods:ident [$($path:literal),+],
        $(query $query:expr,)? $(body $body:expr,)? $(waits $waiting:ident $waiting_name:literal,)? $(tags [$($tag:ident),+],)?
        => $handler:ident($($argument:ident),+), role $access:ident, audit $audit:ident, quota $quota:ident,
        rights [$($right:expr),*] $(as $rights_text:literal)?, $(errors $error_statuses:tt $error:ident,)?
        answer $answer:expr, $($status:literal $example:literal),+;
    )*) => {
        /// A route. Its name is a label in the metrics.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Route {
            $($(#[doc = $doc])+ $route, $($waiting,)?)*
            /// The path does not exist, or does not allow the method.
            None,
        }

        impl Route {
            /// Every route, in the order of the discriminants.
            pub(crate) const ALL: &[Self] = &[$(Self::$route, $(Self::$waiting,)?)* Self::None];

            const fn make_row(self) -> Row {
                match self {
                    $(Self::$route => const {
                        Row {
                            name: $name,
                            surface: Surface::$surface,
                            methods: Methods::$methods,
                            paths: &[$($path),+],
                            summary: &[$($doc),+],
                            $(query: $query,)?
                            $(body: $body,)?
                            $(waiting_name: Some($waiting_name),)?
                            $(tags: &[$(Tag::$tag),+],)?
                            access: Access::$access,
                            audit: Audit::$audit,
                            quota: Quota::$quota,
                            rights: &[$($right),*],
                            $(rights_text: Some($rights_text),)?
                            $(own_errors: Some((&$error_statuses, &errors::$error)),)?
                            answer: $answer,
                            examples: &[$(($status, $example)),+],
                            ..Row::NONE
                        }
                    },
                    $(Self::$waiting => Row { name: $waiting_name, paths: &[], ..Self::$route.make_row() },)?)*
                    Self::None => Row::NONE,
                }
            }
        }

        pub(super) static TABLE: [Row; Route::ALL.len()] =
            [$(Route::$route.make_row(), $(Route::$waiting.make_row(),)?)* Route::None.make_row()];

        /// Calls the handler in the row of a call's route. It expands in `dispatch`, so that the table imports no handler.
        macro_rules! call_handler {
            ($edge:ident, $call:ident, $out:ident) => {
                match $call.frame.route {
                    $(Route::$route $(| Route::$waiting)? => {
                        let ($($argument,)+ ..) = ($call, &mut *$out);
                        $edge.$handler($($argument),+).into()
                    })*
                    Route::None => unreachable!("requests without a route are refused before"),
                }
            };
        }
        pub(crate) use call_handler;
    };
}

routes! {
    /// Adds messages to a queue, all or none.
    Push "push" Ephemeral Post ["/api/v1/ephemeral/push"], body PUSH, tags [OnlyPushes],
        => push(call, out), role Push, audit No, quota Produce, rights [Queue(Write)]
        as "Write on the queue; for a reply, Read on the queue of its request",
        answer Json(&ephemeral::PUSHED), 201 r#"{"pushed":1}"#;
    /// Takes messages from a queue. With `wait=true` it waits for some.
    Pop "pop" Ephemeral Get ["/api/v1/ephemeral/pop"], query POP, waits WaitingPop "pop_wait", tags [Undoable],
        => pop(call, out), role ReadWrite, audit No, quota Consume, rights [Queue(Read), Group(Read)],
        answer Json(&ephemeral::POPPED), 200 r#"{"queue":"jobs","messages":[{"id":"e:1a22af92e9b69b56:Default:0","partition":"Default","attempts":1,"payload":{"n":7}}]}"#;
    /// Acknowledges messages.
    Ack "ack" Ephemeral Post ["/api/v1/ephemeral/ack"], body ACK,
        => ack(call, out), role ReadWrite, audit No, quota No, rights [Queue(Read), Group(Read)],
        answer Json(&ephemeral::ACKED), 200 r#"{"results":[{"id":"e:1a22af92e9b69b56:Default:0","outcome":"acked"}]}"#;
    /// Adds a message to a queue and waits for the reply to it.
    Request "request" Ephemeral Post ["/api/v1/ephemeral/request"], body REQUEST,
        => request(call), role ReadWrite, audit No, quota Produce, rights [Queue(Write)], errors [422, 504] CALL,
        answer Json(&ephemeral::REPLY), 200 r#"{"reply":{"squared":49}}"#;
    /// Makes many requests at once. The response has a line for each as soon as it ends, in any order: `id` and `reply`, or `id`,
    /// `status` and the members of the error, maybe with `retryAfterMs`. A broker that stops sends the line `{"stopping":true}`:
    /// make further calls elsewhere.
    Requests "requests" Ephemeral Post ["/api/v1/ephemeral/requests"], body REQUESTS,
        => requests(call), role ReadWrite, audit No, quota Produce, rights [Parts] as "Write on the queue of each request",
        answer Text(&["application/x-ndjson"]), 200 "";
    /// Acknowledges, pushes and pops in one call. A malformed body is refused as a whole. Otherwise each part
    /// succeeds or fails on its own.
    Exchange "exchange" Ephemeral Post ["/api/v1/ephemeral/exchange"], body EXCHANGE,
        waits WaitingExchange "exchange_wait",
        => exchange(call), role ReadWrite, audit No, quota Both, rights [Parts] as "what each of its parts needs",
        answer Json(&ephemeral::EXCHANGED), 200 r#"{"pushes":[{"status":201,"pushed":1}],"queue":"jobs","messages":[]}"#;
    /// An exchange for a worker that stays on one connection. Its pop goes on until it has had `batch` messages, and each delivery is a
    /// line of the response. The connection's next request ends the response with `{"open":N}`, and those N messages are added to its own `batch`.
    Serve "serve" Ephemeral Post ["/api/v1/ephemeral/serve"], body EXCHANGE,
        => serve(call), role ReadWrite, audit No, quota Both, rights [Parts] as "what each of its parts needs",
        answer Text(&["application/x-ndjson"]), 200 "";
    /// Declares a queue, or replaces all its options.
    Configure "configure" Ephemeral Post ["/api/v1/ephemeral/configure"], body CONFIGURE, tags [Declares],
        => configure(call), role ReadWrite, audit Line, quota No, rights [AnyOf(&[Queue(AlterConfigs), Queue(Create)])]
        as "AlterConfigs on the queue, or Create if it is declared with these options already",
        answer Json(&ephemeral::DECLARED), 201 r#"{"queue":"jobs","options":{"maxLength":1000},"updatedAt":"2026-11-30T05:41:44.750Z"}"#;
    /// Drops all messages of a queue.
    Reset "reset" Ephemeral Post ["/api/v1/ephemeral/reset"], body RESET,
        => reset(call), role ReadWrite, audit Line, quota No, rights [Queue(Delete)],
        answer Json(&ephemeral::RESET), 200 r#"{"queue":"jobs","dropped":3}"#;
    /// Deletes a queue with its messages and its declaration.
    Delete "delete" Ephemeral Delete ["/api/v1/ephemeral/queue/:queue"], tags [Declares],
        => delete(call), role ReadWrite, audit Line, quota No, rights [Queue(Delete)],
        answer Json(&ephemeral::DELETED), 200 r#"{"queue":"jobs","deleted":true,"declared":true}"#;
    /// Deletes a consumer group.
    DeleteGroup "group_delete" Ephemeral Delete ["/api/v1/ephemeral/queues/:queue/groups/:group"],
        => delete_group(call), role ReadWrite, audit Line, quota No, rights [Group(Delete), Queue(Read)],
        answer Json(&ephemeral::GROUP_DELETED), 200 r#"{"queue":"jobs","group":"billing","deleted":true,"dropped":0}"#;
    /// Lists the queues on this broker.
    Queues "queues" Ephemeral Read ["/api/v1/ephemeral/queues"], query QUEUES,
        => queues(call), role Read, audit No, quota No, rights [Clearance]
        as "none, but it leaves out the queues without Describe",
        answer Json(&ephemeral::QUEUES), 200 r#"{"queues":[],"count":0,"cellBytes":0}"#;
    /// Counts a queue's messages on this broker.
    Depth "depth" Ephemeral Read ["/api/v1/ephemeral/queues/:queue/depth"], query DEPTH,
        => depth(call), role Read, audit No, quota No, rights [Queue(Describe), Group(Describe)]
        as "Describe on the queue, and on the group if one is named",
        answer Json(&ephemeral::DEPTH), 200 r#"{"queue":"jobs","group":null,"tier":"implicit","pending":0,"partitionsPending":0,"bytes":0,"partitions":[],"groups":[]}"#;
    /// Stores messages. Unless the queue has `writeCaching`, they are on disk when the response arrives: in the store,
    /// or in the broker's spool if they are `buffered`.
    DurablePush "durable_push" Durable Post ["/api/v1/push"], body DURABLE_PUSH, tags [OnlyPushes],
        => durable_push(call, out), role Push, audit No, quota Produce, rights [Queue(Write)]
        as "Write on each queue, and Create on one that does not exist",
        answer Json(&consuming::PUSHED), 201 r#"[{"index":0,"message_id":"01a22c71-8773-7000-8000-010000000000","transaction_id":"order-8","queueName":"orders","status":"queued","offset":0}]"#;
    /// Leases messages to a consumer. With `wait=true` it waits for some. 204 if there are none, but 200 for a group
    /// that conflates.
    DurablePop "durable_pop" Durable Get ["/api/v1/pop/queue/:queue", "/api/v1/pop/queue/:queue/partition/:partition",
        "/api/v1/pop"], query DURABLE_POP, waits DurableWaitingPop "durable_pop_wait", tags [Undoable],
        => durable_pop(call, out), role ReadWrite, audit No, quota Consume, rights [Queue(Read), Group(Read), Clearance]
        as "Read on the queue and on the group, and Create for a pop of a whole queue that does not exist", errors [400] POP,
        answer Json(&consuming::POPPED), 200 r#"{"success":true,"queue":"orders","partition":"eu","partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","leaseId":"01a22c71-883a-7e60-b423-f19a512e55f3","consumerGroup":"billing","messages":[],"partitionsClaimed":1}"#, 204 "";
    /// Acknowledges one message. Completing it also completes the messages before it in its partition, unless the queue
    /// has leases per message.
    DurableAck "durable_ack" Durable Post ["/api/v1/ack"], body DURABLE_ACK,
        => durable_ack(call), role ReadWrite, audit No, quota No, rights [Group(Read), Clearance]
        as "Read on the queue and on the group",
        answer Json(&consuming::ACKED), 200 r#"[{"index":0,"transactionId":"order-8","success":true,"error":null,"leaseReleased":true,"dlq":false,"noop":false}]"#;
    /// Acknowledges several messages. Completing one also completes those before it in its partition. If one of those
    /// fails in the same call, the completion does not count. With leases per message, each ack settles only its own
    /// message.
    DurableAckBatch "durable_ack_batch" Durable Post ["/api/v1/ack/batch"], body DURABLE_ACKS,
        => durable_ack_batch(call, out), role ReadWrite, audit No, quota No, rights [Group(Read), Clearance]
        as "Read on the queue and on the group",
        answer Json(&consuming::ACKED), 200 r#"[{"index":0,"transactionId":"order-8","success":true,"error":null,"leaseReleased":true,"dlq":false,"noop":false}]"#;
    /// Pushes messages, acknowledges others, and changes keys and timers, all or nothing. A rollback can have the
    /// status 200 too, so check `success`.
    Transaction "transaction" Durable Post ["/api/v1/transaction"], body TRANSACTION,
        => transaction(call, out), role ReadWrite, audit LockBreaks, quota Produce, rights [Items]
        as "what each of its parts needs", errors [400, 403, 413, 429, 503] TRANSACTION,
        answer Json(&consuming::TRANSACTION), 200 r#"{"transactionId":"01a22c71-9d0e-7c5b-a3f1-6c0b7d1e2f34","success":true,"results":[{"index":0,"type":"ack","success":true,"transactionId":"order-8","error":null,"dlq":false},{"index":1,"type":"push","success":true,"transactionId":"invoice-8","messageId":"01a22c71-9d11-7000-8000-020000000000","queueName":"invoices"}]}"#;
    /// Reads and changes keys in one commit.
    Keys "keys" Durable Post ["/api/v1/kv"], body KEYS,
        => keys(call, out), role ReadWrite, audit LockBreaks, quota No, rights [Items]
        as "Read on each key, and Write too for a change", errors [400, 413, 503] KEYS,
        answer Json(&keys::RESULTS), 200 r#"{"results":[{"index":0,"op":"incr","applied":true,"key":"visits","value":7,"version":1796017304750000}]}"#;
    /// Reads a key. Its version is in the header `etag`, too. 304 if `If-None-Match` has that tag.
    GetKey "key_get" Durable Read ["/api/v1/kv/:namespace/*key"], tags [Etag],
        => keys(call, out), role Read, audit No, quota No, rights [Items] as "Read on the key",
        errors [400, 412, 413, 503] KEYS,
        answer Json(&keys::RESULT), 200 r#"{"index":0,"op":"get","found":true,"key":"order-8","value":{"step":2},"version":1796017304750000,"expiresAt":null,"updatedAt":"2026-11-30T05:41:44.750000+00:00"}"#;
    /// Sets a key. 412 if `If-Match` or `If-None-Match` does not hold.
    PutKey "key_put" Durable Put ["/api/v1/kv/:namespace/*key"], body PUT_KEY, tags [Conditional],
        => keys(call, out), role ReadWrite, audit LockBreaks, quota No, rights [Items]
        as "Read on each key, and Write too for a change", errors [400, 412, 413, 503] KEYS,
        answer Json(&keys::WRITTEN), 200 r#"{"index":0,"op":"put","applied":true,"key":"order-8","value":{"step":2},"version":1796017304750000}"#;
    /// Deletes a key. 412 if `If-Match` or `If-None-Match` does not hold.
    DeleteKey "key_delete" Durable Delete ["/api/v1/kv/:namespace/*key"], body DELETE_KEY, tags [Conditional],
        => keys(call, out), role ReadWrite, audit LockBreaks, quota No, rights [Items]
        as "Read on each key, and Write too for a change", errors [400, 412, 413, 503] KEYS,
        answer Json(&keys::WRITTEN), 200 r#"{"index":0,"op":"delete","applied":true,"key":"order-8","value":{"step":2},"version":1796017304750000}"#;
    /// Acquires, renews and releases locks and the permits of semaphores, in one commit. The status is 200 even if a
    /// lock is not granted, so check the results.
    Locks "locks" Durable Post ["/api/v1/locks"], body LOCKS, waits WaitingLock "locks_wait",
        => locks(call, out), role ReadWrite, audit No, quota No, rights [Items]
        as "those of its keys in the namespace `queen-locks`", errors [400, 503] KEYS,
        answer Json(&locks::RESULTS), 200 r#"{"results":[{"index":0,"op":"acquire","name":"report","acquired":true,"slot":0,"token":1796017304750000,"owner":"worker-1","guard":{"op":"check","ns":"queen-locks","key":"report#0","expect":1796017304750000,"required":true}}]}"#;
    /// Lists who holds which lock.
    ListLocks "lock_list" Durable Read ["/api/v1/locks"], query LOCK_LIST, tags [OfPage],
        => locks(call, out), role Read, audit No, quota No, rights [Items]
        as "none, but it leaves out the locks without Read", errors [400, 503] KEYS,
        answer Json(&locks::PAGE), 200 r#"{"rows":[{"name":"report","slot":0,"owner":"worker-1","token":1796017304750000,"since":"2026-11-30T05:41:44.750000Z","expiresAt":"2026-11-30T05:42:14.750000Z","renewedAt":"2026-11-30T05:41:44.750000Z"}],"truncated":false,"nextAfter":null}"#;
    /// Schedules and cancels timers, all or nothing. A timer pushes a message when it is due.
    Timers "timers" Durable Post ["/api/v1/timers"], body TIMERS,
        => timers(call, out), role Push, audit No, quota Produce, rights [Items]
        as "Write on each queue, Create on one that does not exist, and Read to replace or cancel a timer",
        errors [400, 403, 413, 429, 503] KEYS,
        answer Json(&timers::RESULTS), 200 r#"{"results":[{"ok":true,"status":"scheduled","queue":"reminders","timerKey":"order-8","txn":"remind-8","messageId":"01a22c71-9d11-7000-8000-000000000007","deliverAt":"2026-11-30T06:41:44.750000Z"}]}"#;
    /// Lists a queue's pending timers, in byte order of their keys.
    ListTimers "timer_list" Durable Read ["/api/v1/timers/:queue"], query TIMER_LIST,
        => read_timers(call, out), role Read, audit No, quota No, rights [Queue(Read)], errors [400, 503] KEYS,
        answer Json(&timers::PAGE), 200 r#"{"rows":[],"truncated":false,"nextAfter":null}"#;
    /// Shows a pending timer with its payload.
    PeekTimer "timer_peek" Durable Read ["/api/v1/timers/:queue/*timerKey"],
        => read_timers(call, out), role Read, audit No, quota No, rights [Queue(Read)], errors [400, 503] KEYS,
        answer Json(&timers::PEEKED), 200 r#"{"found":false,"queue":"reminders","timerKey":"order-8"}"#;
    /// Cancels a timer.
    CancelTimer "timer_cancel" Durable Delete ["/api/v1/timers/:queue/*timerKey"], query CANCEL_TIMER,
        => timers(call, out), role ReadWrite, audit No, quota No, rights [Items] as "Read and Write on the queue",
        errors [400, 503] KEYS,
        answer Json(&timers::RESULT), 200 r#"{"ok":true,"status":"cancelled","queue":"reminders","timerKey":"order-8","txn":"remind-8"}"#;
    /// Extends a lease.
    ExtendLease "lease_extend" Durable Post ["/api/v1/lease/:lease/extend"], body EXTEND,
        => extend_lease(call), role ReadWrite, audit No, quota No, rights [Clearance]
        as "Read on the queue and on the group",
        answer Json(&consuming::EXTENDED), 200 r#"{"leaseId":"01a22c71-883a-7e60-b423-f19a512e55f3","success":true,"renewed":1,"newExpiresAt":"2026-11-30T05:42:44.750000Z","expiresAt":"2026-11-30T05:42:44.750000Z","lease_expires_at":"2026-11-30T05:42:44.750000Z"}"#;
    /// Creates a queue, or changes its options.
    DurableConfigure "durable_configure" Durable Post ["/api/v1/configure"], body DURABLE_CONFIGURE,
        => durable_configure(call), role ReadWrite, audit Line, quota No,
        rights [AnyOf(&[Queue(Create), Queue(AlterConfigs), Queue(Alter), Queue(Write), Queue(Read)])]
        as "Create on a new queue, or if nothing changes; otherwise AlterConfigs, Alter to change its Kafka \
             partition count, Write to set the first one, or Read for `kafkaUsed`",
        answer Json(&queues::CONFIGURED), 200 r#"{"configured":true,"queueId":"01a22c71-875d-7a41-8c0e-3f1b6d2a9e57","queue":"orders","namespace":"","task":"","partitionId":null,"storage":"segments","options":{"leaseTime":300,"retryLimit":3,"delayedProcessing":0,"windowBuffer":0,"minPopWaitTime":0,"dedupWindowSeconds":3600,"retentionSeconds":0,"completedRetentionSeconds":0,"maxWaitTimeSeconds":0,"priority":0,"ttl":3600,"maxSize":0,"retryDelay":1000,"retentionSinkHoldMaxSeconds":0,"deadLetterQueue":true,"dlqAfterMaxRetries":true,"encryptionEnabled":false,"retentionEnabled":false,"retentionSinkHold":false}}"#;
    /// Describes a queue.
    DurableQueue "durable_queue" Durable Read ["/api/v1/resources/queues/:queue"], query DURABLE_QUEUE,
        waits WaitingQueue "durable_queue_wait",
        => read_resource(call), role Read, audit No, quota No, rights [Queue(Describe)]
        as "Describe on the queue, and DescribeConfigs for its options",
        answer Json(&queues::QUEUE), 200 r#"{"id":"01a22c71-875d-7a41-8c0e-3f1b6d2a9e57","name":"orders","namespace":"orders","task":"","createdAt":"2026-11-30T05:41:44.750Z","options":{"leaseTime":300,"retryLimit":3,"delayedProcessing":0,"windowBuffer":0,"minPopWaitTime":0,"dedupWindowSeconds":3600,"retentionSeconds":0,"completedRetentionSeconds":0,"maxWaitTimeSeconds":0,"priority":0,"ttl":3600,"maxSize":0,"retryDelay":1000,"retentionSinkHoldMaxSeconds":0,"deadLetterQueue":true,"dlqAfterMaxRetries":true,"encryptionEnabled":false,"retentionEnabled":false,"retentionSinkHold":false},"retainedBytes":0,"segments":{"segments":0,"messages":0},"totals":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0},"partitions":[]}"#;
    /// Deletes the messages below some offsets, for all readers, by moving the starts of partitions. 409 if the
    /// queue's `cleanup.policy` lacks `delete`.
    LogStart "log_start" Durable Post ["/api/v1/resources/queues/:queue/log-start"], body LOG_START, tags [QueueInPath],
        => move_log_starts(call), role Admin, audit WholeBody, quota No, rights [Queue(Delete)],
        answer Json(&topics::LOG_STARTS), 200 r#"{"queue":"orders","partitions":[{"partition":"eu","logStartOffset":7,"previousLogStartOffset":0}]}"#;
    /// Deletes a queue with all its messages.
    DurableDelete "durable_delete" Durable Delete ["/api/v1/resources/queues/:queue"],
        => durable_delete(call), role Admin, audit Line, quota No, rights [Queue(Delete)],
        answer Json(&queues::DELETED), 200 r#"{"deleted":true,"existed":true,"queue":"orders"}"#;
    /// Reads messages by offset, without a lease. It also finds offsets by time, or waits for a queue's high watermarks
    /// to change.
    Fetch "fetch" Durable Post ["/api/v1/fetch"], query PAYLOADS, body FETCH, waits WaitingFetch "fetch_wait",
        tags [Undoable],
        => fetch(call), role ReadWrite, audit No, quota Consume, rights [AnyOf(&[Queue(Read), Queue(Describe)])]
        as "Read on each queue, or Describe for `atTimestamp` and `watch`",
        answer Json(&topics::FETCHED), 200 r#"{"entries":[{"queue":"orders","partition":"eu","records":[],"highWatermark":0,"logStartOffset":0}]}"#;
    /// Lists the partitions that were written to since a time.
    ChangedPartitions "partitions_changed" Durable Post ["/api/v1/partitions/changed"], body CHANGED, tags [Undoable],
        => changed_partitions(call), role ReadWrite, audit No, quota No, rights [Queue(Describe)]
        as "Describe on each queue",
        answer Json(&topics::CHANGED), 200 r#"{"safeTime":"2026-11-30T05:41:44.750000Z","safeTimeDegraded":false,"entries":[]}"#;
    /// Lists the queues.
    DurableQueues "durable_queues" Durable Read ["/api/v1/resources/queues"], query DURABLE_QUEUES,
        => read_resource(call), role Read, audit No, quota No, rights [Filter(Describe)]
        as "Describe on `group` if given; it leaves out the groups and queues without Describe",
        answer Json(&queues::QUEUES), 200 r#"{"queues":[],"kvRows":0,"kvBytes":0,"timerRows":0,"timerBytes":0}"#;
    /// Counts the messages that a consumer group has yet to consume.
    DurableDepth "durable_depth" Durable Read ["/api/v1/resources/queues/:queue/depth"], query DURABLE_DEPTH,
        => read_resource(call), role Read, audit No, quota No, rights [Queue(Describe), Group(Describe)]
        as "Describe on the queue, and on the group if one is named",
        answer Json(&queues::DEPTH), 200 r#"{"queue":"orders","group":"billing","pending":0,"partitionsPending":0,"conflation":false,"effectivePending":0,"partitions":[]}"#;
    /// Lists the queues' namespaces.
    Namespaces "namespaces" Durable Read ["/api/v1/resources/namespaces"],
        => read_resource(call), role Read, audit No, quota No, rights [Filter(Describe)],
        answer Json(&queues::NAMESPACES), 200 r#"{"namespaces":[]}"#;
    /// Lists the queues' tasks.
    Tasks "tasks" Durable Read ["/api/v1/resources/tasks"],
        => read_resource(call), role Read, audit No, quota No, rights [Filter(Describe)],
        answer Json(&queues::TASKS), 200 r#"{"tasks":[]}"#;
    /// Sums up all queues.
    Overview "overview" Durable Read ["/api/v1/resources/overview"],
        => read_resource(call), role Read, audit No, quota No, rights [Filter(Describe)],
        answer Json(&status::OVERVIEW), 200 r#"{"queues":0,"partitions":0,"namespaces":0,"tasks":0,"messages":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0},"lag":{"time":{"avg":0,"min":0,"max":0,"median":0},"offset":{"avg":0,"min":0,"max":0,"median":0}},"throughput":{"ingestedPerSecond":0,"processedPerSecond":0},"statsAge":0,"timestamp":"2026-11-30T05:41:44.750Z"}"#;
    /// Lists partitions, and how far their consumers are behind.
    Partitions "partitions" Durable Read ["/api/v1/resources/partitions"], query PARTITIONS,
        => read_resource(call), role Read, audit No, quota No, rights [Filter(Describe)]
        as "Describe on `queue` if given; it leaves out the queues without Describe",
        answer Json(&queues::PARTITIONS), 200 r#"{"partitions":[]}"#;
    /// Lists the consumer groups of each durable queue, and how far they are behind. The header `Link` has the next
    /// page.
    ConsumerGroups "groups" Durable Read ["/api/v1/consumer-groups"], query GROUPS,
        => consumer_groups(call), role Read, audit No, quota No, rights [Clearance]
        as "none, but it leaves out the groups and queues without Describe",
        answer Json(&groups::GROUPS), 200 r#"[{"name":"billing","kind":"group","queueName":"orders","topics":["orders"],"members":1,"partitionCursors":1,"partitionsWithLag":1,"totalLag":2,"maxTimeLag":7,"state":"Stable","storage":"segments","conflation":false,"subscriptionMode":"new","subscriptionTimestamp":"2026-11-30T05:41:44.750000+00:00","subscriptionCreatedAt":"2026-11-30T05:41:44.750000+00:00"}]"#;
    /// Lists the partitions in which a consumer group is far behind. The header `Link` has the next page.
    LaggingGroups "groups_lagging" Durable Read ["/api/v1/consumer-groups/lagging"], query LAGGING_GROUPS,
        => consumer_groups(call), role Read, audit No, quota No, rights [Clearance]
        as "none, but it leaves out the groups and queues without Describe",
        answer Json(&groups::LAGGING), 200 r#"[{"consumer_group":"billing","kind":"group","queue_name":"orders","partition_name":"eu","partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","worker_id":null,"offset_lag":2,"time_lag_seconds":7200,"lag_hours":2.0,"oldest_unconsumed_at":"2026-11-30T03:41:44.750Z","last_consumed_at":null}]"#;
    /// Shows a consumer group in each partition of each durable queue. The header `Link` has the next page.
    ConsumerGroup "durable_group" Durable Read ["/api/v1/consumer-groups/:group"], query GROUPS,
        => consumer_groups(call), role Read, audit No, quota No, rights [Group(Describe), Clearance]
        as "Describe on the group; it leaves out the queues without Describe",
        answer Json(&groups::GROUP), 200 r#"{"orders":{"kind":"group","conflation":false,"partitions":[{"partition":"eu","workerId":null,"totalConsumed":5,"offsetLag":2,"timeLagSeconds":7,"leaseActive":false,"lastConsumedAt":null}]}}"#;
    /// Deletes a consumer group on all durable queues.
    DeleteConsumerGroup "durable_group_delete" Durable Delete ["/api/v1/consumer-groups/:group"], query DELETE_GROUP,
        => delete_consumer_group(call), role Admin, audit Line, quota No, rights [Group(Delete)],
        answer Json(&groups::DELETED), 200 r#"{"success":true,"consumerGroup":"billing","deletedPartitions":3,"metadataDeleted":true}"#;
    /// Deletes a consumer group on one durable queue.
    DeleteQueueGroup "queue_group_delete" Durable Delete ["/api/v1/consumer-groups/:group/queues/:queue"],
        query DELETE_GROUP,
        => delete_consumer_group(call), role Admin, audit Line, quota No, rights [Group(Delete), Queue(Read)],
        answer Json(&groups::DELETED), 200 r#"{"success":true,"consumerGroup":"billing","queueName":"orders","deletedPartitions":3,"metadataDeleted":true}"#;
    /// Moves a consumer group to another position in a queue or in one partition, and revokes its leases there.
    SeekGroup "group_seek" Durable Post ["/api/v1/consumer-groups/:group/queues/:queue/seek",
        "/api/v1/consumer-groups/:group/queues/:queue/partitions/:partition/seek"], body SEEK, tags [QueueInPath],
        => seek_consumer_group(call), role ReadWrite, audit Line, quota No, rights [Queue(Read), Group(Read)],
        errors [404] SEEK,
        answer Json(&groups::MOVED), 200 r#"{"success":true,"consumerGroup":"billing","queueName":"orders","partitionsUpdated":3,"seekToEnd":false,"targetTimestamp":"2026-11-30T05:00:00Z"}"#;
    /// Pauses a consumer group on a queue, at all brokers: it gets no messages until it is resumed, while its acks and
    /// renewals go on. It needs the store feature `job-control`.
    PauseGroup "group_pause" Durable Post ["/api/v1/consumer-groups/:group/queues/:queue/pause"],
        => pause_group(call), role ReadWrite, audit Line, quota No, rights [Queue(Read), Group(Read)],
        answer Json(&groups::PAUSE_SET), 200 r#"{"success":true,"consumerGroup":"billing","queueName":"orders","paused":true}"#;
    /// Ends the pause of a consumer group on a queue. Its waiting consumers get messages at once.
    ResumeGroup "group_resume" Durable Post ["/api/v1/consumer-groups/:group/queues/:queue/resume"],
        => pause_group(call), role ReadWrite, audit Line, quota No, rights [Queue(Read), Group(Read)],
        answer Json(&groups::PAUSE_SET), 200 r#"{"success":true,"consumerGroup":"billing","queueName":"orders","paused":false}"#;
    /// Lists a queue's live leases, the oldest first, with their holders at any broker, where known.
    Leases "leases" Durable Read ["/api/v1/resources/queues/:queue/leases"], query LEASES, tags [OfPage],
        => list_leases(call), role Read, audit No, quota No, rights [Queue(Describe), Group(Describe), Clearance]
        as "Describe on the queue, and on the group if one is named; it leaves out the groups without Describe",
        answer Json(&holders::LEASES), 200 r#"{"queue":"orders","leases":[{"id":"5be0c1d2a47f9e1300065f0a3c1b2d50","group":"billing","takenAt":"2026-11-30T05:41:44.750Z","ageMs":93000,"expiresAt":"2026-11-30T05:46:44.750Z","expiresInMs":207000,"messages":3,"partitionCount":1,"partitions":[{"partition":"eu","firstOffset":5,"lastOffset":7,"messages":3}],"holder":{"broker":"a","protocol":"http","address":"10.0.0.7:51234","user":"worker","client":null}}],"more":false,"next":null,"missing":[]}"#;
    /// Ends a listed lease without moving its group. Its messages are delivered again at once, without using up an
    /// attempt. With `dlq`, the first of them becomes a dead letter instead.
    ReleaseLease "lease_release" Durable Post ["/api/v1/consumer-groups/:group/queues/:queue/leases/:id/release"],
        body RELEASE, tags [QueueInPath],
        => release_lease(call), role ReadWrite, audit Line, quota No, rights [Queue(Read), Group(Read)],
        answer Json(&holders::RELEASED), 200 r#"{"success":true,"consumerGroup":"billing","queueName":"orders","released":true,"partitions":1,"messages":3}"#;
    /// Lists the members of a Kafka group with their partitions, whichever broker coordinates it. The list is empty for
    /// a facade's group.
    GroupMembers "group_members" Durable Read ["/api/v1/consumer-groups/:group/members"], query KAFKA_MEMBERS, tags [OfPage],
        => list_kafka_members(call), role Read, audit No, quota No, rights [Group(Describe), Clearance]
        as "Describe on the group; it leaves out the queues without Describe",
        answer Json(&holders::MEMBERS), 200 r#"{"group":"billing","members":[{"clientId":"billing-1","host":"10.0.0.7","instanceId":null,"assignment":[{"queue":"orders","partitions":[0,1]}]}],"more":false}"#;
    /// Sets where an existing consumer group starts in partitions that it has not read from yet.
    SubscribeGroup "group_subscription" Durable Post ["/api/v1/consumer-groups/:group/subscription"], body SUBSCRIPTION,
        => subscribe_consumer_group(call), role ReadWrite, audit Line, quota No, rights [Group(Read), Clearance]
        as "Read on the group; it skips the queues without Read",
        answer Json(&groups::SUBSCRIBED), 200 r#"{"success":true,"consumerGroup":"billing","newTimestamp":"2026-11-30T05:00:00Z","rowsUpdated":1}"#;
    /// Stores what a consumer reports about a message. A tenant's newest 100,000 traces are kept, for 7 days.
    RecordTrace "trace" Durable Post ["/api/v1/traces"], body TRACE,
        => record_trace(call), role ReadWrite, audit No, quota No, rights [Partition(Write)],
        answer Json(&messages::TRACE_RECORDED), 201 r#"{"success":true,"traceId":"01a22c71-883a-7e60-b423-f19a512e55f3"}"#;
    /// Lists the names of the latest 10,000 traces, newest first.
    TraceNames "trace_names" Durable Read ["/api/v1/traces/names"], query PAGE,
        => traces(call), role Read, audit No, quota No, rights [Filter(Read)],
        answer Json(&messages::TRACE_NAMES), 200 r#"{"trace_names":[{"trace_name":"checkout","trace_count":2,"message_count":1,"last_seen":"2026-11-30T05:41:44.750Z"}],"total":1,"pagination":{"limit":50,"offset":0}}"#;
    /// Lists the traces with a name, oldest first.
    TracesByName "traces_by_name" Durable Read ["/api/v1/traces/by-name/:name"], query PAGE,
        => traces(call), role Read, audit No, quota No, rights [Filter(Read)],
        answer Json(&messages::NAMED_TRACES), 200 r#"{"traces":[],"total":0,"pagination":{"limit":100,"offset":0}}"#;
    /// Lists the traces of a message, oldest first.
    MessageTraces "traces" Durable Read ["/api/v1/traces/:partition/:transaction"], query PAGE,
        => traces(call), role Read, audit No, quota No, rights [Partition(Read)],
        answer Json(&messages::TRACES), 200 r#"{"traces":[{"id":"01a22c71-883a-7e60-b423-f19a512e55f3","data":{"step":"paid"},"event_type":"info","consumer_group":"billing","trace_names":["checkout"],"worker_id":null,"created_at":"2026-11-30T05:41:44.750Z"}]}"#;
    /// Sums up the 1,000 newest durable queues.
    DurableStatus "durable_status" Durable Read ["/api/v1/status"], query STATUS,
        => durable_status(call), role Read, audit No, quota No, rights [Filter(Describe)],
        answer Json(&status::SUMS), 200 r#"{"timeRange":{"from":"2026-11-30T04:41:44.750Z","to":"2026-11-30T05:41:44.750Z"},"bucketMinutes":1,"pointCount":0,"statsAge":0,"throughput":[],"workers":[],"queues":[],"messages":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0},"leases":{"active":0,"partitionsWithLeases":0,"totalBatchSize":0},"deadLetterQueue":{"totalMessages":0,"currentMessages":0,"affectedPartitions":0},"errors":{"dlqMessages":0}}"#;
    /// Lists the durable queues with their counts, newest first.
    QueueStatuses "queue_statuses" Durable Read ["/api/v1/status/queues"], query QUEUE_STATUSES,
        => durable_status(call), role Read, audit No, quota No, rights [Filter(Describe)],
        answer Json(&status::QUEUES), 200 r#"{"queues":[],"pagination":{"limit":100,"offset":0}}"#;
    /// Shows a queue with its options and partitions.
    QueueStatus "queue_status" Durable Read ["/api/v1/status/queues/:queue"],
        => durable_status(call), role Read, audit No, quota No, rights [Queue(Describe)]
        as "Describe on the queue, and DescribeConfigs for its options",
        answer Json(&status::QUEUE), 200 r#"{"queue":{"id":"01a22c71-875d-7a41-8c0e-3f1b6d2a9e57","name":"orders","namespace":"orders","task":"","createdAt":"2026-11-30T05:41:44.750Z","priority":0,"config":{"leaseTime":300,"retryLimit":3,"retryDelay":1000,"ttl":3600,"maxQueueSize":0,"deadLetterQueue":true}},"totals":{"messages":{"total":0,"pending":0,"processing":0,"completed":0,"failed":null,"deadLetter":0}},"partitions":[]}"#;
    /// Says whether the store is reachable, and counts what is in this broker's spool. With tenants, only operators see
    /// the counts.
    BufferStatus "buffer_status" Durable Read ["/api/v1/status/buffers"],
        => buffer_status(call, out), role Read, audit No, quota No, rights [Clearance]
        as "none, but the counts are 0 without Describe on all queues",
        answer Json(&status::BUFFERS), 200 r#"{"pending":0,"failed":0,"dbHealthy":true,"worker":0}"#;
    /// Changes nothing: it exists only for compatibility.
    RefreshStats "stats_refresh" Durable Post ["/api/v1/stats/refresh"],
        => refresh_stats(call, out), role Admin, audit No, quota No, rights [Cluster(Alter)],
        answer Json(&status::REFRESHED), 200 r#"{"engine":"segments","queuesUpdated":0,"segPartitions":0,"namespaces":{"namespacesUpdated":0},"tasks":{"tasksUpdated":0},"system":{"systemUpdated":0},"refreshedAt":"2026-11-30T05:41:44.750Z"}"#;
    /// Lists dead letters, the newest first.
    Letters "dlq" Durable Read ["/api/v1/dlq"], query LETTERS,
        => letters(call), role Read, audit No, quota No, rights [Filter(Read)]
        as "Read on `queue` if given; it leaves out the queues without Read",
        answer Json(&messages::LETTERS), 200 r#"{"messages":[{"id":"01a22c74-1c0e-7b3a-9c55-6a1f0f6f7f10","transactionId":"order-8","partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","queue":"orders","partition":"eu","consumerGroup":"billing","errorMessage":"no such customer","retryCount":3,"data":{"order":8},"producerSub":null,"createdAt":"2026-11-30T05:44:44.750Z","failedAt":"2026-11-30T05:44:44.750Z"}],"pagination":{"limit":100,"offset":0,"next":null},"total":1}"#;
    /// Counts a queue's dead letters by error. It stops after 2 seconds, and then `next` leads to the rest.
    LetterErrors "dlq_errors" Durable Read ["/api/v1/dlq/errors"], query LETTER_ERRORS, tags [OfPage],
        => letter_errors(call), role Read, audit No, quota No, rights [Queue(Read)],
        answer Json(&messages::LETTER_ERRORS), 200 r#"{"queue":"orders","counted":3,"errors":[{"errorId":"81d292cf57bc42423bff666c618b7aa7","error":"no such customer","truncated":false,"count":3}],"other":0,"exact":true,"start":"1796017304750000-0-0-00000000-0000-0000-0000-000000000000","next":null}"#;
    /// Deletes the dead letters that match, for up to 10 seconds. `remaining` counts those that are left, up to 10,000.
    DeleteLetters "dlq_delete" Durable Delete ["/api/v1/dlq"], query DELETE_LETTERS,
        => delete_letters(call), role ReadWrite, audit Line, quota No, rights [Queue(Delete)],
        answer Json(&messages::LETTERS_DELETED), 200 r#"{"queue":"orders","deleted":3,"remaining":0}"#;
    /// Puts the dead letters that match back into a queue, as new messages. A message is put back once, even if it is
    /// dead in several groups. All groups get it, unless `groupOnly` is set. It stops after 10 seconds. `remaining`
    /// counts those that are left, up to 10,000: send the request again until it is 0.
    Redrive "dlq_redrive" Durable Post ["/api/v1/dlq/redrive"], body REDRIVE,
        => redrive(call), role ReadWrite, audit WholeBody, quota No, rights [Queue(Read), Queue(Write), Clearance]
        as "Read and Write on the queue, and Write on `toQueue`, with Create if that does not exist",
        answer Json(&messages::REDRIVEN), 200 r#"{"queue":"orders","redriven":3,"remaining":0}"#;
    /// Lists messages, the newest first.
    Messages "messages" Durable Read ["/api/v1/messages"], query MESSAGES,
        => messages(call, out), role Read, audit No, quota No, rights [Filter(Read)]
        as "Read on `queue` if given; it leaves out the queues without Read",
        answer Json(&messages::MESSAGES), 200 r#"{"messages":[],"mode":{"type":"none","hasQueueMode":false,"busGroupsCount":0},"total":0,"more":false}"#;
    /// Shows a message, and its status in each group.
    Message "message" Durable Read ["/api/v1/messages/:partition/:transaction"], query PAYLOADS,
        => message(call), role Read, audit No, quota No, rights [Partition(Read)],
        answer Json(&messages::MESSAGE), 200 r#"{"id":"01a22c71-8773-7000-8000-010000000000","transactionId":"order-8","partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","partition":"eu","queue":"orders","queuePath":"orders/eu","namespace":"orders","task":"","status":"pending","traceId":null,"producerSub":null,"createdAt":"2026-11-30T05:41:44.750Z","leaseExpiresAt":null,"data":{"order":8},"payload":{"order":8},"isEncrypted":false,"errorMessage":null,"retryCount":0,"mode":{"type":"none","hasQueueMode":false,"busGroupsCount":0},"queueConfig":{"leaseTime":60,"retryLimit":3,"retryDelay":1000,"ttl":3600,"priority":0},"consumerGroups":[]}"#;
    /// Deletes all groups' dead letters of a message. The message itself stays.
    DeleteLetter "message_delete" Durable Delete ["/api/v1/messages/:partition/:transaction"],
        => delete_letter(call), role ReadWrite, audit Line, quota No, rights [Partition(Delete)], errors [404] LETTER,
        answer Json(&messages::LETTER_DELETED), 200 r#"{"success":true,"partitionId":"01a22c71-876f-7782-b533-e4d9568608bb","transactionId":"order-8","message":"Dead letter deleted"}"#;
    /// Puts the dead letter of a message back into its queue, as a new message for all groups.
    RetryLetter "message_retry" Durable Post ["/api/v1/messages/:partition/:transaction/retry"],
        => retry_letter(call), role ReadWrite, audit Line, quota No, rights [Partition(Read), Partition(Write)]
        as "Read and Write on the queue", errors [404] LETTER,
        answer Json(&messages::LETTER_RETRIED), 200 r#"{"success":true,"queue":"orders","partition":"eu","replayedAs":{"index":0,"message_id":"01a22c75-2a11-7000-8000-010000000001","transaction_id":"01a22c75-2a11-7000-8000-010000000001","queueName":"orders","status":"queued","offset":1},"dlqRowRemoved":true}"#;
    /// Registers the query of a stream, or finds it again. 409 if it has another `config_hash`, unless `reset` is set.
    RegisterStream "stream_register" Durable Post ["/streams/v1/queries"], body STREAM_QUERY,
        => register_stream(call), role ReadWrite, audit Line, quota No,
        rights [Queue(Read), Group(Read), Queue(Write), Stream(Read)]
        as "Read on the source queue and on the group `streams.NAME`, and Write on the sink", errors [409] STREAM,
        answer Json(&streams::REGISTERED), 200 r#"{"success":true,"query_id":"01a22c71-9d0e-7c5b-a3f1-6c0b7d1e2f34","name":"totals","config_hash":"5f0c2a9e","fresh":true,"reset":false}"#;
    /// Deletes a query with its state. Its consumer group stays.
    DeleteStream "stream_delete" Durable Delete ["/streams/v1/queries/:name"],
        => delete_stream(call), role Admin, audit Line, quota No, rights [Group(Delete), Stream(Delete)]
        as "Read on the source queue, and Delete on the group `streams.NAME`",
        answer Json(&streams::DELETED), 200 r#"{"success":true,"name":"totals","deleted":true}"#;
    /// Reads the state that a query has in a partition. 413 if the rows have more than 32 MiB, or less if
    /// `QUEEN_HTTP_MAX_UNSENT_BYTES` is below 64 MiB.
    StreamState "stream_state" Durable Post ["/streams/v1/state/get"], body STREAM_STATE,
        => read_stream_state(call), role Read, audit No, quota No, rights [Stream(Read), Partition(Read)]
        as "Read on the queue and on the group `streams.NAME`",
        answer Json(&streams::STATE), 200 r#"{"success":true,"rows":[{"key":"eu","value":{"count":7},"updated_at":"2026-11-30T05:41:44.750000Z"}]}"#;
    /// Changes a partition's state, pushes messages and acknowledges the partition's leased ones, all or nothing.
    StreamCycle "stream_cycle" Durable Post ["/streams/v1/cycle"], body STREAM_CYCLE,
        => commit_stream_cycle(call), role ReadWrite, audit No, quota Produce,
        rights [Items, Group(Read), Stream(Read), Partition(Read)]
        as "Read on the queue, on the group `streams.NAME` and on `consumer_group`, and what its pushes need",
        answer Json(&streams::CYCLE), 200 r#"{"success":true,"query_id":"01a22c71-9d0e-7c5b-a3f1-6c0b7d1e2f34","partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","queueName":"orders","state_ops_applied":1,"push_results":[],"ack_result":{"success":true,"count":7,"lease_released":true,"dlq":false}}"#;
    /// Lists the partitions in which a query has state.
    StreamPartitions "stream_partitions" Durable Post ["/streams/v1/state/partitions"], body STREAM_PARTITIONS,
        => list_stream_partitions(call), role Read, audit No, quota No, rights [Stream(Read)]
        as "Read on the queue and on the group `streams.NAME`",
        answer Json(&streams::PARTITIONS), 200 r#"{"success":true,"partitions":[{"partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","partition":"eu","queue":"orders","updated_at":"2026-11-30T05:41:44.750000Z"}],"next":null}"#;
    /// Leases the partitions that a query has consumed to their ends, so that one runner closes their windows with a cycle.
    StreamClaim "stream_claim" Durable Post ["/streams/v1/claim"], body STREAM_CLAIM,
        => claim_stream_partitions(call), role ReadWrite, audit No, quota No, rights [Group(Read), Stream(Read)]
        as "Read on the queue, on the group `streams.NAME`, and on `consumer_group`",
        answer Json(&streams::CLAIM), 200 r#"{"success":true,"lease_id":"01a22c71-883a-7e60-b423-f19a512e55f3","lease_seconds":30,"now_ms":1796017304750,"partitions":[{"partition_id":"01a22c71-876f-7782-b533-e4d9568608bb","partition":"eu","status":"claimed","lease_expires_at":"2026-11-30T05:42:14.750000Z"}]}"#;
    /// Says who the caller is.
    WhoAmI "auth_me" System Read ["/auth/me"],
        => who_am_i(call, out), role Open, audit No, quota No, rights [],
        answer Json(&system::CALLER), 200 r#"{"user_id":"ann","role":"read-write","tenant_id":"11111111-1111-4111-8111-111111111111","standalone":false}"#;
    /// Says what the caller may do with some resources. Facades ask this for their clients. Without `QUEEN_USERS`, the
    /// response only says that there are no users.
    AuthCheck "auth_check" System Post ["/auth/check"], body AUTH_CHECK,
        => auth_check(call), role Open, audit No, quota No, rights [],
        answer Json(&access::CHECKED), 200 r#"{"users":true,"user":"shop","tenant":"11111111-1111-4111-8111-111111111111","roles":[],"isToken":null,"hasHostRules":false,"mayWriteSomeTopic":null,"mayDescribeAllTopics":null,"resources":[{"allowed":["write","describe"],"denied":[]}]}"#;
    /// Lists the users, by name. Like the other routes of users, rules and quotas, it gets 409 without `QUEEN_USERS`.
    Users "users" Users Read ["/api/v1/access/users"], query USERS,
        => list_users(call), role Read, audit No, quota No, rights [Cluster(Describe)],
        answer Json(&access::USERS), 200 r#"{"users":[{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[]}],"next":null}"#;
    /// Adds a user. Its API key is in this response only.
    AddUser "user_add" Users Post ["/api/v1/access/users"], body NEW_USER,
        => change_user(call), role Admin, audit User, quota No, rights [Cluster(Alter)],
        answer Json(&access::NEW_USER), 201 r#"{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[],"apiKey":"queen_5f0c2a9e41b7d368_…"}"#;
    /// Shows a user.
    User "user" Users Read ["/api/v1/access/users/:user"],
        => list_users(call), role Read, audit No, quota No, rights [Cluster(Describe)],
        answer Json(&access::USER), 200 r#"{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[]}"#;
    /// Changes a user. What the body leaves out stays as it is.
    ChangeUser "user_change" Users Put ["/api/v1/access/users/:user"], body USER,
        => change_user(call), role Admin, audit User, quota No, rights [Cluster(Alter)],
        answer Json(&access::USER), 200 r#"{"name":"shop","roles":[],"keys":[{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null}],"scram":[],"subjects":[]}"#;
    /// Removes a user with its credentials, and cuts off its clients. Its rules stay.
    DeleteUser "user_delete" Users Delete ["/api/v1/access/users/:user"],
        => change_user(call), role Admin, audit Line, quota No, rights [Cluster(Alter)],
        answer Json(&access::USER_DELETED), 200 r#"{"name":"shop","deleted":true,"rules":1}"#;
    /// Gives a user another API key, which is in this response only.
    AddApiKey "api_key_add" Users Post ["/api/v1/access/users/:user/keys"], body API_KEY,
        => change_api_keys(call), role Admin, audit Line, quota No, rights [Cluster(Alter)],
        answer Json(&access::NEW_KEY), 201 r#"{"id":"5f0c2a9e41b7d368","createdAt":"2026-11-30T05:41:44.000Z","expiresAt":null,"apiKey":"queen_5f0c2a9e41b7d368_…"}"#;
    /// Removes an API key, and cuts off its clients.
    DeleteApiKey "api_key_delete" Users Delete ["/api/v1/access/users/:user/keys/:id"],
        => change_api_keys(call), role Admin, audit Line, quota No, rights [Cluster(Alter)],
        answer Json(&access::KEY_DELETED), 200 r#"{"id":"5f0c2a9e41b7d368","deleted":true}"#;
    /// Lists the rules that match, by principal.
    Rules "rules" Users Read ["/api/v1/access/rules"], query RULE_LIST,
        => list_rules(call), role Read, audit No, quota No, rights [Cluster(Describe)],
        answer Json(&access::RULES), 200 r#"{"rules":[{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"}],"total":1}"#;
    /// Adds rules, all or none. One that exists already is stored once.
    AddRules "rules_add" Users Post ["/api/v1/access/rules"], body RULES, tags [StrictBody],
        => change_rules(call), role Admin, audit WholeBody, quota No, rights [Cluster(Alter)],
        answer Json(&access::RULES), 200 r#"{"rules":[{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"}],"total":1}"#;
    /// Removes the rules that match, and lists them. At least one parameter is needed.
    DeleteRules "rules_delete" Users Delete ["/api/v1/access/rules"], query RULE_FILTER,
        => change_rules(call), role Admin, audit Line, quota No, rights [Cluster(Alter)],
        answer Json(&access::RULES), 200 r#"{"rules":[{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"}],"total":1}"#;
    /// Says whether a user may do something, and names the rule or role that decides.
    Why "why" Users Read ["/api/v1/access/why"], query WHY,
        => why(call), role Read, audit No, quota No, rights [Cluster(Describe)],
        answer Json(&access::WHY), 200 r#"{"allowed":true,"reason":"rule","roleAllowsSome":false,"rule":{"resourceType":"topic","pattern":"literal","name":"orders","principal":"User:shop","host":"*","operation":"write","permission":"allow"},"roles":[],"userExists":true}"#;
    /// Lists the client quotas.
    ClientQuotas "client_quotas" Users Read ["/api/v1/access/quotas"],
        => list_client_quotas(call), role Read, audit No, quota No, rights [Cluster(DescribeConfigs)],
        answer Json(&access::QUOTAS), 200 r#"{"quotas":[{"user":"shop","clientId":null,"producerByteRate":1000000,"consumerByteRate":null}]}"#;
    /// Replaces both rates of a client quota. Without any rate, it is removed.
    PutClientQuota "client_quota_put" Users Put ["/api/v1/access/quotas"], body CLIENT_QUOTA, tags [StrictBody],
        => put_client_quota(call), role Admin, audit Line, quota No, rights [Cluster(AlterConfigs)],
        answer Json(&access::QUOTA), 200 r#"{"user":"shop","clientId":null,"producerByteRate":1000000,"consumerByteRate":null}"#;
    /// Says whether ephemeral queues are switched on.
    EphemeralState "ephemeral_state" System Read ["/api/v1/system/ephemeral"],
        => switch_ephemeral(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::EPHEMERAL_SWITCH), 200 r#"{"enabled":true}"#;
    /// Switches ephemeral queues on or off. Other brokers with the same store follow within
    /// `QUEEN_CACHE_REFRESH_INTERVAL_MS`.
    SwitchEphemeral "ephemeral_switch" System Post ["/api/v1/system/ephemeral"], body SWITCH,
        => switch_ephemeral(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::EPHEMERAL_SWITCH), 200 r#"{"enabled":true}"#;
    /// Lists the tenants' grants for ephemeral queues.
    Quotas "quotas" System Read ["/api/v1/system/ephemeral/quota"],
        => quotas(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::GRANTS), 200 r#"{"grants":[],"count":0}"#;
    /// Shows a tenant's grant.
    Quota "quota" System Read ["/api/v1/system/ephemeral/quota/:tenant"],
        => quota(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::GRANT), 200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","enabled":true,"maxBytes":null,"maxQueues":null,"maxMsgsPerSec":null}"#;
    /// Sets a tenant's grant. The default tenant cannot have one.
    PutQuota "quota_put" System Put ["/api/v1/system/ephemeral/quota/:tenant"], body GRANT,
        => quota(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::GRANT), 200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","enabled":true,"maxBytes":null,"maxQueues":null,"maxMsgsPerSec":null}"#;
    /// Removes a tenant's grant.
    DeleteQuota "quota_delete" System Delete ["/api/v1/system/ephemeral/quota/:tenant"],
        => quota(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::QUOTA_DELETED), 200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","deleted":true}"#;
    /// Lists the tenants' limits for durable queues.
    DurableQuotas "durable_quotas" System Read ["/api/v1/system/durable/quota"],
        => durable_quotas(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::ALL_LIMITS), 200 r#"{"limits":[],"count":0}"#;
    /// Shows a tenant's limits for durable queues.
    DurableQuota "durable_quota" System Read ["/api/v1/system/durable/quota/:tenant"],
        => durable_quota(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::LIMITS), 200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","maxMsgsPerSec":500,"maxBytesPerSec":null,"maxStoredBytes":null}"#;
    /// Sets a tenant's limits for durable queues.
    PutDurableQuota "durable_quota_put" System Put ["/api/v1/system/durable/quota/:tenant"], body DURABLE_LIMITS,
        => durable_quota(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::LIMITS), 200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","maxMsgsPerSec":500,"maxBytesPerSec":null,"maxStoredBytes":null}"#;
    /// Removes a tenant's limits for durable queues.
    DeleteDurableQuota "durable_quota_delete" System Delete ["/api/v1/system/durable/quota/:tenant"],
        => durable_quota(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::QUOTA_DELETED), 200 r#"{"tenant":"11111111-1111-4111-8111-111111111111","deleted":true}"#;
    /// Shows each tenant's usage of durable queues, over all brokers. The last few seconds may be missing.
    DurableUsage "durable_usage" System Read ["/api/v1/system/durable/usage"], query DURABLE_USAGE,
        => durable_usage(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::USAGE), 200 r#"{"tenants":[{"tenant":"11111111-1111-4111-8111-111111111111","requests":3,"messages":2,"bytes":96}],"next":null}"#;
    /// Says whether push maintenance is on, and what this broker's spool holds.
    Maintenance "maintenance" System Read ["/api/v1/system/maintenance"],
        => maintenance(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::MAINTENANCE), 200 r#"{"maintenanceMode":false,"popMaintenanceMode":false,"bufferedMessages":0,"bufferHealthy":true,"bufferStats":{"pendingCount":0,"failedCount":0,"dbHealthy":true,"failedFiles":{"count":0,"totalBytes":0,"totalMB":0,"failoverCount":0,"qos0Count":0}}}"#;
    /// Switches push maintenance on or off. While it is on, durable pushes over HTTP go to the spool by default, and
    /// other HTTP writers of durable messages get 503.
    SwitchMaintenance "maintenance_switch" System Post ["/api/v1/system/maintenance"], body SWITCH,
        => maintenance(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::PUSH_MAINTENANCE), 200 r#"{"maintenanceMode":true,"bufferedMessages":0,"bufferHealthy":true,"message":"Push maintenance is on: durable pushes are spooled until it is off"}"#;
    /// Says whether durable pops are paused for maintenance.
    PopMaintenance "pop_maintenance" System Read ["/api/v1/system/maintenance/pop"],
        => pop_maintenance(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::POP_MAINTENANCE), 200 r#"{"popMaintenanceMode":false,"message":"Pop maintenance is off: durable pops get messages"}"#;
    /// Pauses durable pops, or resumes them.
    SwitchPopMaintenance "pop_maintenance_switch" System Post ["/api/v1/system/maintenance/pop"], body SWITCH,
        => pop_maintenance(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::POP_MAINTENANCE), 200 r#"{"popMaintenanceMode":true,"message":"Pop maintenance is on: durable pops get no messages until it is off"}"#;
    /// Says whether keys and locks are served, and whether timers may be scheduled and fire.
    KeysTimersState "kv_timers_state" System Read ["/api/v1/system/kv-timers"],
        => switch_keys_and_timers(call), role Admin, audit No, quota No, rights [],
        answer Json(&timers::SWITCHES), 200 r#"{"kvEnabled":true,"timersScheduleEnabled":true,"timersFireEnabled":true,"quotaAgeMs":null,"quotaHot":0,"quotaTenants":0}"#;
    /// Switches keys, locks and timers on or off, on all brokers with the same store.
    SwitchKeysTimers "kv_timers_switch" System Post ["/api/v1/system/kv-timers"], body KEYS_TIMERS,
        => switch_keys_and_timers(call), role Admin, audit Line, quota No, rights [],
        answer Json(&timers::SWITCHES), 200 r#"{"kvEnabled":true,"timersScheduleEnabled":true,"timersFireEnabled":false,"quotaAgeMs":null,"quotaHot":0,"quotaTenants":0}"#;
    /// Lists the features of the store that this broker knows, and says which are on.
    Features "features" System Read ["/api/v1/system/features"],
        => features(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::FEATURES), 200 r#"{"features":[{"name":"kafka-transactions","enabled":false,"disabling":false,"description":"Kafka producers with a transactional.id"}]}"#;
    /// Turns features of the store on or off for all brokers. A broker refuses a store with a feature that it does not
    /// know. While such a broker uses the store, turning the feature on gets 409 `older_broker`. Only `bodiesApart` and
    /// `journal` can be turned off. Each then shows as both `disabling` and `enabled` until older brokers can read all
    /// that is stored.
    ChangeFeatures "features_change" System Put ["/api/v1/system/features"], body FEATURES,
        => features(call), role Admin, audit Line, quota No, rights [],
        answer Json(&system::FEATURES), 200 r#"{"features":[{"name":"kafka-transactions","enabled":true,"disabling":false,"description":"Kafka producers with a transactional.id"}]}"#;
    /// Shows the maintenance switches in the form of queen-engine's report about shared state.
    SharedState "shared_state" System Read ["/api/v1/system/shared-state"],
        => shared_state(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::SHARED_STATE), 200 r#"{"enabled":false,"reason":"single_node_segments_broker","maintenance_mode":false,"pop_maintenance_mode":false}"#;
    /// Reports the connections to the other brokers.
    MeshStats "mesh_stats" System Read ["/internal/api/shared-state/stats", "/internal/api/inter-instance/stats"],
        => mesh_stats(call), role Admin, audit No, quota No, rights [],
        answer Json(&system::MESH), 200 r#"{"enabled":false,"reason":"no_peers","maintenance_mode":false,"pop_maintenance_mode":false}"#;
    /// The dashboard, for browsers. By default it is in `JWT_SKIP_PATHS`, and needs no token.
    Page "page" Node Read ["/"], tags [OfPage],
        => page(call, out), role Open, audit No, quota No, rights [],
        answer Text(&["text/html"]), 200 "";
    /// A script, style sheet or icon of the dashboard. A 307 redirects the dashboard of an older release to its own
    /// broker.
    PageFile "page_file" Node Read ["/page/:file"], tags [Etag, NoToken, OfPage],
        => page_file(call, out), role Open, audit No, quota No, rights [],
        answer Text(&["text/javascript", "text/css", "image/svg+xml", "text/plain"]), 200 "";
    /// This reference as OpenAPI 3.1.
    OpenApi "openapi" Node Read ["/openapi.json"],
        => openapi(call), role Open, audit No, quota No, rights [],
        answer Json(&node::OPENAPI), 200 "";
    /// Says whether every part of the broker makes progress: a 503 names the stalled parts.
    Livez "livez" Node Read ["/livez"], tags [NoToken],
        => livez(call, out), role Open, audit No, quota No, rights [], errors [503] NOT_ALIVE,
        answer Json(&node::LIVENESS), 200 r#"{"status":"alive"}"#;
    /// Says whether the broker accepts clients. 503 while it starts or stops, or has to refuse clients for the reason
    /// in `degraded`.
    Ready "readyz" Node Read ["/readyz"], query READY, tags [NoToken],
        => readyz(call, out), role Open, audit No, quota No, rights [], errors [503] NOT_READY,
        answer Json(&node::READINESS), 200 r#"{"status":"ready"}"#;
    /// Says whether the broker is healthy, or what is degraded. By default it is in `JWT_SKIP_PATHS`, and needs no
    /// token.
    Health "health" Node Read ["/health"],
        => health(call, out), role Open, audit No, quota No, rights [], errors [503] NOT_HEALTHY,
        answer Json(&node::HEALTH), 200 r#"{"status":"healthy","database":"connected","engine":"thread-per-core","version":"0.5.0"}"#;
    /// Shows connections, memory, queues and the cluster at a glance.
    Status "status" Node Read ["/status"],
        => report(call), role Read, audit No, quota No, rights [],
        answer Json(&node::STATUS), 200 "";
    /// Shows this broker's totals as JSON: memory, CPU time, and the requests and messages outside its Kafka ports. By
    /// default it is in `JWT_SKIP_PATHS`, and needs no token.
    Metrics "metrics" Node Read ["/metrics"],
        => report(call), role Read, audit No, quota No, rights [],
        answer Json(&node::METRICS), 200 r#"{"uptime":0.435,"requests":{"total":146,"rate":146.0},"messages":{"total":45,"rate":45.0},"database":{"poolSize":1,"idleConnections":1,"waitingRequests":0},"memory":{"rss":42086400,"heapTotal":42086400,"heapUsed":384,"external":0,"arrayBuffers":0},"cpu":{"user":110000,"system":50000}}"#;
    /// Counts the durable messages that this broker stored for HTTP and Rembus clients in each of the last 24 hours.
    /// Spooled pushes and timers are left out, and a restart resets the counts.
    Analytics "analytics" Node Read ["/api/v1/status/analytics"],
        => report(call), role Read, audit No, quota No, rights [],
        answer Json(&status::STORED_BY_HOUR), 200 r#"{"interval":"hour","from":"2026-11-30T05:00:00Z","to":"2026-11-30T06:00:00Z","dataPoints":[{"timestamp":"2026-11-30T05:00:00Z","messages":7}]}"#;
    /// Shows the memory, processor time and connections of this broker.
    SystemMetrics "system_metrics" Node Read ["/api/v1/analytics/system-metrics"],
        => report(call), role Read, audit No, quota No, rights [],
        answer Json(&status::SYSTEM_METRICS), 200 r#"{"timeRange":{"from":"2026-11-30T05:00:00Z","to":"2026-11-30T06:00:00Z"},"bucketMinutes":60,"pointCount":1,"replicaCount":1,"replicas":[{"hostname":"a","port":6632,"workerId":0,"timeSeries":[{"timestamp":"2026-11-30T05:00:00Z","sampleCount":1,"metrics":{"cpuUserUs":110000,"cpuSystemUs":50000,"memoryRssBytes":42086400,"connections":1,"requests":146}}]}]}"#;
    /// Counts this broker's durable requests and messages by shard. Its Kafka ports are not counted.
    WorkerMetrics "worker_metrics" Node Read ["/api/v1/analytics/worker-metrics"],
        => report(call), role Read, audit No, quota No, rights [],
        answer Json(&status::WORKER_METRICS), 200 r#"{"timeRange":{"from":"2026-11-30T05:00:00Z","to":"2026-11-30T06:00:00Z"},"bucketMinutes":60,"pointCount":1,"summary":{"totalPushRequests":13,"totalPopRequests":14,"totalAckRequests":4,"totalPushMessages":22,"totalPopMessages":15,"totalAckMessages":8},"timeSeries":[{"timestamp":"2026-11-30T05:00:00Z","pushMessages":22}],"workers":[{"workerId":0,"totalPushRequests":13,"totalPopRequests":14,"totalAckRequests":4,"totalPushMessages":22,"totalPopMessages":15,"totalAckMessages":8}],"queues":[]}"#;
    /// Returns the dashboard's data: latency, rates, cores, the queues and groups with the oldest waiting messages,
    /// and refusals.
    Live "live" Node Read ["/api/v1/live"], query LIVE, tags [NamesQueues, OfPage],
        => live(call), role Read, audit No, quota No, rights [],
        answer Json(&live::LIVE), 200 "";
    /// Shows the rates and the SLA of one queue in the whole cluster. The rates of a queue that does not exist are 0.
    LiveQueue "live_queue" Durable Read ["/api/v1/live/queue"], query LIVE_QUEUE, tags [OfPage],
        => live_queue(call), role Read, audit No, quota No, rights [Queue(Describe)],
        answer Json(&live::QUEUE_VIEW), 200 r#"{"queue":"orders","kind":"durable","rates":{"pushed":12.5,"pushedBytes":1300,"delivered":12.1,"refused":0},"counts":{"pushed":250,"refused":0,"failedCalls":0,"boundsUs":[250,1000],"deliveries":[240,2,0],"replies":[0,0,0]},"sla":null,"missing":[]}"#;
    /// Lists this broker's slowest requests of the last ten minutes, the slowest first, with where their time went.
    Slow "slow" Node Read ["/api/v1/slow"], query SLOW, tags [NamesQueues, OfPage],
        => slow_requests(call), role Read, audit No, quota No, rights [],
        answer Json(&live::SLOW), 200 r#"{"serverId":"a","nowMs":1796017304750,"windowSeconds":600,"thresholdUs":1000,"requests":[{"atMs":1796017301200,"shard":0,"protocol":"http","route":"durable_push","tenant":null,"queue":"orders","bytes":120,"totalUs":5000,"waitedUs":0,"cause":"store","partsUs":{"turn":0,"work":10,"lane":0,"store":4990,"socket":0,"kernel":0,"peer":0}}],"calls":[]}"#;
    /// Shows the metrics in the text format of Prometheus. By default it is in `JWT_SKIP_PATHS`, and needs no token.
    /// If tokens are required, it names queues only to a caller with one.
    Prometheus "prometheus" Node Read ["/metrics/prometheus"], tags [NamesQueues],
        => report(call), role Read, audit No, quota No, rights [],
        answer Text(&["text/plain"]), 200 "";
}
