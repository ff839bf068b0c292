//! Asks storage whether a client may consume, before a copy of a topic or a coordinator answers for it.
//!
//! Those know nothing of rights, and serve all clients of a tenant. Without this, a key that may only produce could read
//! watermarks, or join a group and take partitions from its members.

use queen_kafka::KafkaError;
use queen_wire::kafka::Api;

use super::{Call, Host};
use crate::kafka::{groups::refusal_code, storage::Storage};

fn reads_records(api: Api) -> bool {
    matches!(api, Api::Fetch | Api::ListOffsets | Api::OffsetForLeaderEpoch)
}

fn uses_group(api: Api) -> bool {
    matches!(
        api,
        Api::JoinGroup
            | Api::SyncGroup
            | Api::Heartbeat
            | Api::LeaveGroup
            | Api::ConsumerGroupHeartbeat
            | Api::OffsetCommit
            | Api::OffsetFetch
            | Api::OffsetDelete
            | Api::DeleteGroups
            | Api::AddOffsetsToTxn
            | Api::TxnOffsetCommit
    )
}

impl<H: Host> Call<'_, H> {
    /// Whether storage has to be asked before this kind of request is served.
    pub(super) fn needs_consent(self) -> bool {
        H::Storage::CHECKS_RIGHTS && (reads_records(self.api) || uses_group(self.api))
    }

    /// Asks, and keeps the answer for [`check_consent`](Self::check_consent).
    pub(super) async fn ask_for_consent(self) {
        let consent = self.unthrottled(async || self.storage().may_consume(&self.credential()).await).await;
        let denial = consent
            .err()
            .map(|refusal| if reads_records(self.api) { self.refused(refusal) } else { refusal_code(refusal).into() });
        self.client.denial.replace(denial);
    }

    pub(super) fn check_consent(self) -> Result<(), KafkaError> {
        if self.needs_consent() { self.client.denial.borrow().clone().map_or(Ok(()), Err) } else { Ok(()) }
    }
}
