//! ListTransactions: the transactional ids that a broker coordinates.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    ListTransactions: Request<'a> => Response<'a>;

    /// The filters. An empty list, or a negative duration in milliseconds, lets all ids pass.
    struct Request<'a> {
        state_filters: Vec<&'a str>,
        producer_id_filters: Vec<i64>,
        duration_filter: i64 [1..] = -1,
    }

    /// The ids that pass all filters.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        unknown_state_filters: Vec<Cow<'a, str>>,
        transaction_states: Vec<Transaction<'a>>,
    }

    /// An id with its producer and the state of its last transaction.
    struct Transaction<'a> {
        transactional_id: Cow<'a, str>,
        producer_id: i64,
        transaction_state: Cow<'a, str>,
    }
}
