//! The bodies of errors. A route's own members are optional, because errors that come before its handler lack them.

use super::{
    node::{HEALTH, LIVENESS, READINESS},
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Any, Boolean, Count, Either, Is, List, Object, OrNull, Text, Time, Uuid, Word},
        always, maybe, shape,
    },
};

const MEMBERS: &[Entry] =
    &[always("error", Text, "What is wrong, for people."), always("code", Text, "The same for programs.")];

pub(super) const NOT_SENT: Entry = maybe(
    "notSent",
    Is(true),
    "With `ephemeral_forward_failed`: the request has not reached its owner, and can be repeated.",
);

const HINT: Entry = maybe("hint", Text, "What was probably meant.");

const FAILED: Entry = maybe("success", Is(false), "Always false.");

pub(crate) const ERROR: Kind = shape("Error", "An error.", &[AllOf(MEMBERS), HINT, NOT_SENT]);

pub(crate) const CALL: Kind = shape(
    "CallError",
    "A call that has ended without a reply, or with its worker's error.",
    &[
        AllOf(MEMBERS),
        maybe(
            "reason",
            Word(&[
                "timeout",
                "handler_failed",
                "reply_refused",
                "dropped",
                "too_late",
                "no_worker",
                "broker_stopped",
                "cancelled",
            ]),
            "With `no_reply`: why.",
        ),
        maybe(
            "workerError",
            Object(&[always("code", Text, "For programs."), maybe("message", Text, "For people.")]),
            "With `worker_error`: the `error` that the worker has pushed.",
        ),
    ],
);

pub(crate) const POP: Kind = shape(
    "PopError",
    "A durable pop that is not valid.",
    &[AllOf(MEMBERS), HINT, FAILED, maybe("messages", List(&Any), "Always empty.")],
);

pub(crate) const TRANSACTION: Kind = shape(
    "TransactionError",
    "A transaction that is not valid, or that the store has not answered.",
    &[
        AllOf(MEMBERS),
        maybe("transactionId", Uuid, "An id of this answer."),
        FAILED,
        maybe(
            "reason",
            Word(&[
                "bad_request",
                "payload_too_large",
                "db_error",
                "queue_full",
                "kv_disabled",
                "timers_bad_request",
                "timer_horizon_exceeded",
                "timer_limit_exceeded",
                "timers_disabled",
                "timers_unavailable",
            ]),
            "The class of the error.",
        ),
        maybe("results", List(&Any), "Always empty."),
    ],
);

pub(crate) const STREAM: Kind =
    shape("StreamError", "A query that is registered with another hash.", &[AllOf(MEMBERS), FAILED]);

pub(crate) const KEYS: Kind = shape(
    "KeyError",
    "An error of a call on keys, locks or timers. If it has a `detail`, `error` is the same as `code`.",
    &[
        AllOf(MEMBERS),
        maybe("reason", Text, "The exact cause, for programs."),
        maybe("detail", Text, "The same for people."),
    ],
);

pub(crate) const SEEK: Kind = shape(
    "SeekError",
    "A seek that has found no partition.",
    &[
        AllOf(MEMBERS),
        FAILED,
        maybe("consumerGroup", Text, "The group's name."),
        maybe("queueName", Text, "The queue."),
        maybe("partitionsUpdated", Count, "Of a seek in a queue: always 0."),
        maybe("partitionName", Text, "Of a seek in a partition: its name."),
        maybe("updated", Is(false), "Of a seek in a partition: always false."),
        maybe("seekToEnd", Boolean, "Whether the seek was to the end."),
        maybe("targetTimestamp", OrNull(&Time), "The time of a seek by time, or null."),
    ],
);

pub(crate) const LETTER: Kind = shape(
    "DeadLetterError",
    "The message has no dead letter.",
    &[
        AllOf(MEMBERS),
        FAILED,
        maybe("message", Text, "More about it, for people."),
        maybe("partitionId", Uuid, "As in the path."),
        maybe("transactionId", Text, "As in the path."),
    ],
);

pub(crate) const NOT_ALIVE: Kind = Either(&[LIVENESS, ERROR]);

pub(crate) const NOT_READY: Kind = Either(&[READINESS, ERROR]);

pub(crate) const NOT_HEALTHY: Kind = Either(&[HEALTH, ERROR]);
