//! The answers of the routes of locks.

use super::shape::{
    Entry::{self, AllOf},
    Kind::{self, Boolean, Count, Is, List, OrNull, Text, Time, Word},
    always, maybe, shape,
};

const OWNER: &[Entry] = &[
    always("slot", Count, "The permit's slot. That of a lock is 0."),
    always("owner", OrNull(&Text), "Who holds it. Null if its `acquire` has not said so."),
];

const HOLDER: Kind = shape(
    "LockHolder",
    "A permit that is held. Only `get` has `token` and the members after it.",
    &[
        AllOf(OWNER),
        maybe("token", Count, "Its fencing token."),
        maybe("since", Time, "When it was acquired."),
        maybe("expiresAt", OrNull(&Time), "When it expires. Null for a key that was written without an expiry."),
        maybe("renewedAt", Time, "When it got its token."),
    ],
);

const GUARD: Kind = shape(
    "LockGuard",
    "An operation for the `kv` of a transaction, which is then committed only while the token is valid.",
    &[
        always("op", Word(&["check"]), "It writes nothing."),
        always("ns", Word(&["queen-locks"]), "The namespace of permits."),
        always("key", Text, "The lock's name, `#` and the slot."),
        always("expect", Count, "The token."),
        always("required", Is(true), "Always true."),
    ],
);

const RESULT: Kind = shape(
    "LockResult",
    "The result of one operation on a lock.",
    &[
        always("index", Count, "Its place in the results, from 0."),
        always("op", Word(&["acquire", "renew", "release", "get"]), "The operation."),
        always("name", Text, "The lock."),
        maybe("acquired", Boolean, "Of `acquire`: whether the caller holds a permit."),
        maybe("renewed", Boolean, "Of `renew`: whether it still does."),
        maybe("released", Boolean, "Of `release`: whether it did until now."),
        maybe("held", Boolean, "Of `get`: whether anybody does."),
        maybe("already", Is(true), "There if the owner held the permit before this `acquire`."),
        maybe("reason", Word(&["held", "lost"]), "Why not: others hold all permits, or the token is no longer valid."),
        maybe("slot", Count, "The permit's slot. Missing for `get`, and for an `acquire` that got none."),
        maybe("token", Count, "The fencing token. A later one of the same slot is always higher."),
        maybe("owner", OrNull(&Text), "Of an `acquire` that got a permit: its `owner`."),
        maybe("guard", GUARD, "There with a token."),
        maybe("holders", List(&HOLDER), "Of `get`, and with a `reason`: who holds the slots, in order."),
        maybe("truncated", Is(true), "There if `get` has left holders out, because the answer is too large."),
    ],
);

pub(crate) const RESULTS: Kind = shape(
    "LockResults",
    "The results of a call on locks.",
    &[always("results", List(&RESULT), "One for each operation, in order.")],
);

const PERMIT: Kind = shape(
    "LockPermit",
    "A permit that is held, with the name of its lock.",
    &[
        always("name", Text, "The lock."),
        AllOf(OWNER),
        always("token", Count, "Its fencing token."),
        always("since", Time, "When it was acquired."),
        always("expiresAt", OrNull(&Time), "When it expires. Null for a key that was written without an expiry."),
        always("renewedAt", Time, "When it got its token."),
    ],
);

pub(super) const NEXT_PAGE: &[Entry] = &[
    always("truncated", Boolean, "Whether there are more."),
    always("nextAfter", OrNull(&Text), "The `after` of the next page, if there is one."),
];

pub(crate) const PAGE: Kind = shape(
    "LockPage",
    "Permits that are held.",
    &[always("rows", List(&PERMIT), "In byte order of the name, `#` and the slot."), AllOf(NEXT_PAGE)],
);
