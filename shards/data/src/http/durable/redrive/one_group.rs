//! Refuses a redrive for one group if that group would not get the messages. No other reader would, so they would be lost.

use std::sync::Arc;

use queen_contracts::{
    Feature,
    queries::reads::{ListGroups, ListPositions},
};
use queen_ids::TenantId;
use queen_model::{
    groups::{PartitionPageKey, PositionsPage},
    letter::LetterRow,
    timer::DEAD_GROUP,
};

use crate::http::handler::{ApiError, Code, Edge};

const INSTEAD: &str = "without `groupOnly`, all groups get the dead letters";

impl Edge {
    /// Checks what holds for the whole request.
    pub(super) async fn check_group_only(&self, group: &str) -> Result<(), ApiError> {
        if group == DEAD_GROUP {
            return Err(ApiError::bad_request(format!("{DEAD_GROUP} stands for timers, and is no group; {INSTEAD}")));
        }
        let feature = Feature::GroupRedrive;
        match self.confirm_feature(feature).await {
            Some(true) => Ok(()),
            Some(false) => {
                let (name, remedy) = (feature.name(), feature.remedy());
                Err(ApiError::bad_request(format!("`groupOnly` needs the store feature {name}: {remedy}")))
            }
            None => Err(ApiError::new(Code::StoreUnavailable, "the store cannot tell whether it takes `groupOnly`")),
        }
    }

    /// Checks that a group pops from the partitions of these letters, which are of one queue and sorted by place.
    pub(super) async fn check_group_gets(
        &self,
        tenant: TenantId,
        group: &Arc<str>,
        letters: &[LetterRow],
    ) -> Result<(), ApiError> {
        let listed = self.query(ListGroups { tenant, name: Some(Arc::clone(group)) }).await?;
        if listed.iter().filter_map(|(_, presence)| presence.as_ref()).any(|presence| presence.members > 0) {
            let message =
                format!("the group {group:?} has live Kafka members, which would pass the messages; {INSTEAD}");
            return Err(ApiError::new(Code::KafkaMembers, message));
        }
        for of_partition in letters.chunk_by(|one, other| one.number == other.number) {
            let LetterRow { queue, partition, number, .. } = &of_partition[0];
            let after = PartitionPageKey { queue: Arc::clone(queue), partition: number.saturating_sub(1) };
            let page = PositionsPage { tenant, group: Some(Arc::clone(group)), after, limit: 1 };
            let positions = self.query(ListPositions { page }).await?.rows;
            match positions.iter().find(|found| found.place.partition == *number && found.group == *group) {
                // A registration holds for all partitions.
                Some(found) if found.row.is_some() => break,
                Some(found) if found.has_cursor => {}
                _ => {
                    return Err(ApiError::bad_request(format!(
                        "the group {group:?} was deleted, and does not read the partition {partition:?} of {queue:?}; {INSTEAD}"
                    )));
                }
            }
        }
        Ok(())
    }
}
