//! What can be wrong with the stored users, and what an operator can do about it.

use queen_ids::TenantId;
use queen_model::request::Failure;

use super::replica::Damage;

/// Why the stored users cannot be used. All but an outage stop a boot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsersError {
    /// The broker would not enforce them.
    #[error(
        "the store has users, rules or client quotas, which this broker would ignore: set QUEEN_USERS=true, or remove \
         them all at a broker that has it"
    )]
    Ignored,
    /// Nobody could manage them.
    #[error(
        "QUEEN_USERS needs an operator, and the store has none: set QUEEN_OPERATOR_KEY to what `openssl rand -hex 32` \
         prints, or set JWT_ENABLED"
    )]
    NoOperator,
    /// Going on without some of them might allow what they deny.
    #[error(
        "the users and rules of the tenant {tenant} are damaged in the table access_entry, so they are not read: {damage}; \
         restore a backup, or accept what is left: delete the rows that cannot be decoded, and set the tenant's checksum \
         in access_head to null"
    )]
    Damaged {
        /// Whose they are.
        tenant: TenantId,
        /// What is wrong.
        damage: Damage,
    },
    /// The store does not answer.
    #[error("the users and rules cannot be read or written: {0}")]
    Unavailable(String),
    /// There is no thread for them.
    #[error("cannot start the thread for users and rules: {0}")]
    Thread(String),
}

impl UsersError {
    /// Whether the settings are wrong, and not the store or the machine.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        matches!(self, Self::Ignored | Self::NoOperator)
    }

    /// What the administrator of any tenant may be told.
    pub(super) fn for_clients(&self) -> String {
        match self {
            Self::Damaged { .. } => {
                "the stored users and rules are damaged; the broker's log has the remedy".to_owned()
            }
            other => other.to_string(),
        }
    }
}

impl From<Failure> for UsersError {
    fn from(failure: Failure) -> Self {
        Self::Unavailable(failure.to_string())
    }
}
