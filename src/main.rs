//! The broker: one binary, one pinned executor per core.
//!
//! `boot` reads the settings and checks the machine, and `memory` fits the budgets to it.
//! `log` and `audit` write what happens. `serve` puts the roles on their cores. `auth` sets up the
//! verification of tokens, and `jwks` fetches keys for it.

mod audit;
mod auth;
mod boot;
mod checks;
mod cli;
mod data_dir;
mod identity;
mod jwks;
mod log;
mod memory;
mod serve;
mod settings;
mod signals;

use std::process::ExitCode;

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    boot::run(serve::run).into()
}
