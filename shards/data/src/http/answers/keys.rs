//! The answers of the key-value routes.

use super::shape::{
    Entry::{self, AllOf},
    Kind::{self, Any, Boolean, Count, Either, Is, List, OrNull, Text, Time, Word},
    always, maybe, shape,
};

pub(super) const REFUSAL: Kind = Word(&["exists", "absent", "version", "limit", "type"]);

const ROW: Kind = shape(
    "KeyRow",
    "A key with its value.",
    &[
        always("key", Text, "The key."),
        maybe("value", Any, "Its value. Missing with `keysOnly`."),
        always("version", Count, "Its version."),
        always("expiresAt", OrNull(&Time), "When it expires. Null if it never does."),
        always("updatedAt", Time, "When it was last written."),
    ],
);

const OP: Kind = Word(&["get", "getMany", "getPrefix", "put", "putIfAbsent", "delete", "incr", "check"]);

/// What a result has alone and in a transaction, which cannot have a `getPrefix`.
pub(super) const RESULT_MEMBERS: &[Entry] = &[
    always("index", Count, "Its place in the results, from 0."),
    always("op", OP, "The operation."),
    maybe("key", Text, "The key. Missing for `getMany` and `getPrefix`."),
    maybe("found", Boolean, "Of `get`: whether the key exists."),
    maybe("applied", Boolean, "Of a write or a `check`: whether it had its effect."),
    maybe(
        "reason",
        REFUSAL,
        "Why not: the key exists, is absent, has another version, would pass a limit, or is no number.",
    ),
    maybe("value", Any, "The key's value. Missing if `get` finds none, or a `check` holds."),
    maybe("version", Count, "The key's version. After a write without effect, 0 says that there is no such key."),
    maybe("expiresAt", OrNull(&Time), "Of a key that `get` has found: when it expires, or null."),
    maybe("updatedAt", Time, "Of such a key: when it was last written."),
    maybe("rows", List(&ROW), "Of `getMany` and `getPrefix`: the keys that exist."),
    maybe("missing", List(&Text), "Of `getMany`: the keys that do not."),
    maybe("truncated", Boolean, "Of `getMany` and `getPrefix`: whether keys were left out."),
];

pub(crate) const RESULT: Kind = shape(
    "KeyResult",
    "The result of one operation on keys.",
    &[
        AllOf(RESULT_MEMBERS),
        maybe("nextAfter", OrNull(&Text), "Of `getPrefix`: the `after` of the next page, if there is one."),
    ],
);

const ALL_RESULTS: Kind = shape(
    "KeyResults",
    "The results of a call on keys.",
    &[always("results", List(&RESULT), "One for each operation, in order.")],
);

const ROLLED_BACK: Kind = shape(
    "KeyRollback",
    "A `required` operation had no effect, so nothing was written.",
    &[
        always("ok", Is(false), "Always false."),
        always("reason", Word(&["kv_precondition"]), "What has happened."),
        always("failedIndex", Count, "The place of the operation, from 0."),
        always("kvReason", OrNull(&REFUSAL), "Why it had no effect."),
        always("value", Any, "The key's value, or null."),
        always("version", Count, "The key's version, or 0."),
    ],
);

pub(crate) const RESULTS: Kind = Either(&[ALL_RESULTS, ROLLED_BACK]);

pub(crate) const WRITTEN: Kind = Either(&[RESULT, ROLLED_BACK]);
