//! CreateAcls: adds access control entries.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    CreateAcls: Request<'a> => Response<'a>;

    /// The entries to add.
    struct Request<'a> {
        creations: Vec<Creation<'a>>,
    }

    /// One entry.
    struct Creation<'a> {
        resource_type: i8,
        resource_name: &'a str,
        resource_pattern_type: i8 = 3,
        principal: &'a str,
        host: &'a str,
        operation: i8,
        permission_type: i8,
    }

    /// The results, in the order of the request.
    struct Response<'a> {
        throttle_time_ms: i32,
        results: Vec<CreationResult<'a>>,
    }

    /// The result for one entry.
    struct CreationResult<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}
