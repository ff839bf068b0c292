//! The answers of the routes of timers.

use super::{
    locks::NEXT_PAGE,
    shape::{
        Entry::{self, AllOf},
        Kind::{self, Boolean, Count, Either, Is, List, Map, OrNull, Text, Time, Uuid, Word},
        always, maybe, null, shape, zero,
    },
};

const NAME: &[Entry] = &[always("queue", Text, "The timer's queue."), always("timerKey", Text, "Its key.")];

/// What a result has alone and in a transaction.
pub(super) const RESULT_MEMBERS: &[Entry] = &[
    always("ok", Boolean, "False if the timer is `absent`."),
    always(
        "status",
        Word(&["scheduled", "rescheduled", "cancelled", "absent"]),
        "A timer is `absent` if it was never there, was cancelled before, or has fired.",
    ),
    AllOf(NAME),
    always("txn", OrNull(&Text), "Its message's `transactionId`. If it is `absent`: the caller's `txn`, or null."),
    maybe(
        "messageId",
        Uuid,
        "Of a schedule: the id that its message will have. A repeated transaction lacks it and `deliverAt` once the timer is gone.",
    ),
    maybe("deliverAt", Time, "Of a schedule: it does not fire before this time of the store."),
    maybe("warning", Text, "Of a schedule: there if Kafka's consumers of its queue do not see its partition."),
];

pub(crate) const RESULT: Kind = shape("TimerResult", "The result of one operation on a timer.", RESULT_MEMBERS);

pub(crate) const RESULTS: Kind = shape(
    "TimerResults",
    "The results of a call on timers.",
    &[always("results", List(&RESULT), "One for each operation, in order.")],
);

const ROW_MEMBERS: &[Entry] = &[
    AllOf(NAME),
    always("partition", Text, "Its message's partition."),
    always("deliverAt", Time, "It does not fire before this time of the store."),
    always("txn", Text, "Its message's `transactionId`."),
    always("messageId", Uuid, "The id that its message will have."),
    always("payloadZstd", Is(false), "Always false: payloads are unpacked when they are scheduled."),
    always("encrypted", Boolean, "Whether the broker stores its payload encrypted."),
    always("producerSub", OrNull(&Text), "The subject of the token that has scheduled it, if there was one."),
    always("attempts", Count, "How often it has failed to fire."),
    always("lastError", OrNull(&Text), "Why it did so last. Null if it never has."),
    always("claimed", Is(false), "Always false: it can be cancelled until it has fired."),
    always("createdAt", Time, "When its key was first scheduled."),
    always("updatedAt", Time, "When it was last scheduled, or has last failed."),
];

const ROW: Kind = shape("Timer", "A pending timer.", ROW_MEMBERS);

pub(crate) const PAGE: Kind = shape(
    "TimerPage",
    "Pending timers of a queue.",
    &[always("rows", List(&ROW), "In byte order of their keys."), AllOf(NEXT_PAGE)],
);

const FOUND: Kind = shape(
    "TimerFound",
    "A pending timer with its payload.",
    &[
        always("found", Is(true), "Always true."),
        AllOf(ROW_MEMBERS),
        always("payload", Text, "Its message's JSON in base64, neither compressed nor encrypted."),
        maybe("headers", Map(&Text), "Its message's headers, if it has any."),
    ],
);

const ABSENT: Kind =
    shape("TimerAbsent", "No such timer is pending.", &[always("found", Is(false), "Always false."), AllOf(NAME)]);

pub(crate) const PEEKED: Kind = Either(&[FOUND, ABSENT]);

pub(crate) const SWITCHES: Kind = shape(
    "KeysTimersSwitches",
    "The switches of keys, locks and timers.",
    &[
        always("kvEnabled", Boolean, "Whether calls on keys and locks are served."),
        always("timersScheduleEnabled", Boolean, "Whether timers may be scheduled."),
        always("timersFireEnabled", Boolean, "Whether timers fire."),
        null("quotaAgeMs"),
        zero("quotaHot"),
        zero("quotaTenants"),
    ],
);
