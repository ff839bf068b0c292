//! The transaction of a produce request. Storage checks the producer against the row of its id, at any broker.

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    transaction::{Refusal, check_id},
};
use queen_model::kafka::{batch::RecordBatch, request::PartitionError, transactions::ProduceTransaction};
use queen_wire::kafka::{ErrorCode, produce::Request};

use super::{Call, Host, code_of, pacing};

/// The first version that knows `TRANSACTION_ABORTABLE`, and the first whose batches add their partitions (KIP-890).
const ABORTABLE_VERSION: i16 = 11;
const ADDING_VERSION: i16 = 12;

/// The transaction of a request. Without a transactional batch, its transactional id means nothing.
#[derive(Default)]
pub(super) struct Transaction {
    /// What the batches belong to, or why they are refused. `None` before the first of them.
    found: Option<Box<Result<ProduceTransaction, KafkaError>>>,
    /// Why the client may not write with that id.
    refusal: Option<Box<KafkaError>>,
}

impl Transaction {
    /// Refuses the whole request if it has a transactional batch, and the client may not write with its id.
    pub(super) async fn authorize(&mut self, call: Call<'_, impl Host>, name: &str, request: &Request<'_>) {
        for partition in request.topic_data.iter().flat_map(|topic| &topic.partition_data) {
            if RecordBatch::first(partition.records.unwrap_or_default()).is_some_and(RecordBatch::is_transactional) {
                self.refusal = call.authorize(Resource::TransactionalId(name)).await.err().map(Box::new);
                return;
            }
            pacing::next_part().await;
        }
    }

    /// The error for all batches, if the request was refused.
    pub(super) fn refusal(&self) -> Option<KafkaError> {
        self.refusal.as_deref().cloned()
    }

    /// Checks that the request may have a transactional batch.
    pub(super) async fn admit(&mut self, call: Call<'_, impl Host>, name: &str) -> Result<(), KafkaError> {
        let found = match &self.found {
            Some(found) => found,
            // Boxed, so that the future of every produce request does not grow by it.
            None => self.found.insert(Box::new(Box::pin(find(call, name)).await)),
        };
        found.as_ref().as_ref().map(drop).map_err(KafkaError::clone)
    }

    /// Checks that the client may still write with its id, if a batch was admitted.
    pub(super) async fn authorize_again(&self, call: Call<'_, impl Host>) -> Result<(), KafkaError> {
        let Some(Ok(transaction)) = self.found.as_deref() else { return Ok(()) };
        call.authorize(Resource::TransactionalId(&transaction.id)).await
    }

    /// The transaction, if a batch was admitted to it.
    pub(super) fn take(&mut self) -> Option<ProduceTransaction> {
        self.found.take()?.ok()
    }
}

async fn find(call: Call<'_, impl Host>, name: &str) -> Result<ProduceTransaction, KafkaError> {
    call.check_transactions_are_on().await?;
    check_id(name).map_err(|refusal| KafkaError::new(ErrorCode::INVALID_PRODUCER_ID_MAPPING, refusal))?;
    Ok(ProduceTransaction { id: name.into(), adds_partitions: call.version >= ADDING_VERSION })
}

/// The error for a batch that storage has refused, with a reason if a transaction is the cause.
pub(super) fn explain(call: Call<'_, impl Host>, error: PartitionError, is_transactional: bool) -> KafkaError {
    let code = code_of(error);
    let abortable = if call.version >= ABORTABLE_VERSION { ErrorCode::TRANSACTION_ABORTABLE } else { code };
    match error {
        PartitionError::UnknownTransaction => KafkaError::new(code, Refusal::UnknownProducer),
        PartitionError::OldEpoch if is_transactional => KafkaError::new(code, Refusal::Fenced),
        PartitionError::NotInTransaction if is_transactional => {
            KafkaError::new(abortable, "The partition has not been added to an open transaction")
        }
        PartitionError::NotInTransaction => KafkaError::new(
            code,
            "The producer has an open transaction in the partition, but the batch is not part of it",
        ),
        PartitionError::TransactionFull => KafkaError::new(abortable, Refusal::TooManyPartitions),
        PartitionError::TransactionDoomed => KafkaError::new(abortable, Refusal::Doomed),
        PartitionError::TooLarge if is_transactional => KafkaError::new(
            code,
            "The transaction is too large (QUEEN_KAFKA_TXN_MAX_BYTES, _MAX_RECORDS, _MAX_STAGED_BYTES, 200 partitions); abort it",
        ),
        PartitionError::TransactionBusy => {
            let reason = "Too many transactions are open (QUEEN_KAFKA_TXN_MAX_OPEN), or the last one is still ending";
            call.warn("delayed a Kafka transaction", reason);
            KafkaError::new(code, reason)
        }
        _ => code.into(),
    }
}
