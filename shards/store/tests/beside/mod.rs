//! Runs the store role on a real executor, beside a test that sends requests over a port as data shards do.

use std::{future::poll_fn, path::Path, time::Duration};

use queen_contracts::store::{Declaration, StoreAnswer, StoreAsk, StoreProtocol};
use queen_fabric::port::{MeshOptions, Port, mesh};
use queen_model::request::Start;
use queen_runtime::{Executor, ExecutorOptions, spawn_local};
use queen_store::{DatabaseConfig, OnEvent, SpoolConfig, Store, StoreConfig, run};
use queen_testing::TIMEOUT;

/// The store's index among the ports.
const STORE: u16 = 1;
const CLIENT: usize = 0;

/// Sends requests to the store.
pub struct StoreClient(Port<StoreProtocol>);

impl StoreClient {
    /// Sends a request that is answered soon.
    pub fn ask(&self, ask: StoreAsk) -> impl Future<Output = StoreAnswer> + use<> {
        let asked = self.0.ask(STORE, ask).expect("a credit");
        async { asked.await.answer }
    }

    /// Sends a request that may stay unanswered.
    pub fn ask_parked(&self, ask: StoreAsk) -> impl Future<Output = StoreAnswer> + use<> {
        let asked = self.0.ask_parked(STORE, ask);
        async { asked.await.answer }
    }

    /// The number of unanswered requests.
    pub fn unanswered(&self) -> usize {
        self.0.counters().unanswered
    }
}

/// Opens a store, runs `test` beside its role, and closes the store. Returns the declarations that it contained at
/// first.
pub fn run_with_store<F: Future<Output = ()> + 'static>(
    config: StoreConfig,
    dir: &Path,
    on_event: OnEvent,
    test: impl FnOnce(StoreClient) -> F + Send + 'static,
) -> Option<Vec<Declaration>> {
    let (store, declarations) = Store::open(config, dir, on_event).expect("it opens");
    let mut ports = mesh::<StoreProtocol>(2, MeshOptions::default());
    let store_port = ports.pop().expect("two ports");
    let client_port = ports.remove(CLIENT);
    let executor = Executor::spawn("store-test", ExecutorOptions::default(), move || async move {
        let client = client_port.open();
        let pump = client.clone();
        let pump = spawn_local(async move {
            loop {
                poll_fn(|cx| pump.poll_incoming(cx)).await;
            }
        });
        let role = spawn_local(run(store, store_port.open(), None));
        test(StoreClient(client)).await;
        pump.cancel().await;
        role.cancel().await;
    });
    executor.expect("an executor").join().expect("the test passes");
    declarations
}

/// The settings of most tests.
pub fn config(database: DatabaseConfig) -> StoreConfig {
    StoreConfig {
        tier: None,
        files: queen_store::FileOptions::DEFAULT,
        keys: queen_model::encryption::KeyRing::default(),
        malformed_key: None,
        requires_encryption: false,
        database,
        spool: SpoolConfig { directory: None, bytes_max: 1 << 20, on_maintenance: true, on_outage: false },
        cache_bytes: 1 << 20,
        spare_bytes: 0,
        requests_max: 1000,
        new_store_features: queen_contracts::Features::NONE,
        transactions_open_max: 1024,
        request_timeout: TIMEOUT,
        answer_bytes_max: 1 << 20,
        refresh_interval_max: Duration::from_secs(1),
        retention_interval: Duration::from_secs(60),
        reconcile_interval: Duration::from_secs(3600),
        has_tenants: false,
        metrics_names_max: 10,
        default_start: Start::New,
        has_job_options: false,
        seed: 1,
    }
}
