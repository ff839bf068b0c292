//! What the requests of transactional producers share: the checks of their id, and their exchange with storage.
//!
//! The coordinator of an id holds no state, so it is no task either. Each request works on the id's row by itself.

use std::time::Duration;

use queen_auth::Resource;
use queen_contracts::Feature;
use queen_kafka::{
    KafkaError,
    cluster::KafkaNode,
    transaction::{self, Accepted, Exchange, Next, TransactionCall, check_id},
};
use queen_model::kafka::transactions::TransactionalId;
use queen_runtime as rt;
use queen_wire::kafka::ErrorCode;

use super::{Call, Host};
use crate::kafka::{
    groups::UNAVAILABLE,
    storage::{Cause, Storage},
};

/// How long a request may take before its client is told to try again. A transaction that is decided ends all the same.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Clients give up at once on this code, and would retry others for a minute.
pub(super) const FORBIDDEN: ErrorCode = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;

const REFUSED: &str = "refused a transactional Kafka producer";

impl<H: Host> Call<'_, H> {
    /// Checks that the store may have transactions.
    pub(super) async fn check_transactions_are_on(self) -> Result<(), KafkaError> {
        match self.kafka.storage().has_transactions(&self.credential()).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(refusal) if refusal.cause == Cause::Forbidden => {
                self.warn(REFUSED, &refusal.message);
                return Err(KafkaError::new(FORBIDDEN, refusal.message));
            }
            Err(refusal) => return Err(self.refused(refusal)),
        }
        let (name, remedy) = (Feature::KafkaTransactions.name(), Feature::KafkaTransactions.remedy());
        self.warn(REFUSED, format_args!("the store feature {name} is off; {remedy}"));
        Err(KafkaError::new(
            FORBIDDEN,
            format_args!("Transactions are off until an operator turns on the feature {name}"),
        ))
    }

    /// The broker that coordinates a transactional id.
    pub(super) fn transaction_coordinator(self, name: &str) -> Result<KafkaNode, ErrorCode> {
        let view = self.kafka.view();
        let is_trusted = view.lease_ms.contains(&self.kafka.host.now_ms());
        is_trusted.then(|| view.cluster.transaction_coordinator(name).clone()).ok_or(UNAVAILABLE)
    }

    /// Checks that this broker is that one. It goes on while it stops, so that the ends that have arrived are stored.
    pub(super) fn check_transaction_coordinator(self, name: &str) -> Result<(), ErrorCode> {
        let is_own = self.transaction_coordinator(name)?.id == self.kafka.config.node.id;
        if is_own { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) }
    }

    /// The transactional id with this name, if the client may use it in this kind of request and transactions are on.
    pub(super) async fn transactional_id(self, name: &str) -> Result<TransactionalId, ErrorCode> {
        self.authorize(Resource::TransactionalId(name)).await.map_err(|error| error.code)?;
        self.check_transactions_are_on().await.map_err(|error| error.code)?;
        check_id(name).map_err(|refusal| self.code_for(refusal))?;
        Ok(TransactionalId { tenant: self.tenant, name: name.into() })
    }

    /// The same, if this broker coordinates it.
    pub(super) async fn own_transactional_id(self, name: &str) -> Result<TransactionalId, ErrorCode> {
        let id = self.transactional_id(name).await?;
        self.check_transaction_coordinator(name).map(|()| id)
    }

    /// Applies a producer's call to the row of its id.
    pub(super) async fn transact(self, id: TransactionalId, call: TransactionCall) -> Result<Accepted, ErrorCode> {
        if let TransactionCall::AddGroup(_, group) | TransactionCall::CheckGroup(_, group) = &call {
            self.require(Resource::Group(group))?;
        }
        let storage = self.storage_for(Resource::TransactionalId(&id.name))?;
        let (credential, mut exchange) = (self.credential(), Exchange::new(id, call, rt::random::number()));
        let exchanged = rt::timeout(EXCHANGE_TIMEOUT, async {
            let mut request = exchange.first_request();
            loop {
                let answer = storage.transact(&credential, request).await;
                match exchange.advance(answer.map_err(|refusal| self.refused(refusal).code)?) {
                    Next::Ask(next) => request = next,
                    Next::Done(result) => return result.map_err(|refusal| self.code_for(refusal)),
                }
            }
        });
        exchanged.await.unwrap_or_else(|| Err(self.code_for(transaction::Refusal::Busy)))
    }

    /// The code for a refusal of the coordinator. The responses have no room for its reason, so that is logged if
    /// somebody has to change a setting.
    pub(super) fn code_for(self, refusal: transaction::Refusal) -> ErrorCode {
        use transaction::Refusal::{InvalidId, InvalidTimeout, TooManyGroups, TooManyOpen, TooManyPartitions};
        match refusal {
            InvalidId | InvalidTimeout { .. } | TooManyPartitions | TooManyGroups => self.warn(REFUSED, refusal),
            TooManyOpen => self.warn("delayed a Kafka transaction", refusal),
            _ => {}
        }
        refusal.code(self.api, self.version)
    }
}
