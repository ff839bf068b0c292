//! Commands for child processes that never outlive this one.

use std::{path::Path, process::Command};

/// The command for `program`, with an empty environment.
///
/// It uses `setpriv --pdeathsig`, so the kernel kills the process when the thread that started it ends. Start processes
/// on the main thread.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program).current_dir("/").env_clear();
    command
}
