//! ApiVersions: tells a client which requests the broker understands.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    ApiVersions: Request<'a> => Response<'a>;

    /// The name and version of the client library.
    struct Request<'a> {
        client_software_name: &'a str [3..],
        client_software_version: &'a str [3..],
    }

    /// The APIs that the broker supports, and its features (KIP-584).
    struct Response<'a> {
        error_code: ErrorCode,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 [1..],
    }
    tagged { 0 => supported_features: Vec<SupportedFeature<'a>> }
    tagged { 1 => finalized_features_epoch: i64 = -1 }
    tagged { 2 => finalized_features: Vec<FinalizedFeature<'a>> }

    /// The advertised versions of one API.
    struct ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }

    /// The levels of a feature that the broker can work with.
    struct SupportedFeature<'a> {
        name: Cow<'a, str>,
        min_version: i16,
        max_version: i16,
    }

    /// The levels of a feature that clients may use.
    struct FinalizedFeature<'a> {
        name: Cow<'a, str>,
        max_version_level: i16,
        min_version_level: i16,
    }
}
