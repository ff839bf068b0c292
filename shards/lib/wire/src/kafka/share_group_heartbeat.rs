//! ShareGroupHeartbeat (key 76): how a share consumer joins its group, learns of its partitions and leaves.

use std::borrow::Cow;

use super::{ErrorCode, consumer_group_heartbeat::Assignment, schema::messages};

messages! {
    ShareGroupHeartbeat: Request<'a> => Response<'a>;

    /// What a member says of itself. Null stands for what it has said before.
    struct Request<'a> {
        group_id: &'a str,
        member_id: &'a str,
        member_epoch: i32,
        rack_id: Option<&'a str>,
        subscribed_topic_names: Option<Vec<&'a str>>,
    }

    /// The member's epoch, and its partitions unless it knows them.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        member_id: Option<Cow<'a, str>>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment>,
    }
}
