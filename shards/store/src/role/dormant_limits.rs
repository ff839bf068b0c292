//! Names the topics whose `retention.bytes` is [dormant](queen_model::options::QueueOptions::dormant_retention_bytes), once
//! after the start.

use queen_model::{
    id::QueueId,
    retention::QUEUES_PER_PAGE,
    store::{Done, Load, Loaded, Work},
};

use super::queries::Queries;

/// How far the search has come.
pub(super) struct DormantLimits {
    /// The queue behind which it goes on when the database is available. `None` while it reads, and at its end.
    paused: Option<QueueId>,
}

impl DormantLimits {
    pub(super) fn new() -> Self {
        Self { paused: Some(QueueId::default()) }
    }

    /// Reads the next page, if the search is paused.
    pub(super) fn resume(&mut self, database: &Queries) {
        let Some(after) = self.paused.take() else { return };
        database.ask(Work::Load(Load::TopicsWithRetentionBytes { after }), move |role, read| {
            let Ok(Done::Loaded(Loaded::Queues(page))) = read else { return role.dormant_limits.paused = Some(after) };
            for (row, _) in &page {
                if let Some(retention_bytes) = row.options.dormant_retention_bytes() {
                    tracing::warn!(
                        topic = &*row.name,
                        tenant = %row.tenant,
                        retention_bytes,
                        "retention.bytes was stored by a release in which it had no effect, and removes nothing: set it \
                         again to apply it, or delete it"
                    );
                }
            }
            role.dormant_limits.paused = page.get(QUEUES_PER_PAGE as usize - 1).map(|(last, _)| last.id);
            role.dormant_limits.resume(&role.database);
        });
    }
}
