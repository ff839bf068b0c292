//! Ties the life of a facade to that of the broker that has started it, however the broker ends.

use std::{env, io, thread};

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    process::{Pid, PidfdFlags, Signal, getppid, pidfd_open, set_parent_process_death_signal},
};

/// The variable in which a broker tells its child its own process id.
pub const PARENT_VARIABLE: &str = "QUEEN_KAFKA_PARENT_PID";

/// The variable in which it repeats `QUEEN_URL`, if that is its own listener.
pub const PARENT_URL_VARIABLE: &str = "QUEEN_KAFKA_PARENT_URL";

/// Why a child cannot go on.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParentError {
    #[error("{PARENT_VARIABLE} must be unset: a broker sets it for its child, to its own process id")]
    NoPid,
    #[error("the broker that started this facade, process {0}, has ended")]
    Gone(Pid),
    #[error("cannot tie this facade to the broker that started it: {0}")]
    Watch(#[from] io::Error),
}

/// Has this process killed when its broker ends. Returns whether it has one. Call it on the main thread.
pub(super) fn end_with_broker() -> Result<bool, ParentError> {
    let Some(text) = env::var(PARENT_VARIABLE).ok().filter(|text| !text.trim().is_empty()) else { return Ok(false) };
    let broker = text.parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw).ok_or(ParentError::NoPid)?;
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)?;
    // Either the broker has ended before the signal was set, or QUEEN_KAFKA_BIN is a script that stands between them.
    if getppid() != Some(broker) {
        watch(broker)?;
        // Such a script ends at SIGTERM, while this process still has to stop in order.
        set_parent_process_death_signal(None).map_err(io::Error::from)?;
    }
    Ok(true)
}

/// Starts a thread that ends this process when another one has ended.
fn watch(broker: Pid) -> Result<(), ParentError> {
    let process = pidfd_open(broker, PidfdFlags::empty()).map_err(|error| match error {
        Errno::SRCH => ParentError::Gone(broker),
        error => ParentError::Watch(error.into()),
    })?;
    thread::Builder::new().name("queen-parent".into()).spawn(move || {
        while poll(&mut [PollFd::new(&process, PollFlags::IN)], None) == Err(Errno::INTR) {}
        signal_hook::low_level::exit(1);
    })?;
    Ok(())
}
