//! ApiVersions: the requests that this broker serves.

use queen_wire::kafka::{
    Api, ErrorCode,
    api_versions::{ApiVersion, FinalizedFeature, Request, Response, SupportedFeature},
};

use super::{Call, Host, share_group};
use crate::kafka::storage::Storage;

const LOG_TARGET: &str = "queen_data::kafka::handlers::api_versions";

/// The feature by which clients choose the newer protocol for transactions (KIP-890).
///
/// It is listed even while transactions are off. Clients keep this response, and one that has connected before an operator
/// turns them on would stay with the older protocol. Until then, no producer gets far enough to use either.
const TRANSACTION_FEATURE: &str = "transaction.version";
const TRANSACTION_LEVEL: i16 = 2;

/// The features with their levels. The second says that groups may have the type `consumer` (KIP-848).
const FEATURES: [(&str, i16); 2] = [(TRANSACTION_FEATURE, TRANSACTION_LEVEL), ("group.version", 1)];

/// The feature that says that there are share groups (KIP-932).
const SHARE_FEATURE: (&str, i16) = ("share.version", 1);

/// These are only listed by a broker with users. Tools hide their pages for what is not listed.
const NEED_USERS: [Api; 4] = [
    Api::DescribeClientQuotas,
    Api::AlterClientQuotas,
    Api::DescribeUserScramCredentials,
    Api::AlterUserScramCredentials,
];

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response<'static> {
    let (software, version) = (request.client_software_name, request.client_software_version);
    tracing::debug!(target: LOG_TARGET, from = %call.client.address, software, version, "Kafka client connected");
    call.client.producer.note_software(software, version);
    let supported = |(name, level): (&'static str, _)| SupportedFeature {
        name: name.into(),
        min_version: level,
        max_version: level,
    };
    let finalized = |(name, level): (&'static str, _)| FinalizedFeature {
        name: name.into(),
        max_version_level: level,
        min_version_level: level,
    };
    let storage = call.kafka.storage();
    let (has_users, has_shares) = (storage.users().is_some(), storage.may_have_share_groups());
    let is_listed =
        |api: &Api| (has_users || !NEED_USERS.contains(api)) && (has_shares || !share_group::is_needed_for(*api));
    let features = FEATURES.into_iter().chain(has_shares.then_some(SHARE_FEATURE));
    Response {
        api_keys: Api::ALL.iter().copied().filter(is_listed).map(versions).collect(),
        supported_features: features.clone().map(supported).collect(),
        // Clients take the features with the highest epoch, so it has to rise whenever they change.
        finalized_features_epoch: 2 + i64::from(has_shares),
        finalized_features: features.map(finalized).collect(),
        ..Response::default()
    }
}

/// The response to a newer version of this request. The client then asks again with one that is served.
pub(super) fn unsupported() -> Response<'static> {
    Response {
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        api_keys: vec![versions(Api::ApiVersions)],
        ..Response::default()
    }
}

fn versions(api: Api) -> ApiVersion {
    let (min_version, max_version) = api.advertised_versions().into_inner();
    ApiVersion { api_key: api.key(), min_version, max_version }
}
