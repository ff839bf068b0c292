//! The log: text or JSON lines on stderr, written by a thread of its own. The audit log goes to a file as well.
//!
//! A data shard that logs must never wait for a slow reader of stderr, so lines pass through a bounded queue. When the
//! queue is full, lines are dropped and counted. `boot` starts the log, and flushes it when the process ends.
//!
//! Events quote what clients have sent. Every line passes through [`OneLine`], so no such text can begin a line of its
//! own or command a terminal, and those who log need not think of that.

use std::{fmt::Write as _, io, sync::Mutex};

use queen_listener::audit::AUDIT_TARGET;
use tracing::Level;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{
    Layer as _,
    filter::{LevelFilter, Targets},
    fmt::{self, MakeWriter},
    layer::SubscriberExt as _,
    util::SubscriberInitExt as _,
};

use crate::{
    audit::AuditFile,
    child::AUDIT_MARK,
    settings::{self, log_targets},
};

/// The maximum number of lines that wait for stderr. At about 200 bytes each, they take a few megabytes at most.
const QUEUED_LINES_MAX: usize = 16_384;

/// Filters for libraries, which log more at the lower levels than an operator wants to see with LOG_LEVEL. rustls warns
/// of what any client can send, such as an address for the server's name.
const LIBRARY_FILTERS: &str = "rustls=error,ureq=warn,ureq_proto=warn,tokio_postgres=warn";

/// The writer threads, until the log ends. It is global, like the subscriber that feeds it, because a panic hook has to
/// reach it from any thread.
static WRITER: Mutex<Option<Writer>> = Mutex::new(None);

struct Writer {
    guards: Vec<WorkerGuard>,
    dropped: Vec<ErrorCounter>,
}

impl Writer {
    /// Starts a thread that writes lines to `target`.
    fn thread(&mut self, name: &str, target: impl io::Write + Send + 'static) -> OneLine<NonBlocking> {
        let (lines, guard) = NonBlockingBuilder::default()
            .lossy(true)
            .buffered_lines_limit(QUEUED_LINES_MAX)
            .thread_name(name)
            .finish(target);
        self.dropped.push(lines.error_counter());
        self.guards.push(guard);
        OneLine(lines)
    }
}

/// A writer of events, each of which comes in one write and ends with a line feed. Other control characters are escaped
/// as in JSON. In a JSON line they can only stand in a string, whose value stays the same.
#[derive(Clone)]
struct OneLine<W>(W);

impl<W: io::Write> io::Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let mut line = String::with_capacity(event.len());
        for character in text.chars() {
            match character {
                '\n' => line.push_str("\\n"),
                '\r' => line.push_str("\\r"),
                '\t' => line.push_str("\\t"),
                _ if is_control(character) => {
                    write!(line, "\\u{:04x}", u32::from(character)).expect("a string takes everything");
                }
                _ => line.push(character),
            }
        }
        line.push('\n');
        self.0.write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl<W: io::Write + Clone> MakeWriter<'_> for OneLine<W> {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

/// A writer of a child's audit events, which marks each for the broker.
#[derive(Clone)]
struct ForBroker<W>(W);

impl<W: io::Write> io::Write for ForBroker<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0.write_all(&[AUDIT_MARK.as_bytes(), event].concat()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Whether a character commands a terminal, ends a line for some readers, or changes the direction of the text after it.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Starts the log. Events before that are lost. A second call has no effect. The audit log of a child goes to its
/// broker.
///
/// # Errors
/// When the file of the audit log cannot be written to. The log is started without it then.
pub fn start(settings: &settings::Log, is_child: bool) -> io::Result<()> {
    let file = settings.audit_file.as_deref().map(|path| AuditFile::open(path.as_ref())).transpose();
    let (file, outcome) = file.map_or_else(|error| (None, Err(error)), |file| (file, Ok(())));
    let mut threads = Writer { guards: Vec::new(), dropped: Vec::new() };
    let (mut filter, stderr) = (filter(settings), threads.thread("queen-log", io::stderr()));
    let audit_events = || Targets::new().with_target(AUDIT_TARGET, Level::INFO);
    let for_broker = is_child.then(|| {
        let writer = ForBroker(stderr.clone());
        fmt::layer().json().flatten_event(true).with_writer(move || writer.clone()).with_filter(audit_events())
    });
    if is_child {
        filter = filter.with_target(AUDIT_TARGET, LevelFilter::OFF);
    }
    let lines = fmt::layer().with_ansi(false).with_writer(stderr);
    let lines = if settings.json { lines.json().flatten_event(true).boxed() } else { lines.boxed() };
    let audit = file.map(|file| {
        let lines = fmt::layer().json().flatten_event(true).with_writer(threads.thread("queen-audit", file));
        lines.with_filter(audit_events())
    });
    if tracing_subscriber::registry().with(lines.with_filter(filter)).with(audit).with(for_broker).try_init().is_ok() {
        *writer() = Some(threads);
    }
    outcome
}

/// What is logged: what `RUST_LOG` says, or else `LOG_LEVEL`.
fn filter(settings: &settings::Log) -> Targets {
    let targets = |text: &str| log_targets(text).expect("settings are checked when they are read");
    match (&settings.filter, targets(&settings.level)) {
        (Some(filter), _) => targets(filter),
        (None, level) if level.default_level() > Some(LevelFilter::ERROR) => {
            targets(&format!("{LIBRARY_FILTERS},{}", settings.level))
        }
        (None, level) => level,
    }
}

/// Lines dropped so far because stderr was slower than the log.
#[must_use]
pub fn dropped_lines() -> usize {
    writer().as_ref().map_or(0, |writer| writer.dropped.iter().map(ErrorCounter::dropped_lines).sum())
}

/// Writes out what is queued, waiting up to a second for a slow reader, and ends the log.
pub fn finish() {
    let dropped = dropped_lines();
    if dropped > 0 {
        tracing::warn!(dropped, "log lines dropped: stderr was slower than the log");
    }
    // Take the writer out first. Dropping its guard waits for the thread, and no other caller should wait for the lock
    // meanwhile.
    let ended = writer().take();
    drop(ended.map(|writer| writer.guards));
}

fn writer() -> std::sync::MutexGuard<'static, Option<Writer>> {
    WRITER.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn written(event: &str) -> String {
        let mut out = OneLine(Vec::new());
        out.write_all(event.as_bytes()).expect("a vector takes everything");
        String::from_utf8(out.0).expect("text")
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        assert_eq!(written("a\nb\r\tc\x1b[2J\0\u{85}\u{2028}\u{202e}é\n\n"), {
            let escaped = r"a\nb\r\tc\u001b[2J\u0000\u0085\u2028\u202eé\n";
            format!("{escaped}\n")
        });
    }

    #[test]
    fn clients_cannot_fill_the_log_with_warnings_about_tls() {
        let filter = filter(&settings::Settings::default().log);
        assert!(!filter.would_enable("rustls::msgs::handshake", &Level::WARN));
        assert!(filter.would_enable("queen", &Level::INFO));
    }

    #[test]
    fn a_json_line_keeps_its_value() {
        let event = serde_json::json!({ "message": "a\n\\\u{7f}\u{9b}2J\u{2029}" });
        let line = written(&format!("{event}\n"));
        assert!(line.trim_end().bytes().all(|byte| byte.is_ascii_graphic()), "{line}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&line).expect("JSON"), event);
    }
}
