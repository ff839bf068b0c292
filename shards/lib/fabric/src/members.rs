//! The nodes of a cluster, and which of them owns a partition. All nodes that know the same members get the same
//! answer.
//!
//! Rendezvous hashing: each member has a score for a key, and the highest score owns it. So when a member joins or
//! leaves, only the partitions that it gains or held move. The score is XXH3 with 64 bits over the key, seeded with
//! XXH3 with 64 bits and seed 0 over the member's id. The key is the tenant's 16 bytes, the length of the queue's name
//! as u32 BE, the queue's name, and the partition's name, both in UTF-8. Of equal scores the higher id wins. The
//! algorithm is frozen, because nodes of different versions run in one cluster.

use std::sync::Arc;

use queen_ids::TenantId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A node that owns partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id, which stays the same over restarts.
    pub id: Arc<str>,
    /// The base address of its HTTP port.
    pub http_addr: Arc<str>,
    /// The host by which this node's list of peers names it. Its certificate may be for that name.
    pub configured_host: Option<Arc<str>>,
    /// Its incarnation.
    pub epoch: u64,
    /// How many times a mesh connection between it and this node was lost silently. Its other connections may be dead
    /// as well.
    pub losses: u64,
    seed: u64,
}

impl Member {
    /// Makes a member that has lost no connection.
    #[must_use]
    pub fn new(id: &str, http_addr: &str, epoch: u64) -> Self {
        Self {
            id: id.into(),
            http_addr: http_addr.into(),
            configured_host: None,
            epoch,
            losses: 0,
            seed: xxh3_64(id.as_bytes()),
        }
    }

    /// The same member after this many losses.
    #[must_use]
    pub fn after_losses(self, losses: u64) -> Self {
        Self { losses, ..self }
    }

    /// The same member, which the list of peers names by this host.
    #[must_use]
    pub fn configured_as(self, configured_host: Option<Arc<str>>) -> Self {
        Self { configured_host, ..self }
    }

    /// Whether both are the same incarnation of a node, at the same address.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.id, &self.http_addr, self.epoch) == (&other.id, &other.http_addr, other.epoch)
    }
}

/// The members at one moment, as one node sees them. The list is empty only if this node is leaving and there is no
/// other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Raised at every change on this node.
    pub version: u64,
    /// The nodes that own partitions, sorted by id. Includes this node unless it is leaving.
    pub members: Vec<Member>,
    /// This node's id.
    pub me: Arc<str>,
    /// This node has not heard from every peer yet, and does not serve its own partitions.
    pub is_starting: bool,
    /// It will not finish starting until the other nodes list it and reach it.
    pub is_unlisted: bool,
    /// The nodes that were leaving at that moment. They own nothing, but may still hold partitions.
    pub leaving: Vec<Member>,
    /// Some node has users, rules or client quotas. Those without `QUEEN_USERS` then count as leaving, and their clients are
    /// not served.
    pub requires_users: bool,
    /// The ids of the members that no node has heard for a moment. They still own their partitions.
    pub quiet: Vec<Arc<str>>,
    /// The incarnations of former members whose processes are known to have ended.
    pub dead_epochs: Vec<u64>,
}

impl Members {
    /// The owner of a partition, or `None` if there are no members. With a single member no hash is computed.
    #[must_use]
    pub fn owner(&self, tenant: TenantId, queue: &str, partition: &str) -> Option<&Member> {
        self.owner_among(tenant, queue, partition, |_| true)
    }

    /// The owner of a partition among the members for which `wanted` returns true.
    #[must_use]
    pub fn owner_among(
        &self,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        wanted: impl Fn(&Member) -> bool,
    ) -> Option<&Member> {
        if let [only] = &self.members[..] {
            return Some(only).filter(|only| wanted(only));
        }
        let key = key(tenant, queue, partition);
        let wanted = self.members.iter().filter(|member| wanted(member));
        wanted.max_by_key(|member| (xxh3_64_with_seed(&key, member.seed), &member.id))
    }

    /// Whether a member is quiet.
    #[must_use]
    pub fn is_quiet(&self, id: &str) -> bool {
        self.quiet.iter().any(|quiet| **quiet == *id)
    }

    /// Whether both have the same members in the same states, whichever of them are quiet.
    #[must_use]
    pub fn places_like(&self, other: &Self) -> bool {
        let flags = |of: &Self| (of.is_starting, of.is_unlisted, of.requires_users);
        self.members == other.members && flags(self) == flags(other)
    }

    /// Whether a node is a member or is leaving.
    #[must_use]
    pub fn is_there(&self, id: &str) -> bool {
        self.members.iter().chain(&self.leaving).any(|member| *member.id == *id)
    }

    /// Whether a member is this node.
    #[must_use]
    pub fn is_me(&self, member: &Member) -> bool {
        member.id == self.me
    }
}

fn key(tenant: TenantId, queue: &str, partition: &str) -> Vec<u8> {
    let length = u32::try_from(queue.len()).expect("names are short");
    let mut key = Vec::with_capacity(tenant.0.len() + size_of::<u32>() + queue.len() + partition.len());
    key.extend_from_slice(&tenant.0);
    key.extend_from_slice(&length.to_be_bytes());
    key.extend_from_slice(queue.as_bytes());
    key.extend_from_slice(partition.as_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantId = TenantId::DEFAULT;

    fn members(ids: &[&str]) -> Members {
        Members {
            version: 1,
            members: ids.iter().map(|id| Member::new(id, "http://127.0.0.1:1", 1)).collect(),
            me: "queen-1".into(),
            ..Members::default()
        }
    }

    fn owner(ids: &[&str], tenant: TenantId, queue: &str, partition: &str) -> String {
        members(ids).owner(tenant, queue, partition).expect("a member").id.to_string()
    }

    #[test]
    fn owners_match_the_test_vectors() {
        let all = ["queen-1", "queen-2", "queen-3"];
        let rooms = ["room-1", "room-2", "room-3", "room-4", "room-5", "room-6"];
        let found = rooms.map(|room| owner(&all, TENANT, "presence", room));
        assert_eq!(found, ["queen-2", "queen-1", "queen-1", "queen-3", "queen-3", "queen-2"]);
        assert_eq!(xxh3_64(b"queen-1"), 0x46bf45a29b333f35);
        assert_eq!(xxh3_64_with_seed(&key(TENANT, "presence", "room-1"), 0x46bf45a29b333f35), 0x752ebb6bbf4d3b10);
    }

    #[test]
    fn the_order_in_which_members_are_known_does_not_matter() {
        for partition in (0..100).map(|n| n.to_string()) {
            let one = owner(&["a", "b", "c"], TENANT, "q", &partition);
            assert_eq!(one, owner(&["c", "a", "b"], TENANT, "q", &partition));
        }
    }

    #[test]
    fn a_member_that_leaves_moves_only_what_it_held() {
        for partition in (0..1000).map(|n| n.to_string()) {
            let (before, after) =
                (owner(&["a", "b", "c"], TENANT, "q", &partition), owner(&["a", "b"], TENANT, "q", &partition));
            assert!(before == after || before == "c", "{partition} moved from {before} to {after}");
        }
    }

    #[test]
    fn partitions_spread_over_all_members() {
        let mut counts = std::collections::BTreeMap::new();
        for n in 0..9_000 {
            *counts.entry(owner(&["a", "b", "c"], TENANT, &format!("q{}", n % 90), &n.to_string())).or_insert(0) += 1;
        }
        assert!(counts.values().all(|&count| (2_700..3_300).contains(&count)), "{counts:?}");
    }

    #[test]
    fn names_do_not_run_into_each_other() {
        let keys = [key(TENANT, "ab", "c"), key(TENANT, "a", "bc"), key(TENANT, "abc", "")];
        assert!(keys[0] != keys[1] && keys[1] != keys[2] && keys[0] != keys[2]);
        assert_ne!(key(TenantId([1; 16]), "q", "p"), key(TenantId([2; 16]), "q", "p"));
    }

    #[test]
    fn a_single_member_owns_everything_and_without_members_nothing_has_an_owner() {
        assert_eq!(owner(&["queen-1"], TENANT, "q", "p"), "queen-1");
        assert_eq!(members(&[]).owner(TENANT, "q", "p"), None);
    }
}
