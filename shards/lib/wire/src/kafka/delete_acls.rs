//! DeleteAcls: deletes access control entries.

use std::borrow::Cow;

pub use super::describe_acls::Request as Filter;
use super::{ErrorCode, schema::messages};

messages! {
    DeleteAcls: Request<'a> => Response<'a>;

    /// The filters that select the entries.
    struct Request<'a> {
        filters: Vec<Filter<'a>>,
    }

    /// The results, in the order of the request.
    struct Response<'a> {
        throttle_time_ms: i32,
        filter_results: Vec<FilterResult<'a>>,
    }

    /// The result for one filter.
    struct FilterResult<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        matching_acls: Vec<MatchingAcl<'a>>,
    }

    /// An entry that the filter selected.
    struct MatchingAcl<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        resource_type: i8,
        resource_name: Cow<'a, str>,
        pattern_type: i8 = 3,
        principal: Cow<'a, str>,
        host: Cow<'a, str>,
        operation: i8,
        permission_type: i8,
    }
}
