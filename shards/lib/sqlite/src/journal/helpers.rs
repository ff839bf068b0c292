//! The threads that do for the journal what the store role's thread must not.
//!
//! `queen-frames` packs large batches. `queen-journal` loads guards, and writes the frames that the ring does not.
//! `queen-flush` syncs cached frames while the writer is busy.

use std::{io, path::Path, sync::Arc};

use queen_model::{
    encryption::KeyRing,
    segment::Format,
    store::{Batch, Work},
    stored::Packer,
};
use queen_storage::job::Job;

use super::{
    Event,
    buffer::{Buffer, HugeBuffers},
    file::FrameWrite,
    frame::Packed,
    guards::{self, Scope},
    unapplied::Unapplied,
    waiting::Candidate,
};
use crate::{
    error::SqliteError,
    threads::{readers::open_query_only, worker::Worker, write::Write},
};

/// The batch of a job that has one.
pub(super) fn batch_of(write: &mut Write) -> &mut Batch {
    let Job::Log(Work::Commit(batch)) = &mut write.job else { unreachable!("only batches become frames") };
    batch
}

/// Whether packing a batch takes less time than handing it to the helper.
pub(super) fn is_light(write: &mut Write) -> bool {
    const OWN_BYTES_MAX: usize = 64 << 10;
    /// A row takes as long as this many bytes.
    const ROW_BYTES: usize = 512;
    let batch @ Batch { appends, cursors, dead, .. } = &*batch_of(write);
    let appended = appends.iter().map(|append| append.data.len() + append.hashes.len() + append.tail.len());
    let spans = cursors.iter().map(|cursor| cursor.spans.bytes());
    let bytes: usize = appended.chain(spans).chain(dead.iter().map(|(_, letter)| letter.record.len())).sum();
    bytes + ROW_BYTES * (appends.len() + cursors.len() + batch.shelf_rows() / 8) <= OWN_BYTES_MAX
}

/// Turns batches into frames.
pub(super) struct Packing {
    packer: Packer,
    keys: KeyRing,
}

impl Packing {
    pub(super) fn new(keys: &KeyRing) -> Self {
        Self { packer: Packer::default(), keys: keys.clone() }
    }

    pub(super) fn pack(
        &mut self,
        mut write: Box<Write>,
        block_bytes: usize,
        allocate: impl FnOnce(usize, usize) -> Buffer,
    ) -> Candidate {
        // For Kafka's batches, compressing costs as much as writing them to a file. Their producers can do it.
        let records = write.bodies_mut().filter(|body| body.format() == Some(Format::Records));
        records.for_each(|body| self.packer.compress(body));
        write.seal(&self.keys);
        Candidate { packed: Packed::of(batch_of(&mut write), block_bytes, allocate), write, is_loaded: false }
    }
}

/// How a thread writes a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocking {
    /// Past the page cache, with a sync. All earlier frames are synced by then.
    Direct,
    /// To the page cache, with a sync of it and of all earlier frames.
    Synced,
    Cached,
}

enum Request {
    Load(u64, Scope),
    Write(u64, Blocking, FrameWrite),
}

/// The handles of the threads. Each request for a job ends with an [`Event`] under its number.
pub(super) struct Helpers {
    frames: Worker<(Box<Write>, usize)>,
    journal: Worker<Request>,
    flush: Worker<()>,
}

impl Helpers {
    pub(super) fn start(
        database: &Path,
        keys: &KeyRing,
        mut buffers: HugeBuffers,
        shared: &Arc<Unapplied>,
    ) -> Result<Self, SqliteError> {
        let (mut packing, unapplied) = (Packing::new(keys), Arc::clone(shared));
        let frames = Worker::<(Box<Write>, usize)>::start("queen-frames", move |requests| {
            for (write, block_bytes) in requests {
                unapplied.tell(Event::Packed(
                    packing.pack(write, block_bytes, |bytes, alignment| buffers.take(bytes, alignment)),
                ));
            }
        })?;
        let (connection, unapplied) = (open_query_only(database)?, Arc::clone(shared));
        let journal = Worker::start("queen-journal", move |requests| {
            for request in requests {
                unapplied.tell(match request {
                    // If that fails, the batch goes to the writer, which reports why.
                    Request::Load(job, scope) => {
                        Event::Loaded(job, guards::load(&connection, &scope).unwrap_or_default())
                    }
                    Request::Write(job, how, frame) => Event::Written(job, write(&frame, how, &unapplied)),
                });
            }
        })?;
        let unapplied = Arc::clone(shared);
        let flush = Worker::start("queen-flush", move |calls| {
            for () in &calls {
                while unapplied.watch_first_cached() {
                    calls.try_iter().for_each(drop);
                }
            }
        })?;
        Ok(Self { frames, journal, flush })
    }

    /// Call it when a cached frame is answered behind synced ones.
    pub(super) fn watch_cached(&self) {
        self.flush.send(());
    }

    pub(super) fn pack(&self, write: Box<Write>, block_bytes: usize) {
        self.frames.send((write, block_bytes));
    }

    pub(super) fn load(&self, job: u64, scope: Scope) {
        self.journal.send(Request::Load(job, scope));
    }

    /// Frames are written in the order of these calls.
    pub(super) fn write(&self, job: u64, how: Blocking, frame: FrameWrite) {
        self.journal.send(Request::Write(job, how, frame));
    }
}

fn write(frame: &FrameWrite, how: Blocking, unapplied: &Unapplied) -> io::Result<()> {
    if how == Blocking::Direct { frame.write_direct() } else { frame.write_cached() }?;
    if how != Blocking::Cached {
        unapplied.sync(Some(&frame.file));
    }
    Ok(())
}
