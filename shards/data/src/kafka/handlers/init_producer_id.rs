//! InitProducerId: a new id for an idempotent producer. It has 62 random bits, so nothing has to be stored.

use queen_kafka::KafkaError;
use queen_runtime::random;
use queen_wire::kafka::{
    ErrorCode,
    init_producer_id::{Request, Response},
};

use super::{Call, Host};

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response {
    // Some clients send an empty id for none.
    let is_transactional = request.transactional_id.is_some_and(|id| !id.is_empty());
    match if is_transactional { Err(no_transactions(call)) } else { call.authorize() } {
        Ok(()) => Response { producer_id: (random::number() >> 2).cast_signed(), ..Response::default() },
        Err(error) => Response { error_code: error.code, producer_epoch: -1, ..Response::default() },
    }
}

/// Refuses a transactional producer. Clients give up at once on this code, and would retry others for a minute.
pub(super) fn no_transactions(call: Call<'_, impl Host>) -> KafkaError {
    let reason = "This broker does not support transactions: unset transactional.id";
    call.warn("refused a transactional Kafka producer", reason);
    KafkaError::new(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, reason)
}
