//! The presets of `configure`. Each stands for ordinary options, and nothing else knows of it.

use std::sync::Arc;

use queen_contracts::queries::reads::GetQueue;
use queen_ids::TenantId;
use queen_model::options::{CLEANUP_POLICY, Change, Indexing, OptionsPatch, RETENTION_MS};
use queen_wire::durable::Preset;

use crate::http::handler::{ApiError, Edge};

const DAY_S: i64 = 24 * 60 * 60;
/// With the preset's back-off, the last of these retries comes about three and a half hours after the first failure.
const JOB_RETRIES: i64 = 9;
const EVENT_PARTITIONS: u32 = 8;

/// The note for a call whose preset has left the retention as it was.
pub(super) const RETENTION_WITHHELD: &str =
    "retentionEnabled (a preset sets no retention on a queue that has messages)";

/// Adds a preset's options to a patch, except for its retention. What the patch says itself stays.
pub(super) fn add_options(preset: Preset, patch: &mut OptionsPatch) {
    match preset {
        Preset::Jobs => {
            fill(&mut patch.has_message_leases, true);
            fill(&mut patch.has_job_options, true);
            fill(&mut patch.retry_limit, JOB_RETRIES);
            // Failures count towards this limit too, so it leaves room for all retries.
            let retries = if let Change::Set(limit) = patch.retry_limit { limit.max(JOB_RETRIES) } else { JOB_RETRIES };
            fill(&mut patch.delivery_limit, (retries + 1).min(i32::MAX.into()));
            // A back-off would win over a fixed delay.
            if !matches!(patch.retry_delay_ms, Change::Set(_)) {
                fill(&mut patch.backoff.first_ms, 2000);
            }
            if matches!(patch.backoff.first_ms, Change::Set(1..)) {
                fill(&mut patch.backoff.factor, 4);
                fill(&mut patch.backoff.jitter_percent, 20);
            }
        }
        Preset::Events => {
            let topic = &mut patch.topic;
            if *topic.indexing.get_or_insert(Indexing::Numbered) == Indexing::Numbered {
                fill(&mut topic.hashes_names, true);
                topic.partitions = topic.partitions.or(topic.first_partitions.is_none().then_some(EVENT_PARTITIONS));
            }
        }
    }
}

fn fill<T>(option: &mut Change<T>, value: T) {
    if matches!(option, Change::Keep) {
        *option = Change::Set(value);
    }
}

/// A patch with a preset's retention. Kafka's topic configs may say what the retention is, and then they do.
pub(super) fn with_retention(preset: Preset, patch: &OptionsPatch) -> OptionsPatch {
    let mut patch = patch.clone();
    let has_own = patch.topic.configs.iter().any(|(name, _)| name == RETENTION_MS || name == CLEANUP_POLICY);
    if !has_own && !matches!(patch.retention_enabled, Change::Set(false) | Change::Default) {
        let (any_s, completed_s) = if preset == Preset::Jobs { (0, DAY_S) } else { (7 * DAY_S, 0) };
        fill(&mut patch.retention_enabled, true);
        fill(&mut patch.retention_s, any_s);
        fill(&mut patch.completed_retention_s, completed_s);
    }
    patch
}

impl Edge {
    /// Whether the queue has messages, and another retention with `retaining` than it has now or would get by `plain`.
    pub(super) async fn would_preset_remove_messages(
        &self,
        tenant: TenantId,
        queue: &Arc<str>,
        (plain, retaining): (&OptionsPatch, &OptionsPatch),
    ) -> Result<bool, ApiError> {
        let Some(row) = self.queue_row(tenant, queue, None).await? else { return Ok(false) };
        let retention_after = |patch: &OptionsPatch| {
            let (options, ..) = patch.clone().apply(&row.options, "", "");
            (options.retention_enabled, options.retention_s, options.completed_retention_s)
        };
        if [plain, &OptionsPatch::default()].map(retention_after).contains(&retention_after(retaining)) {
            return Ok(false);
        }
        let found = self.query(GetQueue { tenant, queue: Arc::clone(queue), max_bytes: 0 }).await?;
        Ok(found.is_some_and(|(stats, _)| stats.counts.total > 0))
    }
}
