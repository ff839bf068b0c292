//! Child processes.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::eventually;

/// A child process that writes its output to a file. It is killed when the value is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    /// The size of the file before this process wrote to it, bytes.
    log_start: usize,
}

impl Process {
    /// Starts a program and appends its output to the file `log`.
    pub fn start(command: &mut Command, log: &Path) -> Self {
        let output = File::options().create(true).append(true).open(log).expect("a file for the output");
        let log_start = output.metadata().expect("its size").len() as usize;
        let errors = output.try_clone().expect("another handle");
        let child = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn();
        let child = child.unwrap_or_else(|error| panic!("cannot start {}: {error}", command.get_program().display()));
        Self { child, log: log.to_owned(), log_start }
    }

    /// Its id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal. After `STOP` it waits until the process stands still: its other threads serve on until one has taken
    /// the signal.
    ///
    /// # Panics
    /// If the process has ended and [`exited`](Self::exited) or [`wait`](Self::wait) has returned its status.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("the process takes signals");
        if signal == Signal::STOP {
            let options =
                WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
            eventually("the stop of a process", || waitid(WaitId::Pid(self.pid()), options).expect("it is a child"));
        }
    }

    /// Whether the process has ended.
    pub fn has_ended(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        // There is an error if its status was taken before.
        !matches!(waitid(WaitId::Pid(self.pid()), options), Ok(None))
    }

    /// Its exit status, if it has ended.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// Waits until the process has ended.
    pub fn wait(&mut self) -> ExitStatus {
        eventually("the end of a process", || self.exited())
    }

    /// The complete lines that the process has written so far.
    pub fn output(&self) -> String {
        lines(&self.log, self.log_start)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Has no effect if it has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The complete lines of a file, from byte `start` on.
pub(crate) fn lines(file: &Path, start: usize) -> String {
    let bytes = fs::read(file).expect("the output of a process");
    let end = bytes.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
    String::from_utf8_lossy(&bytes[start..end.max(start)]).into_owned()
}
