//! What a throttle of storage means for the requests that administer topics or look up offsets.
//!
//! Producers and consumers are told to pause. Most administrative clients would give up instead, so their requests wait here.

use std::time::Duration;

use queen_runtime as rt;
use queen_wire::kafka::{Api, ErrorCode};

use super::{Call, Host};
use crate::kafka::storage::Refusal;

/// How long one call of storage is held in all, and the shortest pause between its attempts.
const WAIT_MAX_MS: u32 = 5_000;
const PAUSE_MIN_MS: u32 = 100;

impl<H: Host> Call<'_, H> {
    fn waits_for_throttle(self) -> bool {
        matches!(
            self.api,
            Api::CreateTopics
                | Api::DeleteTopics
                | Api::CreatePartitions
                | Api::DeleteRecords
                | Api::DescribeConfigs
                | Api::AlterConfigs
                | Api::IncrementalAlterConfigs
                | Api::ListOffsets
        )
    }

    /// Makes a call of storage. If this kind of request waits for a short throttle, makes it again after that.
    pub(super) async fn unthrottled<T>(self, attempt: impl AsyncFn() -> Result<T, Refusal>) -> Result<T, Refusal> {
        let mut waited_ms = 0;
        loop {
            let result = attempt().await;
            let Some(pause_ms) = result.as_ref().err().and_then(Refusal::throttle_ms) else { return result };
            let pause_ms = pause_ms.max(PAUSE_MIN_MS);
            waited_ms += pause_ms;
            if !self.waits_for_throttle() || waited_ms > WAIT_MAX_MS || self.client.is_leaving.get() {
                return result;
            }
            // Boxed, because the future of every produce request has room for this one.
            Box::pin(rt::sleep(Duration::from_millis(pause_ms.into()))).await;
        }
    }

    /// The code that has a client send a change of a topic again, if its version knows one.
    pub(super) fn quota_code(self) -> Option<ErrorCode> {
        let knows_quota = matches!(
            (self.api, self.version),
            (Api::CreateTopics, 6..) | (Api::DeleteTopics, 5..) | (Api::CreatePartitions, 3..)
        );
        knows_quota.then_some(ErrorCode::THROTTLING_QUOTA_EXCEEDED)
    }
}
