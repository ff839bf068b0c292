//! Deletes groups that nobody uses any more. The first shard runs it, for the groups that this broker coordinates.
//!
//! A group without offsets always expires. One with offsets only expires if the operator has set a retention, and never
//! if HTTP's clients have moved one of its cursors last.

use std::{rc::Rc, time::Duration};

use queen_model::kafka::groups::GroupId;
use queen_runtime as rt;
use queen_wire::kafka::ErrorCode;

use super::{GroupRequest, refusal_code};
use crate::kafka::{
    Authority, Host, Kafka,
    checklist::Checklist,
    storage::{Credential, Storage},
};

const LOG_TARGET: &str = "queen_data::kafka::groups::expiry";

/// How long a group without offsets is kept.
const WITHOUT_OFFSETS: Duration = Duration::from_secs(600);

/// The number of searches within the time for which a group is kept.
const SEARCHES: u32 = 6;

impl<H: Host> Kafka<H> {
    pub(in crate::kafka) async fn expire_groups(self: Rc<Self>) {
        let interval = self.config.offsets_retention.unwrap_or(Duration::MAX).min(WITHOUT_OFFSETS) / SEARCHES;
        loop {
            rt::sleep(interval).await;
            let mut after = None;
            while let Ok(mut page) =
                self.storage().idle_groups(after, self.config.offsets_retention, WITHOUT_OFFSETS).await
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
        let (storage, credential) = (self.storage(), Credential::on_behalf_of(group.tenant));
        let queues = storage.list_topics(&credential).await.map_err(refusal_code)?;
        let queues = queues.iter().map(|row| row.queue.id).collect();
        let offsets = storage.offsets(&credential, group.clone(), Some(queues)).await.map_err(refusal_code)?;
        if offsets.iter().all(|offsets| offsets.allow_expiry(self.config.offsets_retention.is_some())) {
            self.ask_group(credential, (&Authority::Roles, &Checklist::default()), group.clone(), GroupRequest::Delete)
                .await?;
            tracing::info!(
                target: LOG_TARGET,
                group = &*group.name, tenant = %group.tenant, "unused Kafka group expired"
            );
        }
        Ok(())
    }
}
