//! DescribeTransactions: the state of transactional ids.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeTransactions: Request<'a> => Response<'a>;

    /// The ids to describe.
    struct Request<'a> {
        transactional_ids: Vec<&'a str>,
    }

    /// The state of each id.
    struct Response<'a> {
        throttle_time_ms: i32,
        transaction_states: Vec<Transaction<'a>>,
    }

    /// An id with its producer and its last transaction, or an error.
    struct Transaction<'a> {
        error_code: ErrorCode,
        transactional_id: Cow<'a, str>,
        transaction_state: Cow<'a, str>,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<Topic<'a>>,
    }

    /// The partitions of one topic in an unfinished transaction.
    struct Topic<'a> {
        topic: Cow<'a, str>,
        partitions: Vec<i32>,
    }
}
