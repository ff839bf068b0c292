//! Boots the process from its environment, and turns its end into an exit code.
//!
//! The order is settings, log, machine, data directory, signals. So each step can report what it needs in the best way
//! that is available. `serve` gets a [`Ready`]. The boot of the facade shares the steps that both programs have.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    env,
    ffi::OsString,
    fmt,
    io::{self, Write as _},
    panic::{self, PanicHookInfo},
    process::ExitCode,
    sync::Arc,
    thread,
};

use queen_fabric::{memory, placement::PlacementError};
use queen_facade::QueenConfigError;
use queen_listener::net::tls::{Tls, TlsError};

use crate::{
    audit, auth, backup,
    checks::{self, CheckError},
    child::Binary,
    cli::{self, Invocation, Local, UsageError},
    cores,
    data_dir::{DataDir, DataDirError},
    doctor,
    identity::{self, IdentityError},
    log,
    memory::{check_shards, fit_to_process},
    mesh_files::{self, MeshFiles, MeshUpdates},
    restore, serve,
    settings::{self, KafkaFlag, Program, Settings},
    signals::{self, Stop},
    tier,
};

/// How the process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It stopped because it was told to.
    Clean,
    /// The configuration is wrong; nothing was served.
    Configuration,
    /// Anything else.
    Failure,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Clean => Self::SUCCESS,
            Exit::Failure => Self::FAILURE,
            Exit::Configuration => Self::from(2),
        }
    }
}

/// Everything that `serve` needs. All of it is checked.
#[derive(Debug)]
pub struct Ready {
    /// The effective settings.
    pub settings: Settings,
    /// How many files the process may have open; `u64::MAX` is no limit.
    pub open_files: u64,
    /// The data directory, which is locked.
    pub data_dir: DataDir,
    /// The certificate of the HTTP port, if it speaks TLS; SIGHUP reads it again.
    pub tls: Option<Arc<Tls>>,
    /// The same for each Kafka listener.
    pub kafka_tls: Vec<Option<Arc<Tls>>>,
    /// This broker's id in its cluster.
    pub server_id: String,
    /// The mesh's peers and secrets, as SIGHUP reads them again.
    pub mesh_updates: MeshUpdates,
    /// Set by the first SIGTERM or SIGINT.
    pub stop: Stop,
}

/// Why the process cannot serve.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The machine does not meet a requirement.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// This broker has no server id.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate or its key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The facade cannot call Queen as its settings say.
    #[error(transparent)]
    Queen(#[from] QueenConfigError),
    /// The file of the audit log cannot be written to.
    #[error("QUEEN_AUDIT_LOG={path:?} cannot be written to: {source}")]
    Audit {
        /// The file.
        path: String,
        /// Why not.
        source: io::Error,
    },
    /// The signal handlers cannot be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(#[source] io::Error),
}

impl BootError {
    /// How the process ends because of it.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            // It may pass, so a service manager should try again.
            Self::DataDir(DataDirError::Unusable { source, .. })
            | Self::Identity(IdentityError::Unusable { source, .. })
                if queen_store::disk::is_out_of_space(source) =>
            {
                Exit::Failure
            }
            Self::DataDir(_) | Self::Identity(_) | Self::Tls(_) | Self::Queen(_) | Self::Audit { .. } => {
                Exit::Configuration
            }
            Self::Check(_) | Self::Signals(_) => Exit::Failure,
        }
    }
}

/// Runs what the command line asks of `queen`.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    match cli::parse(arguments) {
        Ok(Invocation::Flags(command)) => run_broker(command).into(),
        Ok(Invocation::Local(command)) => run_local(&command),
        // These read none of the broker's settings, so a wrong one cannot stop them.
        Ok(Invocation::Operator(matches)) => queen_operator::run(&matches),
        Ok(Invocation::Help(text)) => print(&text).into(),
        Err(UsageError::Check(wrong)) => queen_operator::refuse_check(&wrong),
        Err(wrong) => refuse(Program::Broker, [wrong]).into(),
    }
}

fn run_broker(command: cli::Command) -> Exit {
    let outcome = match command {
        cli::Command::Serve { kafka } => {
            memory::disable_huge_pages();
            read_settings(kafka.as_ref()).map(|settings| with_log(settings, prepare, serve::run))
        }
        cli::Command::CheckConfig { kafka } => read_settings(kafka.as_ref()).map(check_config),
        cli::Command::Help => Ok(print(&cli::help())),
        cli::Command::HelpMarkdown => Ok(print(&settings::markdown(Program::Broker))),
        cli::Command::Version => Ok(print(&cli::version(Program::Broker))),
    };
    outcome.unwrap_or_else(|exit| exit)
}

fn run_local(command: &Local) -> ExitCode {
    let outcome = match command {
        Local::Backup(args) => read_settings(None).map(|settings| backup::run(&settings, args)),
        Local::Restore(args) => read_settings(None).map(|settings| restore::run(&settings, args)),
        Local::Tier(args) => read_settings(None).map(|settings| tier::run(&settings, args)),
        Local::Doctor(args) => read_settings(None).map(|settings| doctor::run(&settings, args)),
        Local::Token(args) => read_settings(None).map(|settings| crate::token::run(&settings, args)),
        Local::Completions { shell } => Ok(print(&shell.completions(cli::tree())).into()),
        Local::Man => Ok(print(&cli::manual()).into()),
    };
    outcome.unwrap_or_else(ExitCode::from)
}

/// Starts the log, prepares the process and serves.
pub fn with_log<R>(settings: Settings, prepare: fn(Settings) -> Result<R, BootError>, serve: fn(R) -> Exit) -> Exit {
    let program = settings.program;
    let audit = log::start(&settings.log, settings.facade.is_child)
        .map_err(|source| BootError::Audit { path: settings.log.audit_file.clone().unwrap_or_default(), source });
    panic::set_hook(Box::new(move |info| exit_at_panic(program, info)));
    let exit = match audit.and_then(|()| prepare(settings)) {
        Ok(ready) => serve(ready),
        Err(error) => {
            log_fatal(program, &error);
            error.exit()
        }
    };
    log::finish();
    exit
}

/// Says why the process ends, even if the log's filter lets no error through.
pub fn log_fatal(program: Program, error: &dyn fmt::Display) {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{error}");
    } else {
        print_error(program, &error.to_string());
    }
}

/// The value of an environment variable.
pub fn variable(name: &str) -> Option<String> {
    env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

fn read_settings(kafka: Option<&KafkaFlag>) -> Result<Settings, Exit> {
    let settings = kafka.map_or_else(|| Settings::from_env(variable), |flag| flag.settings(variable));
    settings.map_err(|errors| refuse(Program::Broker, errors))
}

/// Reports what is wrong with the configuration. It goes to stderr as plain text, because how to log is a setting itself.
pub fn refuse(program: Program, faults: impl IntoIterator<Item = impl fmt::Display>) -> Exit {
    for fault in faults {
        print_error(program, &fault.to_string());
    }
    Exit::Configuration
}

fn check_config(mut settings: Settings) -> Exit {
    print_warnings(&mut settings);
    match check_machine(&settings) {
        Exit::Clean => print(&settings::effective(&settings)),
        wrong => wrong,
    }
}

/// Fits the budgets to the process, and prints the warnings that a boot would log.
pub fn print_warnings(settings: &mut Settings) {
    let (budgets, key) = (fit_to_process(settings).warning(), settings.encryption.warning());
    let typed = [unknown_name_warnings(), settings::reading_warnings(settings.program, variable)].concat();
    for warning in budgets
        .iter()
        .chain(&key)
        .chain(&env_file_warnings(settings.program))
        .chain(&typed)
        .chain(&settings.file_warnings)
        .chain(&settings.kafka.overridden)
    {
        print_error(settings.program, &format!("warning: {warning}"));
    }
    for warning in settings::ineffective_settings(settings, variable) {
        print_error(settings.program, &format!("warning: {warning}"));
    }
}

fn env_file_warnings(program: Program) -> Vec<String> {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    settings::env_file_warnings(program, env::vars_os().map(|(name, value)| (text(name), text(value))))
}

/// Fits the budgets to the process, and logs them with its version and its settings.
pub fn log_start(settings: &mut Settings) {
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        commit = option_env!("QUEEN_COMMIT"),
        pid = std::process::id(),
        runtime = %queen_runtime::RUNTIME,
        "{} starts",
        settings.program
    );
    let budgets = fit_to_process(settings);
    tracing::info!("{budgets}");
    if let Some(warning) = budgets.warning() {
        tracing::warn!("{warning}");
    }
    for (name, value) in settings::non_default(settings) {
        tracing::info!("setting {name}={value}");
    }
    // A broker has said this for its child.
    if !settings.facade.is_child {
        settings::ineffective_settings(settings, variable).iter().for_each(|warning| tracing::warn!("{warning}"));
    }
    for warning in settings::reading_warnings(settings.program, variable).iter().chain(&settings.file_warnings) {
        tracing::warn!("{warning}");
    }
}

/// Warns of variables that look like a mistake.
pub fn log_odd_variables(program: Program) {
    for warning in unknown_name_warnings().into_iter().chain(env_file_warnings(program)) {
        tracing::warn!("{warning}");
    }
}

fn unknown_name_warnings() -> Vec<String> {
    let unknown = settings::unknown_names(env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()));
    let warnings = unknown.into_iter().map(|unknown| match unknown.nearest {
        Some(nearest) => format!("unknown setting {}; did you mean {nearest}?", unknown.name),
        None => format!("unknown setting {}; --help lists all settings", unknown.name),
    });
    warnings.collect()
}

fn prepare(mut settings: Settings) -> Result<Ready, BootError> {
    log_start(&mut settings);
    log_odd_variables(Program::Broker);
    auth::warn_of_open_ports(&settings);
    for warning in &settings.kafka.overridden {
        tracing::warn!("{warning}");
    }
    for warning in &settings.kafka.warnings {
        tracing::warn!("ignoring a setting while QUEEN_KAFKA is off: {warning}");
    }
    if settings.http.tenancy_header && !auth::needs_credentials(&settings) {
        tracing::warn!(
            "QUEEN_TENANCY_HEADER is set without JWT_ENABLED or QUEEN_USERS: anyone who reaches the port can act for any tenant and use /api/v1/system; let only a proxy reach it"
        );
    }
    let open_files = checks::raise_open_files();
    checks::driver(settings.cores.driver)?;
    queen_runtime::choose_driver(settings.cores.driver);
    let data_dir = DataDir::open(&settings.process.data_dir)?;
    let server_id = identity::server_id(settings.mesh.server_id.as_deref(), data_dir.path())?;
    let (tls, mut kafka_tls) = (settings.listen.load_tls()?, settings.kafka.load_tls()?);
    // Those of a child are only checked. The child reads them itself.
    kafka_tls.retain(|_| settings.kafka.enabled);
    let certificates: Vec<_> = tls.iter().chain(kafka_tls.iter().flatten()).cloned().collect();
    certificates.iter().for_each(|tls| tls.log_expiry());
    let (mesh_files, mesh_updates) = mesh_files::open(&settings.mesh);
    let hang_up = move || {
        audit::reopen();
        reload_on_thread(certificates.clone(), mesh_files.clone());
    };
    cores::move_to_helpers(&settings);
    let stop = signals::install(hang_up).map_err(BootError::Signals)?;
    Ok(Ready { settings, open_files, data_dir, tls, kafka_tls, server_id, mesh_updates, stop })
}

/// Checks the files and cores that the settings name, as far as that is possible without serving.
fn check_machine(settings: &Settings) -> Exit {
    let tls = settings.listen.load_tls().and_then(|_| settings.kafka.load_tls()).err().map(|error| error.to_string());
    let key = auth::verifier(&settings.jwt).err().map(|error| error.to_string());
    let cores = placement(settings).err().map(|error| error.to_string());
    let child = Binary::find(settings).err().map(|error| error.to_string());
    let faults: Vec<_> =
        tls.into_iter().chain(key).chain(cores).chain(check_shards(settings).err()).chain(child).collect();
    if faults.is_empty() { Exit::Clean } else { refuse(Program::Broker, faults) }
}

/// Checks that the roles can be placed on the available cores.
fn placement(settings: &Settings) -> Result<(), PlacementError> {
    // If the cores cannot be read, the settings are not at fault. The error is reported when the broker is to serve.
    let Ok(available) = cores::available() else { return Ok(()) };
    cores::roles(settings, &available).map(drop)
}

/// Reloads the certificates and the mesh's files at SIGHUP. Other settings are only read at boot.
///
/// It runs on a thread of its own, because reading a file may take for ever, and the next signal may be one to stop.
pub fn reload_on_thread(certificates: Vec<Arc<Tls>>, mesh: Option<Arc<MeshFiles>>) {
    let started =
        thread::Builder::new().name("queen-reload".into()).spawn(move || reload(&certificates, mesh.as_deref()));
    if let Err(error) = started {
        tracing::error!("SIGHUP: reload failed: cannot start a thread: {error}");
    }
}

fn reload(certificates: &[Arc<Tls>], mesh: Option<&MeshFiles>) {
    if certificates.is_empty() && mesh.is_none() {
        tracing::info!("SIGHUP: nothing to reload; settings are only read at boot");
    }
    for tls in certificates {
        match tls.reload().inspect(|()| tls.log_expiry()) {
            Ok(()) => tracing::info!("SIGHUP: reloaded the certificate and its key for new connections"),
            Err(error) => {
                tracing::error!("SIGHUP: kept the old certificate, because the new one cannot be used: {error}")
            }
        }
    }
    if let Some(mesh) = mesh {
        mesh.reload();
    }
}

/// A panic in any thread ends the process. Otherwise the queues of a dead shard would not be served, and the other
/// shards would wait for answers that never come.
fn exit_at_panic(program: Program, info: &PanicHookInfo<'_>) {
    if let Some(queen_store::disk::DiskFailure(reason)) = info.payload().downcast_ref() {
        log_fatal(program, reason);
        log::finish();
        signal_hook::low_level::exit(1);
    }
    log::finish();
    let thread = thread::current();
    let name = thread.name().unwrap_or("unnamed");
    print_error(program, &format!("{info} (thread {name}); this is a bug, and the process ends"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_error(program, &backtrace.to_string());
    }
    signal_hook::low_level::exit(1);
}

/// Writes to stdout. A reader that has gone away is no failure.
pub fn print(text: &str) -> Exit {
    match io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Exit::Failure,
        _ => Exit::Clean,
    }
}

/// Writes a line to stderr, bypassing the log. If that fails, there is no way left to report it.
pub fn print_error(program: Program, text: &str) {
    let _ = writeln!(io::stderr().lock(), "{program}: {text}");
}
