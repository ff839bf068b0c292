//! What the routes answer, member by member, with a file for each family of routes. The reference is made from it.
//!
//! The handlers do not use these tables. `tests/python/api/test_openapi_answers.py` holds the two together: it fails for a
//! member that is sent and not described, and for one that is described and never sent.
//!
//! Handlers write JSON straight into the response buffer, so there are no types to derive the schemas from.

mod access;
mod consuming;
mod ephemeral;
mod errors;
mod groups;
mod keys;
mod live;
mod locks;
mod messages;
mod node;
mod parts;
mod queues;
pub(crate) mod render;
pub(crate) mod shape;
mod status;
mod streams;
mod system;
mod timers;
mod topics;

use std::collections::BTreeMap;

use self::shape::{Kind, Shape, members};
use super::routes::Route;

/// The body of a successful answer.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Body {
    Json(&'static Kind),
    /// Text in one of these media types.
    Text(&'static [&'static str]),
}

/// What a route answers if it succeeds. `None` for a route without a path of its own.
pub(crate) fn success(route: Route) -> Option<Body> {
    Some(Body::Json(match route {
        Route::Push => &ephemeral::PUSHED,
        Route::Pop => &ephemeral::POPPED,
        Route::Ack => &ephemeral::ACKED,
        Route::Request => &ephemeral::REPLY,
        Route::Exchange => &ephemeral::EXCHANGED,
        Route::Configure => &ephemeral::DECLARED,
        Route::Reset => &ephemeral::RESET,
        Route::Delete => &ephemeral::DELETED,
        Route::DeleteGroup => &ephemeral::GROUP_DELETED,
        Route::Queues => &ephemeral::QUEUES,
        Route::Depth => &ephemeral::DEPTH,
        Route::DurablePush => &consuming::PUSHED,
        Route::DurablePop => &consuming::POPPED,
        Route::DurableAck | Route::DurableAckBatch => &consuming::ACKED,
        Route::Transaction => &consuming::TRANSACTION,
        Route::ExtendLease => &consuming::EXTENDED,
        Route::Keys => &keys::RESULTS,
        Route::GetKey => &keys::RESULT,
        Route::PutKey | Route::DeleteKey => &keys::WRITTEN,
        Route::Locks => &locks::RESULTS,
        Route::ListLocks => &locks::PAGE,
        Route::Timers => &timers::RESULTS,
        Route::ListTimers => &timers::PAGE,
        Route::PeekTimer => &timers::PEEKED,
        Route::CancelTimer => &timers::RESULT,
        Route::KeysTimersState | Route::SwitchKeysTimers => &timers::SWITCHES,
        Route::DurableConfigure => &queues::CONFIGURED,
        Route::DurableQueue => &queues::QUEUE,
        Route::DurableDelete => &queues::DELETED,
        Route::DurableQueues => &queues::QUEUES,
        Route::DurableDepth => &queues::DEPTH,
        Route::Namespaces => &queues::NAMESPACES,
        Route::Tasks => &queues::TASKS,
        Route::Partitions => &queues::PARTITIONS,
        Route::LogStart => &topics::LOG_STARTS,
        Route::Fetch => &topics::FETCHED,
        Route::ChangedPartitions => &topics::CHANGED,
        Route::ConsumerGroups => &groups::GROUPS,
        Route::LaggingGroups => &groups::LAGGING,
        Route::ConsumerGroup => &groups::GROUP,
        Route::DeleteConsumerGroup | Route::DeleteQueueGroup => &groups::DELETED,
        Route::SeekGroup => &groups::MOVED,
        Route::SubscribeGroup => &groups::SUBSCRIBED,
        Route::RecordTrace => &messages::TRACE_RECORDED,
        Route::TraceNames => &messages::TRACE_NAMES,
        Route::TracesByName => &messages::NAMED_TRACES,
        Route::MessageTraces => &messages::TRACES,
        Route::Letters => &messages::LETTERS,
        Route::DeleteLetters => &messages::LETTERS_DELETED,
        Route::Redrive => &messages::REDRIVEN,
        Route::Messages => &messages::MESSAGES,
        Route::Message => &messages::MESSAGE,
        Route::DeleteLetter => &messages::LETTER_DELETED,
        Route::RetryLetter => &messages::LETTER_RETRIED,
        Route::RegisterStream => &streams::REGISTERED,
        Route::DeleteStream => &streams::DELETED,
        Route::StreamState => &streams::STATE,
        Route::StreamCycle => &streams::CYCLE,
        Route::StreamPartitions => &streams::PARTITIONS,
        Route::StreamClaim => &streams::CLAIM,
        Route::Overview => &status::OVERVIEW,
        Route::DurableStatus => &status::SUMS,
        Route::QueueStatuses => &status::QUEUES,
        Route::QueueStatus => &status::QUEUE,
        Route::BufferStatus => &status::BUFFERS,
        Route::RefreshStats => &status::REFRESHED,
        Route::Analytics => &status::STORED_BY_HOUR,
        Route::SystemMetrics => &status::SYSTEM_METRICS,
        Route::WorkerMetrics => &status::WORKER_METRICS,
        Route::WhoAmI => &system::CALLER,
        Route::AuthCheck => &access::CHECKED,
        Route::Users => &access::USERS,
        Route::AddUser => &access::NEW_USER,
        Route::User | Route::ChangeUser => &access::USER,
        Route::DeleteUser => &access::USER_DELETED,
        Route::AddApiKey => &access::NEW_KEY,
        Route::DeleteApiKey => &access::KEY_DELETED,
        Route::Rules | Route::AddRules | Route::DeleteRules => &access::RULES,
        Route::Why => &access::WHY,
        Route::ClientQuotas => &access::QUOTAS,
        Route::PutClientQuota => &access::QUOTA,
        Route::EphemeralState | Route::SwitchEphemeral => &system::EPHEMERAL_SWITCH,
        Route::Quotas => &system::GRANTS,
        Route::Quota | Route::PutQuota => &system::GRANT,
        Route::DeleteQuota | Route::DeleteDurableQuota => &system::QUOTA_DELETED,
        Route::DurableQuotas => &system::ALL_LIMITS,
        Route::DurableQuota | Route::PutDurableQuota => &system::LIMITS,
        Route::DurableUsage => &system::USAGE,
        Route::Maintenance => &system::MAINTENANCE,
        Route::SwitchMaintenance => &system::PUSH_MAINTENANCE,
        Route::PopMaintenance | Route::SwitchPopMaintenance => &system::POP_MAINTENANCE,
        Route::Features | Route::ChangeFeatures => &system::FEATURES,
        Route::SharedState => &system::SHARED_STATE,
        Route::MeshStats => &system::MESH,
        Route::OpenApi => &node::OPENAPI,
        Route::Livez => &node::LIVENESS,
        Route::Ready => &node::READINESS,
        Route::Health => &node::HEALTH,
        Route::Status => &node::STATUS,
        Route::Metrics => &node::METRICS,
        Route::Live => &live::LIVE,
        Route::Slow => &live::SLOW,
        Route::Page => return Some(Body::Text(&["text/html"])),
        Route::PageFile => return Some(Body::Text(&["text/javascript", "text/css", "image/svg+xml", "text/plain"])),
        Route::Prometheus => return Some(Body::Text(&["text/plain"])),
        Route::WaitingPop
        | Route::WaitingExchange
        | Route::DurableWaitingPop
        | Route::WaitingQueue
        | Route::WaitingFetch
        | Route::WaitingLock
        | Route::None => return None,
    }))
}

/// Whether a route answers 304 if `If-None-Match` has its `etag`.
pub(crate) fn has_etag(route: Route) -> bool {
    matches!(route, Route::GetKey | Route::PageFile)
}

/// The body of any error, but for those of [`own_errors`].
pub(crate) const ERROR: Kind = errors::ERROR;

/// The statuses at which the errors of a route may have more members than [`ERROR`], or others, and their body.
pub(crate) fn own_errors(route: Route) -> Option<(&'static [u16], &'static Kind)> {
    Some(match route {
        Route::DurablePop => (&[400], &errors::POP),
        Route::Transaction => (&[400, 403, 413, 429, 503], &errors::TRANSACTION),
        Route::Locks | Route::ListLocks | Route::ListTimers | Route::PeekTimer | Route::CancelTimer => {
            (&[400, 503], &errors::KEYS)
        }
        Route::Timers => (&[400, 403, 413, 429, 503], &errors::KEYS),
        Route::Keys => (&[400, 413, 503], &errors::KEYS),
        Route::GetKey | Route::PutKey | Route::DeleteKey => (&[400, 412, 413, 503], &errors::KEYS),
        Route::SeekGroup => (&[404], &errors::SEEK),
        Route::DeleteLetter | Route::RetryLetter => (&[404], &errors::LETTER),
        Route::RegisterStream => (&[409], &errors::STREAM),
        Route::Livez => (&[503], &errors::NOT_ALIVE),
        Route::Ready => (&[503], &errors::NOT_READY),
        Route::Health => (&[503], &errors::NOT_HEALTHY),
        _ => return None,
    })
}

/// The named objects of all answers, by name.
fn shapes() -> BTreeMap<&'static str, Shape> {
    let mut shapes = BTreeMap::new();
    collect(&ERROR, &mut shapes);
    for &route in Route::ALL {
        if let Some(Body::Json(kind)) = success(route) {
            collect(kind, &mut shapes);
        }
        if let Some((_, kind)) = own_errors(route) {
            collect(kind, &mut shapes);
        }
    }
    shapes
}

fn collect(kind: &Kind, shapes: &mut BTreeMap<&'static str, Shape>) {
    match *kind {
        Kind::Named(shape) => match shapes.insert(shape.name, shape) {
            Some(known) => debug_assert_eq!(known.meaning, shape.meaning, "two objects are named {}", shape.name),
            None => collect(&Kind::Object(shape.entries), shapes),
        },
        Kind::Object(entries) => members(entries).iter().for_each(|member| collect(&member.kind, shapes)),
        Kind::List(inner) | Kind::Map(inner) | Kind::OrNull(inner) => collect(inner, shapes),
        Kind::Either(forms) => forms.iter().for_each(|form| collect(form, shapes)),
        _ => {}
    }
}
