//! Refuses a redrive for one group if that group would not get the messages. No other reader would, so they would be lost.

use std::sync::Arc;

use queen_contracts::{Feature, queries::reads::ListPositions};
use queen_ids::TenantId;
use queen_model::{
    groups::{PartitionPageKey, PositionsPage},
    kafka::groups::GroupType,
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
        self.require_feature(Feature::GroupRedrive, "`groupOnly`").await
    }

    /// Checks that a group pops from the partitions of these letters, which are of one queue and sorted by place.
    pub(super) async fn check_group_gets(
        &self,
        tenant: TenantId,
        group: &Arc<str>,
        letters: &[LetterRow],
    ) -> Result<(), ApiError> {
        if self
            .kafka_presence(tenant, group)
            .await?
            .is_some_and(|it| it.members > 0 && it.group_type != GroupType::Share)
        {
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
