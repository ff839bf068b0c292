//! Users, rules and client quotas as the store keeps them: for each tenant a [`Head`], and a [`Row`] with the latest change of
//! each entry. The store does not look into the changes.

use queen_ids::TenantId;

/// A removal keeps its row for this many further versions. A broker that is further behind reads the tenant anew.
pub const REMOVAL_KEPT_VERSIONS: u64 = 50_000;

/// A page has at most this many rows, or heads.
pub const PAGE_ROWS: u32 = 1000;

/// A page ends with the row that brings its changes to this size.
pub const PAGE_BYTES: u32 = 512 * 1024;

/// How far a tenant's rows have got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The version of the newest row. Each change takes the next one.
    pub version: u64,
    /// The sum of the hashes of all rows that are no removals. It shows that a row is damaged or missing, or that a restore has
    /// replaced what a broker knows. `None` if an operator has accepted the rows as they are.
    pub checksum: Option<i64>,
    /// Whether further steps of a large edit are to come. Other edits wait for them.
    pub is_open: bool,
}

impl Head {
    /// That of a tenant without any row.
    pub const EMPTY: Self = Self { version: 0, checksum: Some(0), is_open: false };
}

/// The latest change of a user, a rule or a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Which one that is.
    pub entry: [u8; 32],
    /// The version that the change has made.
    pub version: u64,
    /// Whether the entry is gone.
    pub is_removal: bool,
    /// The change as JSON.
    pub change: String,
}

/// What one transaction writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Whose rows they are.
    pub tenant: TenantId,
    /// The head that it expects.
    pub before: Head,
    /// The one that it leaves.
    pub after: Head,
    /// A row for each version in between, each of another entry.
    pub rows: Vec<Row>,
}

impl Step {
    /// The removals after the first of these versions, up to the second, are no longer kept.
    #[must_use]
    pub fn expired(&self) -> [i64; 2] {
        [self.before, self.after].map(|head| head.version.saturating_sub(REMOVAL_KEPT_VERSIONS).cast_signed())
    }
}

/// Sums over all heads, which change when any head does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadSums(pub [i64; 3]);
