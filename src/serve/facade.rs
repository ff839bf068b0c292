//! Puts the executors of the facade on their cores, and runs them until the process is told to stop.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use queen_fabric::{memory::MemoryReleaser, placement::Roles};
use queen_facade::{Facade, FacadeConfig, QueenConfig, StagingLimits, run_facade};
use queen_listener::net::tls::Tls;
use queen_runtime::{self as rt, Executor, ExecutorOptions, ReservedPort};

use super::{
    error::ServeError,
    executor_options,
    executors::{SIGN_OF_LIFE_INTERVAL, StopOnDrop, join},
    finish, kafka,
    notify::{Manager, Service},
    roles,
};
use crate::{boot::Exit, checks, facade::Ready, settings::Settings, signals};

/// The files that a client takes: its own connection, and one to Queen.
const FILES_PER_CLIENT: u64 = 2;

const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Serves until the stop flag is set and the requests in flight are finished.
pub fn run(ready: Ready) -> Exit {
    finish(ready.settings.program, serve(ready))
}

fn serve(ready: Ready) -> Result<(), ServeError> {
    let Ready { mut settings, open_files, queen, tls, stop } = ready;
    let available = crate::cores::available().map_err(ServeError::Available)?;
    let roles = Roles::plan_data(&available, settings.cores.data.as_ref())?;
    let roles = roles.with_shards(&available.topology, None, crate::cores::shards_fitting(&settings));
    let executors = roles.data.len();
    fit_connections(&mut settings, open_files, executors)?;
    let reserved = kafka::reserve_ports(&settings)?;
    let config = config(&settings, &reserved, queen, tls);
    kafka::log(&settings, &config.kafka, config.queen.url(), config.queen.has_token(), "queen-kafka starting");
    let (facade, inits) = Facade::new(config, executors);

    let _memory = MemoryReleaser::start().map_err(ServeError::Memory)?;
    rt::confine_helpers(roles.helper_cpus(&available));
    let options = executor_options(&settings, &available, &roles);
    let starting = Arc::new(AtomicUsize::new(executors));
    let manager = Manager::of_this_process();
    let signs: Arc<[AtomicU64]> = (0..executors).map(|_| AtomicU64::new(0)).collect();
    let mut running = Vec::with_capacity(executors);
    for (shard, (init, &cpu)) in inits.into_iter().zip(&roles.data).enumerate() {
        let (end, stop, starting) = (StopOnDrop(stop.clone()), stop.wait(), Arc::clone(&starting));
        let listening = move || {
            if starting.fetch_sub(1, Ordering::AcqRel) == 1 {
                roles::log_driver();
                tracing::info!(executors, "kafka: serving clients");
            }
        };
        let signs = manager.is_some().then(|| Arc::clone(&signs));
        let options = ExecutorOptions { cpu: roles.pin(cpu), ..options };
        let executor = Executor::spawn(&format!("queen-kafka-{shard}"), options, move || async move {
            let _end = end;
            let _signs = signs.map(|signs| rt::spawn_local(give_signs_of_life(signs, shard)));
            let served = run_facade(init, Box::pin(stop), Box::new(listening)).await;
            served.map_err(|source| ServeError::Listen { shard, source })
        });
        running.push(executor.map_err(|error| ServeError::of_executor(error, executors))?);
    }
    if let Some(manager) = manager {
        while starting.load(Ordering::Acquire) > 0 && !signals::block_until_any(&[&stop], START_POLL_INTERVAL) {}
        let stop_time = Duration::from_millis(settings.process.shutdown_grace_ms);
        manager.report(&Serving { address: reserved[0].address(), signs }, &[&stop], stop_time);
    }
    let outcome = join(running);
    // The ports stay reserved until the last listener is gone.
    drop(reserved);
    facade.twin().map_or(outcome, |twin| Err(ServeError::FacadeTwin(twin.to_string())))
}

/// The facade, as its service manager sees it.
struct Serving {
    address: SocketAddr,
    /// When each executor gave its last sign of life, in milliseconds since its start.
    signs: Arc<[AtomicU64]>,
}

impl Service for Serving {
    fn status(&self) -> String {
        format!("Serving on {}", self.address)
    }

    fn progress(&self) -> u64 {
        self.signs.iter().map(|signs| signs.load(Ordering::Relaxed)).min().unwrap_or(0)
    }
}

async fn give_signs_of_life(signs: Arc<[AtomicU64]>, executor: usize) {
    let started = Instant::now();
    loop {
        signs[executor].store(started.elapsed().as_millis() as u64, Ordering::Relaxed);
        rt::sleep(SIGN_OF_LIFE_INTERVAL).await;
    }
}

/// Lowers the number of connections to what the limit of open files allows. Beyond it, those that are served already
/// could not call Queen.
fn fit_connections(settings: &mut Settings, open_files: u64, executors: usize) -> Result<(), ServeError> {
    let files = checks::max_connections(open_files, executors, None)?;
    let (wanted, possible) = (settings.kafka.max_connections, files.div_ceil(FILES_PER_CLIENT));
    if possible < wanted {
        let needed = open_files - files + wanted * FILES_PER_CLIENT;
        tracing::warn!(
            "connections: at most {possible}, because {open_files} open files are too few for QUEEN_KAFKA_MAX_CONNECTIONS={wanted}; `ulimit -n {needed}` allows them all"
        );
        settings.kafka.max_connections = possible;
    }
    Ok(())
}

fn config(settings: &Settings, ports: &[ReservedPort], queen: QueenConfig, tls: Vec<Option<Arc<Tls>>>) -> FacadeConfig {
    FacadeConfig {
        kafka: Arc::new(kafka::listeners(settings, ports, tls, "queen")),
        queen: Arc::new(queen),
        deduplicates: settings.facade.deduplicates,
        staging: StagingLimits {
            transaction_bytes: settings.facade.transaction_bytes,
            transaction_records: settings.facade.transaction_records,
            process_bytes: settings.facade.staged_bytes,
            open: settings.kafka.transactions_open_max,
        },
        max_buffered_bytes: settings.http.max_buffered_bytes,
        max_unsent_bytes: settings.http.max_unsent_bytes,
        shutdown_grace_ms: settings.process.shutdown_grace_ms,
    }
}
