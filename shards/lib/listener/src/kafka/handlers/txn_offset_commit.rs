//! TxnOffsetCommit: stages a group's offsets until their transaction ends.
//!
//! Clients send it to the coordinator of the group, which checks the member and writes. The producer is checked here,
//! because any broker can read the row of its id.

use futures_util::future::join;
use queen_auth::Resource;
use queen_kafka::transaction::{Refusal, TransactionCall, producer_of};
use queen_model::kafka::transactions::{Serial, TransactionalId};
use queen_wire::kafka::{
    ErrorCode,
    offset_commit::{self, ResponsePartition, ResponseTopic},
    txn_offset_commit::{Request, RequestTopic, Response},
};

use super::{
    Call, Host, for_each,
    membership::member,
    offset_commit::{Commit, refuse_accepted},
    pacing,
    transaction::FORBIDDEN,
};
use crate::kafka::groups::{GroupRequest, NOT_STAGED, Stage};

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let id = authorize(call, &request).await;
    call.prepare(request.topics.iter().map(|topic| Resource::Topic(topic.name))).await;
    let copies = for_each(&request.topics, async |RequestTopic { name, partitions }| match &id {
        Ok(_) => call.confirmed_topic(name, partitions.iter().map(|partition| partition.partition_index)).await,
        &Err(code @ (FORBIDDEN | ErrorCode::GROUP_AUTHORIZATION_FAILED)) => Err(code),
        Err(code) => Err(call.authorize(Resource::Topic(name)).await.map_or_else(|error| error.code, |()| *code)),
    });
    let (copies, transaction) = join(copies, async { find_transaction(call, &request, id.clone()?).await }).await;
    let (mut commit, mut topics) = (Commit::default(), Vec::new());
    for (RequestTopic { name, partitions }, copy) in request.topics.iter().zip(copies) {
        pacing::next_part().await;
        let copy = match (&transaction, copy) {
            // As in Kafka, a missing right is reported before the state of the transaction.
            (Ok(_), copy) | (_, copy @ Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED)) => copy,
            (Err(code), _) => Err(*code),
        };
        let partitions = partitions.iter().map(|partition| {
            let offset = offset_commit::RequestPartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                committed_metadata: partition.committed_metadata,
            };
            let added = copy.clone().and_then(|copy| commit.add(&copy.get(), &offset));
            ResponsePartition { partition_index: offset.partition_index, error_code: added.err().unwrap_or_default() }
        });
        topics.push(ResponseTopic { name: (*name).into(), partitions: pacing::collect(partitions).await });
    }
    if let Ok((id, serial)) = transaction
        && let Err(code) = stage(call, &request, id, serial, commit).await
    {
        topics.iter_mut().for_each(|topic| refuse_accepted(topic, code));
    }
    Response { throttle_time_ms: 0, topics }
}

/// The transactional id, if the client may use it and the group, and this broker coordinates the group.
async fn authorize(call: Call<'_, impl Host>, request: &Request<'_>) -> Result<TransactionalId, ErrorCode> {
    let id = call.transactional_id(request.transactional_id).await?;
    call.own_group(request.group_id).await.map(|_| id)
}

/// The producer's open transaction, which has the group. In the newer protocol, this adds it.
async fn find_transaction(
    call: Call<'_, impl Host>,
    request: &Request<'_>,
    id: TransactionalId,
) -> Result<(TransactionalId, Serial), ErrorCode> {
    let (producer, group) = (producer_of(request.producer_id, request.producer_epoch), request.group_id.into());
    let accepted = call.transact(id.clone(), TransactionCall::commit_offsets(producer, group, call.version)).await?;
    Ok((id, accepted.serial))
}

async fn stage(
    call: Call<'_, impl Host>,
    request: &Request<'_>,
    id: TransactionalId,
    serial: Serial,
    commit: Commit,
) -> Result<(), ErrorCode> {
    let staged = commit.send(call, request.group_id, |offsets| GroupRequest::Stage {
        member: member(request.member_id, request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        stage: Stage { id: id.name.clone(), serial, offsets },
    });
    match staged.await {
        // The transaction has ended meanwhile. Its row says whether the producer is fenced.
        Err(NOT_STAGED) => {
            let producer = producer_of(request.producer_id, request.producer_epoch);
            call.transact(id, TransactionCall::CheckGroup(producer, request.group_id.into())).await?;
            Err(call.code_for(Refusal::GroupNotAdded))
        }
        Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE) => Err(call.code_for(Refusal::TooManyOffsets)),
        staged => staged,
    }
}
