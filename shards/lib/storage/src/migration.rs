//! Versions of a schema: which migrations a broker applies, and which versions it accepts.
//!
//! During an upgrade, brokers of two versions share a database, and an upgrade can be rolled back. So most migrations
//! are additive: they add tables, or columns that may be null. They are counted apart from the version. An older broker
//! ignores that count and keeps working; a newer one can tell from a row whether an older one has written it since.
//!
//! Only a breaking migration raises the version. Brokers refuse a version that is higher than the one they know.
//!
//! That is also how the releases from before [features](queen_contracts::features) are kept from a store that has one:
//! its version is stored with [`FEATURES_OFFSET`] added. Later brokers take that off, and read the names of the features.

use std::fmt;

/// What is added to the stored version while any feature is on. No count of breaking migrations reaches it.
pub const FEATURES_OFFSET: i32 = 1000;

/// The version of a schema, displayed as `version.additions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SchemaVersion {
    /// The number of breaking migrations. A broker that knows fewer cannot use the schema. 0 if there is no schema.
    pub version: i32,
    /// The number of additive migrations, which older brokers ignore.
    pub additions: i32,
}

impl fmt::Display for SchemaVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.version, self.additions)
    }
}

/// The SQL of a step from one version to the next. Once released, it must never change.
#[derive(Clone, Copy, Debug)]
pub enum Migration {
    /// Older brokers cannot work with it.
    Breaking(&'static str),
    /// Older brokers keep working.
    Additive(&'static str),
}

impl SchemaVersion {
    /// The version of a store that has these numbers.
    pub fn of_stored(version: i32, additions: i32) -> Self {
        Self { version: if version > FEATURES_OFFSET { version - FEATURES_OFFSET } else { version }, additions }
    }

    /// The version after all these migrations.
    pub const fn of(migrations: &[Migration]) -> Self {
        let mut reached = Self { version: 0, additions: 0 };
        let mut at = 0;
        while at < migrations.len() {
            reached = reached.after(migrations[at]);
            at += 1;
        }
        reached
    }

    const fn after(self, migration: Migration) -> Self {
        match migration {
            Migration::Breaking(_) => Self { version: self.version + 1, ..self },
            Migration::Additive(_) => Self { additions: self.additions + 1, ..self },
        }
    }

    /// Whether a migration is missing to reach `known`.
    pub fn is_older_than(self, known: Self) -> bool {
        self.version < known.version || self.version == known.version && self.additions < known.additions
    }

    /// The missing ones of `migrations` in order, each with the version after it.
    pub fn missing(self, migrations: &[Migration]) -> impl Iterator<Item = (Migration, Self)> {
        let mut reached = Self::default();
        let numbered = migrations.iter().map(move |&migration| {
            reached = reached.after(migration);
            (migration, reached)
        });
        numbered.filter(move |(migration, reached)| match migration {
            Migration::Breaking(_) => reached.version > self.version,
            Migration::Additive(_) => reached.additions > self.additions,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Migration::*, *};

    #[test]
    fn missing_migrations_are_applied_in_order() {
        let migrations = [Breaking("a"), Breaking("b"), Additive("c"), Additive("d"), Breaking("e")];
        let missing = |version, additions| {
            let missing = SchemaVersion { version, additions }.missing(&migrations);
            let texts = missing.map(|(migration, _)| match migration {
                Breaking(sql) | Additive(sql) => sql,
            });
            texts.collect::<String>()
        };
        assert_eq!(missing(0, 0), "abcde");
        assert_eq!(missing(2, 1), "de");
        assert_eq!(missing(3, 9), "");
        assert_eq!(SchemaVersion::of(&migrations), SchemaVersion { version: 3, additions: 2 });
    }

    #[test]
    fn a_newer_schema_is_not_older() {
        let known = SchemaVersion { version: 3, additions: 1 };
        for (version, additions, is_older) in [(3, 1, false), (3, 2, false), (4, 0, false), (3, 0, true), (2, 5, true)]
        {
            assert_eq!(SchemaVersion { version, additions }.is_older_than(known), is_older);
        }
    }
}
