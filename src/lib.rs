//! Queen's two programs: the broker `queen`, and the facade `queen-kafka`. Each runs one pinned executor per core.
//!
//! `boot` reads the settings and checks the machine, as `facade` does for its program, and `memory` fits the budgets to
//! it. `log` and `audit` write what happens. `serve` puts the roles on their cores, and `child` supervises the facade.
//! `auth` sets up the verification of tokens, and `jwks` fetches keys for it. `cli` reads the command line;
//! `mesh_files` reloads peers and secrets; `backup`, `restore`, `tier` and `doctor` are the commands of these names.
//!
//! This is a library so that both programs are compiled once.

mod audit;
mod auth;
mod backup;
mod boot;
mod checks;
mod child;
mod cli;
mod cores;
mod data_dir;
mod doctor;
mod facade;
mod identity;
mod jwks;
mod log;
mod memory;
mod mesh_files;
mod restore;
mod serve;
mod settings;
mod signals;
mod tier;
mod token;

use std::{env, process::ExitCode};

use queen_fabric::memory::Allocator;

use crate::settings::Program;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The program `queen`. It is the facade if it is called as `queen kafka`, or by a link named `queen-kafka`.
pub fn run_queen() -> ExitCode {
    match cli::program(env::args_os()) {
        (Program::Broker, arguments) => boot::run(arguments),
        (Program::Facade, arguments) => facade::run(arguments).into(),
    }
}

/// The program `queen-kafka`.
pub fn run_queen_kafka() -> ExitCode {
    facade::run(env::args_os().skip(1).collect()).into()
}
