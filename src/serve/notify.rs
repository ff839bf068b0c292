//! Tells a service manager how the process is doing, by systemd's protocol: sd_notify(3).
//!
//! The main thread does this while the executors serve, so none of them ever waits for the manager. Without
//! `NOTIFY_SOCKET` nothing here runs.

use std::{
    env,
    ffi::OsStr,
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    process,
    time::Duration,
};

use crate::signals::{self, Stop};

/// What a service manager sets for the process that it has started, and for no other.
pub const VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];

/// How long a message waits for a manager that does not read.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the status and the progress are looked at.
const INTERVAL: Duration = Duration::from_millis(500);

/// What a stop may take beyond the times in the settings, to close the store and the log.
const STOP_MARGIN: Duration = Duration::from_secs(15);

/// The program that is reported on.
pub(super) trait Service {
    /// One line for `systemctl status`.
    fn status(&self) -> String;

    /// A number that changes as long as all executors make progress. The watchdog is fed only when it has changed.
    fn progress(&self) -> u64;
}

/// The service manager that has started this process.
pub(super) struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    has_watchdog: bool,
    /// Whether the last message was lost. Only the first of a series is logged.
    is_failing: bool,
}

impl Manager {
    /// The manager that `NOTIFY_SOCKET` names. A wrong value costs a warning, and nothing else.
    pub(super) fn of_this_process() -> Option<Self> {
        let name = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())?;
        Self::at(&name).inspect_err(|error| tracing::warn!("ignoring NOTIFY_SOCKET={name:?}: {error}")).ok()
    }

    fn at(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes() {
            [b'/', ..] => SocketAddr::from_pathname(name)?,
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => {
                return Err(io::Error::other("it has to be an absolute path, or @ and the name of an abstract socket"));
            }
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        let is_for_this_process = env::var("WATCHDOG_PID").ok().is_none_or(|pid| pid == process::id().to_string());
        let has_watchdog = is_for_this_process && env::var_os("WATCHDOG_USEC").is_some();
        Ok(Self { socket, address, has_watchdog, is_failing: false })
    }

    /// Says that the service is ready, and reports on it until one of `stops` is set. Then it says that the service
    /// stops, and asks for `stop_time` to do so. If one is set already, it says only that.
    pub(super) fn report(mut self, service: &impl Service, stops: &[&Stop], stop_time: Duration) {
        // What has reached the manager. What was lost is sent again.
        let (mut told, mut fed) = (None, None);
        let mut pause = Duration::ZERO;
        while !signals::block_until_any(stops, pause) {
            let status = service.status();
            let ready = if told.is_none() { "READY=1\n" } else { "" };
            if told.as_ref() != Some(&status) && self.send(&format!("{ready}STATUS={status}")) {
                told = Some(status);
            }
            let progress = Some(service.progress());
            if self.has_watchdog && progress != fed && self.send("WATCHDOG=1") {
                fed = progress;
            }
            pause = INTERVAL;
        }
        let timeout_us = (stop_time + STOP_MARGIN).as_micros();
        self.send(&format!("STOPPING=1\nSTATUS=Stopping\nEXTEND_TIMEOUT_USEC={timeout_us}"));
    }

    /// Returns whether the message was taken.
    fn send(&mut self, message: &str) -> bool {
        let error = self.socket.send_to_addr(message.as_bytes(), &self.address).err();
        if let Some(error) = error.as_ref().filter(|_| !self.is_failing) {
            tracing::warn!("cannot reach the service manager at NOTIFY_SOCKET: {error}; serving all the same");
        }
        self.is_failing = error.is_some();
        !self.is_failing
    }
}
