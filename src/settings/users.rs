//! The settings of users and their rights.

use super::storage::Secret;

/// The shortest key of an operator. Nothing slows down those who guess it.
pub(super) const OPERATOR_KEY_BYTES_MIN: usize = 32;

/// The settings of users and their rights.
#[derive(Clone, Debug, Default)]
pub struct Users {
    /// `QUEEN_USERS`: whether requests need a credential, and rules decide what they may do.
    pub enabled: bool,
    /// `QUEEN_OPERATOR_KEY`: the credential of the first administrator.
    pub operator_key: Option<Secret>,
}
