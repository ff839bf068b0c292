//! AddOffsetsToTxn: announces a consumer group whose offsets a transaction commits.

use super::{ErrorCode, schema::messages};

messages! {
    AddOffsetsToTxn: Request<'a> => Response;

    /// The producer and the group.
    struct Request<'a> {
        transactional_id: &'a str,
        producer_id: i64,
        producer_epoch: i16,
        group_id: &'a str,
    }

    /// The result.
    struct Response {
        throttle_time_ms: i32,
        error_code: ErrorCode,
    }
}
