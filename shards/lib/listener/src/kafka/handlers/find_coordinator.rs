//! FindCoordinator: the broker that coordinates a consumer group or a transactional id.

use queen_kafka::{KafkaError, cluster::KafkaNode};
use queen_wire::kafka::{
    ErrorCode,
    find_coordinator::{Coordinator, Request, Response},
};

use super::{Call, Host, pacing};

/// The types of keys.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// The first version that asks for several keys.
const BATCHED_VERSION: i16 = 4;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let is_served = match request.key_type {
        GROUP => Ok(()),
        TRANSACTION => call.check_transactions_are_on().await,
        other => Err(KafkaError::new(
            ErrorCode::INVALID_REQUEST,
            format_args!("Key type {other} is not supported: use 0, a consumer group, or 1, a transactional id"),
        )),
    };
    let coordinator = |key: &'a str| match is_served.clone().and_then(|()| Ok(find(call, request.key_type, key)?)) {
        Ok(KafkaNode { id, address }) => Coordinator {
            key: key.into(),
            node_id: id,
            host: address.host.into(),
            port: address.port.into(),
            ..Coordinator::default()
        },
        Err(error) => Coordinator {
            key: key.into(),
            node_id: -1,
            host: "".into(),
            port: -1,
            error_code: error.code,
            error_message: error.message,
        },
    };
    if call.version >= BATCHED_VERSION {
        return Response {
            coordinators: pacing::collect(request.coordinator_keys.iter().copied().map(coordinator)).await,
            ..Response::default()
        };
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = coordinator(request.key);
    Response { error_code, error_message, node_id, host, port, ..Response::default() }
}

fn find(call: Call<'_, impl Host>, key_type: i8, key: &str) -> Result<KafkaNode, ErrorCode> {
    if key_type == TRANSACTION {
        return call.transaction_coordinator(key);
    }
    call.kafka.view().coordinator(key, call.kafka.host.now_ms()).cloned()
}
