//! What the executors of the facade share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Instant,
};

use queen_fabric::{budget::Pool, port::PortInit};
use queen_kafka::registry::Duplicate;
use queen_listener::{
    kafka::KafkaShared,
    net::{budget::UnsentBudget, requests::Turns},
};

use crate::{
    FacadeConfig,
    shards::{Handover, Shards},
    transactions::StagingBudget,
};

/// The state of the facade that belongs to no single executor.
pub struct Facade {
    pub(crate) config: Arc<FacadeConfig>,
    /// The moment from which all executors count their time.
    pub(crate) boot: Instant,
    pub(crate) kafka: KafkaShared,
    /// The budget for requests, and for what is made from them.
    pub(crate) buffered: Pool,
    pub(crate) unsent: UnsentBudget,
    pub(crate) staging: StagingBudget,
    /// The right to hold a message that is too large for the budgets.
    pub(crate) large_message: Turns,
    is_stopping: AtomicBool,
    has_users: AtomicBool,
    /// The executors that have connections, or may still get some.
    serving: AtomicUsize,
}

/// Everything that an executor of the facade needs to start. It is sent there.
pub struct FacadeInit {
    pub(crate) facade: Arc<Facade>,
    pub(crate) lanes: PortInit<Handover>,
}

impl Facade {
    /// A facade with this many executors, and what each of them starts with.
    #[must_use]
    pub fn new(config: FacadeConfig, executors: usize) -> (Arc<Self>, Vec<FacadeInit>) {
        let facade = Arc::new(Self {
            boot: Instant::now(),
            kafka: KafkaShared::new(&config.kafka),
            buffered: Pool::new(config.max_buffered_bytes),
            unsent: UnsentBudget::new(config.max_unsent_bytes),
            staging: StagingBudget::new(config.staging),
            large_message: Turns::default(),
            is_stopping: AtomicBool::new(false),
            has_users: AtomicBool::new(false),
            serving: AtomicUsize::new(executors),
            config: Arc::new(config),
        });
        let inits = Shards::lanes(executors).into_iter().map(|lanes| FacadeInit { facade: Arc::clone(&facade), lanes });
        (Arc::clone(&facade), inits.collect())
    }

    /// Another live facade with this one's node id. This one stops if there is one.
    #[must_use]
    pub fn twin(&self) -> Option<&Duplicate> {
        self.kafka.duplicate.get()
    }

    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Notes that Queen has users. That is never taken back.
    pub(crate) fn note_users(&self) {
        self.has_users.store(true, Ordering::Release);
    }

    pub(crate) fn has_users(&self) -> bool {
        self.has_users.load(Ordering::Acquire)
    }

    /// Notes that an executor has served its last connection. Each calls it once.
    pub(crate) fn executor_is_drained(&self) {
        self.serving.fetch_sub(1, Ordering::AcqRel);
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.serving.load(Ordering::Acquire) == 0
    }
}
