//! DeleteAcls: deletes access control entries.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DeleteAcls: Request<'a> => Response<'a>;

    /// The filters that select the entries.
    struct Request<'a> {
        filters: Vec<Filter<'a>>,
    }

    /// A filter, in which null matches everything.
    struct Filter<'a> {
        resource_type_filter: i8,
        resource_name_filter: Option<&'a str>,
        pattern_type_filter: i8 = 3,
        principal_filter: Option<&'a str>,
        host_filter: Option<&'a str>,
        operation: i8,
        permission_type: i8,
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
