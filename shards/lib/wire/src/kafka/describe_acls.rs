//! DescribeAcls: lists access control entries.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeAcls: Request<'a> => Response<'a>;

    /// A filter, in which null matches everything.
    struct Request<'a> {
        resource_type_filter: i8,
        resource_name_filter: Option<&'a str>,
        pattern_type_filter: i8 = 3,
        principal_filter: Option<&'a str>,
        host_filter: Option<&'a str>,
        operation: i8,
        permission_type: i8,
    }

    /// The entries that match, by resource.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        resources: Vec<Resource<'a>>,
    }

    /// The entries of one resource pattern.
    struct Resource<'a> {
        resource_type: i8,
        resource_name: Cow<'a, str>,
        pattern_type: i8 = 3,
        acls: Vec<Acl<'a>>,
    }

    /// One entry.
    struct Acl<'a> {
        principal: Cow<'a, str>,
        host: Cow<'a, str>,
        operation: i8,
        permission_type: i8,
    }
}
