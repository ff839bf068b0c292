//! Boots the process as the facade `queen-kafka`, as `boot` does for the broker.
//!
//! The facade has no data directory and writes no file. It does not call Queen before it serves, so the two may start
//! in any order.

mod parent;

use std::{ffi::OsString, sync::Arc};

use queen_fabric::{
    memory,
    placement::{Available, Roles},
};
use queen_facade::{QueenConfig, QueenConfigError};
use queen_listener::net::tls::Tls;

pub use self::parent::{PARENT_URL_VARIABLE, PARENT_VARIABLE};
use crate::{
    auth,
    boot::{self, BootError, Exit},
    checks,
    cli::{self, Command},
    memory::Limit,
    serve,
    settings::{self, Program, Settings},
    signals::{self, Stop},
};

const PROGRAM: Program = Program::Facade;

/// Everything that the facade needs to serve. All of it is checked.
#[derive(Debug)]
pub struct Ready {
    /// The effective settings.
    pub settings: Settings,
    /// How many files the process may have open; `u64::MAX` is no limit.
    pub open_files: u64,
    /// How Queen is reached.
    pub queen: QueenConfig,
    /// The certificate of each listener, if it speaks TLS; SIGHUP reads them again.
    pub tls: Vec<Option<Arc<Tls>>>,
    /// Set by the first SIGTERM or SIGINT.
    pub stop: Stop,
}

/// Runs what the command line asks for.
pub fn run(arguments: Vec<OsString>) -> Exit {
    let outcome = match cli::parse_for_facade(arguments) {
        Ok(Command::Serve { .. }) => boot_and_serve(),
        Ok(Command::CheckConfig { .. }) => read_settings().map(check_config),
        Ok(Command::Help) => Ok(boot::print(&cli::facade_help())),
        Ok(Command::HelpMarkdown) => Ok(boot::print(&settings::markdown(PROGRAM))),
        Ok(Command::Version) => Ok(boot::print(&cli::version(PROGRAM))),
        Err(wrong) => Ok(boot::refuse(PROGRAM, [wrong])),
    };
    outcome.unwrap_or_else(|exit| exit)
}

fn read_settings() -> Result<Settings, Exit> {
    Settings::of_facade(boot::variable).map_err(|errors| boot::refuse(PROGRAM, errors))
}

fn boot_and_serve() -> Result<Exit, Exit> {
    let is_child = parent::end_with_broker().map_err(|error| {
        boot::print_error(PROGRAM, &error.to_string());
        Exit::Failure
    })?;
    memory::disable_huge_pages();
    let mut settings = read_settings()?;
    settings.facade.is_child = is_child;
    Ok(boot::with_log(settings, prepare, serve::facade::run))
}

fn prepare(mut settings: Settings) -> Result<Ready, BootError> {
    boot::log_start(&mut settings);
    // A broker has said this of the environment that it passes on.
    if !settings.facade.is_child {
        boot::log_odd_variables(PROGRAM);
        auth::warn_of_open_ports(&settings);
    }
    let open_files = checks::raise_open_files();
    checks::driver(settings.cores.driver)?;
    queen_runtime::choose_driver(settings.cores.driver);
    let queen = queen_config(&settings)?;
    let tls = settings.kafka.load_tls()?;
    let certificates = Vec::from_iter(tls.iter().flatten().cloned());
    certificates.iter().for_each(|tls| tls.log_expiry());
    let stop =
        signals::install(move || boot::reload_on_thread(certificates.clone(), None)).map_err(BootError::Signals)?;
    Ok(Ready { settings, open_files, queen, tls, stop })
}

fn queen_config(settings: &Settings) -> Result<QueenConfig, QueenConfigError> {
    let (url, token) = (settings.facade.effective_url(), settings.facade.token.as_ref());
    let is_parent = settings.facade.is_child && boot::variable(PARENT_URL_VARIABLE).as_deref() == Some(url);
    let configure = if is_parent { QueenConfig::of_parent } else { QueenConfig::new };
    let config = configure(url, token.map(settings::Secret::reveal), settings.kafka.forwards_sni_host)?;
    Ok(config.within(Limit::of_this_process(settings).map(|limit| limit.bytes)))
}

/// Checks the files and cores that the settings name, and prints the settings. Queen is not asked.
fn check_config(mut settings: Settings) -> Exit {
    boot::print_warnings(&mut settings);
    let tls = settings.kafka.load_tls().err().map(|error| error.to_string());
    let queen = queen_config(&settings).err().map(|error| error.to_string());
    let plan = Available::of_this_thread().map(|available| Roles::plan_data(&available, settings.cores.data.as_ref()));
    let cores = plan.ok().and_then(Result::err).map(|error| error.to_string());
    let faults: Vec<_> = tls.into_iter().chain(queen).chain(cores).collect();
    if faults.is_empty() { boot::print(&settings::effective(&settings)) } else { boot::refuse(PROGRAM, faults) }
}
