//! EndTxn: commits or aborts a transaction.

use super::{ErrorCode, schema::messages};

messages! {
    EndTxn: Request<'a> => Response;

    /// The producer and its decision.
    struct Request<'a> {
        transactional_id: &'a str,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    /// The result, with the id and epoch for the next transaction.
    struct Response {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id: i64 [5..] = -1,
        producer_epoch: i16 [5..] = -1,
    }
}
