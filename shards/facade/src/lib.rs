//! The facade `queen-kafka`: the Kafka listener in a process of its own, in front of a Queen's public HTTP routes.
//!
//! It runs the connections, handlers and groups of [`kafka`](queen_listener::kafka) on pinned executors, which `run` starts and
//! `host` lends to the listener. A [`Backend`] is the listener's storage on one of them. It keeps nothing on disk.
//!
//! | part | does |
//! |---|---|
//! | `queen` | calls Queen, each time with the token of the connection that the call serves |
//! | `access` | asks Queen whether a token is valid, whose it is, and what it may do |
//! | `topics`, `produce`, `fetch` | map topics to queues, and records to messages |
//! | `keys`, `groups`, `registry` | keep offsets, groups and the cluster's nodes in Queen's keys |
//! | `transactions` | holds the records of open transactions, and commits each in one call |
//! | `shards` | hands work to the executor that owns its state |
//! | `process` | has what the executors share |
//!
//! Its log lines have targets below `queen_data::facade`, by which operators filter them.

mod access;
mod config;
mod fetch;
mod groups;
mod host;
mod keys;
mod process;
mod produce;
mod queen;
mod registry;
mod run;
mod shards;
mod storage;
mod topics;
mod transactions;

use std::{rc::Rc, sync::Arc};

use self::{
    access::Access, groups::Groups, produce::Producers, queen::Queen, registry::Registry, shards::Shards,
    topics::Topics, transactions::Transactions,
};
pub use self::{
    config::{FacadeConfig, StagingLimits},
    process::{Facade, FacadeInit},
    queen::{QueenConfig, QueenConfigError},
    run::run_facade,
};

/// What one executor knows of Queen, and what it is doing there. Each part has private state.
struct Backend {
    config: Arc<FacadeConfig>,
    shards: Shards,
    queen: Queen,
    access: Access,
    topics: Topics,
    producers: Producers,
    groups: Groups,
    registry: Registry,
    transactions: Transactions,
}

impl Backend {
    fn new(config: Arc<FacadeConfig>, shards: Shards) -> Rc<Self> {
        Rc::new(Self {
            queen: Queen::new(Arc::clone(&config.queen)),
            access: Access::default(),
            topics: Topics::default(),
            producers: Producers::new(&config, shards.count()),
            groups: Groups::default(),
            registry: Registry::default(),
            transactions: Transactions::default(),
            config,
            shards,
        })
    }

    /// Whether the credentials of one tenant may have different rights on a topic or a group, as far as is known.
    fn has_users(&self) -> bool {
        self.shards.facade().has_users()
    }
}
