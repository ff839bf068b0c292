//! IncrementalAlterConfigs: changes single settings of topics and brokers.

use super::{alter_configs::ResponseResource, schema::messages};

messages! {
    IncrementalAlterConfigs: Request<'a> => Response<'a>;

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

    /// A change to one setting: set (0), delete (1), append (2) or subtract (3).
    struct Config<'a> {
        name: &'a str,
        config_operation: i8,
        value: Option<&'a str>,
    }

    /// The result for each resource.
    struct Response<'a> {
        throttle_time_ms: i32,
        responses: Vec<ResponseResource<'a>>,
    }
}
