//! ListConfigResources (key 74): the names of what has configs.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    ListConfigResources: Request => Response<'a>;

    /// The types to list, or none for all. Version 0 only asks for subscriptions to client metrics.
    struct Request {
        resource_types: Vec<i8> [1..],
    }

    /// The resources of these types.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        config_resources: Vec<ConfigResource<'a>>,
    }

    /// One resource.
    struct ConfigResource<'a> {
        resource_name: Cow<'a, str>,
        resource_type: i8 [1..] = 16,
    }
}
