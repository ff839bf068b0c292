//! Which names are stored together. One commit can only write to names of one placement.
//!
//! Today each tenant is stored in one database as a whole. Whatever writes to several names checks their placements all
//! the same, so that a tenant's names can be spread over several databases one day.

use queen_ids::TenantId;

/// Something that is stored under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// A queue.
    Queue(&'a str),
    /// A key in a namespace.
    Key {
        /// The namespace.
        namespace: &'a str,
        /// The key.
        key: &'a str,
    },
}

/// Names with the same placement are stored together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Placement {
    /// The tenant.
    pub tenant: TenantId,
    /// The part of the tenant's names.
    pub part: u32,
}

/// A rule that places names.
pub type PlacementRule = fn(TenantId, &Subject<'_>) -> Placement;

/// The rule in force: a tenant's names are stored together.
#[must_use]
pub fn placement_of(tenant: TenantId, _: &Subject<'_>) -> Placement {
    Placement { tenant, part: 0 }
}
