//! DescribeConfigs: reads the settings of topics and brokers.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeConfigs: Request<'a> => Response<'a>;

    /// The resources to describe.
    struct Request<'a> {
        resources: Vec<RequestResource<'a>>,
        include_synonyms: bool,
        include_documentation: bool [3..],
    }

    /// A topic (type 2) or a broker (type 4). Without keys, all of its settings are described.
    struct RequestResource<'a> {
        resource_type: i8,
        resource_name: &'a str,
        configuration_keys: Option<Vec<&'a str>>,
    }

    /// The settings of each resource.
    struct Response<'a> {
        throttle_time_ms: i32,
        results: Vec<ResponseResource<'a>>,
    }

    /// The settings of one resource, or an error.
    struct ResponseResource<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        resource_type: i8,
        resource_name: Cow<'a, str>,
        configs: Vec<Config<'a>>,
    }

    /// A setting and the source of its value.
    struct Config<'a> {
        name: Cow<'a, str>,
        value: Option<Cow<'a, str>>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
        synonyms: Vec<Synonym<'a>>,
        config_type: i8 [3..],
        documentation: Option<Cow<'a, str>> [3..],
    }

    /// One of the places that a setting can take its value from.
    struct Synonym<'a> {
        name: Cow<'a, str>,
        value: Option<Cow<'a, str>>,
        source: i8,
    }
}
