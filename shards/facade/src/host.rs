//! Runs the Kafka listener on an executor of the facade: lends it the executor's clock, budgets and lanes, and Queen as
//! its storage.

use std::{cell::RefCell, io, rc::Rc, time::Instant};

use queen_fabric::ShardId;
use queen_ids::TenantId;
use queen_listener::{
    kafka::{GroupAsk, GroupResult, Host, Kafka, KafkaShared},
    net::{budget::UnsentBudget, requests::RequestBudget, timeouts::Timeouts},
};
use queen_runtime::LogLimit;
use queen_wire::kafka::ErrorCode;

use crate::{Backend, access::may_be_of_tenant, storage::HttpStorage};

const LOG_TARGET: &str = "queen_data::facade::host";

/// The size of the buffer into which all connections of an executor read.
const SCRATCH_BYTES: usize = 64 * 1024;

/// The Kafka listener of an executor.
pub(crate) type FacadeKafka = Kafka<FacadeHost>;

/// An executor of the facade as the listener sees it.
pub(crate) struct FacadeHost {
    storage: HttpStorage,
    timeouts: Timeouts,
    scratch: RefCell<Box<[u8]>>,
    accept_warnings: LogLimit,
}

impl FacadeHost {
    pub(crate) fn new(backend: Rc<Backend>) -> Self {
        Self {
            storage: HttpStorage(backend),
            timeouts: Timeouts::default(),
            scratch: RefCell::new(vec![0; SCRATCH_BYTES].into_boxed_slice()),
            accept_warnings: LogLimit::default(),
        }
    }

    pub(crate) fn backend(&self) -> &Rc<Backend> {
        &self.storage.0
    }
}

impl Host for FacadeHost {
    type Storage = HttpStorage;

    fn storage(&self) -> &HttpStorage {
        &self.storage
    }

    fn id(&self) -> ShardId {
        self.backend().shards.id()
    }

    fn shards(&self) -> usize {
        self.backend().shards.count()
    }

    fn shared(&self) -> &KafkaShared {
        &self.backend().shards.facade().kafka
    }

    async fn ask_shard(&self, shard: ShardId, ask: GroupAsk) -> GroupResult {
        let answer = self.backend().shards.hand_over(shard, |kafka| {
            let kafka = Rc::clone(kafka);
            async move { kafka.ask_here(ask).await }
        });
        answer.await.unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
    }

    fn now_ms(&self) -> u64 {
        self.backend().shards.now_ms()
    }

    fn instant(&self, at_ms: u64) -> Instant {
        self.backend().shards.instant(at_ms)
    }

    fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    fn is_stopping(&self) -> bool {
        self.backend().shards.is_stopping()
    }

    /// With SASL, each connection has the tenant of its own token.
    fn is_one_of_many(&self, tenant: TenantId) -> bool {
        self.backend().config.kafka.has_sasl() && may_be_of_tenant(tenant)
    }

    fn requests(&self) -> &Rc<RequestBudget> {
        self.backend().shards.requests()
    }

    fn unsent(&self) -> &UnsentBudget {
        &self.backend().shards.facade().unsent
    }

    fn scratch(&self) -> &RefCell<Box<[u8]>> {
        &self.scratch
    }

    fn accept_failed(&self, error: &io::Error) {
        if self.accept_warnings.admits() {
            tracing::warn!(target: LOG_TARGET, shard = self.id(), %error, "cannot accept connections; trying again");
        }
    }
}
