//! Writes messages to stdout, and knows whether they have arrived.
//!
//! A write to a pipe succeeds while the kernel has room, even if the reader never reads again, as `head` does not. So a
//! message has only arrived once the pipe is empty.

use std::{
    io::{self, IsTerminal as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, fdatasync, fstat},
    io::{Errno, ioctl_fionread},
};

use super::{Form, Message};
use crate::output::{Format, safe, safe_json};

/// The first and the longest pause between two looks at a pipe. The kernel has no event for an empty one.
const PAUSE_MIN: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Sink {
    format: Format,
    is_raw: bool,
    is_terminal: bool,
    file_type: FileType,
}

impl Sink {
    pub(super) fn new(format: Format, form: Form) -> io::Result<Self> {
        let file_type = FileType::from_raw_mode(fstat(io::stdout())?.st_mode);
        Ok(Self { format, is_raw: form.raw, is_terminal: io::stdout().is_terminal(), file_type })
    }

    pub(super) fn is_pipe(&self) -> bool {
        self.file_type == FileType::Fifo
    }

    pub(super) fn is_file(&self) -> bool {
        self.file_type == FileType::RegularFile
    }

    /// Writes a message. False if the reader has gone.
    pub(super) fn write(&self, message: &Message) -> io::Result<bool> {
        let mut stdout = io::stdout().lock();
        match stdout.write_all((self.line(message)? + "\n").as_bytes()).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Waits until what was written has been read. False if the reader goes first, or `stop` is set.
    pub(super) fn wait_until_read(&self, stop: &AtomicBool) -> io::Result<bool> {
        let (mut pause, mut is_over) = (PAUSE_MIN, false);
        while self.is_pipe() && ioctl_fionread(io::stdout())? > 0 {
            if is_over {
                return Ok(false);
            }
            is_over = !self.stays_open_for(pause)? || stop.load(Ordering::Relaxed);
            pause = PAUSE_MAX.min(pause * 2);
        }
        Ok(true)
    }

    /// Sleeps, but no longer than the reader is there. False if it has gone.
    pub(super) fn stays_open_for(&self, time: Duration) -> io::Result<bool> {
        let (stdout, time) = (io::stdout(), Timespec::try_from(time).map_err(io::Error::other)?);
        match poll(&mut [PollFd::new(&stdout, PollFlags::empty())], Some(&time)) {
            Err(Errno::INTR) => Ok(true),
            events => Ok(events? == 0),
        }
    }

    /// Puts what was written to a file on the disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        if self.is_file() { Ok(fdatasync(io::stdout())?) } else { Ok(()) }
    }

    fn line(&self, message: &Message) -> io::Result<String> {
        let payload = message.payload.get();
        if self.is_raw {
            let text = serde_json::from_str::<String>(payload).unwrap_or_else(|_| payload.to_owned());
            return Ok(if self.is_terminal { safe(&text).into_owned() } else { text });
        }
        if self.format == Format::Json {
            return Ok(safe_json(&serde_json::to_string(message)?).replace('\n', " "));
        }
        let offset = message.offset.map(|offset| format!("@{offset}")).unwrap_or_default();
        let place = format!("{}{offset}", message.partition);
        let key = message.key.as_ref().map(|key| format!("key={key}"));
        let reply_to = message.reply_to.as_ref().map(|inbox| format!("replyTo={inbox}"));
        let headers = message.headers.as_ref().filter(|list| list.get() != "[]").map(|all| format!("headers={all}"));
        let parts = [
            message.time.as_deref(),
            Some(&place),
            key.as_deref(),
            reply_to.as_deref(),
            headers.as_deref(),
            Some(payload),
        ];
        Ok(safe(&parts.into_iter().flatten().collect::<Vec<_>>().join("  ")).into_owned())
    }
}
