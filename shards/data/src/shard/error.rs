//! The errors that clients receive. One table has the status, the word and the `Retry-After` of each code.

use std::fmt;

use queen_ephemeral::{ConfigureError, PopError, PushError};
use queen_ids::NoReplyReason;
use queen_model::request::Failure;
use queen_wire::{body::BodyError, json::write::member};

/// Makes [`Code`] and its table.
macro_rules! codes {
    ($($(#[doc = $doc:literal])+ $code:ident $status:literal $word:literal $retry_after_s:expr;)*) => {
        /// The `code` of an error body. Clients treat a code that they do not know as final.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code {
            $($(#[doc = $doc])+ $code,)*
        }

        const TABLE: &[Row] = &[
            $(Row {
                code: Code::$code,
                status: $status,
                word: $word,
                retry_after_s: $retry_after_s,
                meaning: &[$($doc),+],
            },)*
        ];
    };
}

/// The `Retry-After` of a full durable queue. A full ephemeral one has none.
pub(crate) const QUEUE_FULL_RETRY_S: u32 = 1;

/// What is known about a code.
struct Row {
    code: Code,
    status: u16,
    word: &'static str,
    /// The seconds after which a retry makes sense.
    retry_after_s: Option<u32>,
    /// The lines of its doc comment.
    meaning: &'static [&'static str],
}

codes! {
    /// The request line, a header, the query or the body is invalid. Ephemeral queues, keys, locks and timers mostly
    /// have their own codes.
    BadRequest 400 "bad_request" None;
    /// The body or query of an ephemeral request is malformed, or a field is missing or out of range.
    EphemeralBadRequest 400 "ephemeral_bad_request" None;
    /// The binary body of a push or a transaction is malformed, or has an invalid message. Nothing was stored.
    BadBody 400 "bad_body" None;
    /// Plain HTTP on a port that speaks TLS.
    TlsRequired 400 "tls_required" None;
    /// A call on keys is invalid. `reason` says why.
    KvBadRequest 400 "kv_bad_request" None;
    /// A call on locks is invalid. `reason` says why.
    LocksBadRequest 400 "locks_bad_request" None;
    /// A call on timers is invalid. `reason` says why.
    TimersBadRequest 400 "timers_bad_request" None;
    /// The tenant in `x-queen-tenant` or the path is not a UUID.
    BadTenant 400 "bad_tenant" None;
    /// The request has no credential.
    AuthRequired 401 "auth_required" None;
    /// The credential is malformed, unknown or revoked, is not signed with a trusted key, or is meant for another
    /// service.
    InvalidToken 401 "invalid_token" None;
    /// The credential has expired.
    TokenExpired 401 "token_expired" None;
    /// The caller's roles or rules do not permit this request, or its `Origin` or `Host` is not allowed.
    Forbidden 403 "forbidden" None;
    /// The tenant has no enabled grant for ephemeral queues.
    FeatureGated 403 "feature_gated" None;
    /// The tenant's grant is used up.
    EphemeralQuotaExceeded 403 "ephemeral_quota_exceeded" None;
    /// The tenant has reached its storage quota for durable queues.
    StorageQuotaExceeded 403 "storage_quota_exceeded" None;
    /// A timer's delay is longer than 90 days.
    TimerHorizonExceeded 403 "timer_horizon_exceeded" None;
    /// The ephemeral queue's name is reserved for inboxes.
    ReservedName 403 "reserved_name" None;
    /// The path does not exist.
    NoSuchRoute 404 "no_such_route" None;
    /// The path exists, but not with this method.
    MethodNotAllowed 405 "method_not_allowed" None;
    /// The ephemeral queue does not exist on this broker.
    EphemeralQueueNotFound 404 "ephemeral_queue_not_found" None;
    /// The tenant has no grant, or no limits for durable queues.
    QuotaNotFound 404 "quota_not_found" None;
    /// The durable queue does not exist or has another id than the request expects. A seek of a whole queue also gets
    /// this if the queue has no partition.
    QueueNotFound 404 "queue_not_found" None;
    /// The partition of a seek does not exist, or its queue does not.
    PartitionNotFound 404 "partition_not_found" None;
    /// The consumer group to pause or resume has never read the queue, or was deleted there.
    GroupNotFound 404 "group_not_found" None;
    /// The consumer group has live Kafka members, which would not notice a pop, a seek or a `groupOnly` redrive. Or
    /// it cannot be paused, because it is a Kafka group other than a share group.
    KafkaMembers 409 "kafka_members" None;
    /// The request has `ifAbsent`, and the durable queue exists. Nothing was changed.
    QueueExists 409 "queue_exists" None;
    /// The queue's options differ from `ifOptions`. Nothing was changed.
    OptionsChanged 409 "options_changed" None;
    /// The queue's `cleanup.policy` does not allow its messages to be deleted.
    CleanupPolicy 409 "cleanup_policy" None;
    /// The partition has no such message, or the message has no dead letter.
    MessageNotFound 404 "message_not_found" None;
    /// The cluster has no broker with this id.
    MemberNotFound 404 "member_not_found" None;
    /// Another request already waits at the inbox that the requester chose.
    InboxInUse 409 "inbox_in_use" None;
    /// The tenant has no such user, or the user has no such credential.
    UserNotFound 404 "user_not_found" None;
    /// The tenant has a user with this name, or another user has the certificate's subject. Nothing was changed.
    UserExists 409 "user_exists" None;
    /// The broker runs without `QUEEN_USERS`, or the store feature `access` is off.
    UsersOff 409 "users_off" None;
    /// The tenant has reached its limit of users, rules or client quotas, or a user its limit of credentials.
    AccessLimit 429 "access_limit" None;
    /// The store is in use by an older broker that does not support the feature.
    OlderBroker 409 "older_broker" None;
    /// `If-Match` or another conditional header does not hold, or the route cannot check it. Nothing was changed.
    PreconditionFailed 412 "precondition_failed" None;
    /// A request body, message, timer payload, key or value exceeds its size limit.
    PayloadTooLarge 413 "payload_too_large" None;
    /// The request's head or body did not arrive in time.
    RequestTimeout 408 "request_timeout" None;
    /// The `Expect` header is not `100-continue`.
    ExpectationFailed 417 "expectation_failed" None;
    /// The request's head is too long, or has too many headers.
    HeadTooLarge 431 "head_too_large" None;
    /// The request is neither HTTP/1.0 nor HTTP/1.1.
    HttpVersion 505 "http_version" None;
    /// The request asks for a WebSocket version other than 13.
    UpgradeRequired 426 "upgrade_required" None;
    /// An ephemeral queue with the policy `reject` has reached its limits, or a push would exceed a durable one's
    /// `maxSize`. Only the durable queue sends `Retry-After`, of 1 s.
    QueueFull 429 "queue_full" None;
    /// The tenant's rate limit or a client quota is exceeded. `Retry-After` is the actual wait, rounded up, so it can
    /// be more than 1 s.
    RateLimited 429 "rate_limited" Some(1);
    /// The tenant's pending timers have reached `QUEEN_TIMERS_MAX` or its storage quota.
    TimerLimitExceeded 429 "timer_limit_exceeded" None;
    /// The broker has reached its limit of ephemeral queues.
    QueueLimit 429 "queue_limit" None;
    /// The ephemeral queue has reached its limit of partitions.
    PartitionLimit 429 "partition_limit" None;
    /// The ephemeral queue has reached its limit of consumer groups.
    GroupLimit 429 "group_limit" None;
    /// The broker or the tenant has reached its limit of waiting requests, or the connection its limit of 10,000 open
    /// calls.
    ParkedLimit 429 "parked_limit" None;
    /// The tenant has reached its limit of connections, so this one is closed.
    TenantConnectionLimit 429 "tenant_connection_limit" Some(1);
    /// A bug in the broker: a handler skipped an access or admission check, so the request was refused.
    Internal 500 "internal_error" None;
    /// A call has ended without a reply. `reason` says why.
    NoReply 504 "no_reply" None;
    /// The worker has replied to a call with an error, which is in `workerError`.
    WorkerError 422 "worker_error" None;
    /// The memory for ephemeral messages is used up, the store is unreachable, or the broker is starting or stopping.
    EphemeralUnavailable 503 "ephemeral_unavailable" Some(1);
    /// An operator has switched ephemeral queues off.
    EphemeralDisabled 503 "ephemeral_disabled" Some(5);
    /// The partition's owner changed during the request.
    OwnerMoved 503 "owner_moved" Some(1);
    /// The broker that owns the partition could not be reached. With `"notSent":true`, the request has had no effect.
    EphemeralForwardFailed 503 "ephemeral_forward_failed" Some(1);
    /// The broker named in `member` did not respond, or runs an older release.
    MemberUnavailable 503 "member_unavailable" Some(1);
    /// An operator has switched push maintenance on, and the request cannot be spooled.
    Maintenance 503 "maintenance" Some(5);
    /// The push had to be spooled, and the spool is at the broker's or the tenant's limit, or cannot be written.
    SpoolFull 503 "spool_full" Some(5);
    /// Signing keys cannot be fetched, or users and rules are not loaded yet. Also if the store or a peer has users and
    /// this broker lacks `QUEEN_USERS`.
    AuthUnavailable 503 "auth_unavailable" Some(1);
    /// The database or the bucket is unreachable or too slow, the disk is full, an encryption key is missing, or the
    /// request names more partitions than fit in memory. A write may have been stored all the same.
    StoreUnavailable 503 "store_unavailable" Some(1);
    /// The store did not serve a call on keys. `reason` says why.
    KvUnavailable 503 "kv_unavailable" Some(1);
    /// An operator has switched keys and locks off.
    KvDisabled 503 "kv_disabled" Some(5);
    /// The store did not serve a call on timers. `reason` says why.
    TimersUnavailable 503 "timers_unavailable" Some(1);
    /// An operator has switched the scheduling of timers off, or the store feature `timers` is not on.
    TimersDisabled 503 "timers_disabled" Some(5);
    /// The store feature `streams` is not on.
    StreamsDisabled 503 "streams_disabled" Some(5);
    /// The stream's query is registered with another `config_hash`. Nothing was changed.
    StreamChanged 409 "stream_changed" None;
    /// A value in a stream's state, or the result of a state read, exceeds its size limit.
    StateTooLarge 413 "state_too_large" None;
    /// The tenant has reached its limit of stream queries.
    StreamLimit 429 "stream_limit" None;
    /// An internal queue or a memory budget is full, or the broker is at its connection limit or is stopping.
    Overloaded 503 "overloaded" Some(1);
}

impl Code {
    /// The number of codes.
    pub(crate) const COUNT: usize = TABLE.len();

    /// Every code, in the enum's order.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|row| row.code)
    }

    /// The code with this word.
    pub(crate) fn from_word(word: &str) -> Option<Self> {
        TABLE.iter().find(|row| row.word == word).map(|row| row.code)
    }

    fn row(self) -> &'static Row {
        &TABLE[self as usize]
    }

    /// What it means, in one or two sentences.
    pub(crate) fn meaning(self) -> String {
        self.row().meaning.concat().trim().to_owned()
    }

    /// The HTTP status.
    pub fn status(self) -> u16 {
        self.row().status
    }

    /// The word in the body.
    pub fn word(self) -> &'static str {
        self.row().word
    }

    /// Seconds for `Retry-After`, if a retry can help.
    pub fn retry_after_s(self) -> Option<u32> {
        self.row().retry_after_s
    }
}

/// An error for a client: its code, and a message that says what is wrong and what would be right.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The code, which programs read.
    pub code: Code,
    /// The message, which people read.
    pub message: String,
    /// Seconds for `Retry-After`, if a retry can help.
    retry_after_s: Option<u32>,
    /// Whether a request that could not be forwarded has certainly not reached its owner.
    pub(crate) is_not_sent: bool,
    /// Why a call has got no reply.
    pub(crate) reason: Option<NoReplyReason>,
    /// The error of a call's worker as JSON, and any [headers](crate::http::ephemeral) behind it.
    pub(crate) worker_error: Option<Box<str>>,
}

impl ApiError {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            retry_after_s: code.retry_after_s(),
            is_not_sent: false,
            reason: None,
            worker_error: None,
        }
    }

    /// Sets after how many seconds a retry can help.
    pub(crate) fn with_retry_after_s(self, seconds: u64) -> Self {
        Self { retry_after_s: Some(u32::try_from(seconds).unwrap_or(u32::MAX)), ..self }
    }

    /// Seconds for `Retry-After`, if a retry can help.
    pub(crate) fn retry_after_s(&self) -> Option<u32> {
        self.retry_after_s
    }

    /// The request names an inbox instead of a queue.
    pub(crate) fn reserved_name(queue: &str) -> Self {
        Self::new(
            Code::ReservedName,
            format!("{queue:?} is an inbox: names that begin with `_inbox.` can be pushed to, and nothing else"),
        )
    }

    /// Ephemeral queues are disabled.
    pub(crate) fn ephemeral_disabled() -> Self {
        let message =
            "An operator has switched ephemeral queues off (POST /api/v1/system/ephemeral); their messages are kept";
        Self::new(Code::EphemeralDisabled, message)
    }

    /// Durable pushes are disabled.
    pub(crate) fn maintenance() -> Self {
        let message =
            "An operator has switched push maintenance on (POST /api/v1/system/maintenance); nothing was pushed";
        Self::new(Code::Maintenance, message)
    }

    /// The client is over a limit of `rate` units a second.
    pub(crate) fn rate_limited(limit: &str, rate: u64, units: &str, wait_ms: u64) -> Self {
        let message = format!("The {limit} of {rate} {units} a second is used up; try again in {wait_ms} ms");
        Self::new(Code::RateLimited, message).with_retry_after_s(wait_ms.div_ceil(1000))
    }

    pub(crate) fn no_reply(reason: NoReplyReason) -> Self {
        let message = match reason {
            NoReplyReason::Timeout => {
                "No reply arrived in time; the request may still be served, but its reply will be dropped"
            }
            NoReplyReason::HandlerFailed => "The worker's handler has failed",
            NoReplyReason::ReplyRefused => {
                "The request was served, but its reply was too large or could not be encoded"
            }
            NoReplyReason::Dropped => {
                "The request was dropped: its queue was full or reset, its TTL has passed, or its last attempt has failed"
            }
            NoReplyReason::TooLate => {
                "The queue is overloaded, and the request would miss its deadline; it was not served"
            }
            NoReplyReason::NoWorker => "The queue has no worker; nothing was pushed",
            NoReplyReason::BrokerStopped => {
                "The broker has stopped before a reply arrived; the request may still be served"
            }
            NoReplyReason::Cancelled => {
                "The call was cancelled; the request may still be served, but its reply will be dropped"
            }
        };
        Self { reason: Some(reason), ..Self::new(Code::NoReply, message) }
    }

    pub(crate) fn of_worker(json: String) -> Self {
        Self { worker_error: Some(json.into()), ..Self::new(Code::WorkerError, "The worker has replied with an error") }
    }

    /// Whether it is how a call has ended that was not refused.
    pub(crate) fn ends_call(&self) -> bool {
        matches!(self.code, Code::NoReply | Code::WorkerError)
    }

    /// The size of a worker's error in it.
    pub(crate) fn worker_bytes(&self) -> usize {
        self.worker_error.as_ref().map_or(0, |json| json.len())
    }

    /// Appends the members of its body.
    pub(crate) fn append_members(&self, out: &mut Vec<u8>) {
        member(out, "error").text(&self.message);
        member(out, "code").plain(self.code.word());
        if self.is_not_sent {
            member(out, "notSent").json(b"true");
        }
        if let Some(reason) = self.reason {
            member(out, "reason").plain(reason.as_str());
        }
        if let Some(json) = &self.worker_error {
            member(out, "workerError").json(json.as_bytes());
        }
    }

    /// This refusal for a call that has lost its right while it waited. Unlike other refusals, it comes after the push.
    pub(crate) fn for_queued_call(mut self) -> Self {
        self.message.push_str("; the request may still be served, but its reply is dropped");
        self
    }

    /// The client connected while the node was stopping.
    pub(crate) fn stopping() -> Self {
        // The published Python client retries later only if the message contains the word "connection". It has to do
        // that when a cluster restarts so quickly that the client considers all brokers unhealthy at once.
        Self::overloaded("This node is stopping and accepts no new connection")
    }

    /// Responses that clients have not read yet take up the whole budget.
    pub(crate) fn unsent() -> Self {
        Self::overloaded("Responses that clients have not read yet hold all of QUEEN_HTTP_MAX_UNSENT_BYTES")
    }

    /// There is no room for a request, or for what is made from it.
    pub(crate) fn buffered() -> Self {
        Self::overloaded("Unanswered requests have used up QUEEN_HTTP_MAX_BUFFERED_BYTES")
    }

    pub(crate) fn overloaded(what: &str) -> Self {
        Self::new(Code::Overloaded, format!("{what}; nothing was done, try again"))
    }
}

/// The body or query of an ephemeral request is invalid. For all others there is [`ApiError::bad_request`].
impl From<BodyError> for ApiError {
    fn from(error: BodyError) -> Self {
        Self::new(Code::EphemeralBadRequest, error.to_string())
    }
}

impl ApiError {
    /// The body or query of a durable request, or of an operator's, is invalid.
    pub(crate) fn bad_request(error: impl fmt::Display) -> Self {
        Self::new(Code::BadRequest, error.to_string())
    }

    /// There is no durable queue with this name, or it is not the one whose id the request has.
    pub(crate) fn queue_gone(queue: &str) -> Self {
        Self::new(
            Code::QueueNotFound,
            format!("There is no queue {queue:?}, or it has another id; nothing was written"),
        )
    }

    /// The store did not serve a durable request.
    pub(crate) fn failed(failure: &Failure) -> Self {
        let code = match failure {
            Failure::Unavailable(_) | Failure::TooWide { .. } => Code::StoreUnavailable,
            Failure::Overloaded | Failure::NoRoom => Code::Overloaded,
            Failure::UnencodableName(_) => Code::BadRequest,
            Failure::KafkaMembers => Code::KafkaMembers,
            Failure::Forbidden(_) => Code::Forbidden,
            Failure::QueueFull(_) => {
                return Self::new(Code::QueueFull, failure.to_string()).with_retry_after_s(QUEUE_FULL_RETRY_S.into());
            }
        };
        Self::new(code, failure.to_string())
    }

    /// The engine refused a push.
    pub(crate) fn push(error: PushError, queue: &str) -> Self {
        let code = match error {
            PushError::NoWorker => return Self::no_reply(NoReplyReason::NoWorker),
            PushError::QueueFull | PushError::PopsUnderWay => Code::QueueFull,
            PushError::MessageTooLarge => Code::PayloadTooLarge,
            PushError::NodeMemory => Code::EphemeralUnavailable,
            PushError::QueueLimit => Code::QueueLimit,
            PushError::PartitionLimit => Code::PartitionLimit,
            PushError::TenantBytes | PushError::TenantQueues => Code::EphemeralQuotaExceeded,
        };
        Self::new(code, format!("Queue {queue:?}: {error}; nothing was pushed"))
    }

    /// The queue is full. `slowest` is the consumer group that keeps it full, and how many messages it has left.
    pub(crate) fn queue_full(queue: &str, slowest: Option<(&str, u64)>) -> Self {
        let error = Self::push(PushError::QueueFull, queue);
        let Some((group, pending)) = slowest else { return error };
        let why = format!("; group {group:?} has {pending} messages still to consume");
        Self { message: error.message + &why, ..error }
    }

    /// The engine refused a pop.
    pub(crate) fn pop(error: PopError, queue: &str) -> Self {
        let code = match error {
            PopError::QueueLimit => Code::QueueLimit,
            PopError::PartitionLimit => Code::PartitionLimit,
            PopError::GroupLimit => Code::GroupLimit,
            PopError::TenantQueues => Code::EphemeralQuotaExceeded,
        };
        Self::new(code, format!("Queue {queue:?}: {error}"))
    }

    /// The engine refused a declaration.
    pub(crate) fn configure(error: ConfigureError, queue: &str) -> Self {
        let code = match error {
            ConfigureError::QueueLimit => Code::QueueLimit,
            ConfigureError::TenantQueues => Code::EphemeralQuotaExceeded,
        };
        Self::new(code, format!("Queue {queue:?}: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_is_unique() {
        let mut words: Vec<_> = TABLE.iter().map(|row| row.word).collect();
        words.sort_unstable();
        words.dedup();
        assert_eq!(words.len(), TABLE.len());
    }
}
