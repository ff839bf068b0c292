//! The broker under test. It keeps its port over all restarts.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use queen_testing::{Process, eventually, free_port};

use crate::{RunError, bodies, process::command};

/// A broker with its own directory.
pub struct Broker {
    running: queen_testing::Broker,
    directory: PathBuf,
    settings: Vec<(String, String)>,
}

impl Broker {
    /// Starts a broker and waits until it is healthy. It keeps its log in `directory`, and its queues too unless the
    /// `extra` settings name another store.
    pub fn start(program: &Path, directory: &Path, extra: Vec<(String, String)>) -> Result<Self, RunError> {
        fs::create_dir_all(directory).map_err(|error| RunError(error.to_string()))?;
        let mut settings = vec![("PORT".to_owned(), free_port().to_string())];
        settings.extend(bodies::SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        settings.extend(extra);
        let running = start(program, directory, &settings)?;
        Ok(Self { running, directory: directory.to_owned(), settings })
    }

    /// The address it listens on. Restarts do not change it.
    pub fn address(&self) -> SocketAddr {
        self.running.address()
    }

    /// Kills the broker so that it cannot clean up, and restarts it.
    pub fn kill_and_start(&mut self) {
        self.check_running();
        self.running.kill9();
        self.running.start_again();
    }

    /// Stops the broker with SIGTERM and starts `program` in its place, with the same files and port.
    pub fn replace(&mut self, program: &Path) -> Result<(), RunError> {
        self.check_running();
        let status = self.running.sigterm();
        assert!(status.success(), "the broker did not stop cleanly: {status}");
        self.running = start(program, &self.directory, &self.settings)?;
        Ok(())
    }

    /// Stops the broker, starts `program` in its place, and returns what that has logged when it fails. Then the broker
    /// starts again.
    pub fn fail_to_replace(&mut self, program: &Path) -> Result<String, RunError> {
        self.check_running();
        self.running.sigterm();
        let mut command = command(&canonical(program)?);
        command.envs(self.settings.iter().cloned()).env("QUEEN_DATA_DIR", &self.directory);
        let mut process =
            Process::start(command.env("QUEEN_BIND_ADDR", "127.0.0.1"), &self.directory.join("refused.log"));
        let has_failed = eventually("the other program to end or to listen", || match process.exited() {
            Some(status) => Some(!status.success()),
            None => process.output().contains("listening on").then_some(false),
        });
        if !has_failed {
            return Err(RunError(format!("{} has started: {}", program.display(), process.output())));
        }
        self.running.start_again();
        Ok(process.output())
    }

    /// Adds a setting for the next [replacement](Self::replace).
    pub fn set(&mut self, name: &str, value: &str) {
        self.settings.push((name.to_owned(), value.to_owned()));
    }

    /// Everything it has logged since its first start.
    pub fn output(&self) -> String {
        self.running.log()
    }

    /// Panics if the broker has exited.
    pub fn check_running(&mut self) {
        let exit = self.running.exited();
        assert!(exit.is_none(), "the broker exited unexpectedly: {exit:?}");
    }
}

/// Starts a broker and waits until it is healthy.
fn start(program: &Path, directory: &Path, settings: &[(String, String)]) -> Result<queen_testing::Broker, RunError> {
    let settings = settings.iter().map(|(name, value)| (name, value));
    let broker = queen_testing::Broker::start(command(&canonical(program)?), directory, settings);
    broker.wait_until_healthy();
    Ok(broker)
}

fn canonical(program: &Path) -> Result<PathBuf, RunError> {
    fs::canonicalize(program).map_err(|error| RunError(format!("{}: {error}", program.display())))
}
