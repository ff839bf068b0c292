//! AlterConfigs: replaces all settings of topics and brokers.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    AlterConfigs: Request<'a> => Response<'a>;

    /// The resources to change.
    struct Request<'a> {
        resources: Vec<RequestResource<'a>>,
        validate_only: bool,
    }

    /// A topic (type 2) or a broker (type 4).
    struct RequestResource<'a> {
        resource_type: i8,
        resource_name: &'a str,
        configs: Vec<Config<'a>>,
    }

    /// A setting and its new value.
    struct Config<'a> {
        name: &'a str,
        value: Option<&'a str>,
    }

    /// The result for each resource.
    struct Response<'a> {
        throttle_time_ms: i32,
        responses: Vec<ResponseResource<'a>>,
    }

    /// The result for one resource.
    struct ResponseResource<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        resource_type: i8,
        resource_name: Cow<'a, str>,
    }
}
