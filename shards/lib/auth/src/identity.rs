//! The identity in a valid token, or of a stored user.

use queen_ids::TenantId;

use crate::{Access, KeyId, Roles, ScramMechanism};

/// The bearer of a valid credential.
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
    /// What a stored user has shown. The other fields are then that user's, as of that moment.
    pub proof: Option<Proof>,
}

/// How a stored user has logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The user's own tenant.
    pub tenant: TenantId,
    /// The user's [id](crate::User::id).
    pub user_id: u64,
    /// What it has shown.
    pub credential: Credential,
}

/// A credential of a stored user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// The API key with this id.
    ApiKey(KeyId),
    /// Its password.
    Password(ScramMechanism),
    /// A certificate with this subject, as the user lists it.
    Certificate(Box<str>),
    /// Something that it has registered, which lasts as long as the user.
    Registration,
}

impl Identity {
    /// One that is not a stored user, has no tenant and never expires.
    #[must_use]
    pub fn unlisted(subject: Option<&str>, roles: Roles) -> Self {
        Self { roles, subject: subject.map(Into::into), tenant: TenantClaim::Absent, expires_s: None, proof: None }
    }

    /// Whether it is this one, or has a newer token or key of the same bearer with the same rights.
    #[must_use]
    pub fn renews(&self, other: &Self) -> bool {
        let bearer = |it: &Self| (it.roles, it.tenant, it.proof.as_ref().map(|proof| (proof.tenant, proof.user_id)));
        self == other || self.subject.is_some() && self.subject == other.subject && bearer(self) == bearer(other)
    }

    /// Whether it is an admin for all tenants.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        self.roles.allow(Access::Admin) && self.tenant == TenantClaim::Absent
    }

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
