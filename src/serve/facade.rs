//! Puts the executors of the facade on their cores, and runs them until the process is told to stop.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use queen_data::{Facade, FacadeConfig, QueenConfig, StagingLimits, Tls, run_facade};
use queen_fabric::{
    memory::MemoryReleaser,
    placement::{Available, Roles},
};
use queen_runtime::{Executor, ExecutorOptions};

use super::{
    error::ServeError,
    executor_options,
    executors::{StopOnDrop, join},
    finish, kafka,
    port::reserve,
    roles,
};
use crate::{boot::Exit, checks, facade::Ready, settings::Settings};

/// The files that a client takes: its own connection, and one to Queen.
const FILES_PER_CLIENT: u64 = 2;

/// Serves until the stop flag is set and the requests in flight are finished.
pub fn run(ready: Ready) -> Exit {
    finish(ready.settings.program, serve(ready))
}

fn serve(ready: Ready) -> Result<(), ServeError> {
    let Ready { mut settings, open_files, queen, tls, stop } = ready;
    let available = Available::of_this_thread().map_err(ServeError::Available)?;
    let roles = Roles::plan_data(&available, settings.cores.data.as_ref())?;
    let executors = roles.data.len();
    fit_connections(&mut settings, open_files, executors)?;
    let address = settings.kafka.listen.expect("it has a default");
    let reserved =
        reserve(address).map_err(|source| ServeError::OtherPort { setting: "QUEEN_KAFKA_ADDR", address, source })?;
    let config = config(&settings, reserved.address(), queen, tls);
    kafka::log(&settings, &config.kafka, config.queen.url(), config.queen.has_token(), "queen-kafka starting");
    let (facade, inits) = Facade::new(config, executors);

    let _memory = MemoryReleaser::start().map_err(ServeError::Memory)?;
    let options = executor_options(&settings, &available);
    let starting = Arc::new(AtomicUsize::new(executors));
    let mut running = Vec::with_capacity(executors);
    for (shard, (init, &cpu)) in inits.into_iter().zip(&roles.data).enumerate() {
        let (end, stop, starting) = (StopOnDrop(stop.clone()), stop.wait(), Arc::clone(&starting));
        let listening = move || {
            if starting.fetch_sub(1, Ordering::AcqRel) == 1 {
                roles::log_driver();
                tracing::info!(executors, "kafka: serving clients");
            }
        };
        let options = ExecutorOptions { cpu: roles.pin(cpu), ..options };
        let executor = Executor::spawn(&format!("queen-kafka-{shard}"), options, move || async move {
            let _end = end;
            let served = run_facade(init, Box::pin(stop), Box::new(listening)).await;
            served.map_err(|source| ServeError::Listen { shard, source })
        });
        running.push(executor.map_err(|error| ServeError::of_executor(error, executors))?);
    }
    let outcome = join(running);
    // The port stays reserved until the last listener is gone.
    drop(reserved);
    facade.twin().map_or(outcome, |twin| Err(ServeError::FacadeTwin(twin.to_string())))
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

fn config(settings: &Settings, listen: SocketAddr, queen: QueenConfig, tls: Option<Arc<Tls>>) -> FacadeConfig {
    FacadeConfig {
        kafka: Arc::new(kafka::listener(settings, listen, tls, "queen")),
        queen: Arc::new(queen),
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
