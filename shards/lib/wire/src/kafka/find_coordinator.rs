//! FindCoordinator: finds the broker in charge of a consumer group or a transactional id.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    FindCoordinator: Request<'a> => Response<'a>;

    /// The key to look up, or several keys from version 4 on.
    struct Request<'a> {
        key: &'a str [0..=3],
        key_type: i8 [1..],
        coordinator_keys: Vec<&'a str> [4..],
    }

    /// The coordinator of each key.
    struct Response<'a> {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode [0..=3],
        error_message: Option<Cow<'a, str>> [1..=3],
        node_id: i32 [0..=3],
        host: Cow<'a, str> [0..=3],
        port: i32 [0..=3],
        coordinators: Vec<Coordinator<'a>> [4..],
    }

    /// The broker in charge of one key.
    struct Coordinator<'a> {
        key: Cow<'a, str>,
        node_id: i32,
        host: Cow<'a, str>,
        port: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}
