//! The files' thread. It writes the bodies of large commits to a file and syncs it, while the writer commits the rows of
//! the group before. Commits that arrive meanwhile form the next group, which takes one write and one sync.
//!
//! Whatever passes this thread reaches the writer in the same order. Small writes do not pass it, and overtake large ones.

use std::{
    cell::RefCell,
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, Sender, SyncSender},
    },
};

use queen_model::{
    encryption::KeyRing,
    segment::Format,
    store::{Batch, Work},
    stored::{Packer, StoredBody},
};
use queen_storage::{bodies::BODY_APART_FROM_BYTES, job::Job};

use super::{file::FileExtent, options::FileOptions, spares::Spares, start::Leftovers, status::Status, supply::Supply};
use crate::threads::{worker::Worker, write::Write, writer::Order};

const LOG_TARGET: &str = "queen_store::sqlite::bodies::appender";

/// Commits join a group until it has this size, or that of a file. A larger group saves nothing, and delays the first.
const GROUP_BYTES_MAX: u64 = 8 << 20;

/// Makes the writer's order for bodies that were written again, or reports that they were not.
pub(super) type Rewritten = Box<dyn FnOnce(io::Result<Vec<FileExtent>>) -> Option<Order> + Send>;

/// What the thread is asked to do.
pub(super) enum Request {
    /// A job of the log.
    Write(Write),
    /// Write these bodies as they are.
    Rewrite(Vec<StoredBody>, Rewritten),
    /// See [`Supply::seal`].
    Seal(SyncSender<()>),
    /// The disk has more room.
    Freed,
    /// The journal fills files, so `Rewrite` may need one.
    KeepSpare,
}

/// The handle of the thread, for the store role.
pub(crate) struct Appender {
    worker: Worker<Request>,
    spares: Arc<Spares>,
    status: Arc<Status>,
    /// The numbers of the last jobs that were sent, the oldest first.
    sent: RefCell<VecDeque<u64>>,
    /// How many of them the thread has not passed on yet.
    unfinished: Arc<AtomicUsize>,
}

impl Appender {
    /// Starts the thread, and the one that makes its spares.
    pub(crate) fn start(
        status: &Arc<Status>,
        writer: &Sender<Order>,
        leftovers: Leftovers,
        keys: &KeyRing,
    ) -> io::Result<Self> {
        let (options, has_spare) = (status.options, leftovers.spare.is_some());
        let spares = Arc::new(Spares::start(Arc::clone(status), writer.clone(), leftovers)?);
        let unfinished = Arc::new(AtomicUsize::new(0));
        let (supply, writer, shared) =
            (Supply::new(Arc::clone(status), Arc::clone(&spares), has_spare), writer.clone(), Arc::clone(&unfinished));
        let keys = keys.clone();
        let worker = Worker::start("queen-files", move |requests| {
            Stage { supply, options, packer: Packer::default(), keys, writer, unfinished: shared }.serve(&requests);
        })?;
        Ok(Self { worker, spares, status: Arc::clone(status), sent: RefCell::default(), unfinished })
    }

    /// Takes a job that is large, or has to be written after one that the thread still has. Returns any other.
    pub(crate) fn offer(&self, write: Write) -> Option<Write> {
        let mut sent = self.sent.borrow_mut();
        let finished = sent.len() - self.unfinished.load(Ordering::Acquire);
        sent.drain(..finished);
        let follows =
            matches!(&write.job, Job::Log(Work::Commit(Batch { behind: Some(job), .. })) if sent.contains(job));
        if !follows && !is_large(&write, self.options()) {
            if matches!(write.job, Job::Log(Work::Commit(_))) {
                self.status.note_small_commit();
            }
            return Some(write);
        }
        sent.push_back(write.number);
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        self.worker.send(Request::Write(write));
        None
    }

    pub(crate) fn keep_spare(&self) {
        self.worker.send(Request::KeepSpare);
    }

    pub(crate) fn spares(&self) -> &Arc<Spares> {
        &self.spares
    }

    pub(crate) fn status(&self) -> &Arc<Status> {
        &self.status
    }

    pub(crate) fn options(&self) -> FileOptions {
        self.status.options
    }

    pub(super) fn sender(&self) -> &Sender<Request> {
        self.worker.sender()
    }
}

pub(crate) fn may_lie_apart(body: &StoredBody) -> bool {
    body.len() >= BODY_APART_FROM_BYTES
}

/// The bodies of a job that may go into a file.
fn large_bodies(write: &Write) -> impl Iterator<Item = &StoredBody> {
    write.appends().map(|append| &append.data).filter(|body| may_lie_apart(body))
}

fn large_bytes(write: &Write) -> u64 {
    large_bodies(write).map(|body| body.len() as u64).sum()
}

/// Whether a job's bodies are worth a sync of their own.
fn is_large(write: &Write, options: FileOptions) -> bool {
    large_bytes(write) >= options.group_bytes.max(1)
}

/// The state of the thread.
struct Stage {
    supply: Supply,
    options: FileOptions,
    packer: Packer,
    keys: KeyRing,
    writer: Sender<Order>,
    unfinished: Arc<AtomicUsize>,
}

impl Stage {
    fn serve(mut self, requests: &Receiver<Request>) {
        let mut held = None;
        while let Some(request) = held.take().or_else(|| requests.recv().ok()) {
            match request {
                Request::Write(first) => {
                    let group;
                    (group, held) = self.gather(first, requests);
                    let jobs = group.len();
                    let order = self.write_group(group);
                    self.pass_on(order);
                    // After this, a job that follows one of these may go straight to the writer.
                    self.unfinished.fetch_sub(jobs, Ordering::Release);
                }
                Request::Rewrite(bodies, then) => {
                    let places = self.supply.write_for_rewrite(&bodies.iter().collect::<Vec<_>>());
                    then(places).into_iter().for_each(|order| self.pass_on(order));
                }
                Request::Seal(done) => self.supply.seal(done),
                Request::Freed => {}
                Request::KeepSpare => self.supply.keep_spare(),
            }
            self.supply.replenish();
        }
    }

    /// The group of a job and those that wait behind it, and the request that has ended the group.
    fn gather(&self, first: Write, requests: &Receiver<Request>) -> (Vec<Write>, Option<Request>) {
        let (mut bytes, mut group) = (large_bytes(&first), vec![first]);
        for request in requests.try_iter() {
            let Request::Write(write) = request else { return (group, Some(request)) };
            bytes += large_bytes(&write);
            if bytes > GROUP_BYTES_MAX.min(self.options.file_bytes) {
                return (group, Some(Request::Write(write)));
            }
            group.push(write);
        }
        (group, None)
    }

    /// Writes a group's bodies to a file or leaves them to their rows, and returns what the writer has to do.
    fn write_group(&mut self, mut group: Vec<Write>) -> Order {
        // For Kafka's batches, compressing costs as much as writing them to a file. Their producers can do it.
        let is_records = |body: &StoredBody| body.format() == Some(Format::Records);
        for write in &mut group {
            write.compress(&mut self.packer, is_records);
        }
        let written = if group.iter().any(|write| is_large(write, self.options)) {
            group.iter_mut().for_each(|write| write.seal(&self.keys));
            self.supply.write_for_commits(&group.iter().flat_map(large_bodies).collect::<Vec<_>>())
        } else {
            Ok(None)
        };
        match written {
            Ok(Some(places)) => {
                let mut places = places.into_iter();
                for write in &mut group {
                    let are_apart = write.appends().map(|append| may_lie_apart(&append.data));
                    write.places = are_apart.map(|is_apart| if is_apart { places.next() } else { None }).collect();
                }
            }
            Ok(None) => {
                for write in &mut group {
                    write.compress(&mut self.packer, |body| !is_records(body));
                }
            }
            Err(error) => {
                tracing::error!(target: LOG_TARGET, jobs = group.len(), "commit to the database failed: {error}");
                return Order::Task(Box::new(move |writer| writer.fail(&group, &error.to_string())));
            }
        }
        Order::Group(group)
    }

    fn pass_on(&self, order: Order) {
        // The writer ends only after this thread, or by a panic, which ends the process.
        let _sent = self.writer.send(order);
    }
}
