//! InitProducerId: the id and the epoch of a producer.
//!
//! An idempotent producer gets 62 random bits, so nothing has to be stored. A transactional one gets the next epoch of its
//! transactional id, which fences its predecessor and aborts what that has left open.

use queen_kafka::transaction::TransactionCall;
use queen_model::kafka::transactions::ProducerEpoch;
use queen_runtime::random;
use queen_wire::kafka::{
    ErrorCode,
    init_producer_id::{Request, Response},
};

use super::{Call, Host, transaction::FORBIDDEN};

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response {
    match init(call, request).await {
        Ok(ProducerEpoch { id, epoch }) => {
            Response { producer_id: id.cast_signed(), producer_epoch: epoch.cast_signed(), ..Response::default() }
        }
        Err(error_code) => Response { error_code, producer_epoch: -1, ..Response::default() },
    }
}

async fn init(call: Call<'_, impl Host>, request: Request<'_>) -> Result<ProducerEpoch, ErrorCode> {
    let Request { transactional_id, transaction_timeout_ms, producer_id, producer_epoch } = request;
    // Some clients send an empty id for none.
    let Some(name) = transactional_id.filter(|name| !name.is_empty()) else {
        call.authorize_idempotence().await.map_err(|error| error.code)?;
        return Ok(ProducerEpoch { id: random::number() >> 2, epoch: 0 });
    };
    call.check_roles().map_err(|_| FORBIDDEN)?;
    let id = call.own_transactional_id(name).await?;
    let timeout_max_ms = call.kafka.config.transaction_timeout_max_ms;
    let init = TransactionCall::init(transaction_timeout_ms, producer_id, producer_epoch, timeout_max_ms);
    Ok(call.transact(id, init.map_err(|refusal| call.code_for(refusal))?).await?.producer)
}
