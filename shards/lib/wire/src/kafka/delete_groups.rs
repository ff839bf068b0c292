//! DeleteGroups: deletes empty groups and their offsets.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DeleteGroups: Request<'a> => Response<'a>;

    /// The groups to delete.
    struct Request<'a> {
        groups_names: Vec<&'a str>,
    }

    /// The result for each group.
    struct Response<'a> {
        throttle_time_ms: i32,
        results: Vec<ResponseGroup<'a>>,
    }

    /// The result for one group.
    struct ResponseGroup<'a> {
        group_id: Cow<'a, str>,
        error_code: ErrorCode,
    }
}
