//! The identity in a valid token.

use queen_ids::TenantId;

use crate::Roles;

/// The bearer of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// What the bearer may do: the roles in the configured claim, or else in `role` and `roles`.
    pub roles: Roles,
    /// The claim `sub`.
    pub subject: Option<Box<str>>,
    /// The claim that names the tenant.
    pub tenant: TenantClaim,
    /// The claim `exp`, in seconds since 1970.
    pub expires_s: Option<u64>,
}

impl Identity {
    /// The name of the bearer's strongest role, or `none`.
    #[must_use]
    pub fn role(&self) -> &'static str {
        self.roles.strongest()
    }
}

/// The tenant that a token was issued for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantClaim {
    /// The token names none.
    Absent,
    /// This one: a UUID in its hyphenated form, in either case, with white space around it ignored.
    Is(TenantId),
    /// The claim is there, but is not a UUID. This is not the same as absent: the issuer meant to bind the token.
    Malformed,
}
