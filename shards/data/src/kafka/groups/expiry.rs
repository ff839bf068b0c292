//! Deletes groups that nobody uses any more. The first shard runs it, for the groups that this broker coordinates.
//!
//! A group without offsets always expires. One with offsets only expires if the operator has set a retention, and never
//! if HTTP's clients have moved one of its cursors last.

use std::{rc::Rc, time::Duration};

use queen_log::kafka::groups::{GroupId, GroupJob, GroupOutcome};
use queen_runtime as rt;
use queen_wire::kafka::ErrorCode;

use crate::{kafka::Kafka, shard::kafka::GroupRequest};

/// How long a group without offsets is kept.
const WITHOUT_OFFSETS: Duration = Duration::from_secs(600);

/// The number of searches within the time for which a group is kept.
const SEARCHES: u32 = 6;

impl Kafka {
    pub(in crate::kafka) async fn expire_groups(self: Rc<Self>) {
        let interval = self.config.offsets_retention.unwrap_or(Duration::MAX).min(WITHOUT_OFFSETS) / SEARCHES;
        let micros = |duration: Duration| duration.as_micros() as i64;
        let (with_offsets_us, without_offsets_us) =
            (self.config.offsets_retention.map(micros), micros(WITHOUT_OFFSETS));
        loop {
            rt::sleep(interval).await;
            let mut after = None;
            while let Ok(GroupOutcome::Idle(mut page)) =
                self.ask_store(GroupJob::Idle { after, with_offsets_us, without_offsets_us }).await
                && !page.is_empty()
            {
                for group in &page {
                    let _or_next_time = self.expire(group).await;
                }
                after = page.pop();
            }
        }
    }

    async fn expire(self: &Rc<Self>, group: &GroupId) -> Result<(), ErrorCode> {
        self.check_coordinator(&group.name)?;
        let queues = self.topics.list(group.tenant).await.map_err(|_| super::UNAVAILABLE)?;
        let offsets = self.stored_offsets(group.clone(), Some(queues.iter().map(|row| row.queue.id).collect())).await?;
        let may_have_offsets = self.config.offsets_retention.is_some();
        if offsets
            .iter()
            .flat_map(|queue| &queue.cursors)
            .all(|cursor| may_have_offsets && cursor.committed().is_some())
        {
            self.ask_group(group.clone(), GroupRequest::Delete).await?;
            tracing::info!(group = &*group.name, tenant = %group.tenant, "unused Kafka group expired");
        }
        Ok(())
    }
}
