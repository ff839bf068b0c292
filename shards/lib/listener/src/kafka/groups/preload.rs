//! Loads the groups that this broker has inherited, without waiting for their requests. Members that never come back
//! would not expire otherwise. The first shard runs it.

use std::{mem, rc::Rc, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use queen_runtime as rt;

use super::GroupRequest;
use crate::kafka::{
    Authority, Host, Kafka,
    checklist::Checklist,
    storage::{Credential, Refusal, Storage},
};

/// How often a single broker checks whether a search is due. A broker of a cluster does so once for each heartbeat.
const CHECK_MS: u64 = 1000;

/// The time between two searches for groups whose coordinator has ended, or could not start.
const SEARCH_MS: u64 = 60_000;

/// How many groups are loaded at the same time.
const CONCURRENT_LOADS: usize = 8;

impl<H: Host> Kafka<H> {
    /// Searches at the start, whenever brokers have come or gone, and from time to time.
    pub(in crate::kafka) async fn preload_groups(self: Rc<Self>) {
        let interval = Duration::from_millis(self.config.cluster.map_or(CHECK_MS, |timing| timing.heartbeat_ms));
        let term = || (self.view().cluster.clone(), self.view().lease_ms.start);
        let (mut seen, mut searched, mut due_ms) = (term(), None, 0);
        loop {
            rt::sleep(interval).await;
            // A change has to be a heartbeat old. Until then, the previous coordinator may not know of it, and serve on.
            let is_settled = mem::replace(&mut seen, term()) == seen;
            let (is_new, now_ms) = (searched.as_ref() != Some(&seen), self.host.now_ms());
            if is_settled
                && (is_new || now_ms >= due_ms)
                && self.view().lease_ms.contains(&now_ms)
                && self.load_unattended(is_new.then(|| self.takeover_name())).await.is_ok()
            {
                (searched, due_ms) = (Some(seen.clone()), now_ms + SEARCH_MS);
            }
        }
    }

    async fn load_unattended(self: &Rc<Self>, or_taken_by: Option<Arc<str>>) -> Result<(), Refusal> {
        let mut after = None;
        loop {
            let mut page = self.storage().unattended_groups(after, or_taken_by.clone()).await?;
            let own = page.iter().filter(|group| self.check_coordinator(&group.name).is_ok());
            let load = stream::iter(own).for_each_concurrent(CONCURRENT_LOADS, |group| async move {
                let credential = Credential::on_behalf_of(group.tenant);
                let rights = (&Authority::Roles, &Checklist::default());
                let _or_next_time = self.ask_group(credential, rights, group.clone(), GroupRequest::Load).await;
            });
            load.await;
            after = page.pop();
            if after.is_none() {
                return Ok(());
            }
        }
    }
}
