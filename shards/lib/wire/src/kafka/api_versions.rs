//! ApiVersions: tells a client which requests the broker understands.

use super::{ErrorCode, schema::messages};

messages! {
    ApiVersions: Request<'a> => Response;

    /// The name and version of the client library.
    struct Request<'a> {
        client_software_name: &'a str [3..],
        client_software_version: &'a str [3..],
    }

    /// The APIs that the broker supports.
    struct Response {
        error_code: ErrorCode,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 [1..],
    }

    /// The advertised versions of one API.
    struct ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }
}
