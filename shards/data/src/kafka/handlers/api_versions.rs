//! ApiVersions: the requests that this broker serves.

use queen_wire::kafka::{
    Api, ErrorCode,
    api_versions::{ApiVersion, Request, Response},
};

use super::{Call, Host};

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response {
    let (software, version) = (request.client_software_name, request.client_software_version);
    tracing::debug!(from = %call.client.address, software, version, "Kafka client connected");
    Response { api_keys: Api::ALL.iter().copied().map(versions).collect(), ..Response::default() }
}

/// The response to a newer version of this request. The client then asks again with one that is served.
pub(super) fn unsupported() -> Response {
    Response {
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        api_keys: vec![versions(Api::ApiVersions)],
        throttle_time_ms: 0,
    }
}

fn versions(api: Api) -> ApiVersion {
    let (min_version, max_version) = api.advertised_versions().into_inner();
    ApiVersion { api_key: api.key(), min_version, max_version }
}
