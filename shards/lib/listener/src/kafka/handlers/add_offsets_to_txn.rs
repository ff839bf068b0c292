//! AddOffsetsToTxn: writes a consumer group to the row of a transaction.

use queen_kafka::transaction::{TransactionCall, producer_of};
use queen_wire::kafka::{
    ErrorCode,
    add_offsets_to_txn::{Request, Response},
};

use super::{Call, Host};

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Response {
    Response { throttle_time_ms: 0, error_code: add(call, request).await.err().unwrap_or_default() }
}

async fn add(call: Call<'_, impl Host>, request: Request<'_>) -> Result<(), ErrorCode> {
    let id = call.own_transactional_id(request.transactional_id).await?;
    let (producer, group) =
        (producer_of(request.producer_id, request.producer_epoch), call.group(request.group_id).await?);
    call.transact(id, TransactionCall::AddGroup(producer, group.name)).await.map(drop)
}
