//! What the groups of a node take, in all and by tenant. Each shard counts those that it coordinates here.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crossbeam_skiplist::SkipMap;
use queen_ids::TenantId;

/// The maximum number of groups that a node coordinates at a time.
const GROUPS_MAX: u64 = 10_000;

/// Under a memory limit it has one group for so many bytes. A coordinator takes about a quarter of that, besides its members.
const LIMIT_BYTES_PER_GROUP: u64 = 64 * 1024;

/// Where there are tenants, each may use this part of the limits.
const TENANT_SHARE: u64 = 10;

#[derive(Debug, Default)]
pub(in crate::kafka) struct GroupUsage {
    all: Usage,
    /// Only of tenants with groups.
    tenants: SkipMap<TenantId, Arc<Usage>>,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    groups: AtomicU64,
    memory_bytes: AtomicU64,
}

impl Usage {
    fn add_group(&self, groups_max: u64) -> bool {
        self.groups.try_update(Relaxed, Relaxed, |groups| (groups < groups_max).then_some(groups + 1)).is_ok()
    }

    fn count_memory(&self, before_bytes: u64, now_bytes: u64) {
        self.memory_bytes.fetch_add(now_bytes.wrapping_sub(before_bytes), Relaxed);
    }
}

/// The part of a limit that a tenant may use.
fn share(limit: u64, is_one_of_many: bool) -> u64 {
    if is_one_of_many { limit.div_ceil(TENANT_SHARE) } else { limit }
}

impl GroupUsage {
    /// Counts a new group, unless there are too many. Returns the usage of its tenant, for the other calls.
    pub(super) fn add_group(
        &self,
        tenant: TenantId,
        is_one_of_many: bool,
        limit_bytes: Option<u64>,
    ) -> Option<Arc<Usage>> {
        let groups_max = limit_bytes.map_or(GROUPS_MAX, |bytes| GROUPS_MAX.min(bytes / LIMIT_BYTES_PER_GROUP));
        if !self.all.add_group(groups_max) {
            return None;
        }
        let usage = Arc::clone(self.tenants.get_or_insert_with(tenant, Arc::default).value());
        let is_added = usage.add_group(share(groups_max, is_one_of_many));
        self.all.groups.fetch_sub(u64::from(!is_added), Relaxed);
        is_added.then_some(usage)
    }

    /// A group that another shard adds during the removal of its tenant's last counts only for the node.
    pub(super) fn remove_group(&self, tenant: TenantId, usage: &Arc<Usage>) {
        self.all.groups.fetch_sub(1, Relaxed);
        if usage.groups.fetch_sub(1, Relaxed) == 1
            && let Some(entry) = self.tenants.get(&tenant).filter(|entry| Arc::ptr_eq(entry.value(), usage))
        {
            entry.remove();
        }
    }

    /// Whether a tenant's groups may grow.
    pub(super) fn has_memory(&self, usage: &Usage, bytes_max: u64, is_one_of_many: bool) -> bool {
        self.all.memory_bytes.load(Relaxed) < bytes_max
            && usage.memory_bytes.load(Relaxed) < share(bytes_max, is_one_of_many)
    }

    pub(super) fn count_memory(&self, usage: &Usage, before_bytes: u64, now_bytes: u64) {
        if before_bytes != now_bytes {
            [&self.all, usage].iter().for_each(|usage| usage.count_memory(before_bytes, now_bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memory_limit_lowers_the_number_of_groups() {
        let node = GroupUsage::default();
        assert_eq!(std::iter::from_fn(|| node.add_group(TenantId::DEFAULT, false, Some(256 << 20))).count(), 4096);
    }

    #[test]
    fn a_tenant_has_a_tenth_of_the_node_and_is_forgotten_with_its_last_group() {
        let (node, [one, other]) = (GroupUsage::default(), [1, 2].map(|byte| TenantId([byte; 16])));
        let groups: Vec<_> = std::iter::from_fn(|| node.add_group(one, true, None)).collect();
        assert_eq!(groups.len(), 1000);
        node.count_memory(&groups[0], 0, 100);
        let of_other = node.add_group(other, true, None).unwrap();
        assert_eq!([&groups[1], &of_other].map(|usage| node.has_memory(usage, 1000, true)), [false, true]);
        assert!(!node.has_memory(&of_other, 100, true));
        node.count_memory(&groups[0], 100, 99);
        assert!(node.has_memory(&groups[1], 1000, true));
        groups.iter().for_each(|usage| node.remove_group(one, usage));
        assert_eq!((node.tenants.len(), node.all.groups.load(Relaxed)), (1, 1));
    }
}
