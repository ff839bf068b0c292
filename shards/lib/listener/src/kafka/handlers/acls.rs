//! DescribeAcls, CreateAcls and DeleteAcls. Rights come from tokens, so these answer as Apache Kafka does without an
//! authorizer. Tools recognize that, and hide their pages for ACLs.

use queen_kafka::KafkaError;
use queen_wire::kafka::{ErrorCode, create_acls, delete_acls, describe_acls};

use super::{Call, Host};

const NO_AUTHORIZER: &str = "No Authorizer is configured.";

fn refusal(call: Call<'_, impl Host>, message: &'static str) -> KafkaError {
    call.authorize().err().unwrap_or(KafkaError { code: ErrorCode::SECURITY_DISABLED, message: Some(message.into()) })
}

pub(super) async fn serve_describe<'a>(
    call: Call<'_, impl Host>,
    _: describe_acls::Request<'a>,
) -> describe_acls::Response<'a> {
    let error = refusal(call, "No Authorizer is configured on the broker");
    describe_acls::Response { error_code: error.code, error_message: error.message, ..Default::default() }
}

pub(super) async fn serve_create<'a>(
    call: Call<'_, impl Host>,
    request: create_acls::Request<'a>,
) -> create_acls::Response<'a> {
    let error = refusal(call, NO_AUTHORIZER);
    let result = create_acls::CreationResult { error_code: error.code, error_message: error.message };
    create_acls::Response { throttle_time_ms: 0, results: vec![result; request.creations.len()] }
}

pub(super) async fn serve_delete<'a>(
    call: Call<'_, impl Host>,
    request: delete_acls::Request<'a>,
) -> delete_acls::Response<'a> {
    let error = refusal(call, NO_AUTHORIZER);
    let result =
        delete_acls::FilterResult { error_code: error.code, error_message: error.message, matching_acls: Vec::new() };
    delete_acls::Response { throttle_time_ms: 0, filter_results: vec![result; request.filters.len()] }
}
