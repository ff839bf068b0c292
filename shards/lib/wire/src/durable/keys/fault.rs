//! Why a call on keys is refused. The reasons are words that programs read, and the detail is a sentence for people.

use std::fmt;

/// Why a call on keys is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct KeyFault {
    /// The kind of the error.
    pub reason: KeyReason,
    /// What is wrong, and what would be right.
    pub detail: String,
}

impl KeyFault {
    pub(super) fn new(reason: KeyReason, detail: impl Into<String>) -> Self {
        Self { reason, detail: detail.into() }
    }

    /// The same error, with the index of the operation in which it was found.
    pub(super) fn at(self, index: usize) -> Self {
        Self { detail: format!("in operation {index}: {}", self.detail), ..self }
    }
}

/// Makes [`KeyReason`] and its words.
macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $reason:ident $word:literal,)*) => {
        /// The kind of a [`KeyFault`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum KeyReason {
            $($(#[doc = $doc])+ $reason,)*
        }

        impl KeyReason {
            /// The word for it in responses.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$reason => $word,)*
                }
            }
        }
    };
}

reasons! {
    /// The body is not JSON, or not what the route takes.
    Body "kv_bad_body",
    /// A member is missing or has a wrong type.
    Request "kv_bad_request",
    /// A write has a condition that would have no effect.
    Condition "kv_bad_request",
    /// There is no operation of this name.
    UnknownOp "kv_unknown_op",
    /// The operation names a tenant. The tenant comes from the request itself.
    Tenant "kv_tenant_not_an_input",
    /// The namespace has other characters than it may have, or too many.
    Namespace "kv_bad_namespace",
    /// The key is missing or empty, or PostgreSQL cannot store it.
    Key "kv_bad_key",
    /// The prefix is missing or empty.
    Prefix "kv_prefix_required",
    /// The key or the prefix is too long.
    KeyTooLarge "kv_key_too_large",
    /// The value is too long.
    ValueTooLarge "kv_value_too_large",
    /// `ttlSeconds` is no whole number from 1 on.
    Ttl "kv_bad_ttl",
    /// The operation says neither or both of when the key expires and that it never does.
    Expiry "kv_expiry_not_specified",
    /// `expect` is no version.
    Expect "kv_bad_expect",
    /// The call has too many operations.
    TooManyOps "kv_too_many_ops",
    /// The call names too many keys.
    TooManyKeys "kv_too_many_keys",
    /// Two operations write the same key.
    DuplicateKey "kv_duplicate_key_in_call",
    /// A transaction cannot read by prefix.
    PrefixInTransaction "kv_get_prefix_not_allowed_in_transaction",
    /// The path has a query.
    Query "kv_no_query_string",
    /// The body repeats what the path says.
    FieldInPath "kv_field_in_path",
    /// The keys are not stored together.
    Placement "kv_placement",
}

impl KeyReason {
    /// Whether something is longer than it may be. The status is 413 then, otherwise 400.
    #[must_use]
    pub const fn is_too_large(self) -> bool {
        matches!(self, Self::KeyTooLarge | Self::ValueTooLarge)
    }
}

impl fmt::Display for KeyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
