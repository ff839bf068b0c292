//! The spool keeps pushes on the broker's own disk while the database cannot take them, and stores them there later.
//!
//! | file | does |
//! |---|---|
//! | `format` | encodes records, and finds them between damage |
//! | `directory` | locks, recovers and changes the directory |
//! | `writer` | appends pushes and syncs them, on a thread of its own |
//! | `drain` | reads them back and has them stored, on another thread |
//! | `batch`, `pieces`, `positions` | make the drain's transactions |
//! | `seals` | knows what the records are encrypted with, and puts back those that have waited for a key |
//! | `shares` | counts each tenant's bytes |
//! | `backlog` | is what the two threads share |
//!
//! The store role decides which pushes come here (`role/spool.rs`). It only ever talks to the threads through channels.

mod backlog;
mod batch;
mod directory;
mod drain;
pub mod format;
mod pieces;
mod positions;
mod seals;
mod shares;
mod writer;

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    task::{Context, Poll},
    thread::{self, JoinHandle},
    time::{SystemTime, UNIX_EPOCH},
};

use futures_channel::mpsc::{UnboundedReceiver, unbounded};
use futures_util::StreamExt as _;
use queen_contracts::spool::{SpoolOutcome, SpoolStatus};
use queen_model::{
    encryption::KeyRing,
    request::{Answer, PushRequest, Request},
};

pub use self::directory::{create_durably, spooled_bytes};
use self::{backlog::Backlog, directory::Directory, drain::Drain, writer::Writer};
pub(crate) use self::{seals::Seals, shares::Shares};

/// Where the spool is in the data directory, unless a setting says otherwise.
pub const SPOOL_DIRECTORY: &str = "spool";

/// The drain stores up to about this many bytes in a round.
pub(crate) const ROUND_BYTES: u64 = 2 << 20;

/// What the spool leaves free on its disk, to set a record aside. Beside the embedded store it leaves more: that needs
/// room for a file of the spool before the file can go.
const RESERVE_BYTES: u64 = 1 << 20;
const RESERVE_BESIDE_STORE_BYTES: u64 = 128 << 20;

/// Settings of the spool.
#[derive(Clone, Debug)]
pub struct SpoolConfig {
    /// Where its files are. `None` is `spool` in the data directory.
    pub directory: Option<PathBuf>,
    /// The maximum size of all its files.
    pub bytes_max: u64,
    /// Whether it takes pushes during push maintenance.
    pub on_maintenance: bool,
    /// Whether it takes pushes while the database is away.
    pub on_outage: bool,
}

/// Why the spool cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    /// Another process has locked its directory.
    #[error("the spool {0:?} is locked by another broker: give each broker a FILE_BUFFER_DIR of its own")]
    Locked(PathBuf),
    /// Its directory, or a file in it, cannot be read or written.
    #[error(
        "the spool cannot use {path:?}: {source}; {}",
        queen_storage::disk::remedy(source, "set FILE_BUFFER_DIR to a directory that this user may write to")
    )]
    Unusable {
        /// The directory or the file.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// A thread could not be started.
    #[error("the spool's threads cannot be started: {0}")]
    Thread(io::Error),
}

/// What the threads tell the role. Each waits for the role before it sends more than a few.
pub(crate) enum Event {
    /// The outcomes of the oldest pushes that were handed in.
    Written(Vec<SpoolOutcome>),
    Changed(Progress),
    /// The drain waits for these requests to be served.
    Call(Call),
    /// Nothing more will happen until a push is handed in.
    Idle,
}

/// How full the spool is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    pub(crate) status: SpoolStatus,
    /// The size of the records that wait for the database.
    pub(crate) pending_bytes: u64,
}

/// Requests of the drain.
pub(crate) struct Call {
    pub(crate) requests: Vec<Request>,
    /// Gets their answers, in order.
    pub(crate) reply: mpsc::Sender<Vec<Answer>>,
}

/// A push on its way to the writer.
struct Unwritten {
    push: PushRequest,
    /// When it came, in milliseconds since 1970.
    time_ms: u64,
    /// The limit of its tenant's part of the spool.
    tenant_bytes_max: Option<u64>,
}

/// What both threads use.
struct Shared {
    directory: Directory,
    backlog: Backlog,
    bytes_max: u64,
    keys: KeyRing,
}

/// The open spool. Dropping it waits for its threads, so a [`Call`] must not outlive it.
pub(crate) struct Spool {
    // The threads end when the channels are dropped, so those come first.
    pushes: mpsc::Sender<Unwritten>,
    events: UnboundedReceiver<Event>,
    threads: Threads,
}

struct Threads {
    shared: Arc<Shared>,
    handles: Vec<JoinHandle<()>>,
}

impl Spool {
    /// Opens the directory and starts the threads. `has_store` says whether the embedded store is in `data_dir`. This
    /// blocks.
    pub(crate) fn open(
        config: &SpoolConfig,
        keys: KeyRing,
        data_dir: &Path,
        has_store: bool,
    ) -> Result<(Self, Progress, Seals, Shares), SpoolError> {
        let directory = Directory::open(&config.directory.clone().unwrap_or_else(|| data_dir.join(SPOOL_DIRECTORY)))?;
        let seals = Seals::at_start(directory.path(), &keys)?;
        let (sender, events) = unbounded();
        let (files, mut shares) = (directory.recover(&keys)?, Shares::default());
        files.iter().for_each(|file| shares.add_all(&file.shares));
        let backlog = Backlog::new(files, config.bytes_max, sender);
        let failed = directory.measure_failed(&[]);
        backlog.note(|status| (status.failed_files, status.failed_bytes) = failed);
        let progress = backlog.progress();
        log_found(directory.path(), &progress.status);
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let is_beside_store = has_store && device(data_dir) == device(directory.path());
        let reserve_bytes = if is_beside_store { RESERVE_BESIDE_STORE_BYTES } else { RESERVE_BYTES };
        let shared = Arc::new(Shared { directory, backlog, bytes_max: config.bytes_max, keys });
        let (writer, drain) = (Writer::new(Arc::clone(&shared), reserve_bytes), Drain::new(Arc::clone(&shared)));
        let (pushes, incoming) = mpsc::channel();
        let mut spool = Self { pushes, events, threads: Threads { shared, handles: Vec::new() } };
        spool.threads.start("queen-spool", move || writer.run(&incoming))?;
        spool.threads.start("queen-drain", move || drain.run())?;
        Ok((spool, progress, seals, shares))
    }

    /// Hands a push in. Its outcome comes as [`Event::Written`]. Without the store's time, the broker's own counts.
    pub(crate) fn write(&self, push: PushRequest, store_us: Option<i64>, tenant_bytes_max: Option<u64>) {
        let own_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let time_ms = store_us.map_or_else(own_ms, |store_us| store_us.max(0).cast_unsigned() / 1000);
        // Sending fails only if the thread has panicked, and a panic ends the process.
        let _sent = self.pushes.send(Unwritten { push, time_ms, tenant_bytes_max });
    }

    pub(crate) fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        self.events.poll_next_unpin(cx).map(|event| event.expect("the backlog has a sender"))
    }
}

fn log_found(directory: &Path, found: &SpoolStatus) {
    if found.pending_messages > 0 {
        tracing::info!(
            ?directory,
            messages = found.pending_messages,
            "spool: an earlier run has left messages to drain"
        );
    }
    if found.failed_files > 0 {
        tracing::warn!(?directory, files = found.failed_files, "spool: failed/ has pushes that are not stored");
    }
}

impl Threads {
    fn start(&mut self, name: &str, body: impl FnOnce() + Send + 'static) -> Result<(), SpoolError> {
        let body = || {
            queen_runtime::become_helper();
            body();
        };
        self.handles.push(thread::Builder::new().name(name.into()).spawn(body).map_err(SpoolError::Thread)?);
        Ok(())
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.shared.backlog.stop();
        for thread in self.handles.drain(..) {
            // The panic hook has reported a panic of the thread already.
            let _ = thread.join();
        }
        let messages = self.shared.backlog.progress().status.pending_messages;
        if messages > 0 {
            let directory = self.shared.directory.path();
            tracing::warn!(
                ?directory,
                messages,
                "spool: not empty; its messages are stored when a broker starts with this directory"
            );
        }
    }
}
