//! InitProducerId: gives an idempotent or transactional producer its id and epoch.

use super::{ErrorCode, schema::messages};

messages! {
    InitProducerId: Request<'a> => Response;

    /// The producer's current identity, if it has one.
    struct Request<'a> {
        transactional_id: Option<&'a str>,
        transaction_timeout_ms: i32,
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }

    /// The id and epoch that the producer puts in its batches.
    struct Response {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id: i64 = -1,
        producer_epoch: i16,
    }
}
