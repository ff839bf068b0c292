//! DescribeCluster: the brokers.

use queen_wire::kafka::{
    ErrorCode,
    describe_cluster::{Broker, Request, Response},
};

use super::{Call, Host};

/// The kinds of endpoints.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request) -> Response<'_> {
    if request.endpoint_type != BROKERS {
        let error_code = if request.endpoint_type == CONTROLLERS {
            ErrorCode::MISMATCHED_ENDPOINT_TYPE
        } else {
            ErrorCode::UNSUPPORTED_ENDPOINT_TYPE
        };
        let error_message = Some("There are only brokers: use bootstrap.servers".into());
        return Response { error_code, error_message, ..Response::default() };
    }
    let cluster_authorized_operations = call.cluster_operations(request.include_cluster_authorized_operations).await;
    let view = call.kafka.view();
    let brokers = view.cluster.nodes().iter().filter_map(|node| {
        let address = call.client.address_of(node)?;
        Some(Broker {
            broker_id: node.id,
            host: address.host.clone().into(),
            port: address.port.into(),
            ..Broker::default()
        })
    });
    Response {
        cluster_id: call.kafka.config.cluster_id.as_str().into(),
        controller_id: view.leading().controller(),
        brokers: brokers.collect(),
        cluster_authorized_operations,
        ..Response::default()
    }
}
