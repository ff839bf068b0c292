//! DeleteTopics: deletes topics with all their records.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    DeleteTopics: Request<'a> => Response<'a>;

    /// The topics to delete.
    struct Request<'a> {
        topics: Vec<RequestTopic<'a>> [6..],
        topic_names: Vec<&'a str> [0..=5],
        timeout_ms: i32,
    }

    /// A topic, by name or by id.
    struct RequestTopic<'a> {
        name: Option<&'a str>,
        topic_id: Uuid,
    }

    /// The outcome for each topic.
    struct Response<'a> {
        throttle_time_ms: i32,
        responses: Vec<ResponseTopic<'a>>,
    }

    /// The outcome for one topic.
    struct ResponseTopic<'a> {
        name: Option<Cow<'a, str>> {nullable 6..},
        topic_id: Uuid [6..],
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>> [5..],
    }
}
