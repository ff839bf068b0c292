//! EndTxn: decides a transaction. The response follows its markers and offsets, so the client's next read sees them.

use queen_kafka::transaction::{TransactionCall, producer_of};
use queen_model::kafka::transactions::ProducerEpoch;
use queen_wire::kafka::{
    ErrorCode,
    end_txn::{Request, Response},
};

use super::{Call, Host};

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response {
    match end(call, request).await {
        Ok(ProducerEpoch { id, epoch }) => {
            Response { producer_id: id.cast_signed(), producer_epoch: epoch.cast_signed(), ..Response::default() }
        }
        Err(error_code) => Response { error_code, ..Response::default() },
    }
}

/// Returns the id and the epoch for the producer's next transaction.
async fn end(call: Call<'_, impl Host>, request: Request<'_>) -> Result<ProducerEpoch, ErrorCode> {
    let id = call.own_transactional_id(request.transactional_id).await?;
    let producer = producer_of(request.producer_id, request.producer_epoch);
    Ok(call.transact(id, TransactionCall::end(producer, request.committed, call.version)).await?.producer)
}
