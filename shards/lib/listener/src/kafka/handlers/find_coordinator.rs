//! FindCoordinator: the broker that coordinates a consumer group or a transactional id.

use std::time::{Duration, Instant};

use queen_auth::Resource;
use queen_kafka::KafkaError;
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode,
    find_coordinator::{Coordinator, Request, Response},
};

use super::{Call, Host, pacing};
use crate::kafka::groups::UNAVAILABLE;

/// The types of keys.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// The first version that asks for several keys.
const BATCHED_VERSION: i16 = 4;

/// How long a request waits for the successor of a dead coordinator, and how often it looks. librdkafka would ask again only after
/// a second.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(500);
const SUCCESSOR_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let is_served = match request.key_type {
        GROUP => Ok(()),
        TRANSACTION => call.check_transactions_are_on().await,
        other => Err(KafkaError::new(
            ErrorCode::INVALID_REQUEST,
            format_args!("Key type {other} is not supported: use 0, a consumer group, or 1, a transactional id"),
        )),
    };
    let resource = if request.key_type == TRANSACTION { Resource::TransactionalId } else { Resource::Group };
    let deadline = Instant::now() + SUCCESSOR_WAIT;
    let coordinator = async |key: &'a str| {
        let allowed = call.authorize(resource(key)).await.and_then(|()| is_served.clone());
        let is_dead = |found: Coordinator<'_>| call.kafka.view().suspects.contains(&found.node_id);
        while allowed.is_ok() && find(call, request.key_type, key).is_ok_and(is_dead) && Instant::now() < deadline {
            rt::sleep(SUCCESSOR_INTERVAL).await;
        }
        let found = allowed.and_then(|()| Ok(find(call, request.key_type, key)?));
        let coordinator = found.unwrap_or_else(|error| Coordinator {
            node_id: -1,
            port: -1,
            error_code: error.code,
            error_message: error.message,
            ..Coordinator::default()
        });
        Coordinator { key: key.into(), ..coordinator }
    };
    if call.version < BATCHED_VERSION {
        let Coordinator { node_id, host, port, error_code, error_message, .. } = coordinator(request.key).await;
        return Response { error_code, error_message, node_id, host, port, ..Response::default() };
    }
    call.prepare(request.coordinator_keys.iter().map(|key| resource(key))).await;
    let mut coordinators = Vec::with_capacity(request.coordinator_keys.len());
    for key in &request.coordinator_keys {
        coordinators.push(coordinator(key).await);
        pacing::next_part().await;
    }
    Response { coordinators, ..Response::default() }
}

fn find(call: Call<'_, impl Host>, key_type: i8, key: &str) -> Result<Coordinator<'static>, ErrorCode> {
    let node = match key_type {
        TRANSACTION => call.transaction_coordinator(key)?,
        _ => call.kafka.view().coordinator(key, call.kafka.host.now_ms())?.clone(),
    };
    // A client that dialled a hung coordinator would wait for its own timeout, and miss the next one.
    if call.kafka.view().silent.contains(&node.id) {
        return Err(UNAVAILABLE);
    }
    let address = call.client.address_of(&node).ok_or(UNAVAILABLE)?;
    let (host, port) = (address.host.clone().into(), address.port.into());
    Ok(Coordinator { node_id: node.id, host, port, ..Coordinator::default() })
}
