//! Decides which queues have their payloads marked for encryption.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::options::QueueOptions;

use crate::{
    Log,
    ops::operations::OpKey,
    rows::{resolve::Resolution, table::QueueSlot},
};

impl<T: Copy> Log<T> {
    /// Marks the payloads of all queues from now on, whatever their options say.
    pub fn require_encryption(&mut self) {
        self.requires_encryption = true;
    }

    /// Whether a queue is cached, and has or has had encrypted payloads.
    #[must_use]
    pub fn is_known_as_encrypted(&self, tenant: TenantId, name: &Arc<str>) -> bool {
        self.cache.queue(tenant, name).is_some_and(|queue| self.cache[queue].may_be_encrypted)
    }

    /// Finds a queue by name. If it does not exist, it is created with encryption.
    pub(crate) fn resolve_or_create_encrypted(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        name: &Arc<str>,
    ) -> Resolution<QueueSlot> {
        match self.resolve_queue(key, tenant, name, false) {
            Resolution::Absent => {
                self.create_queue(
                    key,
                    tenant,
                    name,
                    QueueOptions { encryption_enabled: true, ..QueueOptions::implicit() },
                );
                Resolution::Pending
            }
            found => found,
        }
    }
}
