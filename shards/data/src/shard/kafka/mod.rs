//! Runs the Kafka listener on a data shard: lends it the shard's clock, budgets and lanes, and in [`storage`] the store
//! role.

mod group_configs;
mod others;
mod storage;
mod tokens;

use std::{cell::RefCell, collections::HashMap, io, rc::Rc, time::Instant};

use queen_ephemeral::Millis;
use queen_fabric::{ShardId, port::Ticket};
use queen_ids::TenantId;
use queen_listener::{
    kafka::{GroupAsk, GroupResult, Host, Kafka, KafkaPort, KafkaShared},
    net::{budget::UnsentBudget, requests::RequestBudget, tenant::ConnectionTenant, timeouts::Timeouts},
    slow::SlowRequests,
};
use queen_runtime::{self as rt, Task};
use queen_wire::kafka::ErrorCode;

use self::storage::StoreRole;
use crate::shard::health::Phase;
use crate::shard::{
    Shard,
    protocol::{Answer, Ask},
};

/// The Kafka listener of a data shard.
pub(crate) type ShardKafka = Kafka<ShardHost>;

/// A data shard as the listener sees it.
pub(crate) struct ShardHost {
    shard: Rc<Shard>,
    storage: StoreRole,
    /// The tasks that serve the group requests of other shards.
    forwarded: RefCell<HashMap<Ticket, Task<()>>>,
}

/// The shard's listener. `None` if the node does not serve Kafka's clients.
pub(crate) fn on_shard(shard: &Rc<Shard>) -> Option<Rc<ShardKafka>> {
    let config = shard.node.config.kafka.clone()?;
    let host =
        ShardHost { shard: Rc::clone(shard), storage: StoreRole::new(Rc::clone(shard)), forwarded: RefCell::default() };
    Some(Kafka::new(host, config))
}

/// Starts to accept connections. Unlike [`open`](Kafka::open) it is not generic, so the listener is compiled in
/// this crate and not in the one that runs the shard.
pub(crate) fn open_port(kafka: &Rc<ShardKafka>) -> io::Result<KafkaPort<ShardHost>> {
    kafka.open()
}

/// Serves a request of another shard.
pub(crate) fn serve_forwarded(kafka: &Rc<ShardKafka>, ticket: Ticket, ask: GroupAsk) {
    let serving = Rc::clone(kafka);
    let task = rt::spawn_local(async move {
        let result = serving.ask_here(ask).await;
        serving.host().answer_forwarded(ticket, result);
    });
    kafka.host().forwarded.borrow_mut().insert(ticket, task);
}

/// Ends a request of another shard whose client is gone, if it is one of these.
pub(crate) fn cancel_forwarded(kafka: &ShardKafka, ticket: Ticket) {
    kafka.host().answer_forwarded(ticket, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
}

impl ShardHost {
    fn answer_forwarded(&self, ticket: Ticket, result: GroupResult) {
        let task = self.forwarded.borrow_mut().remove(&ticket);
        if task.is_some() {
            self.shard.lanes.answer(ticket, Answer::KafkaGroup(Box::new(result)));
        }
    }
}

impl Host for ShardHost {
    type Storage = StoreRole;

    fn storage(&self) -> &StoreRole {
        &self.storage
    }

    fn id(&self) -> ShardId {
        self.shard.id()
    }

    fn shards(&self) -> usize {
        self.shard.lanes.shards()
    }

    fn shared(&self) -> &KafkaShared {
        self.shard.node.kafka.as_ref().expect("the node serves Kafka's clients")
    }

    async fn ask_shard(&self, shard: ShardId, ask: GroupAsk) -> GroupResult {
        match self.shard.lanes.ask_parked(shard, Ask::KafkaGroup(Box::new(ask))).await.answer {
            Answer::KafkaGroup(result) => *result,
            _ => unreachable!("the answer matches the request"),
        }
    }

    fn now_ms(&self) -> Millis {
        self.shard.now_ms()
    }

    fn instant(&self, at_ms: Millis) -> Instant {
        self.shard.clock.instant(at_ms)
    }

    fn timeouts(&self) -> &Timeouts {
        &self.shard.timeouts
    }

    fn is_stopping(&self) -> bool {
        self.shard.node.is_stopping()
    }

    fn will_stop(&self) -> bool {
        self.shard.node.phase() == Phase::Stopping
    }

    fn refuses_clients(&self) -> bool {
        self.shard.node.refuses_clients()
    }

    fn epoch(&self) -> Option<u64> {
        Some(self.shard.node.boot_epoch)
    }

    fn peer_epochs(&self) -> Vec<u64> {
        others::heard(&self.shard).iter().map(|member| member.epoch).collect()
    }

    fn dead_epochs(&self) -> Vec<u64> {
        self.shard.mesh.members().as_ref().map(|members| members.dead_epochs.clone()).unwrap_or_default()
    }

    async fn until_peers_change(&self) {
        self.shard.changes.until_members_change().await;
    }

    async fn is_cut_off(&self) -> bool {
        !self.shard.node.is_store_connected() && others::any_has_store(&self.shard).await
    }

    fn is_one_of_many(&self, _: TenantId) -> bool {
        self.shard.node.config.tenancy_header
    }

    fn can_spare(&self, stream: &rt::TcpStream) -> bool {
        self.shard.can_spare(stream)
    }

    fn admits(&self, connection: &ConnectionTenant, tenant: TenantId) -> bool {
        self.shard.count_connection(connection, tenant).is_ok()
    }

    fn requests(&self) -> &Rc<RequestBudget> {
        &self.shard.requests
    }

    fn unsent(&self) -> &UnsentBudget {
        &self.shard.node.unsent
    }

    fn scratch(&self) -> &RefCell<Box<[u8]>> {
        &self.shard.scratch
    }

    fn slow_requests(&self) -> Option<&SlowRequests> {
        Some(&self.shard.slow)
    }

    fn accept_failed(&self, error: &io::Error) {
        self.shard.accept_failed(error);
    }
}
