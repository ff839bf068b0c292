//! Heartbeat: renews the session of a group member.

use super::{ErrorCode, schema::messages};

messages! {
    Heartbeat: Request<'a> => Response;

    /// The member and its generation.
    struct Request<'a> {
        group_id: &'a str,
        generation_id: i32,
        member_id: &'a str,
        group_instance_id: Option<&'a str> [3..],
    }

    /// Tells the member whether it has to join again.
    struct Response {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
    }
}
