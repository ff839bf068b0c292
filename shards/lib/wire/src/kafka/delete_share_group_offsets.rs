//! DeleteShareGroupOffsets (key 92): makes a share group without members forget some topics.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    DeleteShareGroupOffsets: Request<'a> => Response<'a>;

    /// The group and its topics.
    struct Request<'a> {
        group_id: &'a str,
        topics: Vec<RequestTopic<'a>>,
    }

    /// One topic.
    struct RequestTopic<'a> {
        topic_name: &'a str,
    }

    /// An error of the group, or the outcome for each topic.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        responses: Vec<ResponseTopic<'a>>,
    }

    /// The outcome for one topic.
    struct ResponseTopic<'a> {
        topic_name: Cow<'a, str>,
        topic_id: Uuid,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}
