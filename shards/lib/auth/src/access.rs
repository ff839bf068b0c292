//! The access that routes require, and the roles that grant it.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The access that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Any valid token, even one without a role.
    Open,
    /// To read: status, listings, messages.
    Read,
    /// To push, and nothing else.
    Push,
    /// To do what clients do: pop, ack, declare, and all of the above.
    ReadWrite,
    /// To administer the node: other tenants' grants, deletions, switches.
    Admin,
}

impl Access {
    const ALL: [Self; 5] = [Self::Open, Self::Read, Self::Push, Self::ReadWrite, Self::Admin];

    /// Its number, from 1. Brokers send it to each other to say what they have verified, so it never changes.
    #[must_use]
    pub const fn level(self) -> u8 {
        self as u8 + 1
    }

    /// The access with this number.
    #[must_use]
    pub fn of_level(level: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|access| access.level() == level)
    }

    /// What a caller needs for it, for error messages.
    #[must_use]
    pub fn requirement(self) -> &'static str {
        match self {
            Self::Open => "a valid token",
            Self::Read => "the role read-only, read-write or admin",
            Self::Push => "the role write-only, read-write or admin",
            Self::ReadWrite => "the role read-write or admin",
            Self::Admin => "the role admin",
        }
    }

    /// Whether every role that grants this access also grants the other.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        NAMES.iter().map(|(role, _)| Roles(*role)).all(|role| !role.allow(self) || role.allow(other))
    }
}

/// The roles of a token: any combination of the four. Their rights add up.
///
/// | role | gives |
/// |---|---|
/// | `read-only` | [`Access::Read`] |
/// | `write-only` | [`Access::Push`] |
/// | `read-write` | both, and [`Access::ReadWrite`] |
/// | `admin` | everything |
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Roles(u8);

const READ_ONLY: u8 = 1;
const WRITE_ONLY: u8 = 1 << 1;
const READ_WRITE: u8 = 1 << 2;
const ADMIN: u8 = 1 << 3;

/// Every role with its name, the strongest first.
const NAMES: [(u8, &str); 4] =
    [(ADMIN, "admin"), (READ_WRITE, "read-write"), (WRITE_ONLY, "write-only"), (READ_ONLY, "read-only")];

impl Roles {
    /// No role at all: only [`Access::Open`].
    pub const NONE: Self = Self(0);

    /// The roles with these names. A word that is not exactly the name of a role is ignored.
    pub fn from_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self(names.into_iter().map(role_of).fold(0, |roles, role| roles | role))
    }

    /// The role with exactly this name.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        Some(Self(role_of(name))).filter(|role| *role != Self::NONE)
    }

    /// Whether one of the roles grants this access.
    #[must_use]
    pub fn allow(self, access: Access) -> bool {
        let enough = match access {
            Access::Open => return true,
            Access::Read => READ_ONLY | READ_WRITE | ADMIN,
            Access::Push => WRITE_ONLY | READ_WRITE | ADMIN,
            Access::ReadWrite => READ_WRITE | ADMIN,
            Access::Admin => ADMIN,
        };
        self.0 & enough != 0
    }

    /// The name of the strongest role, or `none`.
    #[must_use]
    pub fn strongest(self) -> &'static str {
        self.names().next().unwrap_or("none")
    }

    /// Their names, the strongest first.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.iter().filter(move |(role, _)| self.0 & role != 0).map(|(_, word)| *word)
    }
}

/// A list of names.
impl Serialize for Roles {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.names())
    }
}

impl<'de> Deserialize<'de> for Roles {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::from_names(Vec::<String>::deserialize(deserializer)?.iter().map(String::as_str)))
    }
}

impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

/// The bit of the role with this name, or 0. The name has to match exactly: a similar word may belong to another
/// system.
fn role_of(word: &str) -> u8 {
    NAMES.iter().find(|(_, known)| *known == word).map_or(0, |(role, _)| *role)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(names: &[&str]) -> Vec<Access> {
        let roles = Roles::from_names(names.iter().copied());
        Access::ALL.into_iter().filter(|access| roles.allow(*access)).collect()
    }

    #[test]
    fn each_role_has_what_the_table_gives_it() {
        use Access::{Open, Push, Read, ReadWrite};
        assert_eq!(allowed(&["read-only"]), [Open, Read]);
        assert_eq!(allowed(&["write-only"]), [Open, Push]);
        assert_eq!(allowed(&["read-write"]), [Open, Read, Push, ReadWrite]);
        assert_eq!(allowed(&["admin"]), Access::ALL);
    }

    #[test]
    fn roles_add_up_and_make_no_stronger_one() {
        assert_eq!(allowed(&["read-only", "write-only"]), [Access::Open, Access::Read, Access::Push]);
        assert_eq!(allowed(&["read-only", "admin"]), Access::ALL);
    }

    #[test]
    fn unknown_role_names_grant_only_open_access() {
        for names in [
            &[][..],
            &["root"],
            &["", "-", "adminn", "read", "admin admin", "*"],
            &["Admin", "ADMIN", "read_only", " admin "],
        ] {
            assert_eq!(allowed(names), [Access::Open], "{names:?}");
        }
    }

    #[test]
    fn an_access_includes_what_all_its_roles_grant() {
        use Access::{Admin, Open, Push, Read, ReadWrite};
        let included =
            |access: Access| Access::ALL.into_iter().filter(|other| access.includes(*other)).collect::<Vec<_>>();
        assert_eq!(included(Open), [Open]);
        assert_eq!(included(Read), [Open, Read]);
        assert_eq!(included(Push), [Open, Push]);
        assert_eq!(included(ReadWrite), [Open, Read, Push, ReadWrite]);
        assert_eq!(included(Admin), Access::ALL);
    }

    #[test]
    fn levels_never_change_and_can_be_converted_back() {
        assert_eq!(Access::ALL.map(Access::level), [1, 2, 3, 4, 5]);
        assert_eq!(
            [0, 1, 3, 5, 6].map(Access::of_level),
            [None, Some(Access::Open), Some(Access::Push), Some(Access::Admin), None]
        );
    }

    #[test]
    fn the_strongest_role_is_shown() {
        let strongest = |names: &[&str]| Roles::from_names(names.iter().copied()).strongest();
        assert_eq!(strongest(&["read-only", "admin"]), "admin");
        assert_eq!(strongest(&["write-only", "read-write"]), "read-write");
        assert_eq!(strongest(&["guest"]), "none");
        assert_eq!(format!("{:?}", Roles::from_names(["read-only", "admin"])), r#"{"admin", "read-only"}"#);
    }
}
