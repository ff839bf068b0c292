//! Forwards the facade's stdout and stderr into the broker's log, on a thread of its own.
//!
//! All runs of the facade write to one pipe, so their lines keep their order and share one limit.

use std::{
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, unbounded};
use queen_runtime::LogLimit;
use queen_wire::terminal::Lines;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tracing::Level;

use super::audit;

/// The target of the facade's lines.
const TARGET: &str = "queen-kafka";

/// At most so many lines are logged in a window of time, which begins with its first line.
const WINDOW_LINES_MAX: usize = 200;
const WINDOW: Duration = Duration::from_secs(10);

/// How long the last lines are awaited. A process that has left the facade's group may keep the pipe open for ever.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);

/// The writing end of the pipe.
pub(super) struct Output {
    pipe: PipeWriter,
    /// Is closed when the thread has read everything.
    reading: Receiver<()>,
}

impl Output {
    pub(super) fn start() -> io::Result<Self> {
        let ((reader, pipe), (is_reading, reading)) = (io::pipe()?, unbounded());
        thread::Builder::new().name("queen-child-log".into()).spawn(move || {
            queen_runtime::become_helper();
            forward(reader);
            drop(is_reading);
        })?;
        Ok(Self { pipe, reading })
    }

    /// Has a command write to the pipe.
    pub(super) fn attach(&self, command: &mut Command) -> io::Result<()> {
        command.stdout(self.pipe.try_clone()?).stderr(self.pipe.try_clone()?);
        Ok(())
    }

    /// Ends the line that a process has left unfinished.
    pub(super) fn end_line(&self) {
        // Without a reader, there is no such line.
        let _ = (&self.pipe).write_all(b"\n");
    }

    /// Waits until what has been written is logged.
    pub(super) fn finish(self) {
        drop(self.pipe);
        let _ = self.reading.recv_timeout(FINISH_TIMEOUT);
    }
}

fn forward(mut pipe: PipeReader) {
    let (mut lines, mut buffer) = (Lines::default(), [0; 16 * 1024]);
    let (limit, mut window_end) = (LogLimit::per(WINDOW), None);
    loop {
        let is_readable = wait_for_bytes(&pipe, window_end);
        let now = Instant::now();
        if window_end.take_if(|end| *end <= now).is_some() {
            close_window(&limit);
        }
        if !is_readable {
            continue;
        }
        let read = match pipe.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return close_window(&limit),
            Ok(read) => read,
        };
        let complete = buffer[..read].iter().filter_map(|&byte| lines.push(byte));
        for line in complete.filter(|line| !audit::relay(line) && limit.admits()) {
            window_end.get_or_insert(now + WINDOW);
            log(&line);
        }
    }
}

/// Returns whether a read will not block.
fn wait_for_bytes(pipe: &PipeReader, deadline: Option<Instant>) -> bool {
    let left =
        deadline.and_then(|deadline| Timespec::try_from(deadline.saturating_duration_since(Instant::now())).ok());
    poll(&mut [PollFd::new(pipe, PollFlags::IN)], left.as_ref()).is_ok_and(|ready| ready > 0)
}

fn close_window(limit: &LogLimit<WINDOW_LINES_MAX>) {
    let suppressed = limit.reset();
    if suppressed > 0 {
        tracing::warn!(suppressed, "the facade has written more lines than the log takes in ten seconds");
    }
}

/// The facade has the broker's filter, and has applied it. So no line is logged below `info`, and none below its own level.
fn log(line: &str) {
    match level_of(line) {
        Some(Level::ERROR) => tracing::error!(target: TARGET, "{line}"),
        // What has no level is a refused boot, or a panic.
        Some(Level::WARN) | None => tracing::warn!(target: TARGET, "{line}"),
        Some(_) => tracing::info!(target: TARGET, "{line}"),
    }
}

/// The level of a line of the facade's log. It follows the time, in text and in JSON.
fn level_of(line: &str) -> Option<Level> {
    let word = match line.strip_prefix('{') {
        Some(members) => members.split_once(r#""level":""#)?.1.split('"').next(),
        None => line.split_whitespace().nth(1),
    };
    [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE]
        .into_iter()
        .find(|level| word == Some(level.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_level_that_follows_its_time() {
        assert_eq!(level_of("2026-01-01T00:00:00Z  INFO queen: an ERROR"), Some(Level::INFO));
        assert_eq!(
            level_of(r#"{"timestamp":"2026-01-01T00:00:00Z","level":"ERROR","message":""}"#),
            Some(Level::ERROR)
        );
        assert_eq!(level_of("queen-kafka: 3 settings are wrong"), None);
    }
}
